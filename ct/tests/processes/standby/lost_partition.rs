//! A standby that loses all owners of a partition, while its change log survives.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, Processes, entries, eventually, expect_all, set_all};

use super::verify::follow;

const KEYS: usize = 200;

/// Returns the members of the Raft group of `default`'s log.
fn log_members(node: &Node) -> Result<BTreeSet<String>> {
    let number = node.document("keyspaces/default")?["number"].as_u64();
    let number = number.context("no keyspace number")?;
    let highest = node.document("keyspaces")?["ring"]["highest_keyspace"].as_u64();
    // The name of a log ends with its own number.
    let status = (number..=highest.context("no highest number")?)
        .filter_map(|log| {
            node.document(&format!("raft/status/default:log-{number}-{log}"))
                .ok()
        })
        .find(|status| status["groups"][0].is_object())
        .context("no log")?;
    Ok(serde_json::from_value(
        status["groups"][0]["placement"].clone(),
    )?)
}

#[test]
fn forced_recovery_without_the_owners_of_a_partition_is_repaired_without_a_command() -> Result<()> {
    let other = Processes::cluster(1, "fjall")?;
    let mut site = Processes::cluster(5, "fjall")?;
    let primary = &other.nodes[0];
    set_all(&mut primary.redis()?, entries(0..KEYS))?;
    follow(&site.nodes[0], &primary.peer_address())?;
    eventually("three replicas of the log", || {
        site.nodes[0].cli(&["cluster", "can-stop"]).is_ok()
    })?;
    let log = log_members(&site.nodes[0])?;
    let ring = site.nodes[0].cli(&["cluster", "ring"])?;
    let replica_sets: Vec<BTreeSet<String>> = serde_json::from_value(ring["owners"].clone())?;
    let lost = (replica_sets.iter())
        .find(|owners| 2 * owners.intersection(&log).count() < log.len())
        .with_context(|| format!("each of {replica_sets:?} has a majority of {log:?}"))?;

    let (killed, survivors): (Vec<_>, Vec<_>) =
        (site.nodes.iter_mut()).partition(|node| lost.contains(&node.name));
    killed.into_iter().try_for_each(Node::kill)?;
    let standby = &*survivors[0];
    let mut recover = vec!["cluster", "recover", "--accept-data-loss", "--without"];
    recover.extend(lost.iter().map(String::as_str));
    eventually("the recovery", || standby.cli(&recover).is_ok())?;
    let status = || standby.cli(&["standby", "status"]);
    eventually("the repair", || status().is_ok()).with_context(|| format!("{:?}", status()))?;
    expect_all(&mut standby.redis()?, entries(0..KEYS))?;
    let report = status()?;
    ensure!(
        report["comparison"]["last"]["repaired"].as_u64() > Some(0),
        "{report}"
    );
    Ok(())
}
