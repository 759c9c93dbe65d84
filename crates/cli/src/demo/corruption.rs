//! The step that flips a bit in a table of a Raft replica, and watches its repair.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rkv_api::documents::Status;
use rkv_api::raft::ElectRequest;
use rkv_resp::Reply;

use super::nodes::{COUNT, Nodes, cannot};
use super::resp::{self, Redis};
use super::{Demo, POLL_TIMEOUT, connection_failure};
use crate::admin::scrub;
use crate::api::RESPONSE_TIMEOUT;
use crate::failure::Failure;

/// The node whose table is corrupted.
const DAMAGED: usize = 2;

/// The number of keys in database 1.
const KEYS: usize = 500;

/// The key whose value is corrupted. Its slot is far from both ends of the range, so its block has no
/// Raft metadata, whose loss would cost the node its whole store.
const CORRUPT_KEY: usize = 2;

/// How long the corrupt replica has to win an election. It declines once it knows of the corruption.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// Delay between two rounds of reads.
const PAUSE: Duration = Duration::from_millis(20);

fn key(i: usize) -> String {
    format!("account{i}")
}

fn value(i: usize) -> String {
    format!("the balance of account {i} is {}", 1_000 + i)
}

/// The results of reading all keys.
#[derive(Debug, Default)]
struct Reads {
    correct: usize,
    /// The wrong values and the errors.
    incorrect: Vec<String>,
}

impl Reads {
    fn read_all(&mut self, redis: &mut Redis) -> Result<(), Failure> {
        let commands: Vec<_> = (0..KEYS).map(|i| ["GET".to_owned(), key(i)]).collect();
        let replies = redis.pipeline(&commands).map_err(connection_failure)?;
        for (i, reply) in replies.iter().enumerate() {
            match resp::text(reply) == Some(value(i)) {
                true => self.correct += 1,
                false => self.incorrect.push(format!("{}: {reply:?}", key(i))),
            }
        }
        Ok(())
    }
}

