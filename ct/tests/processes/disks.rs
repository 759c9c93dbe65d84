//! Disks and memories that are slow, failing or full, on real nodes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rkv_ct::disk::BadDisk;
use rkv_ct::processes::{Node, PATIENCE, Processes, Redis, Reply, Shape, eventually};

const WRITERS: usize = 32;
const VALUE_BYTES: usize = 16_000;
/// Fills a log of a node, so that what is in it goes to the engine's tables.
const LOG_VALUES: usize = 5_000;
/// What a node may take in all, whatever its disk does.
const MOST_RESIDENT: u64 = 1 << 30;

fn start(count: usize, backend: &str, disk: &BadDisk) -> Result<Processes> {
    Processes::start_shaped(
        count,
        Shape {
            backend: backend.to_owned(),
            durability: "always".to_owned(),
            environment: disk.environment(),
            ..Shape::default()
        },
    )
}

/// A text that cannot be compressed by much, another for each number.
fn value(number: usize) -> String {
    let mut state = number as u64 + 1;
    let mut text = Vec::with_capacity(VALUE_BYTES);
    while text.len() < VALUE_BYTES {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        // Eight characters per step, from '0' to 'o': this test is built without optimisation.
        let characters = ((state ^ state >> 32) & 0x3f3f_3f3f_3f3f_3f3f) + 0x3030_3030_3030_3030;
        text.extend_from_slice(&characters.to_le_bytes());
    }
    String::from_utf8(text).expect("the characters are ASCII")
}

fn set(redis: &mut Redis, number: usize) -> Result<Reply> {
    redis.call(&["SET", &format!("key{number}"), &value(number)])
}

/// Fills more than one log.
fn fill(node: &Node) -> Result<()> {
    let mut redis = node.redis()?;
    for first in (0..LOG_VALUES).step_by(50) {
        eventually("writes to be taken", || {
            let set = |at| vec!["SET".to_owned(), format!("key{at}"), value(at)];
            let commands: Vec<_> = (first..first + 50).map(set).collect();
            let replies = redis.pipeline(&commands).unwrap_or_default();
            replies.len() == 50 && replies.iter().all(|reply| reply.text() == "OK")
        })?;
    }
    Ok(())
}

fn expect(redis: &mut Redis, number: usize) -> Result<()> {
    let held = redis.call(&["GET", &format!("key{number}")])?;
    ensure!(held.text() == value(number), "key{number} is another");
    Ok(())
}

/// How many lines of a node's log hold this.
fn logged(node: &Node, text: &str) -> Result<usize> {
    let log = std::fs::read_to_string(node.log())?;
    Ok(log.lines().filter(|line| line.contains(text)).count())
}

/// Writes for so long at least to a node whose tables take `slow_ms` longer each; says what memory it had at most.
fn write_to_a_slow_disk(slow_ms: u64, span: Duration) -> Result<u64> {
    let disk = BadDisk::new()?;
    let cluster = start(1, "fjall", &disk)?;
    let node = &cluster.nodes[0];
    disk.set(&format!("slow {slow_ms} /tables/"))?;
    let is_over = AtomicBool::new(false);
    let (mut most, begun) = (0, Instant::now());
    let acknowledged = std::thread::scope(|scope| -> Result<Vec<usize>> {
        let writers: Vec<_> = (0..WRITERS)
            .map(|writer| {
                let is_over = &is_over;
                scope.spawn(move || -> Result<Vec<usize>> {
                    let mut redis = node.redis()?;
                    let mut acknowledged = Vec::new();
                    for at in 0.. {
                        if is_over.load(Ordering::Relaxed) {
                            break;
                        }
                        let number = at * WRITERS + writer;
                        match set(&mut redis, number)? {
                            Reply::Simple(_) => acknowledged.push(number),
                            Reply::Error(text) => {
                                let code = text.split(' ').next().unwrap_or_default();
                                ensure!(
                                    ["UNKNOWN", "TRYAGAIN", "BUSY", "OOM"].contains(&code),
                                    "{text}"
                                );
                            }
                            other => bail!("no reply to a SET: {other:?}"),
                        }
                    }
                    Ok(acknowledged)
                })
            })
            .collect();
        // On a busy machine it takes longer to write so much that the disk falls behind.
        let is_behind = || logged(node, "the disk is slow").is_ok_and(|lines| lines > 0);
        while begun.elapsed() < span || !is_behind() && begun.elapsed() < span + PATIENCE {
            most = most.max(node.resident_bytes()?);
            std::thread::park_timeout(Duration::from_millis(50));
        }
        is_over.store(true, Ordering::Relaxed);
        let mut all = Vec::new();
        for writer in writers {
            all.extend(writer.join().expect("a writer does not panic")?);
        }
        Ok(all)
    })?;
    eprintln!("{} writes, {} MiB at most", acknowledged.len(), most >> 20);
    let told = logged(node, "the disk is slow")?;
    ensure!(told == 1, "{told} lines tell it");
    disk.mend()?;
    let mut redis = node.redis()?;
    eventually("writes to go on", || {
        set(&mut redis, 0).is_ok_and(|reply| reply.text() == "OK")
    })?;
    for number in acknowledged.iter().step_by(97) {
        expect(&mut redis, *number)?;
    }
    Ok(most)
}

