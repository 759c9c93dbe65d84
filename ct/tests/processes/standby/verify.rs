//! Sites whose contents have changed without a record in their logs.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use bytes::Bytes;
use rkv_ct::processes::{Node, Processes, entries, eventually, expect_all, run_alone, set_all};
use rkv_storage::{BackendKind, Batch, Op};
use rkv_testkit::holds_within;
use serde_json::Value;

use super::lag::{RELAYED_BYTES, start_proxy};
use super::rollback::{await_error, restart_on};
use super::second_copy::copy_dir;
use super::{await_reply, call, expect, expect_failure, start};

const VERIFY: [&str; 2] = ["standby", "verify"];
const RAFT: &str = "0";
const QUORUM: &str = "1";
/// Reaping needs three proofs in a row, each of which waits for the grace period.
const REAPING_TIMEOUT: Duration = Duration::from_secs(240);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Makes `standby` follow, and waits for its first comparison.
pub(super) fn follow(standby: &Node, primary: &str) -> Result<()> {
    standby.cli(&["standby", "follow", primary])?;
    eventually("the first comparison", || {
        last_comparison(standby).is_object()
    })
}

fn last_comparison(node: &Node) -> Value {
    node.document("standby").unwrap_or_default()["comparison"]["last"].clone()
}

/// Runs a comparison, and fails unless it repairs `count` entries and leaves no difference.
pub(super) fn expect_repairs(standby: &Node, count: usize) -> Result<()> {
    let report = standby.cli(&VERIFY)?;
    ensure!(
        report["comparison"]["last"]["repaired"] == count,
        "{report}"
    );
    Ok(())
}

/// Kills a node, and applies `edit` to its entries whose store keys end with `suffix`.
pub(super) fn edit_store(
    node: &mut Node,
    suffix: &str,
    edit: impl FnOnce(Vec<(Bytes, Bytes)>) -> Vec<Op>,
) -> Result<()> {
    node.kill()?;
    let store = rkv_storage::open(BackendKind::Fjall, &node.data().join("storage"))?.backend;
    let mut matching = Vec::new();
    for entry in store.scan(&[0], &[0xff]) {
        matching.extend(Some(entry?).filter(|(key, _)| key.ends_with(suffix.as_bytes())));
    }
    store.apply(&Batch {
        ops: edit(matching).into(),
        ..Batch::default()
    })?;
    store.sync()?;
    drop(store);
    node.start()
}

/// Deletes entries behind a node's back. The logs must no longer be able to restore them.
pub(super) fn lose(node: &mut Node, suffix: &str) -> Result<()> {
    // A Raft replica would otherwise apply its last entries again.
    node.stop()?;
    node.start()?;
    edit_store(node, suffix, |entries| {
        assert!(!entries.is_empty());
        entries
            .into_iter()
            .map(|(key, _)| Op::Delete(key))
            .collect()
    })
}

pub(super) fn metric(node: &Node, name: &str) -> Option<f64> {
    let metrics = node.metrics().ok()?;
    let line = metrics.lines().find(|line| line.starts_with(name))?;
    line.rsplit(' ').next()?.parse().ok()
}

#[test]
fn verify_repairs_a_standby_in_both_kinds_of_keyspace() -> Result<()> {
    let mut sites = [start("a", "shared")?, start("b", "shared")?];
    let [primary, standby] = sites.each_mut().map(|it| &mut it.nodes[0]);
    for database in [RAFT, QUORUM] {
        set_all(&mut primary.database(database.parse()?)?, entries(0..200))?;
        expect(primary, database, &["SET", "string-lost", "v"], "OK")?;
    }
    expect(
        primary,
        QUORUM,
        &["HSET", "h", "kept", "1", "field-lost", "2"],
        "2",
    )?;
    let required = ["standby", "status", "--require-standby"];
    expect_failure(primary, &required, "\"in_sync\":false")?;
    follow(standby, &primary.peer_address())?;
    expect_failure(primary, &VERIFY, "run the command on the standby")?;

    lose(standby, "-lost")?;
    let report = standby.cli(&VERIFY)?;
    ensure!(
        report["comparison"]["last"]["repaired"].as_u64() > Some(0),
        "{report}"
    );
    for database in [RAFT, QUORUM] {
        expect(standby, database, &["GET", "string-lost"], "v")?;
        expect_all(&mut standby.database(database.parse()?)?, entries(0..200))?;
    }
    expect(standby, QUORUM, &["HLEN", "h"], "2")?;
    eventually("the primary's status", || primary.cli(&required).is_ok())?;
    ensure!(last_comparison(primary) == last_comparison(standby));
    Ok(())
}

