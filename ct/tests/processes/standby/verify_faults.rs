//! Comparisons that meet large collections, tombstones, and further faults.

use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use bytes::Bytes;
use rkv_ct::processes::{Node, Processes, entries, eventually, expect_all, run_alone, set_all};
use rkv_storage::Op;
use rkv_testkit::holds_within;

use super::two_sites::start_site;
use super::verify::{edit_store, expect_repairs, follow, lose};
use super::{await_reply, expect, expect_failure, start};

/// Adds the members with these numbers to the set `s`, or removes them.
fn change_set(node: &Node, command: &str, count: usize, suffix: &str) -> Result<()> {
    let (mut redis, numbers) = (node.database(1)?, Vec::from_iter(0..count));
    for chunk in numbers.chunks(500) {
        let members = Vec::from_iter(chunk.iter().map(|number| format!("{number}{suffix}")));
        let mut args = vec![command, "s"];
        args.extend(members.iter().map(String::as_str));
        let reply = redis.call(&args)?.text();
        ensure!(reply == chunk.len().to_string(), reply);
    }
    Ok(())
}

#[test]
#[ignore = "full size; RKV_CT_MEMBERS changes the size of the set"]
fn large_set_among_as_many_tombstones_is_repaired() -> Result<()> {
    run_alone();
    let count = std::env::var("RKV_CT_MEMBERS").map_or(Ok(500_000), |it| it.parse())?;
    let mut sites = [start("a", "shared")?, start("b", "shared")?];
    let [primary, standby] = sites.each_mut().map(|it| &mut it.nodes[0]);
    change_set(primary, "SADD", count, "-lost")?;
    change_set(primary, "SADD", count, "-removed")?;
    change_set(primary, "SREM", count, "-removed")?;
    standby.cli(&["standby", "follow", &primary.peer_address()])?;
    expect_repairs(standby, 0)?;
    lose(standby, "-lost")?;
    expect_repairs(standby, count)?;
    expect(standby, "1", &["SCARD", "s"], &count.to_string())
}

#[test]
#[ignore = "waits for the failure detector"]
fn comparison_outlasts_a_paused_leader_of_the_primary() -> Result<()> {
    run_alone();
    let site = Processes::cluster(3, "fjall")?;
    let mut other = Processes::cluster(1, "fjall")?;
    let (primary, standby) = (&site.nodes[0], &mut other.nodes[0]);
    for database in ["0", "1"] {
        expect(primary, database, &["SET", "k-lost", "v"], "OK")?;
    }
    eventually("three replicas", || {
        primary.cli(&["cluster", "can-stop"]).is_ok()
    })?;
    let leader = primary.document("raft/status/strong")?["groups"][0]["leader"].clone();
    let leader = site.nodes.iter().find(|node| leader == node.name.as_str());
    let leader = leader.ok_or_else(|| anyhow!("no leader"))?;
    follow(standby, &leader.peer_address())?;
    lose(standby, "-lost")?;
    let target = standby.asked();
    let verify = thread::spawn(move || target.cli_raw(&["standby", "verify"]));
    eventually("the start of the comparison", || {
        (standby.document("standby")).is_ok_and(|it| it["comparison"]["running"].is_object())
    })?;
    leader.pause()?;
    let (code, report) = verify.join().map_err(|_| anyhow!("a thread panicked"))??;
    leader.resume()?;
    ensure!(code == Some(0), "{report}");
    for database in ["0", "1"] {
        expect(standby, database, &["GET", "k-lost"], "v")?;
    }
    Ok(())
}

#[test]
#[ignore = "copies over a slow link"]
fn new_copy_after_a_comparison_outlasts_a_crash_of_each_site() -> Result<()> {
    let mut firewalls = Vec::new();
    let mut start = || start_site(1, &[], &mut firewalls);
    let mut sites = [start()?, start()?];
    let [primary, standby] = sites.each_mut().map(|it| &mut it.nodes[0]);
    let data = || entries(0..100).map(|(key, _)| (key, "v".repeat(20_000)));
    set_all(&mut primary.database(1)?, data())?;
    expect(primary, "1", &["SET", "k-lost", "v"], "OK")?;
    follow(standby, &primary.peer_address())?;
    lose(standby, "-lost")?;
    firewalls[0].limit_other_site(400_000);
    std::fs::write(standby.log(), "")?;
    standby.cli_raw(&["standby", "verify", "--timeout", "1ms"])?;
    eventually("the new copy", || {
        std::fs::read_to_string(standby.log()).is_ok_and(|it| it.contains("copying from"))
    })?;
    primary.kill()?;
    standby.kill()?;
    standby.start()?;
    // The old copy still serves. Its DBSIZE is a stored count, which includes the lost key.
    await_reply(standby, "1", &["EXISTS", "k-lost"], "0")?;
    expect_all(&mut standby.database(1)?, data())?;
    primary.start()?;
    eventually("the repair", || standby.cli(&["standby", "status"]).is_ok())?;
    expect(standby, "1", &["GET", "k-lost"], "v")
}

#[test]
#[ignore = "waits a minute for the alarm"]
fn comparison_that_keeps_failing_raises_an_alarm_in_both_sites() -> Result<()> {
    const FAILING: &str = "the comparison of the clusters keeps failing";
    let mut sites = [start("a", "shared")?, start("b", "shared")?];
    let [primary, standby] = sites.each_mut().map(|it| &mut it.nodes[0]);
    expect(primary, "1", &["SET", "k-garbled", "v"], "OK")?;
    follow(standby, &primary.peer_address())?;
    let mut intact = Vec::new();
    edit_store(standby, "-garbled", |entries| {
        intact.extend(
            entries
                .iter()
                .cloned()
                .map(|(key, value)| Op::Put(key, value)),
        );
        let garble = |(key, _)| Op::Put(key, Bytes::from_static(b"\xff"));
        entries.into_iter().map(garble).collect()
    })?;
    standby.cli_raw(&["standby", "verify", "--timeout", "1ms"])?;
    let has_alarm = |node: &Node| {
        (node.document("status")).is_ok_and(|status| status.to_string().contains(FAILING))
    };
    for node in [&*standby, &*primary] {
        let (timeout, interval) = (Duration::from_secs(180), Duration::from_secs(1));
        ensure!(
            holds_within(timeout, interval, || has_alarm(node)),
            "no alarm"
        );
        expect_failure(node, &["standby", "status"], FAILING)?;
    }
    edit_store(standby, "-garbled", |_| intact)?;
    eventually("the end of the failure", || {
        standby.cli(&["standby", "status"]).is_ok() && !has_alarm(primary)
    })
}
