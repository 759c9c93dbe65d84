//! Decodes the entries of a change feed, and groups them into batches of whole transactions.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use bytes::Bytes;
use rkv_ring::slot::Slot;
use serde::{Deserialize, Serialize};

use crate::client::unexpected_reply;
use crate::error::{Error, Result};
use crate::redis::value::Value;

/// A position in the changes of one keyspace, valid on every node. Its text is a stream ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Token(u64, u64);

impl Token {
    pub(super) fn decode(id: Option<&Value>) -> Result<Token> {
        let token = id.and_then(|id| id.as_str()?.parse().ok());
        token.ok_or_else(unexpected_reply)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.0, self.1)
    }
}

impl FromStr for Token {
    type Err = Error;

    fn from_str(text: &str) -> Result<Token> {
        let invalid = || Error::invalid("bad_token", format!("{text:?} is not of the form MS-SEQ"));
        let (ms, sequence) = parse_pair(text.trim()).ok_or_else(invalid)?;
        Ok(Token(ms, sequence))
    }
}

fn parse_pair<T: FromStr>(text: &str) -> Option<(T, T)> {
    let (first, second) = text.split_once('-')?;
    first.parse().ok().zip(second.parse().ok())
}

/// One committed change.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// A key was created or modified.
    Put {
        /// The key.
        key: Bytes,
        /// The new value of a string. `None` for other types, and possibly for a large string.
        value: Option<Bytes>,
    },
    /// A command deleted this key.
    Delete(Bytes),
    /// This key expired.
    Expire(Bytes),
    /// This key was evicted.
    Evict(Bytes),
    /// All keys in these hash slots were deleted. Each shard reports a FLUSHDB separately.
    Flush(RangeInclusive<u16>),
}

impl Change {
    /// Returns whether this change removes `key`.
    pub fn removes(&self, key: &[u8]) -> bool {
        match self {
            Change::Put { .. } => false,
            Change::Delete(it) | Change::Expire(it) | Change::Evict(it) => it == key,
            Change::Flush(slots) => slots.contains(&Slot::of(key).0),
        }
    }

    /// Returns `None` if a field is missing or the operation is unknown.
    fn decode(op: &str, fields: &Value) -> Option<Change> {
        let bytes = |name| field(fields, name)?.as_bytes().map(Bytes::copy_from_slice);
        Some(match op {
            "put" => Change::Put {
                key: bytes("key")?,
                value: bytes("value"),
            },
            "delete" => Change::Delete(bytes("key")?),
            "expire" => Change::Expire(bytes("key")?),
            "evict" => Change::Evict(bytes("key")?),
            "flush" => {
                let (first, last) = parse_pair(field(fields, "slots")?.as_str()?)?;
                Change::Flush(first..=last)
            }
            _ => return None,
        })
    }
}

/// The changes of whole transactions.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Batch {
    /// The changes in order. Empty if a quiet watch only advances its token.
    pub changes: Vec<Change>,
    /// The position from which to resume after these changes.
    pub token: Token,
}

/// Returns a value from an array of alternating names and values.
pub(super) fn field<'a>(fields: &'a Value, name: &str) -> Option<&'a Value> {
    let mut pairs = fields.as_array()?.as_chunks::<2>().0.iter();
    pairs.find_map(|pair| (pair[0].as_str() == Some(name)).then_some(&pair[1]))
}

/// Buffers the changes of a transaction until its last one arrives.
pub(super) struct Batcher {
    position: Token,
    pending: Vec<Change>,
}

impl Batcher {
    pub(super) fn after(position: Token) -> Batcher {
        let pending = Vec::new();
        Batcher { position, pending }
    }

    /// Returns the ID of the last entry added.
    pub(super) fn position(&self) -> Token {
        self.position
    }

    /// Adds a reply to XREAD, and returns the transactions that it completes.
    pub(super) fn add(&mut self, reply: &Value) -> Result<Option<Batch>> {
        if reply.is_nil() {
            return Ok(None);
        }
        let entries = || reply.as_array()?.first()?.as_array()?.get(1)?.as_array();
        let mut complete = None;
        for entry in entries().ok_or_else(unexpected_reply)? {
            let Some([id, fields]) = entry.as_array() else {
                return Err(unexpected_reply());
            };
            self.position = Token::decode(Some(id))?;
            let op = field(fields, "op").and_then(Value::as_str);
            if op != Some("progress") {
                let change = op.and_then(|op| Change::decode(op, fields));
                self.pending.push(change.ok_or_else(unexpected_reply)?);
            }
            if field(fields, "last").and_then(Value::as_int) == Some(1) {
                complete = Some((self.pending.len(), self.position));
            }
        }
        Ok(complete.map(|(count, token)| Batch {
            changes: self.pending.drain(..count).collect(),
            token,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(entries: &[&'static str]) -> Value {
        let entry = |text: &&'static str| {
            let mut words = text.split(' ').map(|word| Value::Bytes(word.into()));
            Value::Array(vec![words.next().unwrap(), Value::Array(words.collect())])
        };
        let entries = Value::Array(entries.iter().map(entry).collect());
        Value::Array(vec![Value::Array(vec![Value::Nil, entries])])
    }

    #[test]
    fn batch_never_divides_a_transaction() {
        let mut batcher = Batcher::after(Token(0, 0));
        let mut add = |entries| {
            let batch = batcher.add(&reply(entries)).unwrap();
            batch.map(|it| (it.changes.len(), it.token))
        };
        let first = ["1-1 op flush slots 0-9 last 1", "2-1 op put key a last 0"];
        assert_eq!(add(&first), Some((1, Token(1, 1))));
        assert_eq!(add(&["2-2 op delete key b last 0"]), None);
        assert_eq!(add(&["2-3 op evict key c last 1"]), Some((3, Token(2, 3))));
        assert_eq!(add(&["9-0 op progress last 1"]), Some((0, Token(9, 0))));
    }

    #[test]
    fn malformed_entry_is_an_error_rather_than_a_gap() {
        for entry in ["1-1 op new last 1", "1-1 op put last 1", "1 op progress"] {
            assert!(Batcher::after(Token(0, 0)).add(&reply(&[entry])).is_err());
        }
    }
}