#[test]
fn change_of_the_members_starts_a_repair() -> Result<()> {
    let [primary, mut standby] = [start("a", "shared")?, start("b", "shared")?];
    expect(&primary.nodes[0], QUORUM, &["SET", "k-lost", "v"], "OK")?;
    follow(&standby.nodes[0], &primary.nodes[0].peer_address())?;
    lose(&mut standby.nodes[0], "-lost")?;
    await_reply(&standby.nodes[0], QUORUM, &["EXISTS", "k-lost"], "0")?;
    standby.nodes.push(standby.another("node2")?);
    standby.join()?;
    await_reply(&standby.nodes[0], QUORUM, &["GET", "k-lost"], "v")
}

#[test]
fn data_loss_alarm_in_either_site_starts_a_repair() -> Result<()> {
    let mut sites = [start("a", "shared")?, start("b", "shared")?];
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    expect(primary, QUORUM, &["SET", "k-lost", "v"], "OK")?;
    follow(standby, &primary.peer_address())?;
    for alarmed in 0..2 {
        lose(&mut sites[1].nodes[0], "-lost")?;
        await_reply(&sites[1].nodes[0], QUORUM, &["EXISTS", "k-lost"], "0")?;
        let node = &mut sites[alarmed].nodes[0];
        node.kill()?;
        std::fs::write(node.data().join("DATA_LOSS"), "slots were damaged\n")?;
        node.start()?;
        let standby = &sites[1].nodes[0];
        let mut was_in_doubt = false;
        eventually("the end of the comparison", || {
            let status = standby.document("standby").unwrap_or_default();
            was_in_doubt |= status.to_string().contains("after a possible loss");
            was_in_doubt && status["in_sync"] == true
        })?;
        expect(standby, QUORUM, &["GET", "k-lost"], "v")?;
    }
    Ok(())
}

#[test]
fn key_that_the_primary_lost_stays_on_the_standby_and_blocks_a_switchover() -> Result<()> {
    let mut sites = [start("a", "shared")?, start("b", "shared")?];
    let [primary, standby] = sites.each_mut().map(|it| &mut it.nodes[0]);
    for database in [RAFT, QUORUM] {
        expect(primary, database, &["SET", "k-lost", "v"], "OK")?;
    }
    follow(standby, &primary.peer_address())?;
    lose(primary, "-lost")?;

    let (code, report) = standby.cli_raw(&VERIFY)?;
    ensure!(code == Some(1) && report["in_sync"] == false, "{report}");
    ensure!(report.to_string().contains("k-lost"), "{report}");
    expect_failure(standby, &["standby", "switchover"], "the clusters differ")?;
    for (node, count) in [(&*primary, "0"), (&*standby, "1")] {
        expect(node, QUORUM, &["EXISTS", "k-lost"], count)?;
        eventually("the alarm", || {
            let status = node.document("status").unwrap_or_default();
            status.to_string().contains("the clusters differ")
        })?;
    }
    primary.cli(&["keyspace", "set", "default", "sites=both"])?;
    await_reply(standby, QUORUM, &["SET", "other", "v"], "OK")?;
    // Only the Raft keyspace differs afterwards, and its new copy needs consent.
    expect_failure(standby, &VERIFY, "(entries: 1)")?;
    let (code, report) = standby.cli_raw(&["standby", "follow", &primary.peer_address()])?;
    ensure!(code == Some(1) && report["in_sync"] == false, "{report}");
    expect(standby, RAFT, &["GET", "k-lost"], "v")?;
    standby.cli(&[
        "standby",
        "follow",
        &primary.peer_address(),
        "--discard-data",
    ])?;
    expect(standby, RAFT, &["EXISTS", "k-lost"], "0")?;
    expect(primary, QUORUM, &["GET", "k-lost"], "v")
}

