//! The loss of a zone, and readiness without a majority.

use anyhow::{Result, ensure};
use rkv_ct::processes::{Node, Processes, entries, eventually, expect_all, set_all};

use crate::strict_quorum::unreachable;
use crate::truth::{ready, ready_with};

/// Starts a cluster with one node for each letter of `zones`.
fn cluster_in(zones: &str, backend: &str) -> Result<Processes> {
    let mut cluster = Processes::start(0, backend, "batch")?;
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
fn strict_quorums_survive_the_loss_of_one_of_three_zones() -> Result<()> {
    let mut cluster = cluster_in("aabbc", "memory")?;
    cluster.nodes[4].cli(&["keyspace", "set", "default", "quorum=strict"])?;
    set_all(&mut cluster.nodes[4].redis()?, entries(0..200))?;
    kill_first(&mut cluster, 2)?;
    let mut redis = cluster.nodes[4].redis()?;
    expect_all(&mut redis, entries(0..200))?;
    set_all(&mut redis, entries(200..400))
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
