//! A node that restarts on an older copy of its store.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use rkv_ct::processes::{Node, Processes, Reply, entries, eventually, expect_all, set_all};

/// Copies the store of a running node, as a disk snapshot does.
fn snapshot(cluster: &Processes, at: usize) -> Result<PathBuf> {
    let node = &cluster.nodes[at];
    node.pause()?;
    let copy = cluster.copy_of(node, "snapshot")?;
    node.resume()?;
    Ok(copy.data().join("storage"))
}

fn roll_back(node: &mut Node, snapshot: &Path) -> Result<()> {
    node.kill()?;
    let storage = node.data().join("storage");
    fs::remove_dir_all(&storage)?;
    fs::rename(snapshot, storage)?;
    node.start()
}

fn has_alarm(node: &Node, cause: &str) -> bool {
    let line = format!("rkv_trouble{{cause=\"{cause}\"}} 1");
    node.metrics().is_ok_and(|it| it.contains(&line))
}

/// Restarts a node on the whole data directory that `snapshot` is part of.
fn roll_back_directory(node: &mut Node, snapshot: &Path) -> Result<()> {
    node.kill()?;
    fs::remove_dir_all(node.data())?;
    fs::rename(snapshot.with_file_name(""), node.data())?;
    node.start()
}

#[test]
fn copy_from_before_the_node_had_peers_rejects_requests() -> Result<()> {
    // The first node has bootstrapped the cluster, and the second has joined it.
    for at in 0..2 {
        let mut cluster = Processes::start(2, "fjall", "batch")?;
        let snapshot = snapshot(&cluster, at)?;
        cluster.join()?;
        let node = &mut cluster.nodes[at];
        roll_back_directory(node, &snapshot)?;
        eventually("the node finds its cluster", || {
            has_alarm(node, "other_cluster")
        })?;
        for database in [0, 1] {
            let reply = node.database(database)?.call(&["SET", "key", "value"])?;
            ensure!(matches!(reply, Reply::Error(_)), "{reply:?}");
        }
    }
    Ok(())
}

#[test]
fn rejoining_node_keeps_the_only_replica_of_a_shard() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    set_all(&mut cluster.nodes[0].database(1)?, entries(0..10))?;
    cluster.nodes[0].cli(&["raft", "set-members", "strong", "node3"])?;
    let data = cluster.nodes[2].data().to_owned();
    let written = |file: &str| fs::metadata(data.join(file))?.modified();
    let started = written("lock")?;
    eventually("the data directory records the membership", || {
        written("identity").is_ok_and(|at| at > started + Duration::from_secs(3))
    })?;
    let snapshot = snapshot(&cluster, 2)?;
    cluster.nodes[2].kill()?;
    cluster.nodes[2].start()?;
    cluster.settle()?;
    roll_back_directory(&mut cluster.nodes[2], &snapshot)?;
    let node = &cluster.nodes[2];
    eventually("node3 has rejoined", || {
        fs::read_to_string(node.log()).is_ok_and(|it| it.contains("has reclaimed its identity"))
    })?;
    let reply = node.database(1)?.call(&["GET", "key0"])?;
    ensure!(matches!(reply, Reply::Error(_)), "{reply:?}");
    ensure!(has_alarm(node, "data_corrupt"));

    let (aside, backup) = (
        data.join("storage.set-aside-1"),
        data.with_file_name("salvaged"),
    );
    let backup = backup.to_string_lossy();
    node.cli_raw(&["salvage", &aside.to_string_lossy(), "--to", &backup])?;
    fs::remove_dir_all(aside)?;
    eventually("the alarm ends", || !has_alarm(node, "data_corrupt"))?;
    node.cli(&["restore", &backup, "--keyspace", "strong"])?;
    expect_all(&mut node.database(1)?, entries(0..10))
}

