//! The requests of a Rust client that concern the keys of a state machine: whether one exists, and
//! ranges of them.
//!
//! They travel like a [`MachineRequest`](crate::machine::MachineRequest). Keys are ordered by slot,
//! then by a hash, then by their bytes. A [`Position`] in that order does not depend on shards, so
//! an operation on a range continues across splits, merges and elections.

use bytes::Bytes;
use rkv_ring::{SLOTS, Slot};
use serde::{Deserialize, Serialize};

/// A boundary between two keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Position {
    /// Before all keys of this slot. [`SLOTS`] is the end of a keyspace.
    Slot(u16),
    /// Just before this key, which need not exist.
    Key(Bytes),
}

impl Position {
    /// Returns the slot in which the position lies.
    pub fn slot(&self) -> u16 {
        match self {
            Position::Slot(slot) => *slot,
            Position::Key(key) => Slot::of(key).0,
        }
    }
}

/// The keys between two positions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyRange {
    /// The start, which selects the shard.
    pub from: Position,
    /// The end.
    pub to: Position,
}

impl KeyRange {
    /// Returns whether it starts in an existing slot, and does not end in an earlier one.
    pub fn is_valid(&self) -> bool {
        self.from.slot() < SLOTS && (self.from.slot()..=SLOTS).contains(&self.to.slot())
    }

    /// Encodes the range for a request to a Raft group, and for its log.
    pub fn encode(&self) -> Bytes {
        let encoded = rmp_serde::to_vec_named(self);
        encoded.expect("a plain structure").into()
    }

    /// Decodes the output of [`KeyRange::encode`]; `None` if it is malformed or not valid.
    pub fn decode(bytes: &[u8]) -> Option<KeyRange> {
        rkv_ring::msgpack::from_slice(bytes)
            .ok()
            .filter(KeyRange::is_valid)
    }
}

/// A request about keys. Commands and queries are encoded as in a `MachineRequest`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeysRequest {
    /// Runs a query if the request's key exists. The reply is empty otherwise.
    ReadExisting {
        /// The encoded query.
        query: Bytes,
        /// Whether any replica may run it.
        is_stale: bool,
    },
    /// Lists the first keys of a range. The reply is a [`KeyPage`].
    List(KeyRange),
    /// Applies a command to the first keys of a range. The reply is a [`WrittenPage`].
    WriteAll {
        /// The keys.
        range: KeyRange,
        /// The encoded command.
        command: Bytes,
    },
}

impl KeysRequest {
    /// Decodes a request; `None` if it is malformed or of another kind.
    pub fn decode(encoded: &[u8]) -> Option<KeysRequest> {
        let request = rkv_ring::msgpack::from_slice(encoded).ok()?;
        match &request {
            KeysRequest::ReadExisting { .. } => Some(request),
            KeysRequest::List(range) | KeysRequest::WriteAll { range, .. } => {
                range.is_valid().then_some(request)
            }
        }
    }
}

/// The reply to [`KeysRequest::List`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyPage {
    /// The keys from the start of the range up to `next`.
    pub keys: Vec<Bytes>,
    /// The start of the rest of the range, which equals its end after the last page.
    pub next: Position,
}

/// The reply to [`KeysRequest::WriteAll`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenPage {
    /// The number of keys to which the command was applied.
    pub applied: u64,
    /// The number of keys that are unchanged because the state machine's code failed.
    pub failed: u64,
    /// See [`KeyPage::next`].
    pub next: Position,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::opaque;

    #[test]
    fn only_requests_with_valid_ranges_are_decoded() {
        for (from, to, is_valid) in [
            (0, SLOTS, true),
            (7, 7, true),
            (8, 7, false),
            (SLOTS, SLOTS, false),
            (0, SLOTS + 1, false),
        ] {
            let (from, to) = (Position::Slot(from), Position::Slot(to));
            let request = KeysRequest::WriteAll {
                range: KeyRange { from, to },
                command: Bytes::from_static(b"\x01"),
            };
            let encoded = Bytes::from(rmp_serde::to_vec_named(&request).unwrap());
            assert_eq!(KeysRequest::decode(&encoded), is_valid.then_some(request));
            assert_eq!(opaque(&encoded), None, "it is not mistaken for a command");
        }
    }
}