#[test]
fn former_primary_is_compared_after_an_election() -> Result<()> {
    let mut sites = [start("a", "shared")?, start("b", "shared")?];
    let [old, new] = sites.each_mut().map(|it| &mut it.nodes[0]);
    expect(old, RAFT, &["SET", "k", "v"], "OK")?;
    follow(new, &old.peer_address())?;
    new.cli(&["standby", "switchover"])?;
    eventually("the first comparison", || last_comparison(old).is_object())?;
    old.stop()?;
    old.start()?;
    expect_repairs(old, 0)
}

#[test]
fn writes_during_a_comparison_are_no_difference() -> Result<()> {
    let sites = [start("a", "shared")?, start("b", "shared")?];
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    primary.cli(&["keyspace", "create", "strong", "rule=strong", "shards=2"])?;
    follow(standby, &primary.peer_address())?;
    let is_stopped = &AtomicBool::new(false);
    let mut clients = [primary.database(0)?, primary.database(1)?];
    let write = move || -> Result<()> {
        let commands = [
            "SET lock# 1",
            "HSET h# f v",
            "DEL lock#",
            "SET e# v PX 30",
            "DEL h#",
        ];
        for round in (0..).take_while(|_| !is_stopped.load(Relaxed)) {
            let line = commands[round % commands.len()].replace('#', &(round % 3).to_string());
            for client in &mut clients {
                client.call(&Vec::from_iter(line.split(' ')))?;
            }
        }
        Ok(())
    };
    thread::scope(|scope| {
        let writer = scope.spawn(write);
        let result = (0..2).try_for_each(|_| expect_repairs(standby, 0));
        is_stopped.store(true, Relaxed);
        result.and(writer.join().map_err(|_| anyhow!("the writer panicked"))?)
    })
}

fn start_with_short_grace() -> Result<Processes> {
    let environment = [
        ("RKV_REDIS__DATABASES", "strong,default"),
        ("RKV_DELETE__GRACE_S", "12"),
    ];
    Processes::start_with(1, "fjall", "always", &environment)
}

#[test]
fn deleted_key_that_returns_on_the_standby_stays_deleted_on_the_primary() -> Result<()> {
    let mut sites = [start_with_short_grace()?, start_with_short_grace()?];
    let [primary, standby] = sites.each_mut().map(|it| &mut it.nodes[0]);
    let follow = [
        "standby",
        "follow",
        &primary.peer_address(),
        "--discard-data",
    ];
    expect(primary, QUORUM, &["SET", "k-deleted", "v"], "OK")?;
    standby.cli(&follow[..3])?;
    let mut old = Vec::new();
    edit_store(standby, "-deleted", |entries| {
        old.extend(entries.into_iter().map(|(key, value)| Op::Put(key, value)));
        Vec::new()
    })?;
    expect(primary, QUORUM, &["DEL", "k-deleted"], "1")?;
    let has_reaped = || metric(primary, "rkv_tombstones_reaped_total") >= Some(1.0);
    ensure!(holds_within(REAPING_TIMEOUT, POLL_INTERVAL, has_reaped));
    edit_store(standby, "-deleted", |_| old)?;

    // Each site now merges all entries of the other, and the status waits for both.
    primary.cli(&["keyspace", "set", "default", "sites=both"])?;
    standby.cli(&follow[..3])?;
    expect(primary, QUORUM, &["EXISTS", "k-deleted"], "0")?;
    expect_failure(standby, &VERIFY, "k-deleted")?;
    standby.cli(&follow)?;
    for node in [primary, standby] {
        expect(node, QUORUM, &["EXISTS", "k-deleted"], "0")?;
    }
    Ok(())
}

