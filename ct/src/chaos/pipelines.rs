//! Clients that write and read all types of a quorum keyspace in pipelines, and record the replies.
//!
//! The keys change every 0.4 s, because the first writes to a key take the most steps.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use parking_lot::Mutex;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::clients::{TIMEOUT, WriteOutcome, first_word};
use super::history::{KeyHistory, Read, Write};
use super::stats::Stats;
use super::values::{MAX_WRITES, ValueType};
use crate::processes::{Node, Redis, Reply};

/// How long a generation of keys is written.
const GENERATION: Duration = Duration::from_millis(400);
/// The number of keys of each type in a generation.
const KEYS_PER_TYPE: usize = 4;
/// The number of keys in a pipeline, and of commands for each.
const PIPELINE_KEYS: usize = 2;
const COMMANDS_PER_KEY: usize = 4;
/// The pause between two pipelines of a client.
const PAUSE: Duration = Duration::from_millis(15);

/// A command that awaits its reply.
struct Request {
    key: String,
    line: String,
    kind: RequestKind,
}

enum RequestKind {
    Write {
        number: usize,
    },
    Read {
        only: Option<usize>,
    },
    /// Sets a TTL that outlasts the run.
    Expire,
}

/// The clients of a run, and the history of their keys.
pub struct Pipelines<'a> {
    stats: &'a Stats,
    sets_ttls: bool,
    keys: Mutex<BTreeMap<String, KeyHistory>>,
}

