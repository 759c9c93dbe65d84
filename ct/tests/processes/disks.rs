//! Slow, failing and full disks, and full memory, on real nodes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rkv_ct::disk::BadDisk;
use rkv_ct::processes::{
    DEFAULT_TIMEOUT, Node, NodeOptions, Processes, Redis, Reply, eventually, run_alone,
    run_on_disk, set_all, use_production_timings,
};

const WRITERS: usize = 32;
const VALUE_BYTES: usize = 16_000;
/// Enough values to fill a WAL file, so that its contents are flushed to the engine's tables.
const LOG_VALUES: usize = 5_000;
/// Maximum resident memory of a node, regardless of its disk.
const MAX_RESIDENT_BYTES: u64 = 1 << 30;

fn start(count: usize, backend: &str, disk: &BadDisk) -> Result<Processes> {
    Processes::start_shaped(
        count,
        NodeOptions {
            backend: backend.to_owned(),
            durability: "always".to_owned(),
            environment: disk.environment(),
            ..NodeOptions::default()
        },
    )
}

/// Returns a poorly compressible value that is distinct for each number.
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

/// Writes enough to fill more than one WAL file.
fn fill(node: &Node) -> Result<()> {
    let mut redis = node.redis()?;
    for first in (0..LOG_VALUES).step_by(50) {
        let keys = (first..first + 50).map(|at| (format!("key{at}"), value(at)));
        set_all(&mut redis, keys)?;
    }
    Ok(())
}

fn expect(redis: &mut Redis, number: usize) -> Result<()> {
    let read = redis.call(&["GET", &format!("key{number}")])?.text();
    ensure!(read == value(number), "key{number} is {read:.100}");
    Ok(())
}

/// Returns the number of lines in the node's log that contain `text`.
fn logged(node: &Node, text: &str) -> Result<usize> {
    let log = std::fs::read_to_string(node.log())?;
    Ok(log.lines().filter(|line| line.contains(text)).count())
}

/// Writes for at least `span` to a node on which every table sync is delayed by `slow_ms`. Returns
/// the node's peak resident memory in bytes.
fn write_to_a_slow_disk(slow_ms: u64, span: Duration) -> Result<u64> {
    let disk = BadDisk::new()?;
    let cluster = start(1, "fjall", &disk)?;
    let node = &cluster.nodes[0];
    disk.set(&format!("slow {slow_ms} /tables/"))?;
    let is_over = AtomicBool::new(false);
    let (mut peak, begun) = (0, Instant::now());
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
        // On a busy host it takes longer to write enough for the disk to fall behind.
        let is_behind = || logged(node, "the disk is slow").is_ok_and(|lines| lines > 0);
        while begun.elapsed() < span || !is_behind() && begun.elapsed() < span + DEFAULT_TIMEOUT {
            peak = peak.max(node.resident_bytes()?);
            std::thread::park_timeout(Duration::from_millis(50));
        }
        is_over.store(true, Ordering::Relaxed);
        let mut all = Vec::new();
        for writer in writers {
            all.extend(writer.join().expect("a writer does not panic")?);
        }
        Ok(all)
    })?;
    eprintln!("{} writes, {} MiB at most", acknowledged.len(), peak >> 20);
    let reports = logged(node, "the disk is slow")?;
    ensure!(reports == 1, "the slow disk was logged {reports} times");
    disk.mend()?;
    let mut redis = node.redis()?;
    eventually("writes to resume", || {
        set(&mut redis, 0).is_ok_and(|reply| reply.text() == "OK")
    })?;
    for number in acknowledged.iter().step_by(97) {
        expect(&mut redis, *number)?;
    }
    Ok(peak)
}

#[test]
fn slow_disk_keeps_memory_bounded() -> Result<()> {
    use_production_timings();
    let peak = write_to_a_slow_disk(10_000, Duration::from_secs(25))?;
    ensure!(peak < MAX_RESIDENT_BYTES, "{} MiB", peak >> 20);
    Ok(())
}

#[test]
#[ignore = "a minute"]
fn slow_disk_keeps_memory_bounded_for_a_minute() -> Result<()> {
    run_alone();
    let peak = write_to_a_slow_disk(1_000, Duration::from_secs(60))?;
    ensure!(peak < MAX_RESIDENT_BYTES, "{} MiB", peak >> 20);
    Ok(())
}

