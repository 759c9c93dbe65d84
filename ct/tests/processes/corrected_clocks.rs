//! Clocks that are wrong for a while, and the TTLs of Raft and quorum keyspaces afterwards.

use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, ensure};
use rkv_ct::clock::WrongClock;
use rkv_ct::damage::operator;
use rkv_ct::processes::{Node, NodeOptions, Processes, Reply, eventually};
use rkv_ct::transient::{check_reply, retry};
use rkv_testkit::holds_within;

const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
/// The tolerated error of a time, which covers a slow host.
const SLACK_MS: i64 = 300_000;
/// Longer than the delay before a replica of a quorum keyspace sweeps expired keys.
const SWEPT_WITHIN: Duration = Duration::from_secs(7);

fn start(clock: &WrongClock, nodes: usize) -> Result<Processes> {
    let options = NodeOptions {
        backend: "fjall".to_owned(),
        durability: "batch".to_owned(),
        environment: clock.environment(),
        ..NodeOptions::default()
    };
    let cluster = Processes::start_shaped(nodes, options)?;
    if nodes > 1 {
        cluster.join()?;
    }
    Ok(cluster)
}

fn true_ms() -> i64 {
    let elapsed = SystemTime::UNIX_EPOCH.elapsed();
    elapsed.map_or(0, |it| it.as_millis() as i64)
}

/// Runs an idempotent command on a database, and repeats it after a transient error.
fn call_on(node: &Node, database: &str, command: &str) -> Result<String> {
    let args = Vec::from_iter(command.split(' '));
    retry(|| {
        let mut redis = node.redis()?;
        check_reply(redis.call(&["SELECT", database])?)?;
        Ok(check_reply(redis.call(&args)?)?.text())
    })
}

/// Like [`call_on`], on the Raft keyspace.
fn call(node: &Node, command: &str) -> Result<String> {
    call_on(node, "1", command)
}

fn expect_about(node: &Node, command: &str, expected_ms: i64) -> Result<()> {
    let ms: i64 = call(node, command)?.parse()?;
    let error_ms = ms - expected_ms;
    ensure!(
        error_ms.abs() < SLACK_MS,
        "{command} is {ms}, not about {expected_ms}"
    );
    Ok(())
}

/// Checks that the key `session` has kept its TTL of an hour, that a new TTL runs, and that
/// absolute times follow a clock that is `ahead_ms` ahead.
fn expect_steady_time(node: &Node, ahead_ms: i64) -> Result<()> {
    expect_about(node, "PTTL session", HOUR_MS)?;
    call(node, "SET lock 1 PX 1000")?;
    eventually("the lock to expire", || {
        call(node, "EXISTS lock").is_ok_and(|it| it == "0")
    })?;
    expect_about(node, "PTTL session", HOUR_MS)?;
    let now_ms = true_ms() + ahead_ms;
    expect_about(node, "EVAL return(redis.call('time')[1]*1000) 0", now_ms)?;
    let at_ms = now_ms + 2 * HOUR_MS;
    call(node, &format!("SET absolute 1 PXAT {at_ms}"))?;
    expect_about(node, "PTTL absolute", 2 * HOUR_MS)?;
    expect_about(node, "PEXPIRETIME absolute", at_ms)
}

/// Sets the clock of a running single node, and waits until it reads that clock.
fn step(clock: &WrongClock, node: &Node, ahead_ms: i64) -> Result<()> {
    clock.set(&[(&node.name, ahead_ms)])?;
    eventually("the node to see the step", || {
        let time = node.redis().and_then(|mut it| it.call(&["TIME"]));
        let Ok(Reply::Array(time)) = time else {
            return false;
        };
        let seconds = time[0].text().parse::<i64>().unwrap_or(0);
        (seconds * 1_000 - true_ms() - ahead_ms).abs() < SLACK_MS
    })
}

fn has_alarm(node: &Node, cause: &str) -> bool {
    let line = format!("rkv_trouble{{cause=\"{cause}\"}} 1");
    node.metrics().is_ok_and(|it| it.contains(&line))
}

fn elect(node: &Node) -> Result<()> {
    // A new or restarted replica is not yet a voter that the others reach.
    retry(|| operator::elect(node, "strong", Duration::from_secs(10)))
}

#[test]
fn follower_that_booted_a_day_ahead_expires_nothing_as_leader() -> Result<()> {
    let clock = WrongClock::new()?;
    let mut cluster = start(&clock, 3)?;
    call(&cluster.nodes[0], "SET session 1 EX 3600")?;
    elect(&cluster.nodes[2])?;
    for is_corrected_first in [true, false] {
        elect(&cluster.nodes[0])?;
        cluster.nodes[2].stop()?;
        clock.set(&[("node3", DAY_MS)])?;
        cluster.nodes[2].start()?;
        let wrong = &cluster.nodes[2];
        eventually("the alarm", || has_alarm(wrong, "clock_off"))?;
        if is_corrected_first {
            clock.set(&[])?;
            eventually("the alarm to clear", || !has_alarm(wrong, "clock_off"))?;
        }
        elect(wrong)?;
        expect_steady_time(&cluster.nodes[0], 0)?;
        clock.set(&[])?;
    }
    Ok(())
}

