//! Overload on real nodes: clients keep writing while peers are paused.

use std::time::Duration;

use anyhow::{Result, ensure};
use rkv_ct::processes::{Processes, Reply, eventually, expect_equal_copies, run_alone};

const CLIENTS: usize = 8;
const ROUNDS: usize = 40;
/// Commands per round.
const PIPELINE: usize = 100;
const KEYS: usize = 200;
const VALUE_BYTES: usize = 4096;
/// Maximum memory growth of a node while its requests wait for unresponsive peers.
const MAX_PENDING_BYTES: u64 = 384 << 20;

fn key(client: usize, at: usize) -> String {
    format!("key{client}-{}", at % KEYS)
}

/// Returns a value that identifies write number `at`.
fn value(at: usize) -> String {
    format!("{at:0VALUE_BYTES$}")
}

/// Runs one client's writes. Returns the number of each key's last write, or `None` if that write
/// was not acknowledged.
fn write(port: u16, client: usize) -> Result<Vec<Option<usize>>> {
    let mut redis = rkv_ct::processes::Redis::connect(port)?;
    let mut acknowledged = vec![None; KEYS];
    for round in 0..ROUNDS {
        let all = (round * PIPELINE)..((round + 1) * PIPELINE);
        let commands: Vec<Vec<String>> = all
            .clone()
            .map(|at| vec!["SET".to_owned(), key(client, at), value(at)])
            .collect();
        for (at, reply) in all.zip(redis.pipeline(&commands)?) {
            acknowledged[at % KEYS] = match &reply {
                Reply::Simple(ok) if ok == "OK" => Some(at),
                Reply::Error(text) => {
                    let codes = ["UNKNOWN", "TRYAGAIN", "BUSY", "CLUSTERDOWN", "NOREPLICAS"];
                    let code = text.split(' ').next().unwrap_or_default();
                    ensure!(codes.contains(&code), "{text}");
                    None
                }
                other => anyhow::bail!("no reply to a SET: {}", other.text()),
            };
        }
    }
    Ok(acknowledged)
}

/// Pauses some of three nodes, writes through the first and resumes them. Checks the keys with an
/// acknowledged last write, and returns their number.
fn write_while_paused(stopped: std::ops::Range<usize>) -> Result<usize> {
    let cluster = Processes::cluster(3, "memory")?;
    let first = &cluster.nodes[0];
    let before = first.resident_bytes()?;
    for node in &cluster.nodes[stopped.clone()] {
        node.pause()?;
    }
    let port = first.redis;
    let writers: Vec<_> = (0..CLIENTS)
        .map(|client| std::thread::spawn(move || write(port, client)))
        .collect();
    let mut peak = before;
    while !writers.iter().all(std::thread::JoinHandle::is_finished) {
        peak = peak.max(first.resident_bytes()?);
        std::thread::park_timeout(Duration::from_millis(20));
    }
    let grown = peak.saturating_sub(before);
    ensure!(grown < MAX_PENDING_BYTES, "{grown} bytes more than before");
    for node in &cluster.nodes[stopped] {
        node.resume()?;
    }
    let mut count = 0;
    let mut redis = first.redis()?;
    eventually("writes to be accepted again", || {
        redis
            .call(&["SET", "after", "it"])
            .is_ok_and(|reply| reply.text() == "OK")
    })?;
    cluster.settle()?;
    for (client, writer) in writers.into_iter().enumerate() {
        let acknowledged = writer.join().expect("a client does not panic")?;
        for (at, last) in acknowledged.into_iter().enumerate() {
            let Some(last) = last else { continue };
            count += 1;
            let read = redis.call(&["GET", &key(client, at)])?.text();
            ensure!(
                read == value(last),
                "{} is not write {last}",
                key(client, at)
            );
            if at % 50 == 0 {
                // The connection to a paused node may have to be reopened.
                eventually("replicas to be equal", || {
                    expect_equal_copies(&mut redis, &key(client, at)).is_ok()
                })?;
            }
        }
    }
    Ok(count)
}

#[test]
fn paused_node_costs_bounded_memory_and_no_writes() -> Result<()> {
    run_alone();
    let acknowledged = write_while_paused(2..3)?;
    ensure!(
        acknowledged == CLIENTS * KEYS,
        "{acknowledged} acknowledged"
    );
    Ok(())
}

#[test]
fn node_without_a_quorum_replies_with_bounded_memory_and_recovers() -> Result<()> {
    run_alone();
    write_while_paused(1..3)?;
    Ok(())
}
