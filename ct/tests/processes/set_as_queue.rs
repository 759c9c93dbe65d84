//! A set that serves as a queue: its cost, and the delay that its tombstones cause other keys.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use rkv_ct::processes::{Processes, Redis, Reply, run_alone};

use super::redis_users::expect;

const KEPT: usize = 100;
const MAX_DELAY: Duration = Duration::from_millis(50);
/// The nodes saturate a host of two cores while they reap.
const MAX_REAPING_DELAY: Duration = Duration::from_millis(500);
const MAX_COST_RATIO: f64 = 2.0;
/// The order in which a round of [`Queue::costs`] runs its commands.
const MEASURED: [&str; 3] = ["SADD", "SISMEMBER", "SREM"];

struct Queue<'a> {
    cluster: &'a Processes,
    redis: Redis,
    /// The number of members that have been removed. The next [`KEPT`] are in the set.
    head: usize,
}

fn command(name: &str, members: Range<usize>) -> Vec<String> {
    let members = members.map(|it| format!("member{it}"));
    [name.to_owned(), "queue".to_owned()]
        .into_iter()
        .chain(members)
        .collect()
}

impl Queue<'_> {
    fn change(&mut self, name: &str, members: Range<usize>) -> Result<()> {
        let expected = [Reply::Integer(members.len() as i64)];
        let replies = self.redis.pipeline(&[command(name, members)])?;
        ensure!(replies == expected, "{name}: {replies:?}");
        Ok(())
    }

    fn advance_to(&mut self, head: usize) -> Result<()> {
        while self.head < head {
            self.change("SADD", self.head + KEPT..self.head + 2 * KEPT)?;
            self.change("SREM", self.head..self.head + KEPT)?;
            self.head += KEPT;
        }
        Ok(())
    }

    fn cpu_seconds(&self) -> Result<f64> {
        let nodes = self.cluster.nodes.iter();
        nodes.map(|node| node.processor_seconds()).sum()
    }

    /// Returns the CPU time of all nodes for each of [`MEASURED`] with one member, in microseconds.
    fn costs(&mut self, rounds: usize) -> Result<[f64; 3]> {
        let mut seconds = [0.0; 3];
        for _ in 0..rounds {
            for (name, seconds) in MEASURED.into_iter().zip(&mut seconds) {
                let first = self.head + if name == "SADD" { KEPT } else { 0 };
                let before = self.cpu_seconds()?;
                (first..first + KEPT).try_for_each(|it| self.change(name, it..it + 1))?;
                *seconds += self.cpu_seconds()? - before;
            }
            self.head += KEPT;
        }
        Ok(seconds.map(|it| 1e6 * it / (rounds * KEPT) as f64))
    }
}

/// Runs `work`, and returns the longest time that a GET on any node has taken meanwhile.
fn worst_delay(cluster: &Processes, work: impl FnOnce() -> Result<()>) -> Result<Duration> {
    let is_done = &AtomicBool::new(false);
    let probe = |mut redis: Redis| -> Result<Duration> {
        let mut worst = Duration::ZERO;
        loop {
            let began = Instant::now();
            expect(&mut redis, "GET other", "value")
                .with_context(|| format!("a GET failed after {:?}", began.elapsed()))?;
            worst = worst.max(began.elapsed());
            if is_done.load(Ordering::Relaxed) {
                return Ok(worst);
            }
            std::thread::sleep(Duration::from_millis(2));
        }
    };
    let connections = cluster.nodes.iter().map(|node| node.redis());
    let connections = connections.collect::<Result<Vec<_>>>()?.into_iter();
    std::thread::scope(|scope| {
        let probes = Vec::from_iter(connections.map(|redis| scope.spawn(move || probe(redis))));
        let result = work();
        is_done.store(true, Ordering::Relaxed);
        let mut worst = Duration::ZERO;
        for probe in probes {
            worst = worst.max(probe.join().map_err(|_| anyhow!("a probe panicked"))??);
        }
        result.map(|()| worst)
    })
}

/// Returns an integer reply, or the number of items in any other.
fn size_of(redis: &mut Redis, line: &str) -> Result<usize> {
    if line == "SCAN" {
        let (mut cursor, mut keys) = ("0".to_owned(), 0);
        loop {
            let reply = redis.call(&["SCAN", &cursor])?;
            let Reply::Array(page) = &reply else {
                return Err(anyhow!("SCAN: {reply:?}"));
            };
            if let [next, Reply::Array(listed)] = &page[..] {
                (cursor, keys) = (next.text(), keys + listed.len());
            }
            if cursor == "0" {
                return Ok(keys);
            }
        }
    }
    match redis.call(&Vec::from_iter(line.split(' ')))? {
        Reply::Integer(number) => Ok(number.try_into()?),
        Reply::Array(items) => Ok(items.len()),
        Reply::Error(text) => Err(anyhow!("{line}: {text}")),
        reply => Ok(usize::from(!matches!(&*reply.text(), "" | "none"))),
    }
}