/// Lost without it: a disk that is slow for a while takes all memory, and then the system ends the node.
#[test]
fn a_slow_disk_takes_no_memory() -> Result<()> {
    let most = write_to_a_slow_disk(10_000, Duration::from_secs(25))?;
    ensure!(most < MOST_RESIDENT, "{} MiB", most >> 20);
    Ok(())
}

#[test]
#[ignore = "a minute"]
fn a_slow_disk_takes_no_memory_in_a_minute() -> Result<()> {
    let most = write_to_a_slow_disk(1_000, Duration::from_secs(60))?;
    ensure!(most < MOST_RESIDENT, "{} MiB", most >> 20);
    Ok(())
}

/// Lost without it: a disk that fails for a while costs a node all its reads, and each write closes the engine once more.
fn fail_for(span: Duration) -> Result<()> {
    let disk = BadDisk::new()?;
    let cluster = start(3, "fjall", &disk)?;
    cluster.join()?;
    let node = &cluster.nodes[0];
    disk.set("fail 0 node1/storage/fjall")?;
    fill(&cluster.nodes[1]).context("two of three are well")?;
    eventually("the disk to be missed", || {
        logged(node, "the storage failed").is_ok_and(|lines| lines == 1)
    })?;
    let (begun, mut slowest) = (Instant::now(), Duration::ZERO);
    let mut redis = node.redis()?;
    let mut at = 0;
    while begun.elapsed() < span + Duration::from_secs(15) {
        if begun.elapsed() > span {
            disk.mend()?;
        }
        let asked = Instant::now();
        expect(&mut redis, at % LOG_VALUES).context("others have it")?;
        slowest = slowest.max(asked.elapsed());
        let number = LOG_VALUES + at % 100;
        let stored = set(&mut redis, number)?;
        ensure!(stored.text() == "OK", "{stored:?}");
        at += 1;
    }
    eprintln!("{at} gets, the slowest took {slowest:?}");
    ensure!(slowest < Duration::from_secs(1), "a get took {slowest:?}");
    let opened = logged(node, "was opened again")?;
    ensure!(opened == 1, "one failure, {opened} engines");
    Ok(())
}

#[test]
fn a_failing_disk_is_replaced_once_and_others_are_asked() -> Result<()> {
    fail_for(Duration::from_secs(3))
}

#[test]
#[ignore = "half a minute"]
fn a_disk_that_fails_for_long_is_replaced_once() -> Result<()> {
    fail_for(Duration::from_secs(12))
}

