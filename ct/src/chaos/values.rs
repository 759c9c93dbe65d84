//! The commands that write and read each type of value in a quorum keyspace.
//!
//! The writes to a key are numbered, and a read reveals the numbers of those that it sees. A string,
//! field, member or sibling is its number, and increment n adds 2^n.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};

use crate::processes::{Node, Reply};

/// The number of writes to one key that a counter can tell apart.
pub const MAX_WRITES: usize = 62;

/// A type of value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[allow(missing_docs, reason = "each is a type of the manual")]
pub enum ValueType {
    String,
    Hash,
    Set,
    SortedSet,
    Counter,
    Siblings,
}

/// Enables all types, in keyspaces with one further `property`.
pub fn create_keyspaces(node: &Node, property: &str) -> Result<()> {
    let siblings = ValueType::Siblings.keyspace();
    node.cli(&["keyspace", "set", "default", "counters=true", property])?;
    node.cli(&["keyspace", "create", siblings, "rule=siblings", property])?;
    Ok(())
}

impl ValueType {
    /// All types.
    pub const ALL: [ValueType; 6] = [
        ValueType::String,
        ValueType::Hash,
        ValueType::Set,
        ValueType::SortedSet,
        ValueType::Counter,
        ValueType::Siblings,
    ];

    /// Returns the keyspace of [`create_keyspaces`] that stores this type.
    pub fn keyspace(self) -> &'static str {
        match self {
            ValueType::Siblings => "carts",
            _ => "default",
        }
    }

    /// Returns the command line of write `number`.
    pub fn write(self, key: &str, number: usize) -> String {
        match self {
            ValueType::String => format!("SET {key} {number}"),
            ValueType::Hash => format!("HSET {key} {number} {number}"),
            ValueType::Set => format!("SADD {key} {number}"),
            ValueType::SortedSet => format!("ZADD {key} {number} {number}"),
            ValueType::Counter => format!("INCRBY {key} {}", 1u64 << number),
            ValueType::Siblings => format!("RKV.PUT {key} {number}"),
        }
    }

    /// Returns the command line that removes the element of write `number`, if this type has one.
    pub fn remove(self, key: &str, number: usize) -> Option<String> {
        let command = match self {
            ValueType::Hash => "HDEL",
            ValueType::Set => "SREM",
            ValueType::SortedSet => "ZREM",
            _ => return None,
        };
        Some(format!("{command} {key} {number}"))
    }

    /// Returns the command line that reads the whole key.
    pub fn read(self, key: &str) -> String {
        match self {
            ValueType::String | ValueType::Counter => format!("GET {key}"),
            ValueType::Hash => format!("HVALS {key}"),
            ValueType::Set => format!("SMEMBERS {key}"),
            ValueType::SortedSet => format!("ZRANGE {key} 0 -1"),
            ValueType::Siblings => format!("RKV.GET {key}"),
        }
    }

    /// Returns the command line that reads only the element of write `number`, if this type has one.
    /// Its reply is nil or 0 if the element is missing.
    pub fn probe(self, key: &str, number: usize) -> Option<String> {
        let command = match self {
            ValueType::Hash => "HGET",
            ValueType::Set => "SISMEMBER",
            ValueType::SortedSet => "ZSCORE",
            _ => return None,
        };
        Some(format!("{command} {key} {number}"))
    }

    /// Returns the numbers of the writes in a reply to [`ValueType::read`]. Fails if it is malformed,
    /// or has a write twice.
    pub fn writes_in(self, reply: &Reply) -> Result<BTreeSet<usize>> {
        let values = match (self, reply) {
            (ValueType::String | ValueType::Counter, Reply::Bulk(None)) => &[],
            (ValueType::String, Reply::Bulk(_)) => std::slice::from_ref(reply),
            (ValueType::Counter, Reply::Bulk(_)) => {
                let sum: u64 = reply.text().parse()?;
                return Ok((0..64).filter(|bit| (sum >> bit) & 1 == 1).collect());
            }
            (ValueType::Siblings, Reply::Array(parts)) => match parts.first() {
                Some(Reply::Array(values)) => values.as_slice(),
                _ => bail!("unexpected reply {reply:?}"),
            },
            (ValueType::Hash | ValueType::Set | ValueType::SortedSet, Reply::Array(values)) => {
                values.as_slice()
            }
            _ => bail!("unexpected reply {reply:?}"),
        };
        let numbers = values.iter().map(|value| value.text().parse());
        let numbers: Result<BTreeSet<usize>, _> = numbers.collect();
        let numbers = numbers.with_context(|| format!("unexpected value in {reply:?}"))?;
        ensure!(numbers.len() == values.len(), "duplicate in {reply:?}");
        Ok(numbers)
    }

    /// Reads a key through `node`, and returns the numbers of its writes. A failed read is
    /// [transient](crate::transient) if its error code is.
    pub fn read_at(self, node: &Node, key: &str) -> Result<BTreeSet<usize>> {
        self.writes_in(&crate::transient::check_reply(
            self.call(node, &self.read(key))?,
        )?)
    }

    /// Sends a command line to this type's keyspace.
    pub fn call(self, node: &Node, line: &str) -> Result<Reply> {
        let words = Vec::from_iter(line.split(' '));
        node.keyspace(self.keyspace())?.call(&words)
    }
}
