//! The keys that the cases write, and the values that they must have.
//!
//! Each [`Round`] ends up in different files. Keys are overwritten and deleted in later rounds, so
//! the loss of a file shows as a stale value or a resurrected key, and not only as a missing one.

use std::ops::RangeInclusive;

use anyhow::{Result, bail, ensure};
use rkv_testkit::Rng;

use crate::processes::{Redis, Reply};

/// Database 0, which uses quorums.
pub(super) const QUORUM: &str = "default";
/// Database 1.
pub(super) const STRONG: &str = "strong";
/// A Raft keyspace with several shards.
pub(super) const SHARDED: &str = "sharded";

const PIPELINE_COMMANDS: usize = 100;
/// The number of elements that one write adds to a collection.
const ELEMENTS: usize = 6;

/// A set of writes, named after the place where a case finds them.
#[derive(Debug, Clone, Copy)]
pub(super) enum Round {
    /// Tables of the bottom level.
    Compacted,
    /// Tables of level 0.
    Flushed,
    /// The WAL if the node is killed, or else level 0.
    Recent,
    /// The peers, because the node is down.
    Missed,
}

/// What happens to a key in each round: it is written (`w`), deleted (`d`) or left alone.
const HISTORIES: [&[u8; 4]; 9] = [
    b"w---", b"ww--", b"wd--", b"-wd-", b"www-", b"--w-", b"-w--", b"w--w", b"-w-d",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    String,
    /// A string in a blob file.
    Large,
    /// A string that is not read during a repair, so that read repair cannot restore it.
    Cold,
    Counter,
    Hash,
    Set,
    List,
}

/// A key and its expected value.
#[derive(Debug, Clone)]
pub(super) struct Key {
    pub(super) keyspace: &'static str,
    pub(super) name: String,
    kind: Kind,
    history: &'static [u8; 4],
    /// The value of a string, or the elements of a collection in the order of their writes.
    elements: Vec<String>,
    /// The possible values of a counter. They differ after an increment with an unknown outcome.
    count: RangeInclusive<i64>,
}

impl Key {
    fn command(&self, name: &str, arguments: impl IntoIterator<Item = String>) -> Vec<String> {
        let head = [name.to_owned(), self.name.clone()];
        head.into_iter().chain(arguments).collect()
    }

    /// Returns the commands of one write, and records their effect.
    fn write(&mut self, rng: &mut Rng) -> Vec<Vec<String>> {
        let (add, remove) = match self.kind {
            Kind::String | Kind::Cold | Kind::Large => {
                let bytes = if self.kind == Kind::Large { 9_000 } else { 200 };
                self.elements = vec![text(bytes, rng)];
                return vec![self.command("SET", self.elements.clone())];
            }
            Kind::Counter => {
                self.count = self.count.start() + 1_000..=self.count.end() + 1_000;
                return vec![self.command("INCRBY", ["1000".to_owned()])];
            }
            Kind::Hash => ("HSET", "HDEL"),
            Kind::Set => ("SADD", "SREM"),
            Kind::List => ("RPUSH", "LPOP"),
        };
        // A field of a hash is followed by its value.
        let width = if self.kind == Kind::Hash { 2 } else { 1 };
        let added: Vec<String> = (0..ELEMENTS * width).map(|_| text(40, rng)).collect();
        self.elements.extend(added.clone());
        let oldest = self.elements.drain(..width).next();
        let oldest = oldest.filter(|_| self.kind != Kind::List);
        vec![self.command(add, added), self.command(remove, oldest)]
    }

    fn delete(&mut self) -> Vec<Vec<String>> {
        (self.elements, self.count) = (Vec::new(), 0..=0);
        vec![self.command("DEL", [])]
    }

    fn read(&self) -> Vec<String> {
        match self.kind {
            Kind::Hash => self.command("HGETALL", []),
            Kind::Set => self.command("SMEMBERS", []),
            Kind::List => self.command("LRANGE", ["0", "-1"].map(str::to_owned)),
            _ => self.command("GET", []),
        }
    }

    fn is_correct(&self, reply: &Reply) -> bool {
        let actual = match reply {
            Reply::Bulk(None) => Vec::new(),
            Reply::Array(elements) => elements.iter().map(Reply::text).collect(),
            reply => vec![reply.text()],
        };
        let unordered = |elements: &[String], width| {
            let mut chunks: Vec<String> = elements.chunks(width).map(|it| it.join("=")).collect();
            chunks.sort();
            chunks
        };
        match (self.kind, &actual[..]) {
            (Kind::Counter, []) => self.count.contains(&0),
            (Kind::Counter, [count]) => count.parse().is_ok_and(|it| self.count.contains(&it)),
            (Kind::Hash, _) => unordered(&actual, 2) == unordered(&self.elements, 2),
            (Kind::Set, _) => unordered(&actual, 1) == unordered(&self.elements, 1),
            _ => actual == self.elements,
        }
    }

