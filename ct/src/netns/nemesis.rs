//! Network faults, pauses and membership changes, chosen by the run's seed.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, Error, Result};
use rand::RngExt;
use rand::seq::SliceRandom;

use super::client::Shared;
use crate::chaos::waiting::{SLOW_POLL, rest};
use crate::processes::Node;
use crate::transient::{is_membership_race, is_transient_under_faults, retry_if};
use crate::{admin, pending_unless};

/// How long a membership change is retried. Faults stop well before.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Debug, Clone, Copy)]
enum Fault {
    Isolate,
    IsolateMinority,
    CutPair,
    CutOneWay,
    CutPeerPort,
    CutGossipPort,
    Pause,
}

/// Injects one fault at a time until the run stops, and heals each. Half of them target the leader.
pub fn inject_faults(shared: &Shared<'_>) -> Result<()> {
    use Fault::*;
    let (cluster, network) = (shared.cluster, &shared.cluster.network);
    let mut rng = shared.rng(0);
    let mut faults = [
        Isolate,
        IsolateMinority,
        CutPair,
        CutOneWay,
        CutPeerPort,
        CutGossipPort,
        Pause,
    ];
    faults.shuffle(&mut rng);
    for fault in faults
        .into_iter()
        .cycle()
        .take_while(|_| shared.is_running())
    {
        let mut nodes: Vec<usize> = (0..shared.joined.load(Ordering::Relaxed)).collect();
        nodes.shuffle(&mut rng);
        let leader = cluster.leader_according_to(nodes[0]);
        let position = nodes.iter().position(|node| Some(*node) == leader);
        let targets_leader = rng.random_bool(0.5);
        if let Some(position) = position.filter(|_| targets_leader) {
            nodes.swap(0, position);
        }
        let victim = &cluster.nodes[nodes[0]];
        let duration = Duration::from_millis(rng.random_range(1_500..4_500));
        let affected = match fault {
            IsolateMinority => &nodes[..nodes.len() / 2],
            CutPair | CutOneWay => &nodes[..2],
            _ => &nodes[..1],
        };
        shared.log(&format!(
            "{fault:?} {affected:?} for {duration:?}; leader {leader:?}"
        ));
        match fault {
            Isolate | IsolateMinority => network.isolate(affected)?,
            CutPair => network.cut_pair(nodes[0], nodes[1])?,
            CutOneWay => network.cut_one_way(nodes[0], nodes[1])?,
            CutPeerPort => network.cut_port(nodes[0], "tcp", victim.peer)?,
            CutGossipPort => network.cut_port(nodes[0], "udp", victim.peer)?,
            Pause => victim.pause()?,
        }
        rest(duration, &shared.is_stopping);
        victim.resume()?;
        network.heal()?;
        rest(
            Duration::from_millis(rng.random_range(300..1_500)),
            &shared.is_stopping,
        );
    }
    Ok(())
}

/// Joins the spare node, then removes a random original member. Returns the index of a node that stays.
pub fn change_members(shared: &Shared<'_>) -> Result<usize> {
    let nodes = &shared.cluster.nodes;
    let spare = nodes.len() - 1;
    let mut rng = shared.rng(1);
    let leaving = rng.random_range(0..spare);
    let mut staying = (0..spare)
        .filter(|it| *it != leaving)
        .map(|it| &nodes[it])
        .cycle();

    rest(
        Duration::from_millis(rng.random_range(1_000..6_000)),
        &shared.is_stopping,
    );
    retry(shared, &format!("join of n{spare}"), || {
        let member = staying.next().context("no member")?;
        if status(member, &nodes[spare])?.as_deref() == Some("valid") {
            // Until it learns of the commit, the spare is a cluster of its own.
            return Ok(status(&nodes[spare], member)?.is_some());
        }
        let join = ["cluster", "join", &member.peer_address()];
        stage_and_commit(&nodes[spare], &join, member).map(|()| false)
    })?;
    shared.joined.store(nodes.len(), Ordering::Relaxed);

    rest(
        Duration::from_millis(rng.random_range(1_000..6_000)),
        &shared.is_stopping,
    );
    retry(shared, &format!("leave of n{leaving}"), || {
        let member = staying.next().context("no member")?;
        match status(member, &nodes[leaving])?.as_deref() {
            None => Ok(true),
            Some("valid") => {
                let leave = ["cluster", "leave", &nodes[leaving].name];
                stage_and_commit(member, &leave, member).map(|()| false)
            }
            Some(_) => Ok(false),
        }
    })?;
    Ok(spare)
}

fn may_repeat(error: &Error) -> bool {
    is_transient_under_faults(error) || is_membership_race(error)
}

/// Repeats `attempt` until it returns `true`, or an error that the faults do not explain.
fn retry(
    shared: &Shared<'_>,
    change: &str,
    mut attempt: impl FnMut() -> Result<bool>,
) -> Result<()> {
    shared.log(&format!("{change} starts"));
    retry_if(CHANGE_TIMEOUT, SLOW_POLL, may_repeat, || {
        pending_unless!(attempt()?, "it is not complete");
        Ok(())
    })
    .with_context(|| format!("the {change} failed"))?;
    shared.log(&format!("{change} is complete"));
    Ok(())
}

/// Returns the status of `node` in the ring of `observer`, or `None` if it is not listed.
fn status(observer: &Node, node: &Node) -> Result<Option<String>> {
    Ok(admin::statuses(|args| admin::cli(observer.asked(), args))?.remove(&node.name))
}

/// Runs `command` on `node`, and commits the plan on `member`.
fn stage_and_commit(node: &Node, command: &[&str], member: &Node) -> Result<()> {
    match admin::cli(node.asked(), command) {
        Err(error) if !may_repeat(&error) => Err(error),
        // An earlier attempt may have staged the change already.
        _ => admin::commit(|args| admin::cli(member.asked(), args)),
    }
}
