//! The loss of a zone, and readiness without a majority.

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{Node, NodeOptions, Processes, entries, eventually, expect_all, set_all};
use serde_json::json;

use crate::quorum_kinds::unreachable;
use crate::truth::{ready, ready_with};

/// Starts a cluster with one node for each letter of `zones`.
fn cluster_in(zones: &str, backend: &str) -> Result<Processes> {
    let options = NodeOptions {
        backend: backend.to_owned(),
        faults: true,
        ..NodeOptions::default()
    };
    let mut cluster = Processes::start_shaped(0, options)?;
    for (number, zone) in (1..).zip(zones.chars()) {
        let mut node = cluster.unstarted(&format!("node{number}"))?;
        node.sets.push(format!("node.zone={zone}"));
        node.start()?;
        cluster.nodes.push(node);
    }
    cluster.join()?;
    Ok(cluster)
}

/// Kills the first `count` nodes, and waits until the others have noticed.
fn kill_first(cluster: &mut Processes, count: usize) -> Result<()> {
    let (lost, survivors) = cluster.nodes.split_at_mut(count);
    lost.iter_mut().try_for_each(Node::kill)?;
    eventually("the loss is detected", || {
        survivors.iter().all(|node| unreachable(node) == count)
    })
}

#[test]
fn default_quorums_survive_the_loss_of_one_of_three_zones() -> Result<()> {
    let mut cluster = cluster_in("aabbc", "memory")?;
    set_all(&mut cluster.nodes[4].redis()?, entries(0..200))?;
    kill_first(&mut cluster, 2)?;
    let mut redis = cluster.nodes[4].redis()?;
    expect_all(&mut redis, entries(0..200))?;
    set_all(&mut redis, entries(200..400))
}

#[test]
fn backup_without_a_zone_has_every_acknowledged_write() -> Result<()> {
    let cluster = cluster_in("aabbcc", "memory")?;
    let (cut_off, others) = cluster.nodes.split_at(2);
    set_all(&mut cut_off[0].redis()?, entries(0..50))?;
    for (side, other) in [(cut_off, others), (others, cut_off)] {
        let names = Vec::from_iter(other.iter().map(|node| node.name.as_str()));
        for node in side {
            node.set_faults(&json!({"drop": names}))?;
        }
    }
    eventually("both sides have detected the partition", || {
        unreachable(&cut_off[0]) == 4 && unreachable(&others[0]) == 2
    })?;
    let mut acknowledged = Vec::from_iter(entries(0..50));
    let mut redis = cut_off[0].redis()?;
    for (key, value) in entries(50..100) {
        if redis.call(&["SET", &key, &value])?.text() == "OK" {
            acknowledged.push((key, value));
        }
    }

    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("backup");
    let backup = backup.to_str().context("a UTF-8 path")?;
    others[0].cli(&["backup", backup])?;
    let target = cluster.another("target")?;
    target.cli(&["restore", backup])?;
    expect_all(&mut target.redis()?, acknowledged.into_iter())
}

#[test]
fn status_names_critical_zones_until_the_placement_is_changed() -> Result<()> {
    let cluster = cluster_in("aabbc", "memory")?;
    let node = &cluster.nodes[1];
    for (rule, is_critical) in [("balanced", true), ("zones", false)] {
        ensure!(node.cli(&["cluster", "placement", rule])?["staged"]["placement"] == rule);
        node.cli(&["cluster", "commit"])?;
        cluster.settle()?;
        let status = node.document("status")?;
        let warns = status["warnings"]
            .to_string()
            .contains("the loss of zone a");
        ensure!(
            status["placement"] == rule && warns == is_critical,
            "{status}"
        );
    }
    Ok(())
}

#[test]
fn node_without_a_majority_is_ready_for_the_keyspaces_that_it_can_write() -> Result<()> {
    let mut cluster = cluster_in("aab", "fjall")?;
    cluster.nodes[2].cli(&["keyspace", "create", "carts", "r=1", "w=1"])?;
    cluster.settle()?;
    kill_first(&mut cluster, 2)?;
    let node = &mut cluster.nodes[2];
    node.kill()?;
    node.start()?;
    eventually("the node is ready for carts", || {
        ready_with(node, "?keyspace=carts").is_ok_and(|(code, _)| code == 200)
    })?;
    ensure!(node.keyspace("carts")?.call(&["SET", "k", "v"])?.text() == "OK");
    ensure!(ready(node)?.1["reason"] == "starting");
    for (name, reason) in [("default", "no_quorum"), ("cart", "no_such_keyspace")] {
        let (code, body) = ready_with(node, &format!("?keyspace={name}"))?;
        ensure!(code == 503 && body["reason"] == reason, "{body}");
    }
    Ok(())
}