    fn describe_mismatch(&self, reply: &Reply) -> String {
        let expected = match (self.kind, self.elements.first()) {
            (Kind::Counter, _) => format!("{:?}", self.count),
            (_, None) => "no value".to_owned(),
            (_, Some(first)) => format!("{} starting with {first:.12}", self.elements.len()),
        };
        let actual = match reply {
            Reply::Bulk(None) => "nil".to_owned(),
            Reply::Array(elements) => format!("{} elements", elements.len()),
            reply => format!("{:.12}", reply.text()),
        };
        format!("read {actual}, expected {expected}")
    }
}

/// Returns `bytes` random hexadecimal digits, rounded up to a multiple of 16.
fn text(bytes: usize, rng: &mut Rng) -> String {
    let words = (0..bytes.div_ceil(16)).map(|_| rng.draw());
    words.map(|word| format!("{word:016x}")).collect()
}

/// A key that did not read correctly, and the wrong value or the error.
#[derive(Debug)]
pub(super) struct Finding {
    pub(super) keyspace: &'static str,
    pub(super) key: String,
    pub(super) detail: String,
    /// Whether the reply was nil or an empty collection.
    pub(super) is_absent: bool,
}

/// The result of reading the keys.
#[derive(Debug, Default)]
pub(super) struct Findings {
    pub(super) wrong: Vec<Finding>,
    pub(super) errors: Vec<Finding>,
}

impl Findings {
    /// Fails if a value was wrong or missing.
    pub(super) fn expect_no_wrong_value(&self) -> Result<()> {
        let (count, first) = (self.wrong.len(), self.wrong.first());
        first.map_or(Ok(()), |it| bail!("{count} wrong values, first: {it:?}"))
    }

    /// Fails unless every key read correctly.
    pub(super) fn expect_none(&self) -> Result<()> {
        self.expect_no_wrong_value()?;
        let (count, first) = (self.errors.len(), self.errors.first());
        first.map_or(Ok(()), |it| bail!("{count} reads failed, first: {it:?}"))
    }
}

/// The keys that a read covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    All,
    /// All but the cold keys.
    Hot,
}

/// All keys, ordered by keyspace.
#[derive(Debug, Clone)]
pub(super) struct Dataset {
    keys: Vec<Key>,
}

impl Dataset {
    /// Returns the keys before their first write.
    pub(super) fn new() -> Dataset {
        let mut keys = Vec::new();
        for keyspace in [QUORUM, STRONG, SHARDED] {
            let own_kind = match keyspace {
                QUORUM => (Kind::Cold, 10),
                _ => (Kind::List, 1),
            };
            let small = [Kind::Large, Kind::Counter, Kind::Hash, Kind::Set].map(|it| (it, 1));
            for (kind, per_history) in [(Kind::String, 12), own_kind].into_iter().chain(small) {
                let numbers = 0..per_history * HISTORIES.len();
                keys.extend(numbers.map(|number| Key {
                    keyspace,
                    name: format!("{kind:?}:{number}"),
                    kind,
                    history: HISTORIES[number % HISTORIES.len()],
                    elements: Vec::new(),
                    count: 0..=0,
                }));
            }
        }
        Dataset { keys }
    }

    /// Performs the writes of a round. Fails unless all are acknowledged.
    pub(super) fn write(&mut self, round: Round, redis: &mut Redis) -> Result<()> {
        let mut rng = Rng(round as u64);
        for keys in self.keys.chunk_by_mut(|a, b| a.keyspace == b.keyspace) {
            let mut commands = vec![select(keys[0].keyspace)];
            for key in keys {
                match key.history[round as usize] {
                    b'w' => commands.extend(key.write(&mut rng)),
                    b'd' => commands.extend(key.delete()),
                    _ => {}
                }
            }
            let error = crate::template::send_all(redis, commands.into_iter())?;
            ensure!(error.is_none(), "a write of {round:?} failed: {error:?}");
        }
        Ok(())
    }