impl<'a> Pipelines<'a> {
    /// Creates a load without a history. With `sets_ttls`, keys get TTLs that outlast the run.
    pub fn new(stats: &'a Stats, sets_ttls: bool) -> Pipelines<'a> {
        Pipelines {
            stats,
            sets_ttls,
            keys: Mutex::default(),
        }
    }

    /// Runs one client until `stop` is set. `ports` returns the Redis ports that it may use. Fails at
    /// a malformed reply, or an error that no fault explains.
    pub fn run_client(
        &self,
        client: usize,
        seed: u64,
        ports: impl Fn() -> Vec<u16>,
        stop: &AtomicBool,
    ) -> Result<()> {
        let mut rng = ChaCha8Rng::seed_from_u64(seed ^ ((client as u64) << 32));
        let mut connections = BTreeMap::new();
        while !stop.load(Ordering::Relaxed) {
            std::thread::sleep(PAUSE);
            // A client stays with one node, so that a node that hangs does not stop all clients.
            let open = ports();
            let port = open.get(client % open.len().max(1));
            let port = *port.context("no node is open")?;
            let value_type = ValueType::ALL[rng.random_range(0..ValueType::ALL.len())];
            let keyspace = value_type.keyspace();
            if let Entry::Vacant(entry) = connections.entry((port, keyspace)) {
                // A node that was closed meanwhile may have restarted outside the cluster.
                let redis = connect(port, keyspace).filter(|_| ports().contains(&port));
                redis.map(|redis| entry.insert(redis));
            }
            let Some(mut redis) = connections.remove(&(port, keyspace)) else {
                continue;
            };
            let mut requests = Vec::new();
            for _ in 0..PIPELINE_KEYS {
                let key = self.choose_key(value_type, &mut rng);
                for _ in 0..COMMANDS_PER_KEY {
                    requests.push(self.prepare((client, port), value_type, &key, &mut rng));
                }
            }
            if self.send(&mut redis, port, &requests)? {
                connections.insert((port, keyspace), redis);
            }
        }
        Ok(())
    }

    /// Chooses a key, usually of the current generation.
    fn choose_key(&self, value_type: ValueType, rng: &mut ChaCha8Rng) -> String {
        let current = self.stats.elapsed().as_millis() / GENERATION.as_millis();
        let age = match rng.random_range(0..10) {
            0 => rng.random_range(0..20),
            1 => 1,
            _ => 0,
        };
        let (generation, index) = (
            current.saturating_sub(age),
            rng.random_range(0..KEYS_PER_TYPE),
        );
        format!("{value_type:?}:{generation}:{index}")
    }

    /// Chooses a command. A write enters the history with an unknown outcome.
    fn prepare(
        &self,
        (client, port): (usize, u16),
        value_type: ValueType,
        key: &str,
        rng: &mut ChaCha8Rng,
    ) -> Request {
        let mut keys = self.keys.lock();
        let history = keys.entry(key.to_owned()).or_insert(KeyHistory {
            value_type,
            writes: Vec::new(),
            reads: Vec::new(),
        });
        let request = |line, kind| Request {
            key: key.to_owned(),
            line,
            kind,
        };
        let number = history.writes.len();
        if self.sets_ttls && rng.random_bool(0.1) {
            return request(format!("EXPIRE {key} 3600"), RequestKind::Expire);
        }
        if number == MAX_WRITES || rng.random_bool(0.5) {
            let only = (0..number).choose(rng).filter(|_| rng.random_bool(0.3));
            return match only.and_then(|only| value_type.probe(key, only)) {
                Some(line) => request(line, RequestKind::Read { only }),
                None => request(value_type.read(key), RequestKind::Read { only: None }),
            };
        }
        // A removal is certain to be later only if its client has seen the write succeed.
        let removable = (0..number).filter(|number| {
            let write = &history.writes[*number];
            write.client == client && write.removes.is_none() && write.outcome == WriteOutcome::Done
        });
        let target = removable.choose(rng).filter(|_| rng.random_bool(0.3));
        let removal = target.and_then(|target| value_type.remove(key, target));
        history.writes.push(Write {
            client,
            port,
            removes: target.filter(|_| removal.is_some()),
            start: self.stats.elapsed(),
            end: Duration::MAX,
            outcome: WriteOutcome::Unknown("connection lost".to_owned()),
        });
        let line = removal.unwrap_or_else(|| value_type.write(key, number));
        request(line, RequestKind::Write { number })
    }

    /// Sends a pipeline and records its replies. Returns whether the connection is still usable.
    fn send(&self, redis: &mut Redis, port: u16, requests: &[Request]) -> Result<bool> {
        let start = self.stats.elapsed();
        let words = |request: &Request| request.line.split(' ').map(str::to_owned).collect();
        let is_sent = redis
            .send_pipeline(&Vec::from_iter(requests.iter().map(words)))
            .is_ok();
        for request in requests {
            let Some(reply) = is_sent.then(|| redis.reply().ok()).flatten() else {
                self.stats.count("connections lost");
                return Ok(false);
            };
            self.record(request, (port, start), reply)
                .with_context(|| format!("{} at port {port}", request.line))?;
        }
        Ok(true)
    }

    fn record(
        &self,
        request: &Request,
        (port, start): (u16, Duration),
        reply: Reply,
    ) -> Result<()> {
        let end = self.stats.elapsed();
        let mut keys = self.keys.lock();
        let history = keys.get_mut(&request.key).context("the key is unknown")?;
        let value_type = history.value_type;
        let result = match reply {
            Reply::Error(text) if text.starts_with("ERR") || text.starts_with("WRONGTYPE") => {
                bail!("{text}")
            }
            Reply::Error(text) => Err(first_word(&text)),
            reply => Ok(reply),
        };
        if let Err(code) = &result {
            self.stats.count(&format!("errors: {code}"));
        }
        match (&request.kind, result) {
            (RequestKind::Write { number }, result) => {
                let write = &mut history.writes[*number];
                write.end = end;
                write.outcome = match result {
                    Ok(_) => WriteOutcome::Done,
                    Err(code) if code == "UNKNOWN" => WriteOutcome::Unknown(code),
                    Err(code) => WriteOutcome::NotApplied(code),
                };
                if write.outcome == WriteOutcome::Done {
                    (self.stats).acknowledged(&format!("acknowledged: {value_type:?}"));
                }
            }
            (RequestKind::Read { only }, Ok(reply)) => {
                let seen = match (only, &reply) {
                    (None, _) => value_type.writes_in(&reply)?,
                    (Some(_), Reply::Bulk(None) | Reply::Integer(0)) => [].into(),
                    (Some(only), _) => [*only].into(),
                };
                self.stats.count(&format!("reads: {value_type:?}"));
                history.reads.push(Read {
                    port,
                    only: *only,
                    start,
                    end,
                    seen,
                });
            }
            (RequestKind::Read { .. } | RequestKind::Expire, _) => {}
        }
        Ok(())
    }

    /// Fails, with the history of its key, if a recorded read is not permitted.
    pub fn check_reads(&self) -> Result<()> {
        let keys = self.keys.lock();
        let mut violations = keys.iter().flat_map(|(key, history)| {
            let reads = history.reads.iter();
            reads.filter_map(move |read| describe(key, history, read, Duration::ZERO))
        });
        match violations.next() {
            Some(first) => bail!("{} wrong reads; the first: {first}", violations.count() + 1),
            None => Ok(()),
        }
    }

    /// Returns the keys that were used so far.
    pub fn keys(&self) -> Vec<String> {
        self.keys.lock().keys().cloned().collect()
    }

    /// Reads a key through `node`. The inner result is an error, with the key's history, if the read
    /// is not permitted. See [`KeyHistory::violation`] for `skew`.
    pub fn check_key(&self, node: &Node, key: &str, skew: Duration) -> Result<Result<(), String>> {
        let value_type = self.keys.lock().get(key).map(|it| it.value_type);
        let start = self.stats.elapsed();
        let read = Read {
            port: node.redis,
            only: None,
            start,
            seen: value_type
                .context("the key is unknown")?
                .read_at(node, key)?,
            end: self.stats.elapsed(),
        };
        Ok(describe(key, &self.keys.lock()[key], &read, skew).map_or(Ok(()), Err))
    }

    /// Fails unless at least `min` writes and reads of each type have succeeded.
    pub fn expect_progress(&self, min: u64) -> Result<()> {
        for value_type in ValueType::ALL {
            for kind in ["acknowledged", "reads"] {
                let name = format!("{kind}: {value_type:?}");
                let count = self.stats.how_often(&name);
                ensure!(
                    count >= min,
                    "too few requests have succeeded: {name}: {count}"
                );
            }
        }
        Ok(())
    }
}

fn connect(port: u16, keyspace: &str) -> Option<Redis> {
    let mut redis = Redis::connect_within(port, TIMEOUT).ok()?;
    (redis.call(&["RKV.USE", keyspace]).ok()?.text() == "OK").then_some(redis)
}

/// Describes `read` and the key's history, unless the read is permitted.
fn describe(key: &str, history: &KeyHistory, read: &Read, skew: Duration) -> Option<String> {
    let (violation, value_type) = (history.violation(read, skew)?, history.value_type);
    Some(format!(
        "a read of the key {key}, of type {value_type:?}, {violation}:\n{read}\nhistory:\n{history}"
    ))
}