#[test]
#[ignore = "waits for reaping on four nodes"]
fn rollback_of_most_of_the_standby_is_reported_without_a_command() -> Result<()> {
    let grace = [("RKV_DELETE__GRACE_S", "12")];
    let other = Processes::cluster_with(1, "fjall", &grace)?;
    let mut site = Processes::cluster_with(3, "fjall", &grace)?;
    let primary = &other.nodes[0];
    expect(primary, "0", &["SET", "k-deleted", "v"], "OK")?;
    follow(&site.nodes[0], &primary.peer_address())?;
    for node in &site.nodes[1..] {
        node.pause()?;
        copy_dir(node.data(), &node.data().with_extension("older"))?;
        node.resume()?;
    }
    expect(primary, "0", &["DEL", "k-deleted"], "1")?;
    for node in site.nodes.iter().chain([primary]) {
        let has_reaped = || metric(node, "rkv_tombstones_reaped_total") >= Some(1.0);
        ensure!(holds_within(REAPING_TIMEOUT, POLL_INTERVAL, has_reaped));
    }
    site.nodes[1..].iter_mut().try_for_each(Node::kill)?;
    for node in &mut site.nodes[1..] {
        copy_dir(&node.data().with_extension("older"), node.data())?;
        node.start()?;
    }
    await_error(&site.nodes[0], "k-deleted")?;
    expect(primary, "0", &["EXISTS", "k-deleted"], "0")
}

#[test]
fn rollback_beyond_the_horizon_is_merged_if_nothing_was_reaped() -> Result<()> {
    let mut sites = [start_with_short_grace()?, start_with_short_grace()?];
    let [primary, standby] = sites.each_mut().map(|it| &mut it.nodes[0]);
    let follow = ["standby", "follow", &primary.peer_address()];
    primary.cli(&["keyspace", "set", "default", "sites=both"])?;
    standby.cli(&follow)?;
    standby.kill()?;
    let copied = Instant::now();
    copy_dir(standby.data(), &standby.data().with_extension("older"))?;
    standby.start()?;
    let has_passed_the_copy = || {
        let age_s = metric(primary, "rkv_tombstone_horizon_seconds");
        age_s.is_some_and(|age_s| age_s + 5.0 < copied.elapsed().as_secs_f64())
    };
    ensure!(holds_within(
        REAPING_TIMEOUT,
        POLL_INTERVAL,
        has_passed_the_copy
    ));
    restart_on(standby, "older", "newer")?;
    await_reply(primary, QUORUM, &["SET", "a", "1"], "OK")?;
    await_reply(standby, QUORUM, &["SET", "b", "2"], "OK")?;
    await_error(primary, "exchange no writes")?;
    standby.cli(&follow)?;
    for node in [primary, standby] {
        await_reply(node, QUORUM, &["MGET", "a", "b"], "1 2")?;
    }
    Ok(())
}

#[test]
#[ignore = "full size"]
fn comparing_a_million_keys_sends_a_small_part_of_them() -> Result<()> {
    run_alone();
    let mut sites = [start("a", "shared")?, start("b", "shared")?];
    let [primary, standby] = sites.each_mut().map(|it| &mut it.nodes[0]);
    let data =
        || (0..1_000_000).map(|number| (format!("{number:07}-key"), format!("{number:089}")));
    let data_bytes: usize = data().map(|(key, value)| key.len() + value.len()).sum();
    set_all(&mut primary.database(1)?, data())?;
    standby.cli(&["standby", "follow", &start_proxy(primary.peer_address())?])?;
    expect_repairs(standby, 0)?;
    for (lost, max_percent) in [(0, 1.0), (100, 2.0)] {
        if lost > 0 {
            lose(standby, "7777-key")?;
        }
        let (before, started) = (RELAYED_BYTES.load(Relaxed), Instant::now());
        expect_repairs(standby, lost)?;
        let percent = 100.0 * (RELAYED_BYTES.load(Relaxed) - before) as f64 / data_bytes as f64;
        println!(
            "{lost} keys lost: {percent:.2} % of the data in {:.1?}",
            started.elapsed()
        );
        ensure!(percent > 0.0 && percent < max_percent);
    }
    ensure!(call(standby, QUORUM, &["DBSIZE"])? == "1000000");
    Ok(())
}