/// A node that was killed with a full log, not started again.
fn killed(disk: &BadDisk) -> Result<Processes> {
    let mut cluster = start(1, "fjall", disk)?;
    // The engine syncs nothing, so it does not have the full log when the node dies.
    disk.set("slow 600000 /fjall/")?;
    fill(&cluster.nodes[0])?;
    cluster.nodes[0].kill()?;
    Ok(cluster)
}

/// It tries for a minute, some of it twice, and on a busy machine all that takes several times as long.
const ENDS_WITHIN: Duration = Duration::from_secs(500);

/// Starts a node that cannot, and says how it ended.
fn ends(node: &mut Node) -> Result<Option<i32>> {
    let _stdout = node.launch()?;
    let begun = Instant::now();
    loop {
        if let Some(status) = node.ended() {
            return Ok(status.code());
        }
        ensure!(begun.elapsed() < ENDS_WITHIN, "it neither starts nor ends");
        std::thread::park_timeout(Duration::from_millis(50));
    }
}

/// Lost without it: a node whose disk refuses to take what its logs hold waits for ever, without a word.
#[test]
fn a_node_that_cannot_replay_its_logs_ends() -> Result<()> {
    let disk = BadDisk::new()?;
    let mut cluster = killed(&disk)?;
    let node = &mut cluster.nodes[0];
    disk.set("fail 0 /tables/")?;
    ensure!(ends(node)? == Some(1), "it ended well");
    let log = std::fs::read_to_string(node.log())?;
    let last = log.lines().last().unwrap_or_default();
    ensure!(last.contains("storage"), "it did not say why: {last}");
    disk.mend()?;
    node.kill()?;
    node.start()?;
    let mut redis = node.redis()?;
    (0..LOG_VALUES)
        .step_by(97)
        .try_for_each(|number| expect(&mut redis, number))
}

#[test]
#[ignore = "more than a minute"]
fn a_node_whose_disk_does_not_answer_ends() -> Result<()> {
    let disk = BadDisk::new()?;
    let mut cluster = killed(&disk)?;
    let node = &mut cluster.nodes[0];
    disk.set("slow 600000 /tables/")?;
    ensure!(ends(node)? == Some(1), "it ended well");
    let log = std::fs::read_to_string(node.log())?;
    ensure!(log.contains("for a minute"), "it did not say why");
    Ok(())
}

/// A node that is full says so, reads, deletes, and goes on when there is room.
fn expect_full(
    node: &Node,
    word: &str,
    make_room: impl FnOnce(&mut Redis) -> Result<()>,
) -> Result<()> {
    let mut redis = node.redis()?;
    let mut refusal = String::new();
    eventually("a refusal", || {
        refusal = set(&mut redis, 1)
            .map(|reply| reply.text())
            .unwrap_or_default();
        // Of several nodes one may take the first before it finds that it is full too.
        refusal != "OK" && !refusal.starts_with("UNKNOWN ")
    })?;
    ensure!(
        refusal.starts_with("OOM ") && refusal.contains(word),
        "{refusal}"
    );
    expect(&mut redis, 0)?;
    let deleted = redis.call(&["DEL", "key0"])?;
    ensure!(deleted == Reply::Integer(1), "{deleted:?}");
    let held = redis.call(&["GET", "key0"])?;
    ensure!(held == Reply::Bulk(None), "{held:?}");
    // What was deleted has made room for one, at most.
    let mut refused = 0;
    for number in 0..200 {
        let reply = set(&mut redis, 20_000 + number)?.text();
        refused += usize::from(reply.contains(word));
        std::thread::park_timeout(Duration::from_millis(5));
    }
    ensure!(refused >= 198, "{refused} of 200 were refused");
    make_room(&mut redis)?;
    eventually("room", || {
        set(&mut redis, 1).is_ok_and(|reply| reply.text() == "OK")
    })?;
    ensure!(logged(node, word)? == 1, "one line tells it");
    Ok(())
}

