//! Runs the mirror of each keyspace on the node that leads its first shard.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rkv_changes::Transport;
use rkv_changes::mirror::Follower;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

use super::link::{LinkCache, RemoteKeyspace};
use super::phase::Partner;
use super::protocol::consumer_name;
use super::site::{LocalSite, Snapshot};

/// Interval at which the running mirrors are compared with the ring and the leaders.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The pause after a failed round.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// How long a round waits for a change.
const WAIT_MS: u64 = 300;
/// The name under which the monitor of the change logs expects the mirrors' progress.
const HEALTH_NAME: &str = "standby";

/// The parameters of a mirror, which is restarted if they change.
#[derive(Clone, PartialEq, Eq)]
struct Assignment {
    primary: Partner,
    source_number: u32,
    epoch: u64,
    /// Whether all members can resume from a position that shows a fork.
    has_branches: bool,
}

/// Starts and stops mirrors until the future is dropped.
pub(super) async fn run(site: &LocalSite, links: &LinkCache) {
    let mut tasks = JoinSet::new();
    let mut running: BTreeMap<String, (Assignment, AbortHandle)> = BTreeMap::new();
    loop {
        // The coordinator logs a state that cannot be decoded.
        let assigned = site
            .snapshot()
            .map(|it| assignments(site, &it))
            .unwrap_or_default();
        running.retain(|name, (assignment, task)| {
            let is_kept = assigned.get(name) == Some(assignment) && !task.is_finished();
            if !is_kept {
                task.abort();
                site.strong
                    .consumer_health()
                    .update(HEALTH_NAME, name, |it| *it = Default::default());
            }
            is_kept
        });
        for (name, assignment) in assigned {
            running.entry(name.clone()).or_insert_with(|| {
                let source = RemoteKeyspace {
                    link: links.to(&assignment.primary),
                    standby: site.node_core.view().ring().cluster,
                    name,
                    number: assignment.source_number,
                };
                let task = tasks.spawn(follow(site.clone(), Arc::new(source), assignment.clone()));
                (assignment, task)
            });
        }
        while tasks.try_join_next().is_some() {}
        sleep(CHECK_INTERVAL).await;
    }
}

fn assignments(site: &LocalSite, snapshot: &Snapshot) -> BTreeMap<String, Assignment> {
    let Snapshot { ring, state } = snapshot;
    let Some(primary) = state.partner.as_ref().filter(|_| state.phase.follows()) else {
        return BTreeMap::new();
    };
    let me = site.node_core.me();
    let mut roles = site.strong.local_roles(&site.node_core);
    roles.retain(|it| it.slots.0 == 0 && it.leader.as_ref() == Some(me));
    let is_local = |name: &str| match ring.keyspaces.named(name) {
        // The first request bootstraps the keyspace's groups.
        Some((_, keyspace)) if keyspace.group.is_none() => site.is_coordinator(),
        _ => roles.iter().any(|it| it.keyspace == name),
    };
    let assign = |source_number| Assignment {
        primary: primary.clone(),
        source_number,
        epoch: state.epoch,
        has_branches: ring.change_log.has_branches,
    };
    let local = state.sources.iter().filter(|(name, _)| is_local(name));
    local
        .map(|(name, number)| (name.clone(), assign(*number)))
        .collect()
}

async fn follow(site: LocalSite, source: Arc<RemoteKeyspace>, assignment: Assignment) {
    let target = site.keyspace(&source.name);
    let remote: Arc<dyn Transport> = source.clone();
    let mut follower = Follower::new(assignment.epoch, consumer_name(source.standby), true)
        .keeping_diverged_copy();
    if !assignment.has_branches {
        follower = follower.with_root_timeline();
    }
    let mut was_copying = false;
    loop {
        let result = follower.advance(&remote, &target, WAIT_MS).await;
        if let Ok(progress) = &result {
            let is_copying = progress.copied_percent.is_some();
            if is_copying && !was_copying {
                tracing::warn!(
                    keyspace = source.name,
                    "copying from the primary; reads fail until the copy is complete"
                );
            }
            was_copying = is_copying;
        }
        site.strong
            .consumer_health()
            .update(HEALTH_NAME, &source.name, |health| {
                health.error = result.as_ref().err().map(ToString::to_string);
                let Ok(progress) = &result else { return };
                let percent = progress.copied_percent.unwrap_or(100);
                health.activity = progress.is_loading.then(|| format!("copying, {percent} %"));
                if !progress.is_loading {
                    health.current_at_ms =
                        Some(site.node_core.now_ms().saturating_sub(progress.lag_ms));
                }
            });
        if result.is_err() {
            sleep(RETRY_INTERVAL).await;
        }
    }
}