#[test]
fn ttls_of_a_single_node_ignore_steps_of_its_clock() -> Result<()> {
    let clock = WrongClock::new()?;
    let mut cluster = start(&clock, 1)?;
    let node = &mut cluster.nodes[0];
    call(node, "SET session 1 EX 3600")?;
    for ahead_ms in [-HOUR_MS, DAY_MS, 0] {
        step(&clock, node, ahead_ms)?;
        expect_steady_time(node, ahead_ms)?;
        node.kill()?;
        node.start()?;
        expect_steady_time(node, ahead_ms)?;
        ensure!(!has_alarm(node, "log_time_ahead"));
    }
    Ok(())
}

#[test]
fn log_that_is_a_day_ahead_raises_an_alarm_until_it_is_corrected() -> Result<()> {
    let clock = WrongClock::new()?;
    clock.set(&[("node1", DAY_MS)])?;
    let mut cluster = start(&clock, 1)?;
    let node = &mut cluster.nodes[0];
    call(node, "SET session 1 EX 3600")?;
    node.stop()?;
    clock.set(&[])?;
    node.start()?;
    eventually("the alarm", || has_alarm(node, "log_time_ahead"))?;
    expect_steady_time(node, 0)?;
    node.cli(&["raft", "correct-time", "strong"])?;
    eventually("the alarm to clear", || !has_alarm(node, "log_time_ahead"))?;
    node.kill()?;
    node.start()?;
    expect_steady_time(node, 0)?;
    ensure!(!has_alarm(node, "log_time_ahead"));

    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("backup").display().to_string();
    node.cli(&["backup", &backup])?;
    let other = start(&clock, 1)?;
    other.nodes[0].cli(&["restore", &backup])?;
    expect_about(&other.nodes[0], "PTTL session", HOUR_MS)
}

#[test]
fn quorum_keys_survive_a_forward_step_of_every_clock() -> Result<()> {
    let clock = WrongClock::new()?;
    let cluster = start(&clock, 1)?;
    let node = &cluster.nodes[0];
    call_on(node, "0", "SET session 1 EX 3600")?;
    step(&clock, node, DAY_MS)?;
    let stepped_at = Instant::now();
    eventually("a sweep to be due", || {
        let has_written = call_on(node, "0", "SET rewritten wrong").is_ok();
        has_written && stepped_at.elapsed() > SWEPT_WITHIN
    })?;
    step(&clock, node, 0)?;
    ensure!(
        call_on(node, "0", "EXISTS session")? == "1",
        "the key was purged"
    );
    call_on(node, "0", "SET rewritten right PX 1000")?;
    eventually("the new value to expire", || {
        call_on(node, "0", "EXISTS rewritten").is_ok_and(|it| it == "0")
    })
}

#[test]
fn standby_that_boots_a_day_ahead_purges_only_when_alone_and_gets_its_keys_back() -> Result<()> {
    const KEYS: usize = 20;
    let clock = WrongClock::new()?;
    let mut primary = Processes::start(1, "fjall", "batch")?;
    let mut standby = start(&clock, 1)?;
    let (primary, standby) = (&mut primary.nodes[0], &mut standby.nodes[0]);
    for number in 0..KEYS {
        call_on(primary, "0", &format!("SET string{number} v EX 3600"))?;
        call_on(primary, "0", &format!("HSET hash{number} field v"))?;
        call_on(primary, "0", &format!("EXPIRE hash{number} 3600"))?;
    }
    standby.cli(&["standby", "follow", &primary.peer_address()])?;
    // Otherwise the first comparison could repair the keys.
    standby.cli(&["standby", "verify"])?;
    let await_keys = |node: &Node, count: usize| {
        eventually(&format!("{count} keys on the standby"), || {
            call_on(node, "0", "DBSIZE").is_ok_and(|it| it == count.to_string())
        })
    };
    await_keys(standby, 2 * KEYS)?;

    standby.stop()?;
    clock.set(&[("node1", DAY_MS)])?;
    standby.start()?;
    let purged = format!("rkv_tombstones {}", 2 * KEYS);
    let has_purged =
        |node: &Node| (node.metrics()).is_ok_and(|it| it.lines().any(|line| line == purged));
    ensure!(!holds_within(
        2 * SWEPT_WITHIN,
        Duration::from_secs(1),
        || has_purged(standby)
    ));
    standby.stop()?;
    primary.stop()?;
    standby.start()?;
    eventually("the purge", || has_purged(standby))?;
    standby.stop()?;
    clock.set(&[])?;
    primary.start()?;
    standby.start()?;

    eventually("the standby to be in sync", || {
        standby.cli(&["standby", "status"]).is_ok()
    })?;
    let listed = standby.redis()?.call(&["KEYS", "*"])?;
    ensure!(
        matches!(&listed, Reply::Array(keys) if keys.len() == 2 * KEYS),
        "{listed:?}"
    );
    await_keys(standby, 2 * KEYS)?;
    retry(|| standby.cli(&["standby", "switchover"]))?;
    for number in 0..KEYS {
        ensure!(call_on(standby, "0", &format!("GET string{number}"))? == "v");
        ensure!(call_on(standby, "0", &format!("HGET hash{number} field"))? == "v");
    }
    Ok(())
}