/// Fails one node's disk for `span`. Reads must keep working, and the engine must be reopened only
/// once. No read may wait for the failed disk.
fn fail_for(span: Duration) -> Result<()> {
    let disk = BadDisk::new()?;
    let cluster = start(3, "fjall", &disk)?;
    cluster.join()?;
    let node = &cluster.nodes[0];
    disk.set("fail 0 node1/storage/fjall")?;
    fill(&cluster.nodes[1]).context("two of three nodes are healthy")?;
    eventually("the disk failure to be detected", || {
        logged(node, "the storage failed").is_ok_and(|lines| lines == 1)
    })?;
    let (begun, mut slowest) = (Instant::now(), Duration::ZERO);
    let mut redis = node.redis()?;
    let mut at = 0;
    while begun.elapsed() < span + Duration::from_secs(15) {
        if begun.elapsed() > span {
            disk.mend()?;
        }
        let sent_at = Instant::now();
        expect(&mut redis, at % LOG_VALUES).context("other replicas have the key")?;
        slowest = slowest.max(sent_at.elapsed());
        let number = LOG_VALUES + at % 100;
        let stored = set(&mut redis, number)?;
        ensure!(stored.text() == "OK", "{stored:?}");
        at += 1;
    }
    let opened = logged(node, "was opened again")?;
    ensure!(opened == 1, "one failure, {opened} engines");
    ensure!(slowest < Duration::from_secs(1), "a get took {slowest:?}");
    Ok(())
}

#[test]
fn failing_disk_reopens_the_engine_once_and_reads_use_other_replicas() -> Result<()> {
    use_production_timings();
    fail_for(Duration::from_secs(3))
}

#[test]
#[ignore = "half a minute"]
fn long_disk_failure_reopens_the_engine_once() -> Result<()> {
    run_alone();
    fail_for(Duration::from_secs(12))
}

/// With one failed disk, a stall of a second replica leaves a read without its quorum.
#[test]
fn read_with_a_failed_disk_and_a_stalled_replica_never_reports_a_missing_key() -> Result<()> {
    use_production_timings();
    let disk = BadDisk::new()?;
    let cluster = start(3, "fjall", &disk)?;
    cluster.join()?;
    let [failed, healthy, stalled] = &cluster.nodes[..] else {
        unreachable!("three were started")
    };
    disk.set("fail 0 node1/storage/fjall")?;
    fill(healthy)?;
    eventually("the disk failure to be detected", || {
        logged(failed, "the storage failed").is_ok_and(|lines| lines == 1)
    })?;
    stalled.pause()?;
    let mut readers = Vec::new();
    for number in (0..LOG_VALUES).step_by(97) {
        let mut redis = failed.redis()?;
        redis.send(&["GET", &format!("key{number}")])?;
        readers.push((number, redis));
    }
    for (number, mut redis) in readers {
        match redis.reply()? {
            Reply::Error(text) => println!("key{number}: {text}"),
            reply => ensure!(
                reply.text() == value(number),
                "key{number} is {:.100}",
                reply.text()
            ),
        }
    }
    stalled.resume()
}

/// Returns a node that was killed with a full WAL file and has not been restarted.
fn killed(disk: &BadDisk) -> Result<Processes> {
    let mut cluster = start(1, "fjall", disk)?;
    // The engine's syncs are blocked, so it has not persisted the WAL's contents when the node
    // dies.
    disk.set("slow 600000 /fjall/")?;
    fill(&cluster.nodes[0])?;
    cluster.nodes[0].kill()?;
    Ok(cluster)
}

/// The node retries for a minute, in some steps twice, and a busy host multiplies that time.
const EXIT_TIMEOUT: Duration = Duration::from_secs(500);

/// Starts a node whose startup must fail, and returns its exit code.
fn start_and_wait_for_exit(node: &mut Node) -> Result<Option<i32>> {
    let _stdout = node.launch()?;
    let begun = Instant::now();
    loop {
        if let Some(status) = node.ended() {
            return Ok(status.code());
        }
        ensure!(
            begun.elapsed() < EXIT_TIMEOUT,
            "the node neither starts nor exits"
        );
        std::thread::park_timeout(Duration::from_millis(50));
    }
}

