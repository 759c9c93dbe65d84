//! The quorum keyspaces of a standby: first copies, switchovers and forks.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use anyhow::{Result, ensure};
use parking_lot::Mutex;
use rkv_ct::processes::{
    Node, Processes, Redis, entries, eventually, expect_all, run_alone, set_all,
};

use crate::large_siblings::{get_large, put_large};

use super::rollback::{await_error, restart_on};
use super::second_copy::copy_dir;
use super::{await_reply, expect, expect_failure, start};

/// Returns the number of copies and bases that the sites have begun.
pub(super) fn count_bases(sites: &[Processes]) -> Result<usize> {
    let mut count = 0;
    for node in sites.iter().flat_map(|it| &it.nodes) {
        let log = std::fs::read_to_string(node.log())?;
        count += log.matches("copying a quorum keyspace").count();
        count += log.matches("merging a base of").count();
    }
    ensure!(count > 0, "the logs do not show the first copy");
    Ok(count)
}

/// Returns the lines of a keyspace's export.
pub(super) fn dump(node: &Node, keyspace: &str) -> Result<BTreeSet<String>> {
    let file = node.data().with_extension("jsonl");
    node.cli(&["export", "--keyspace", keyspace, &file.to_string_lossy()])?;
    Ok(std::fs::read_to_string(file)?
        .lines()
        .map(str::to_owned)
        .collect())
}

#[test]
fn copy_needs_consent_and_keeps_earlier_keys_and_flushes_from_the_primary() -> Result<()> {
    let sites = [start("a", "shared")?, start("b", "shared")?];
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    expect(primary, "1", &["SET", "k", "v"], "OK")?;
    expect(standby, "1", &["FLUSHDB"], "OK")?;
    expect(standby, "1", &["SET", "own", "v"], "OK")?;
    let follow = [
        "standby",
        "follow",
        &primary.peer_address(),
        "--discard-data",
    ];
    expect_failure(standby, &follow[..3], "default (keys: 1)")?;
    standby.cli(&follow)?;
    primary.cli(&["keyspace", "create", "orders", "sites=both"])?;
    await_reply(standby, "2", &["HSET", "h", "f", "v"], "1")?;
    await_reply(primary, "2", &["HGET", "h", "f"], "v")?;
    expect(standby, "2", &["FLUSHDB"], "OK")?;
    await_reply(primary, "2", &["EXISTS", "h"], "0")?;
    for node in [primary, standby] {
        await_reply(node, "1", &["KEYS", "*"], "k")?;
    }
    // The primary keeps no tombstones for a dropped standby.
    primary.cli(&["standby", "drop"])?;
    expect_failure(standby, &follow[..3], "--discard-data")?;
    standby.cli(&["standby", "promote", "--accept-data-loss"])?;
    expect(standby, "1", &["DEL", "k"], "1")
}

#[test]
fn standby_follows_the_n_of_its_primary_without_hiding_keys() -> Result<()> {
    let site = |count, secret, default_n| {
        let environment = [
            ("RKV_CLUSTER__SECRET", secret),
            ("RKV_CLUSTER__EXPECT", "1"),
            ("RKV_CLUSTER__STANDBY_SECRET", "shared"),
            ("RKV_DEFAULT__N", default_n),
        ];
        Processes::cluster_with(count, "fjall", &environment)
    };
    let sites = [site(1, "a", "3")?, site(3, "b", "1")?];
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    set_all(&mut primary.redis()?, entries(0..100))?;
    standby.cli(&["standby", "follow", &primary.peer_address()])?;
    let has_keys = || expect_all(&mut standby.redis()?, entries(0..100));
    eventually("the copy", || has_keys().is_ok())?;
    for (property, n) in [("n=1", 1), ("n=default", 3)] {
        primary.cli(&["keyspace", "set", "default", property])?;
        eventually("the standby uses that n", || {
            let shown = standby.cli(&["keyspace", "show", "default"]);
            shown.is_ok_and(|shown| shown["effective"]["n"] == n)
        })?;
        has_keys()?;
    }
    Ok(())
}

#[test]
fn large_siblings_are_copied_and_mirrored() -> Result<()> {
    let sites = [start("a", "shared")?, start("b", "shared")?];
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    primary.cli(&["keyspace", "create", "carts", "rule=siblings"])?;
    put_large(primary, "ab")?;
    standby.cli(&["standby", "follow", &primary.peer_address()])?;
    let has = |letters| get_large(standby).is_ok_and(|it| it == letters);
    eventually("the copy", || has("ba"))?;
    put_large(primary, "cde")?;
    eventually("the later values", || has("edcba"))
}