    /// Reads the keys and adds the incorrect ones to `findings`. Fails if the connection does.
    pub(super) fn read(
        &self,
        scope: Scope,
        redis: &mut Redis,
        findings: &mut Findings,
    ) -> Result<()> {
        let is_covered = |key: &&Key| scope == Scope::All || key.kind != Kind::Cold;
        let keys: Vec<&Key> = self.keys.iter().filter(is_covered).collect();
        let keyspaces = keys.chunk_by(|a, b| a.keyspace == b.keyspace);
        for keys in keyspaces.flat_map(|keys| keys.chunks(PIPELINE_COMMANDS)) {
            let replies = pipeline(redis, keys[0].keyspace, keys.iter().map(|key| key.read()))?;
            for (key, reply) in keys.iter().zip(replies) {
                let is_absent = reply == Reply::Bulk(None) || reply == Reply::Array(Vec::new());
                let (list, detail) = match reply {
                    Reply::Error(error) => (&mut findings.errors, error),
                    reply if key.is_correct(&reply) => continue,
                    reply => (&mut findings.wrong, key.describe_mismatch(&reply)),
                };
                list.push(Finding {
                    keyspace: key.keyspace,
                    key: key.name.clone(),
                    detail,
                    is_absent,
                });
            }
        }
        Ok(())
    }

    /// Reads all keys and returns the incorrect ones.
    pub(super) fn read_all(&self, redis: &mut Redis) -> Result<Findings> {
        let mut findings = Findings::default();
        self.read(Scope::All, redis, &mut findings)?;
        Ok(findings)
    }

    /// Increments a random counter, and adds it to `findings` if the result is incorrect. Fails if the
    /// connection does.
    pub(super) fn increment(
        &mut self,
        rng: &mut Rng,
        redis: &mut Redis,
        findings: &mut Findings,
    ) -> Result<()> {
        let counters = self.keys.iter_mut().filter(|key| key.kind == Kind::Counter);
        let mut counters: Vec<&mut Key> = counters.collect();
        let key = counters.swap_remove(rng.below(counters.len() as u64) as usize);
        let (min, max) = (*key.count.start(), key.count.end() + 1);
        key.count = min..=max;
        let reply = pipeline(redis, key.keyspace, [key.command("INCR", [])])?.remove(0);
        let (list, detail) = match reply {
            Reply::Integer(count) if min < count && count <= max => {
                key.count = count..=max;
                return Ok(());
            }
            Reply::Error(error) => (&mut findings.errors, error),
            reply => (
                &mut findings.wrong,
                format!("INCR returned {reply:?}, expected {}..={max}", min + 1),
            ),
        };
        list.push(Finding {
            keyspace: key.keyspace,
            key: key.name.clone(),
            detail,
            is_absent: false,
        });
        Ok(())
    }

    /// Returns the keys of database 0, except for the counters, which keep changing.
    pub(super) fn stable_quorum_keys(&self) -> Vec<String> {
        let is_stable = |key: &&Key| key.keyspace == QUORUM && key.kind != Kind::Counter;
        let keys = self.keys.iter().filter(is_stable);
        keys.map(|key| key.name.clone()).collect()
    }
}

fn select(keyspace: &str) -> Vec<String> {
    vec!["RKV.USE".to_owned(), keyspace.to_owned()]
}

/// Sends commands to a keyspace. If it cannot be selected, sends none and repeats that error as the
/// reply to each.
fn pipeline(
    redis: &mut Redis,
    keyspace: &str,
    commands: impl IntoIterator<Item = Vec<String>>,
) -> Result<Vec<Reply>> {
    let commands = Vec::from_iter(commands);
    match redis.call(&["RKV.USE", keyspace])? {
        error @ Reply::Error(_) => Ok(vec![error; commands.len()]),
        _ => redis.pipeline(&commands),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bulk(text: &str) -> Reply {
        Reply::Bulk(Some(text.into()))
    }

    fn key_of(kind: Kind) -> Key {
        let mut keys = Dataset::new().keys.into_iter();
        keys.find(|key| key.kind == kind).unwrap()
    }

    #[test]
    fn missing_stale_and_resurrected_values_are_incorrect() {
        let (mut key, mut rng) = (key_of(Kind::String), Rng(1));
        let stale = bulk(&key.write(&mut rng)[0][2]);
        let current = bulk(&key.write(&mut rng)[0][2]);
        assert!(key.is_correct(&current));
        assert!(!key.is_correct(&stale) && !key.is_correct(&Reply::Bulk(None)));
        key.delete();
        assert!(!key.is_correct(&current) && key.is_correct(&Reply::Bulk(None)));
    }

    #[test]
    fn hash_needs_all_its_fields_in_any_order() {
        let mut key = key_of(Kind::Hash);
        key.write(&mut Rng(1));
        let mut elements: Vec<Reply> = key.elements.iter().map(|it| bulk(it)).collect();
        elements.rotate_left(2);
        assert!(key.is_correct(&Reply::Array(elements.clone())));
        assert!(!key.is_correct(&Reply::Array(elements.split_off(2))));
    }
}