/// Lost without it: a client learns that two of three did not answer, and not that the disk is full; or nothing can be deleted
/// to make room.
#[test]
fn a_full_disk_is_named_and_takes_deletes() -> Result<()> {
    for (count, backend) in [(1, "sled"), (3, "fjall")] {
        let disk = BadDisk::new()?;
        let cluster = start(count, backend, &disk)?;
        if count > 1 {
            cluster.join()?;
        }
        let node = &cluster.nodes[0];
        ensure!(set(&mut node.redis()?, 0)?.text() == "OK", "there is room");
        disk.set("free 1000000 /node")?;
        expect_full(node, "the disk is full", |_| disk.mend())?;
    }
    Ok(())
}

/// Lost without it: a node in memory takes values until the system ends it, and then all are gone.
#[test]
fn a_full_memory_is_named_and_takes_deletes() -> Result<()> {
    let limit = ("RKV_LIMITS__MEMORY_BYTES", "20000000");
    let cluster = Processes::start_with(1, "memory", "batch", &[limit])?;
    let node = &cluster.nodes[0];
    let mut redis = node.redis()?;
    let taken =
        (0..10_000).take_while(|at| set(&mut redis, *at).is_ok_and(|reply| reply.text() == "OK"));
    let taken = taken.count();
    ensure!((1_100..1_400).contains(&taken), "it took {taken}");
    expect_full(node, "limits.memory_bytes", |redis| {
        for at in 2..taken / 2 {
            ensure!(redis.call(&["DEL", &format!("key{at}")])?.text() == "1");
        }
        Ok(())
    })
}

/// Lost without it: a write is acknowledged before it is on the disk.
#[test]
fn whoever_writes_waits_for_the_disk() -> Result<()> {
    const SYNC: Duration = Duration::from_millis(300);
    for count in [1, 3] {
        let disk = BadDisk::new()?;
        let cluster = start(count, "fjall", &disk)?;
        if count > 1 {
            cluster.join()?;
        }
        let mut redis = cluster.nodes[0].redis()?;
        ensure!(set(&mut redis, 0)?.text() == "OK");
        disk.set(&format!("slow {} .log", SYNC.as_millis()))?;
        for together in [1, 20] {
            let words = |at| vec!["SET".to_owned(), format!("key{at}"), "value".to_owned()];
            let commands: Vec<_> = (0..together).map(words).collect();
            let begun = Instant::now();
            let replies = redis.pipeline(&commands)?;
            let took = begun.elapsed();
            ensure!(replies.iter().all(|reply| reply.text() == "OK"));
            ensure!(took >= SYNC, "{count} nodes, {together} SETs: {took:?}");
        }
    }
    Ok(())
}

/// Lost without it: a disk that stands still holds clients for as long, or one is told OK for what was never written.
#[test]
fn nobody_waits_longer_than_a_request_may_take() -> Result<()> {
    let disk = BadDisk::new()?;
    let mut environment = disk.environment();
    environment.push(("RKV_REQUEST__TIMEOUT_MS".into(), "500".into()));
    let cluster = Processes::start_shaped(
        1,
        Shape {
            backend: "fjall".to_owned(),
            durability: "always".to_owned(),
            environment,
            ..Shape::default()
        },
    )?;
    let mut redis = cluster.nodes[0].redis()?;
    ensure!(set(&mut redis, 0)?.text() == "OK");
    disk.set("slow 5000 .log")?;
    let words = |words: &str| words.split(' ').map(str::to_owned).collect::<Vec<_>>();
    let commands = ["SET a 1", "ECHO b", "SET c 1 EX 100"].map(words);
    let begun = Instant::now();
    let replies = redis.pipeline(&commands)?;
    let took = begun.elapsed();
    let replies: Vec<_> = replies.iter().map(Reply::text).collect();
    ensure!(replies[1] == "b", "{replies:?}");
    ensure!(
        replies[0].starts_with("UNKNOWN ") && replies[2].starts_with("UNKNOWN "),
        "{replies:?}"
    );
    ensure!(took < Duration::from_secs(4), "it took {took:?}");
    disk.mend()?;
    eventually("writes to go on", || {
        set(&mut redis, 1).is_ok_and(|reply| reply.text() == "OK")
    })
}