/// Recovers from node1, which has missed `write`, and lets the others return after `resume`.
fn return_after_recovery(
    cluster: &mut Processes,
    write: impl Fn(&Node) -> Result<()>,
    resume: impl Fn(&Node) -> Result<()>,
) -> Result<()> {
    let nodes = &mut cluster.nodes;
    nodes[0].kill()?;
    write(&nodes[1])?;
    nodes[1..].iter_mut().try_for_each(Node::kill)?;
    nodes[0].start()?;
    let recover = [
        "cluster",
        "recover",
        "--without",
        "node2",
        "node3",
        "--accept-data-loss",
    ];
    eventually("node1 recovers", || nodes[0].cli(&recover).is_ok())?;
    resume(&nodes[0])?;
    let _stdout = nodes[1].launch()?;
    eventually("node2 exits", || nodes[1].ended().is_some())
}

#[test]
fn node_that_returns_after_a_recovery_exports_its_raft_replicas() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    let write = |node: &Node, key: &str| {
        let mut redis = node.database(1)?;
        eventually("the shard has a leader", || {
            redis
                .call(&["SET", key, "v"])
                .is_ok_and(|it| it.text() == "OK")
        })
    };
    write(&cluster.nodes[0], "first")?;
    cluster.settle()?;
    let write_missed = |node: &Node| {
        ["missed", "next"]
            .iter()
            .try_for_each(|key| write(node, key))
    };
    return_after_recovery(&mut cluster, write_missed, |node| write(node, "later"))?;
    let exports = fs::read_dir(cluster.nodes[1].data().join("aside"))?.flatten();
    let mut contents = exports.flat_map(|it| fs::read_to_string(it.path()));
    ensure!(contents.any(|it| it.contains("missed")));
    Ok(())
}

#[test]
fn node_on_an_older_store_catches_up_and_completes_a_majority() -> Result<()> {
    let mut cluster = Processes::cluster(3, "fjall")?;
    set_all(&mut cluster.nodes[0].database(1)?, entries(0..10))?;
    let snapshot = snapshot(&cluster, 2)?;
    for database in [0, 1] {
        set_all(&mut cluster.nodes[0].database(database)?, entries(0..40))?;
    }
    roll_back(&mut cluster.nodes[2], &snapshot)?;
    cluster.settle()?;
    eventually("node2 can stop", || {
        cluster.nodes[1].cli(&["cluster", "can-stop"]).is_ok()
    })?;
    cluster.nodes[1].kill()?;
    for database in [0, 1] {
        let mut redis = cluster.nodes[2].database(database)?;
        set_all(&mut redis, entries(40..50))?;
        expect_all(&mut redis, entries(0..50))?;
    }
    Ok(())
}

#[test]
fn store_from_before_reaped_deletes_is_set_aside() -> Result<()> {
    let mut cluster = Processes::cluster_with(3, "fjall", &[("RKV_DELETE__GRACE_S", "1")])?;
    let mut redis = cluster.nodes[0].redis()?;
    set_all(&mut redis, entries(0..20))?;
    set_all(&mut cluster.nodes[0].database(1)?, entries(0..10))?;
    let snapshot = snapshot(&cluster, 2)?;
    redis.call(&["DEL", "key0"])?;
    let has_reaped = |node: &Node| {
        let metrics = node.metrics().unwrap_or_default();
        metrics
            .lines()
            .any(|line| line == "rkv_tombstones_reaped_total 1")
    };
    for node in &cluster.nodes {
        eventually("the tombstone is reaped", || has_reaped(node))?;
    }
    cluster.nodes[1].kill()?;
    roll_back(&mut cluster.nodes[2], &snapshot)?;
    let aside = cluster.nodes[2].data().join("storage.set-aside-1");
    eventually("the store is found to be too old", || {
        aside.exists() || has_alarm(&cluster.nodes[2], "data_corrupt")
    })?;
    ensure!(!aside.exists(), "node2 has not consented");
    set_all(&mut cluster.nodes[0].database(1)?, entries(10..20))?;
    cluster.nodes[1].start()?;
    eventually("the store is set aside", || aside.exists())?;
    eventually("the node has restarted", || {
        cluster.nodes[2].document("status").is_ok()
    })?;
    cluster.settle()?;
    let mut redis = cluster.nodes[2].redis()?;
    ensure!(redis.call(&["GET", "key0"])?.text() != "value0");
    expect_all(&mut redis, entries(1..20))
}
