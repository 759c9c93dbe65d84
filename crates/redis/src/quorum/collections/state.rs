//! Evaluates a collection command on the elements that a quorum read returned.
//!
//! The elements are loaded into a temporary in-memory keyspace, and `rkv-types` evaluates the
//! command there, as it does on the leader of a Raft keyspace. Both kinds of keyspace therefore
//! give the same replies and errors.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_kv::collections::{KeyRead, KeyType};
use rkv_kv::collections::{score_bytes, score_of};
use rkv_quorum::object::Collection;
use rkv_resp::Reply;
use rkv_types::{Context, Evaluation};

/// The error for a key that holds a different type than the command expects.
pub(crate) const WRONG_TYPE: &str =
    "WRONGTYPE Operation against a key holding the wrong kind of value";

/// The elements that a command reads.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ReadSet {
    /// The elements with these names.
    Named(Vec<Bytes>),
    /// The elements with these names, and then all elements through a `Summary`.
    Streamed(Vec<Bytes>),
    /// All elements, for the reply.
    All,
}

/// Returns the collection type of a command, based on the first letter of its name.
pub(crate) fn type_of(name: &str) -> Collection {
    match name.as_bytes()[0] {
        b'h' => Collection::Hash,
        b's' => Collection::Set,
        _ => Collection::SortedSet,
    }
}

/// Returns the element names in the arguments of a command that reads only the elements it names.
fn element_names<'a>(name: &str, args: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> {
    let (first, step) = match name {
        "hset" | "hmset" => (2, 2),
        "zadd" => (3, 2),
        _ => (2, 1),
    };
    args.iter().skip(first).step_by(step)
}

/// Returns the elements that a command reads. `args` starts with the command name.
pub(crate) fn read_set(name: &str, args: &[Bytes]) -> ReadSet {
    match name {
        "hget" | "hexists" | "hstrlen" | "sismember" | "zscore" | "hmget" | "smismember"
        | "zmscore" | "hdel" | "srem" | "zrem" | "sadd" | "hset" | "hmset" | "zadd" => {
            ReadSet::Named(element_names(name, args).cloned().collect())
        }
        "zrank" | "zrevrank" => ReadSet::Streamed(vec![args[2].clone()]),
        "hkeys" | "smembers" | "hgetall" | "hvals" => ReadSet::All,
        _ => ReadSet::Streamed(Vec::new()),
    }
}

/// Returns the reply of a frequent command that reads one element by name, without a temporary
/// keyspace. `None` for other commands, and for a key of another type.
pub(crate) fn reply_directly(name: &str, read: &KeyRead) -> Option<Reply> {
    if read.what != KeyType::Collection(type_of(name)) && read.what != KeyType::Nothing {
        return None;
    }
    let value = read.parts.first().map(|(_, value)| value);
    Some(match name {
        "hget" => value.cloned().map_or(Reply::Null, Reply::Bulk),
        "hexists" | "sismember" => Reply::Integer(value.is_some().into()),
        "hstrlen" => Reply::Integer(value.map_or(0, Bytes::len) as i64),
        "zscore" => value.map_or(Reply::Null, |score| Reply::Double(score_of(score))),
        _ => return None,
    })
}

/// Returns the reply of a command, given the elements read from its keys. Its writes are discarded.
/// `seed` is used for random selection.
pub(crate) fn evaluate(name: &str, args: &[Bytes], keys: &[(Bytes, KeyRead)], seed: u64) -> Reply {
    let table = BTreeMap::new();
    let context = Context {
        now_ms: 1,
        seed,
        ..Context::default()
    };
    let mut evaluation = Evaluation::new(&table, context);
    let mut run = |command: &[Bytes]| match evaluation.run(command) {
        Ok(reply) => reply,
        // Not expected: reads from memory do not fail.
        Err(error) => Reply::error(format!("ERR {error}")),
    };
    for (key, read) in keys {
        for command in load_commands(key, read, type_of(name)) {
            run(&command);
        }
    }
    run(args)
}

