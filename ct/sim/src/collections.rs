//! The history of client operations on hashes in the eventually consistent keyspace.

use std::collections::BTreeMap;

/// A write operation on a hash. Each written value is unique.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CollectionOp {
    /// HSET of this field.
    Set(u8),
    /// HDEL of this field.
    Remove(u8),
    /// DEL.
    Delete,
}

/// The outcome of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CollectionOutcome {
    /// No definite reply: the write may have taken effect, or may still do so.
    Unknown,
    /// The write was not applied and never will be.
    Nothing,
    /// The write was acknowledged.
    Done {
        /// Whether a fallback counted towards the quorum, in which case quorums need not intersect.
        fallback: bool,
    },
}

/// One write. Its index in the history is also the value that it writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The key of the hash.
    pub key: String,
    /// The operation.
    pub deed: CollectionOp,
    /// The start time.
    pub began_ms: u64,
    /// The completion time, or `u64::MAX` if there was no reply.
    pub ended_ms: u64,
    /// The outcome.
    pub fate: CollectionOutcome,
}

/// One read of all fields of a hash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CollectionRead {
    /// The key of the hash.
    pub key: String,
    /// The start time.
    pub began_ms: u64,
    /// The completion time and, for each field, the index of the write that it returned. `None` if
    /// the read is in flight or has failed.
    pub saw: Option<(u64, BTreeMap<u8, u64>)>,
}

/// All client operations on hashes.
#[derive(Debug, Default)]
pub struct Collections {
    /// The writes, in start order.
    pub changes: Vec<Change>,
    /// The reads, in start order.
    pub looks: Vec<CollectionRead>,
    /// The indexes of the reads in completion order. A read on a node that crashes never completes.
    pub ended: Vec<usize>,
}

impl Collections {
    /// Records the start of a write and returns its index.
    pub fn begins(&mut self, key: &str, deed: CollectionOp, now_ms: u64) -> usize {
        self.changes.push(Change {
            key: key.to_owned(),
            deed,
            began_ms: now_ms,
            ended_ms: u64::MAX,
            fate: CollectionOutcome::Unknown,
        });
        self.changes.len() - 1
    }

    /// Records the outcome of a write.
    pub fn ends(&mut self, number: usize, now_ms: u64, fate: CollectionOutcome) {
        let change = &mut self.changes[number];
        change.ended_ms = now_ms;
        change.fate = fate;
    }

    /// Records the start of a read and returns its index.
    pub fn looks_begin(&mut self, key: &str, now_ms: u64) -> usize {
        self.looks.push(CollectionRead {
            key: key.to_owned(),
            began_ms: now_ms,
            saw: None,
        });
        self.looks.len() - 1
    }

    /// Records the result of a read. `saw` is `None` if the read failed.
    pub fn looks_end(&mut self, number: usize, now_ms: u64, saw: Option<BTreeMap<u8, u64>>) {
        let look = &mut self.looks[number];
        look.saw = saw.map(|saw| (now_ms, saw));
        self.ended.push(number);
    }
}
