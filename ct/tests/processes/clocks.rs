//! Key expiry in a cluster in which one node has a wrong clock.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rkv_ct::clock::WrongClock;
use rkv_ct::processes::{
    DEFAULT_TIMEOUT, NodeOptions, Processes, Redis, Reply, eventually, expect_all,
    expect_equal_copies,
};
use rkv_ct::transient::expect_once_served;

const HOUR_MS: i64 = 3_600_000;
const SESSIONS: usize = 100;
/// TTL of a session key, in seconds.
const SESSION_TTL_S: i64 = 1_500;
/// Longer than the delay before a replica sweeps expired keys.
const SWEPT_WITHIN: Duration = Duration::from_secs(7);

const BRIEF_WATCH: Duration = Duration::from_secs(1);

fn start(clock: &WrongClock, nodes: usize) -> Result<Processes> {
    let shape = NodeOptions {
        backend: "fjall".to_owned(),
        durability: "batch".to_owned(),
        environment: clock.environment(),
        ..NodeOptions::default()
    };
    let cluster = Processes::start_shaped(nodes, shape)?;
    cluster.join()?;
    Ok(cluster)
}

fn sessions() -> impl Iterator<Item = (String, String)> {
    (0..SESSIONS).map(|i| (format!("session{i}"), format!("user{i}")))
}

fn set_until(redis: &mut Redis, key: &str, value: &str, left: [&str; 2]) -> Result<()> {
    let reply = redis.call(&["SET", key, value, left[0], left[1]])?;
    ensure!(reply == Reply::Simple("OK".to_owned()), "{key}: {reply:?}");
    Ok(())
}

/// Checks that a node serves all sessions with the correct TTL, and does not serve the expired key.
fn expect_true_time(redis: &mut Redis) -> Result<()> {
    expect_all(redis, sessions())?;
    let ended = redis.call(&["GET", "ended"])?;
    ensure!(
        ended == Reply::Bulk(None),
        "the expired key reads as {ended:?}"
    );
    let Reply::Integer(left_s) = redis.call(&["TTL", "session0"])? else {
        anyhow::bail!("TTL did not return a number");
    };
    ensure!(
        (SESSION_TTL_S - 120..=SESSION_TTL_S + 2).contains(&left_s),
        "{left_s} s are left"
    );
    Ok(())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Writes {
    Accepted,
    Rejected,
}

/// Waits for a node to notice a step of its clock. It reads without a pause, so that some reads
/// come between the step and the node's next tick.
fn expect_true_time_until_writes_are(expected: Writes, redis: &mut Redis) -> Result<()> {
    let begun = Instant::now();
    loop {
        let writes = match redis.call(&["SET", "k", "v"])? {
            Reply::Simple(_) => Writes::Accepted,
            Reply::Error(why) if why.starts_with("TRYAGAIN") => Writes::Rejected,
            reply => anyhow::bail!("SET returned {reply:?}"),
        };
        expect_true_time(redis)?;
        if writes == expected {
            return Ok(());
        }
        ensure!(
            begun.elapsed() < DEFAULT_TIMEOUT,
            "writes are still {writes:?}"
        );
    }
}

#[test]
fn wrong_clock_neither_expires_nor_revives_keys() -> Result<()> {
    let clock = WrongClock::new()?;
    let mut cluster = start(&clock, 3)?;
    let mut right = cluster.nodes[0].redis()?;
    for (key, value) in sessions() {
        set_until(&mut right, &key, &value, ["EX", &SESSION_TTL_S.to_string()])?;
    }
    set_until(&mut right, "ended", "x", ["PX", "100"])?;
    eventually("the key has expired", || {
        right
            .call(&["GET", "ended"])
            .is_ok_and(|reply| reply == Reply::Bulk(None))
    })?;
    for ahead_ms in [HOUR_MS, -HOUR_MS] {
        for restarts in [false, true] {
            clock.set(&[("node3", ahead_ms)])?;
            if restarts {
                cluster.nodes[2].stop()?;
                cluster.nodes[2].start()?;
                // One peer's clock stops the node's writes, but only two can correct its time.
                cluster.await_connected()?;
            }
            let mut wrong = cluster.nodes[2].redis()?;
            expect_true_time_until_writes_are(Writes::Rejected, &mut wrong)?;
            let begun = Instant::now();
            let watched = if restarts { SWEPT_WITHIN } else { BRIEF_WATCH };
            while begun.elapsed() < watched {
                for redis in [&mut wrong, &mut right] {
                    expect_true_time(redis)?;
                }
                std::thread::park_timeout(Duration::from_millis(100));
            }
            clock.set(&[])?;
            expect_true_time_until_writes_are(Writes::Accepted, &mut wrong)?;
        }
    }
    for (key, _) in sessions() {
        expect_equal_copies(&mut right, &key)?;
    }
    Ok(())
}

/// Neither node can tell which clock is right, so neither may follow the other.
#[test]
fn two_nodes_with_different_clocks_reject_writes_and_keep_keys() -> Result<()> {
    let clock = WrongClock::new()?;
    let cluster = start(&clock, 2)?;
    let mut right = cluster.nodes[0].redis()?;
    for (key, value) in sessions() {
        set_until(&mut right, &key, &value, ["EX", &SESSION_TTL_S.to_string()])?;
    }
    clock.set(&[("node2", HOUR_MS)])?;
    eventually("neither writes", || {
        cluster.nodes.iter().all(|node| {
            let put = node
                .redis()
                .and_then(|mut redis| redis.call(&["SET", "k", "v"]));
            put.is_ok_and(|reply| matches!(reply, Reply::Error(why) if why.starts_with("TRYAGAIN")))
        })
    })?;
    let begun = Instant::now();
    while begun.elapsed() < SWEPT_WITHIN {
        expect_all(&mut right, sessions())?;
        std::thread::park_timeout(Duration::from_millis(100));
    }
    clock.set(&[])?;
    let mut other = cluster.nodes[1].redis()?;
    // A coordinator judges expiry by its own clock, so wait until it has seen the correction.
    expect_once_served("OK", || other.call(&["SET", "k", "v"]))?;
    expect_all(&mut other, sessions())
}
