//! Corrupt and stray files on a single node, which has no peer to repair it.

use anyhow::{Context, Result, ensure};
use rkv_ct::damage::files;
use rkv_ct::damage::operator::{await_layout, start_cluster, start_or_refusal, sync};
use rkv_ct::damage::salvage::Salvage;
use rkv_ct::processes::{Processes, entries, eventually, expect_all, set_all};

const KEYS: usize = 500;

/// Returns a stopped standalone node whose tables have [`KEYS`] keys.
fn stopped_node() -> Result<Processes> {
    let standalone = ("RKV_REDIS__MODE".into(), "standalone".into());
    let mut cluster = start_cluster(1, vec![standalone])?;
    let node = &mut cluster.nodes[0];
    set_all(&mut node.redis()?, entries(0..KEYS))?;
    await_layout(node)?;
    ensure!(node.stop()?.success());
    Ok(cluster)
}

#[test]
fn corrupt_wal_prevents_the_start_and_a_salvage_restores_the_rest() -> Result<()> {
    let mut cluster = stopped_node()?;
    let node = &mut cluster.nodes[0];
    node.start()?;
    let mut redis = node.redis()?;
    ensure!(redis.call(&["SET", "first", "the first value"])?.text() == "OK");
    set_all(&mut redis, entries(KEYS..KEYS + 20))?;
    sync(node)?;
    node.kill()?;
    let segment = files::corrupt_wal_record(node.data(), "the first value")?;
    let storage = node.data().join("storage");
    let before = files::fingerprint(&storage)?;

    for _attempt in 0..2 {
        let log = start_or_refusal(node)?.context("the node has started")?;
        ensure!(log.contains(&*segment.to_string_lossy()), "{log}");
        ensure!(log.contains("rkv salvage"), "{log}");
        ensure!(files::fingerprint(&storage)? == before, "files changed");
    }
    Salvage::run(node.data())?.restore(node)?;
    expect_all(&mut node.redis()?, entries(0..KEYS + 20))
}

#[test]
fn stray_files_are_ignored() -> Result<()> {
    let mut cluster = stopped_node()?;
    let node = &mut cluster.nodes[0];
    for file in files::list(node.data())? {
        std::fs::write(file.with_file_name(".nfs000000000a1b2c3d00000001"), "")?;
    }
    node.start()?;
    expect_all(&mut node.redis()?, entries(0..KEYS))
}

#[test]
fn node_whose_directory_is_deleted_rejects_writes_and_can_be_backed_up() -> Result<()> {
    let mut cluster = stopped_node()?;
    let node = &mut cluster.nodes[0];
    node.start()?;
    let mut redis = node.redis()?;
    set_all(&mut redis, entries(KEYS..KEYS + 20))?;
    // The node may create a file meanwhile.
    node.pause()?;
    std::fs::remove_dir_all(node.data())?;
    node.resume()?;

    let cause = "has been deleted or replaced";
    eventually("an alarm names the cause", || {
        let status = node.cli_raw(&["status"]);
        status.is_ok_and(|(_, status)| status.to_string().contains(cause))
    })?;
    eventually("a Raft write is rejected", || {
        let reply = redis.call(&["SET", "late", "value"]);
        reply.is_ok_and(|reply| reply.text().contains(cause))
    })?;
    let (_, error) = node.cli_raw(&["put", "late", "value"])?;
    ensure!(error.to_string().contains(cause), "{error}");

    let backup = tempfile::tempdir()?;
    let backup = backup.path().to_string_lossy();
    node.cli(&["backup", &backup])?;
    node.kill()?;
    node.start()?;
    node.cli(&["restore", &backup])?;
    expect_all(&mut node.redis()?, entries(0..KEYS + 20))
}