/// Runs the commands that pass the tombstones of a set with `members`. Returns the worst delay.
fn read_past_tombstones(cluster: &Processes, members: usize) -> Result<Duration> {
    let (redis, exists) = (&mut cluster.nodes[0].redis()?, usize::from(members > 0));
    let mut worst = Duration::ZERO;
    for (line, expected) in [
        ("SCAN", 1 + exists),
        ("KEYS *", 1 + exists),
        ("RANDOMKEY", 1),
        ("EXISTS queue", exists),
        ("TYPE queue", exists),
        ("SCARD queue", members),
        ("SMEMBERS queue", members),
        ("EXPIRE queue 100000", exists),
        ("PERSIST queue", exists),
    ] {
        let began = Instant::now();
        let delay = worst_delay(cluster, || {
            let size = size_of(redis, line)?;
            ensure!(size == expected, "{line}: {size}, not {expected}");
            Ok(())
        })?;
        println!(
            "{members} members: {line} takes {:?}; worst GET {delay:?}",
            began.elapsed()
        );
        worst = worst.max(delay);
    }
    let dir = tempfile::tempdir()?;
    let path = dir.path().join("backup");
    let backup = [
        "backup",
        path.to_str().context("path")?,
        "--keyspace",
        "default",
    ];
    let delay = worst_delay(cluster, || {
        let report = cluster.nodes[0].cli(&backup)?;
        ensure!(report["keyspaces"][0]["keys"] == 1 + exists, "{report}");
        Ok(())
    })?;
    println!("{members} members: backup; worst GET {delay:?}");
    Ok(worst.max(delay))
}

/// `RKV_CT_QUEUE_MEMBERS` sets another number of members than a million.
#[test]
#[ignore = "takes minutes, and needs an idle host"]
fn million_members_pass_through_a_set_without_delaying_other_keys() -> Result<()> {
    run_alone();
    let members = std::env::var("RKV_CT_QUEUE_MEMBERS").map_or(Ok(1_000_000), |it| it.parse())?;
    let rounds = (members / 10_000_usize).max(1);
    let mut cluster = Processes::cluster(3, "fjall")?;
    let (redis, head) = (cluster.nodes[0].redis()?, 0);
    let mut queue = Queue {
        cluster: &cluster,
        redis,
        head,
    };
    expect(&mut queue.redis, "SET other value", "OK")?;
    queue.change("SADD", 0..KEPT)?;
    let first = queue.costs(rounds)?;
    let mut worst = worst_delay(&cluster, || queue.advance_to(members))?;
    println!("SADD and SREM of {members} members: worst GET {worst:?}");
    let last = queue.costs(rounds)?;
    for ((name, first), last) in MEASURED.into_iter().zip(first).zip(last) {
        println!("{name}: {first:.0} µs of CPU at first, {last:.0} µs at last");
    }

    worst = worst.max(read_past_tombstones(&cluster, KEPT)?);
    queue.change("SREM", queue.head..queue.head + KEPT)?;
    worst = worst.max(read_past_tombstones(&cluster, 0)?);
    let delay = worst_delay(&cluster, || expect(&mut queue.redis, "DEL queue", "0"))?;
    println!("DEL: worst GET {delay:?}");
    worst = worst.max(delay);

    for node in &mut cluster.nodes {
        node.stop()?;
        node.sets.push("delete.grace_s=12".to_owned());
        node.start()?;
    }
    cluster.settle()?;
    let delay = worst_delay(&cluster, || await_reaping(&cluster, members))?;
    println!("purging and reaping: worst GET {delay:?}");

    ensure!(worst <= MAX_DELAY, "a GET took {worst:?}");
    ensure!(
        delay <= MAX_REAPING_DELAY,
        "a GET took {delay:?} during the reaping"
    );
    let is_cheap = |(first, last): (f64, f64)| last <= MAX_COST_RATIO * first;
    ensure!(
        first.into_iter().zip(last).all(is_cheap),
        "{first:?} became {last:?}"
    );
    Ok(())
}

/// Waits until every node has reaped the tombstones of the members and of the key.
fn await_reaping(cluster: &Processes, members: usize) -> Result<()> {
    let deadline = Instant::now() + Duration::from_secs(600);
    for node in &cluster.nodes {
        loop {
            let metrics = node.metrics()?;
            let mut lines = metrics.lines();
            let reaped = lines.find_map(|it| it.strip_prefix("rkv_tombstones_reaped_total "));
            let reaped: usize = reaped.context("no count of reaped tombstones")?.parse()?;
            if reaped > members {
                break;
            }
            ensure!(
                Instant::now() < deadline,
                "{} has reaped {reaped}",
                node.name
            );
            std::thread::sleep(Duration::from_millis(500));
        }
    }
    Ok(())
}