/// Returns the commands that recreate a key in an empty keyspace.
fn load_commands(key: &Bytes, read: &KeyRead, expected: Collection) -> Vec<Vec<Bytes>> {
    let collection = match read.what {
        KeyType::Nothing => return Vec::new(),
        KeyType::String => return vec![vec!["SET".into(), key.clone(), Bytes::new()]],
        KeyType::Collection(collection) => collection,
    };
    let empty = (Bytes::new(), score_bytes(0.0));
    let is_other = collection != expected;
    // For a collection of another type, one placeholder element is enough.
    let parts = read.parts.iter().filter(|_| !is_other);
    let parts = parts.chain(is_other.then_some(&empty));
    let command = |(name, value): &(Bytes, Bytes)| match collection {
        Collection::Text => vec!["SET".into(), key.clone(), value.clone()],
        Collection::Hash => vec!["HSET".into(), key.clone(), name.clone(), value.clone()],
        Collection::Set => vec!["SADD".into(), key.clone(), name.clone()],
        Collection::SortedSet => {
            let score = score_of(value).to_string();
            vec!["ZADD".into(), key.clone(), score.into(), name.clone()]
        }
    };
    parts.map(command).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<Bytes> {
        let words = line.split(' ');
        words
            .map(|word| Bytes::copy_from_slice(word.as_bytes()))
            .collect()
    }

    fn eval(line: &str, what: KeyType, parts: &[(&str, Bytes)]) -> Reply {
        let args = words(line);
        let parts = parts.iter();
        let parts =
            parts.map(|(name, value)| (Bytes::copy_from_slice(name.as_bytes()), value.clone()));
        let read = KeyRead {
            what,
            parts: parts.collect(),
            ..KeyRead::default()
        };
        let name = line.split(' ').next().unwrap().to_ascii_lowercase();
        evaluate(&name, &args, &[(args[1].clone(), read)], 1)
    }

    #[test]
    fn wrong_type_is_rejected() {
        for what in [
            KeyType::String,
            KeyType::Collection(Collection::Set),
            KeyType::Collection(Collection::SortedSet),
        ] {
            let refused = eval("HSET h a 1", what, &[]);
            assert_eq!(refused, Reply::error(WRONG_TYPE));
        }
        assert_eq!(eval("HGET h a", KeyType::Nothing, &[]), Reply::Null);
    }

    #[test]
    fn direct_replies_equal_those_of_a_raft_keyspace() {
        for name in ["hget", "hexists", "hstrlen", "sismember", "zscore"] {
            let own_type = KeyType::Collection(type_of(name));
            let stored = vec![(Bytes::from("a"), score_bytes(0.1))];
            for (what, parts) in [
                (own_type, stored),
                (own_type, vec![]),
                (KeyType::Nothing, vec![]),
            ] {
                let read = KeyRead {
                    what,
                    parts,
                    ..KeyRead::default()
                };
                let (args, direct) = (words(&format!("{name} k a")), reply_directly(name, &read));
                assert_eq!(
                    direct,
                    Some(evaluate(name, &args, &[("k".into(), read)], 0))
                );
            }
        }
    }

    #[test]
    fn score_encoding_round_trips_and_preserves_order() {
        let scores = [
            f64::NEG_INFINITY,
            -2.5,
            -1e-300,
            0.0,
            1e-300,
            0.1,
            17.0,
            f64::INFINITY,
        ];
        let stored: Vec<Bytes> = scores.iter().map(|score| score_bytes(*score)).collect();
        assert!(stored.is_sorted());
        assert!(
            scores
                .iter()
                .zip(&stored)
                .all(|(score, bytes)| score_of(bytes) == *score)
        );
        assert_eq!(score_bytes(-0.0), score_bytes(0.0));
        let zset = KeyType::Collection(Collection::SortedSet);
        let first = eval(
            "ZRANGE z 0 0",
            zset,
            &[("a", score_bytes(3.0)), ("b", score_bytes(-1.0))],
        );
        assert_eq!(first, Reply::bulks(["b"]));
    }
}
