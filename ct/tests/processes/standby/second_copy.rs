//! A standby that has fallen too far behind, and takes a second copy.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rkv_ct::processes::{Node, Processes, eventually, expect_all, set_all};
use rkv_testkit::Rng;

use super::{await_reply, call, expect, expect_failure};

/// The data takes several pages of a base.
const KEYS: usize = 300;
const VALUE_BYTES: usize = 20_000;
const ENVIRONMENT: [(&str, &str); 2] = [
    ("RKV_REDIS__DATABASES", "strong,default"),
    ("RKV_LIMITS__CHANGE_LOG_BYTES", "1048576"),
];
/// Returns the generation of the data.
const GENERATION: [&str; 4] = ["GETRANGE", "0", "0", "0"];

fn generation(letter: &str) -> impl Iterator<Item = (String, String)> {
    (0..KEYS).map(|key| (key.to_string(), letter.repeat(VALUE_BYTES)))
}

/// Returns a primary with generation `a` in two shards, and its standby.
fn start(backend: &str, settings: &[(&str, &str)]) -> Result<[Processes; 2]> {
    let sites = [
        Processes::start_with(1, "fjall", "os", &ENVIRONMENT)?,
        Processes::start_with(1, backend, "os", &[&ENVIRONMENT, settings].concat())?,
    ];
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    primary.cli(&["keyspace", "create", "strong", "rule=strong", "shards=2"])?;
    set_all(&mut primary.redis()?, generation("a"))?;
    standby.cli(&["standby", "follow", &primary.peer_address()])?;
    Ok(sites)
}

fn overflow_change_log(primary: &Node) -> Result<()> {
    set_all(&mut primary.redis()?, generation("b"))?;
    eventually("a gap in the change log", || {
        let status = primary.document("status").unwrap_or_default();
        let mut logs = status["change_logs"].as_array().into_iter().flatten();
        logs.any(|it| it["keyspace"] == "strong" && it["consumers"][0]["has_gap"] == true)
    })
}

/// Replaces the directory `to`.
pub(super) fn copy_dir(from: &Path, to: &Path) -> Result<()> {
    if to.exists() {
        std::fs::remove_dir_all(to)?;
    }
    ensure!(
        Command::new("cp")
            .arg("-a")
            .args([from, to])
            .status()?
            .success()
    );
    Ok(())
}

/// Each round starts on the same data directories. One more runs to the end, to time the copy.
fn kill_primary_during_second_copy(rounds: u32) -> Result<()> {
    let mut sites = start("fjall", &[])?;
    let [primary, standby] = sites.each_mut().map(|it| &mut it.nodes[0]);
    standby.stop()?;
    overflow_change_log(primary)?;
    primary.stop()?;
    let saved = |node: &Node| node.data().with_extension("saved");
    for node in [&primary, &standby] {
        copy_dir(node.data(), &saved(node))?;
    }
    let (mut rng, mut duration) = (Rng(primary.peer.into()), Duration::ZERO);
    for round in 0..=rounds {
        for node in [&mut *primary, &mut *standby] {
            copy_dir(&saved(node), node.data())?;
            std::fs::write(node.log(), "")?;
            node.start()?;
        }
        eventually("the second copy", || {
            std::fs::read_to_string(standby.log()).is_ok_and(|it| it.contains("copying from"))
        })?;
        let started = Instant::now();
        if round == 0 {
            await_reply(standby, "0", &GENERATION, "b")?;
            duration = started.elapsed();
        } else {
            let share = duration / rounds;
            std::thread::sleep(share * (round - 1) + share * rng.below(100) as u32 / 100);
        }
        let killed_after = started.elapsed();
        primary.kill()?;
        standby.cli(&["standby", "promote", "--accept-data-loss"])?;
        let letter = call(standby, "0", &GENERATION)?;
        println!("killed after {killed_after:.0?} of {duration:.0?}: generation {letter:?}");
        ensure!(
            call(standby, "0", &["DBSIZE"])? == KEYS.to_string(),
            "keys were lost"
        );
        expect_all(&mut standby.redis()?, generation(&letter))?;
        expect(standby, "0", &["SET", "k", "v"], "OK")?;
        ensure!(
            standby.document("status")?["shards"]["all"] == 2,
            "a staged keyspace remains"
        );
        standby.kill()?;
    }
    Ok(())
}

#[test]
fn loss_of_the_primary_leaves_a_complete_copy() -> Result<()> {
    kill_primary_during_second_copy(2)
}

#[test]
#[ignore = "full size"]
fn loss_of_the_primary_at_fifty_moments_leaves_a_complete_copy() -> Result<()> {
    kill_primary_during_second_copy(50)
}

#[test]
fn standby_without_room_keeps_its_copy_until_the_operator_discards_it() -> Result<()> {
    let sites = start("memory", &[("RKV_LIMITS__MEMORY_BYTES", "10485760")])?;
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    let follow = [
        "standby",
        "follow",
        &primary.peer_address(),
        "--discard-data",
    ];
    primary.cli(&["standby", "drop"])?;
    set_all(&mut primary.redis()?, generation("b"))?;
    standby.cli_raw(&[&follow[..3], &["--timeout", "1ms"]].concat())?;
    for node in [standby, primary] {
        eventually("the request for room", || {
            expect_failure(node, &["standby", "status"], "no room").is_ok()
        })?;
    }
    expect_all(&mut standby.redis()?, generation("a"))?;
    standby.cli(&follow)?;
    expect_all(&mut standby.redis()?, generation("b"))
}

#[test]
fn former_primary_keeps_its_data_until_the_first_copy_is_complete() -> Result<()> {
    let sites = start("memory", &[("RKV_LIMITS__MEMORY_BYTES", "10485760")])?;
    let [primary, standby] = sites.each_ref().map(|it| &it.nodes[0]);
    let promote = ["standby", "promote", "--accept-data-loss"];
    primary.cli(&["standby", "drop"])?;
    standby.cli(&promote)?;
    set_all(&mut primary.redis()?, generation("b"))?;
    let address = primary.peer_address();
    standby.cli_raw(&[
        "standby",
        "follow",
        &address,
        "--discard-data",
        "--timeout",
        "1ms",
    ])?;
    eventually("the end of the copy", || {
        let status = standby.cli_raw(&["standby", "status"]);
        status.is_ok_and(|(code, it)| code == Some(0) || it.to_string().contains("no room"))
    })?;
    expect(standby, "0", &["DEL", "0"], "READONLY ")?;
    primary.cli(&["standby", "drop"])?;
    standby.cli(&promote)?;
    expect(standby, "0", &GENERATION, "a")?;
    expect_all(&mut standby.redis()?, generation("a"))?;
    expect(standby, "0", &["DEL", "0"], "1")
}