impl Demo<'_> {
    /// Corrupts a value of database 1 on one node, and makes that node the leader while clients read.
    pub(super) fn corrupt_and_repair(&mut self) -> Result<(), Failure> {
        let info = self.nodes.info(DAMAGED).clone();
        self.write_accounts()?;
        // Once elected, the replica has all writes. A clean stop then flushes them to a table.
        // The group is new, so the replica may not be a voter yet.
        self.poll_until(|| Ok(self.elect(POLL_TIMEOUT)), Result::is_ok)??;
        Reads::default().read_all(&mut connect(&self.nodes, DAMAGED)?)?;
        self.nodes.stop(DAMAGED)?;
        let table = flip_bit(&info.data.join("storage/lsm/tables"), &value(CORRUPT_KEY))?;
        let table = table.strip_prefix(&info.data).unwrap_or(&table);
        let description = format!("{} stopped, and one bit flipped", info.name);
        let observed = format!("{} in {}", key(CORRUPT_KEY), table.display());
        self.check(&description, observed, true)?;
        self.nodes.start(DAMAGED)?;

        let connections = (0..COUNT).map(|i| connect(&self.nodes, i));
        let mut connections = connections.collect::<Result<Vec<_>, _>>()?;
        let is_over = AtomicBool::new(false);
        let reads = std::thread::scope(|scope| {
            let reader = scope.spawn(|| read_until(&is_over, &mut connections));
            let repair = self.await_repair(table);
            is_over.store(true, Ordering::Release);
            repair?;
            (reader.join()).map_err(|_| Failure::internal("the reading thread panicked"))?
        })?;
        self.check_reads("correct reads through all nodes meanwhile", &reads)?;

        self.elect(POLL_TIMEOUT)?;
        let mut reads = Reads::default();
        reads.read_all(&mut connect(&self.nodes, DAMAGED)?)?;
        let description = format!("correct reads with {} as the leader", info.name);
        self.check_reads(&description, &reads)
    }

    fn write_accounts(&mut self) -> Result<(), Failure> {
        let set = |i| ["SET".to_owned(), key(i), value(i)];
        let commands: Vec<_> = (0..KEYS).map(set).collect();
        let replies = connect(&self.nodes, 0)?.pipeline(&commands);
        let replies = replies.map_err(connection_failure)?;
        let count = replies.iter().filter(|it| **it == Reply::OK).count();
        let observed = format!("{count} of {KEYS}");
        self.check("writes acknowledged by database 1", observed, count == KEYS)
    }

    /// Makes the damaged node the leader of database 1.
    fn elect(&self, timeout: Duration) -> Result<(), Failure> {
        let request = ElectRequest {
            keyspace: "strong".to_owned(),
            node: Some(self.nodes.info(DAMAGED).name.clone()),
            slot: 0,
            timeout_ms: Some(timeout.as_millis() as u64),
        };
        let api = self.nodes.api(DAMAGED);
        let response = api.post("/v1/raft/elect", &request, timeout + RESPONSE_TIMEOUT);
        response.map(drop)
    }

    fn await_repair(&mut self, table: &Path) -> Result<(), Failure> {
        let (info, api) = (self.nodes.info(DAMAGED).clone(), self.nodes.api(DAMAGED));
        let started_at = Instant::now();
        // As the leader, the replica serves the reads and so meets the corrupt block.
        let _ = self.elect(ELECTION_TIMEOUT);
        // The repair may be too quick for a poll of the status to see the alarm, so read the log.
        let logged = |text: &str| {
            let log =
                fs::read_to_string(&info.log).map_err(|error| cannot("read", &info.log, &error))?;
            Ok(log.contains(text))
        };
        let table = table.display().to_string();
        let is_detected = self.poll_until(|| logged(&table), |is_logged| *is_logged)?;
        let description = format!("{} reports the corrupt file", info.name);
        self.check(&description, &table, is_detected)?;

        let is_replaced = self.poll_until(|| logged("replaced a lost state"), |it| *it)?;
        let observed = format!("after {} ms", started_at.elapsed().as_millis());
        self.check("replica rebuilt from a snapshot", observed, is_replaced)?;
        // The store repairs the file on another thread, which may finish after the rebuild. Until
        // then, a scrub would find the same corruption.
        let is_repaired =
            self.poll_until(|| logged("replaced it with its readable data"), |it| *it)?;
        self.check("corrupt file replaced", &table, is_repaired)?;
        let fetch_status = || api.get_json::<Status>("/v1/status");
        let health = self
            .poll_until(fetch_status, |it| it.health == "ok")?
            .health;
        self.check("health", &health, health == "ok")?;

        let members = scrub::run(&api, None, self.output)?;
        let clean = members.iter().filter(|it| scrub::is_clean(it)).count();
        let observed = format!("{clean} of {COUNT}");
        self.check("nodes that a scrub finds intact", observed, clean == COUNT)
    }

    fn check_reads(&mut self, description: &str, reads: &Reads) -> Result<(), Failure> {
        let Reads { correct, incorrect } = reads;
        let first = incorrect.first().map(|it| format!(", first: {it}"));
        let total = correct + incorrect.len();
        let observed = format!("{correct} of {total}{}", first.unwrap_or_default());
        self.check(description, observed, incorrect.is_empty())
    }
}

/// Connects to database 1 of node `i`.
fn connect(nodes: &Nodes, i: usize) -> Result<Redis, Failure> {
    let mut redis = nodes.redis(i)?;
    redis.call(&["SELECT", "1"]).map_err(connection_failure)?;
    Ok(redis)
}

/// Reads all keys through every connection, at least once and until `is_over` is set.
fn read_until(is_over: &AtomicBool, connections: &mut [Redis]) -> Result<Reads, Failure> {
    let mut reads = Reads::default();
    loop {
        for redis in &mut *connections {
            reads.read_all(redis)?;
        }
        if is_over.load(Ordering::Acquire) {
            return Ok(reads);
        }
        std::thread::sleep(PAUSE);
    }
}

/// Flips a bit of `value` in the table that has it, and returns the table's path. A newly flushed
/// table is not compressed, and has the Raft states before the logs, which repeat the value.
fn flip_bit(tables: &Path, value: &str) -> Result<PathBuf, Failure> {
    let flip = || {
        for entry in fs::read_dir(tables)? {
            let table = entry?.path();
            let mut bytes = fs::read(&table)?;
            let mut windows = bytes.windows(value.len());
            if let Some(offset) = windows.position(|window| window == value.as_bytes()) {
                bytes[offset] ^= 1;
                return fs::write(&table, bytes).map(|()| table);
            }
        }
        Err(std::io::Error::other("none has the value"))
    };
    flip().map_err(|error| cannot("corrupt a table in", tables, &error))
}

#[cfg(test)]
mod tests {
    use rkv_ring::{SLOTS, Slot};

    use super::*;

    #[test]
    fn corrupt_key_is_far_from_the_first_and_last_slot() {
        let (slot, slots) = (Slot::of(key(CORRUPT_KEY).as_bytes()), usize::from(SLOTS));
        assert!((slots / 3..slots * 2 / 3).contains(&usize::from(slot.0)));
    }
}