#[test]
fn rollback_of_the_primary_is_merged_only_on_request() -> Result<()> {
    let mut sites = [start("a", "shared")?, start("b", "shared")?];
    let [primary, standby] = sites.each_mut().map(|it| &mut it.nodes[0]);
    let follow = [
        "standby",
        "follow",
        &primary.peer_address(),
        "--discard-data",
    ];
    standby.cli(&follow[..3])?;
    primary.kill()?;
    copy_dir(primary.data(), &primary.data().with_extension("older"))?;
    primary.start()?;
    super::rollback::write_quorum_key(primary, standby)?;
    restart_on(primary, "older", "newer")?;
    await_reply(primary, "1", &["SET", "later", "v"], "OK")?;
    await_error(primary, "exchange no writes")?;
    expect_failure(standby, &follow[..3], "would undo")?;
    await_reply(primary, "1", &["KEYS", "*"], "later")?;
    await_reply(standby, "1", &["KEYS", "*"], "k")?;
    primary.cli(&["keyspace", "set", "default", "sites=both"])?;
    await_error(primary, "without --discard-data")?;
    // This fails if the Raft keyspace has diverged too, but merges nevertheless.
    let (code, report) = standby.cli_raw(&follow[..3])?;
    ensure!(
        code == Some(0) || report.to_string().contains("began to merge"),
        "{report}"
    );
    for node in [&primary, &standby] {
        await_reply(node, "1", &["MGET", "k", "later"], "lost v")?;
    }
    standby.cli(&follow).map(drop)
}

/// Sets unique keys in both databases of the default mode, through nodes of any role.
#[derive(Default)]
struct Load {
    is_stopped: AtomicBool,
    next: AtomicUsize,
    acknowledged: [Mutex<Vec<String>>; 2],
}

impl Load {
    fn run(&self, port: u16) -> Result<()> {
        let mut redis = Redis::connect(port)?;
        while !self.is_stopped.load(Relaxed) {
            thread::sleep(Duration::from_millis(10));
            let number = self.next.fetch_add(1, Relaxed);
            let (key, database) = (number.to_string(), usize::from(number.is_multiple_of(7)));
            ensure!(redis.call(&["SELECT", &database.to_string()])?.text() == "OK");
            if redis.call(&["SET", &key, &key])?.text() == "OK" {
                self.acknowledged[database].lock().push(key);
            }
        }
        Ok(())
    }

    fn await_progress(&self) -> Result<()> {
        let targets = self
            .acknowledged
            .each_ref()
            .map(|it| (it, it.lock().len() + 10));
        eventually("acknowledged writes", || {
            targets
                .iter()
                .all(|(it, target)| it.lock().len() >= *target)
        })
    }

    /// Fails unless the node has all acknowledged writes now. It reads the latest ones first.
    fn verify(&self, node: &Node) -> Result<()> {
        for (database, keys) in (0..).zip(&self.acknowledged) {
            let keys = keys.lock().clone().into_iter().rev();
            expect_all(
                &mut node.database(database)?,
                keys.map(|it| (it.clone(), it)),
            )?;
        }
        Ok(())
    }
}

fn switch_over_under_load(nodes: usize, rounds: usize) -> Result<()> {
    let sites = [
        Processes::cluster(nodes, "fjall")?,
        Processes::cluster(nodes, "fjall")?,
    ];
    let primary = |round: usize| &sites[round % 2].nodes[0];
    primary(1).cli(&["standby", "follow", &primary(0).peer_address()])?;
    let (load, mut bases) = (&Load::default(), None);
    thread::scope(|scope| {
        for port in sites.iter().flat_map(|it| &it.nodes).map(|it| it.redis) {
            // A change of roles closes connections.
            scope.spawn(move || while load.run(port).is_err() && !load.is_stopped.load(Relaxed) {});
        }
        let result = (1..=rounds).try_for_each(|round| {
            load.await_progress()?;
            eventually("the standby to be in sync", || {
                primary(round).cli(&["standby", "status"]).is_ok()
            })?;
            primary(round).cli(&["standby", "switchover"])?;
            load.verify(primary(round))?;
            expect(primary(round - 1), "0", &["SET", "k", "v"], "READONLY ")?;
            let count = count_bases(&sites)?;
            ensure!(
                *bases.get_or_insert(count) == count,
                "a switchover caused a base"
            );
            Ok(())
        });
        load.is_stopped.store(true, Relaxed);
        result
    })?;
    load.verify(primary(rounds))?;
    let counts = load.acknowledged.each_ref().map(|it| it.lock().len());
    println!("{rounds} switchovers; acknowledged writes by database: {counts:?}");
    eventually("all writes on the standby", || {
        load.verify(primary(rounds + 1)).is_ok()
    })
}

#[test]
fn switchovers_in_the_default_mode_lose_nothing() -> Result<()> {
    switch_over_under_load(1, 2)
}

#[test]
#[ignore = "full size"]
fn ten_switchovers_in_the_default_mode_lose_nothing() -> Result<()> {
    run_alone();
    switch_over_under_load(3, 10)
}