#[test]
fn node_exits_if_it_cannot_replay_its_wal() -> Result<()> {
    run_on_disk();
    let disk = BadDisk::new()?;
    let mut cluster = killed(&disk)?;
    let node = &mut cluster.nodes[0];
    disk.set("fail 0 /tables/")?;
    ensure!(
        start_and_wait_for_exit(node)? == Some(1),
        "expected exit code 1"
    );
    let log = std::fs::read_to_string(node.log())?;
    let last = log.lines().last().unwrap_or_default();
    ensure!(last.contains("storage"), "the log gives no reason: {last}");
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
fn node_exits_if_its_disk_hangs_at_startup() -> Result<()> {
    run_on_disk();
    let disk = BadDisk::new()?;
    let mut cluster = killed(&disk)?;
    let node = &mut cluster.nodes[0];
    disk.set("slow 600000 /tables/")?;
    ensure!(
        start_and_wait_for_exit(node)? == Some(1),
        "expected exit code 1"
    );
    let log = std::fs::read_to_string(node.log())?;
    ensure!(log.contains("for a minute"), "the log gives no reason");
    Ok(())
}

/// Checks that a full node names the cause, serves reads and deletes, and accepts writes again once
/// there is space.
fn expect_full(
    node: &Node,
    word: &str,
    free_space: impl FnOnce(&mut Redis) -> Result<()>,
) -> Result<()> {
    let mut redis = node.redis()?;
    let mut rejection = String::new();
    eventually("a refusal", || {
        rejection = set(&mut redis, 1)
            .map(|reply| reply.text())
            .unwrap_or_default();
        // With several nodes, one may accept the first write before it detects that it is full too.
        rejection != "OK" && !rejection.starts_with("UNKNOWN ")
    })?;
    ensure!(
        rejection.starts_with("OOM ") && rejection.contains(word),
        "{rejection}"
    );
    expect(&mut redis, 0)?;
    let deleted = redis.call(&["DEL", "key0"])?;
    ensure!(deleted == Reply::Integer(1), "{deleted:?}");
    let read = redis.call(&["GET", "key0"])?;
    ensure!(read == Reply::Bulk(None), "{read:?}");
    // The delete has freed space for at most one value.
    let mut rejected = 0;
    for number in 0..200 {
        let reply = set(&mut redis, 20_000 + number)?.text();
        rejected += usize::from(reply.contains(word));
        std::thread::park_timeout(Duration::from_millis(5));
    }
    ensure!(rejected >= 198, "{rejected} of 200 were refused");
    free_space(&mut redis)?;
    eventually("writes to resume", || {
        set(&mut redis, 1).is_ok_and(|reply| reply.text() == "OK")
    })?;
    ensure!(logged(node, word)? == 1, "expected exactly one log line");
    Ok(())
}

#[test]
fn full_disk_is_reported_and_accepts_deletes() -> Result<()> {
    for (count, backend) in [(1, "sled"), (3, "fjall")] {
        let disk = BadDisk::new()?;
        let cluster = start(count, backend, &disk)?;
        if count > 1 {
            cluster.join()?;
        }
        let node = &cluster.nodes[0];
        ensure!(
            set(&mut node.redis()?, 0)?.text() == "OK",
            "the first write failed"
        );
        disk.set("free 1000000 /node")?;
        expect_full(node, "the disk is full", |_| disk.mend())?;
    }
    Ok(())
}

#[test]
fn full_memory_is_reported_and_accepts_deletes() -> Result<()> {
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

#[test]
fn write_is_acknowledged_only_after_the_sync() -> Result<()> {
    run_on_disk();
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
        for pipeline_depth in [1, 20] {
            let words = |at| vec!["SET".to_owned(), format!("key{at}"), "value".to_owned()];
            let commands: Vec<_> = (0..pipeline_depth).map(words).collect();
            let begun = Instant::now();
            let replies = redis.pipeline(&commands)?;
            let took = begun.elapsed();
            ensure!(replies.iter().all(|reply| reply.text() == "OK"));
            ensure!(
                took >= SYNC,
                "{count} nodes, {pipeline_depth} SETs: {took:?}"
            );
        }
    }
    Ok(())
}

#[test]
fn stalled_disk_times_writes_out_as_unknown() -> Result<()> {
    use_production_timings();
    let disk = BadDisk::new()?;
    let mut environment = disk.environment();
    environment.push(("RKV_REQUEST__TIMEOUT_MS".into(), "500".into()));
    let cluster = Processes::start_shaped(
        1,
        NodeOptions {
            backend: "fjall".to_owned(),
            durability: "always".to_owned(),
            environment,
            ..NodeOptions::default()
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
    eventually("writes to resume", || {
        set(&mut redis, 1).is_ok_and(|reply| reply.text() == "OK")
    })
}
