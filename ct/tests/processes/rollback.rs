//! A node that restarts on an older copy of its store.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use rkv_ct::processes::{Node, Processes, entries, eventually, expect_all, set_all};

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
#[ignore = "waits a minute for tombstones to be reaped"]
fn store_from_before_reaped_deletes_is_set_aside() -> Result<()> {
    let mut cluster = Processes::cluster_with(3, "fjall", &[("RKV_DELETE__GRACE_S", "1")])?;
    let mut redis = cluster.nodes[0].redis()?;
    set_all(&mut redis, entries(0..20))?;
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
    roll_back(&mut cluster.nodes[2], &snapshot)?;
    let aside = cluster.nodes[2].data().join("storage.set-aside-1");
    eventually("the store is set aside", || aside.exists())?;
    eventually("the node has restarted", || {
        cluster.nodes[2].document("status").is_ok()
    })?;
    cluster.settle()?;
    let mut redis = cluster.nodes[2].redis()?;
    ensure!(redis.call(&["GET", "key0"])?.text() != "value0");
    expect_all(&mut redis, entries(1..20))
}
