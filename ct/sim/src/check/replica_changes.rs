//! Invariant 27: while a keyspace's n changes, a get still returns every write that was
//! acknowledged before it began, and a later put still gets a higher timestamp, unless a fallback
//! voted.
//!
//! A handoff can reorder a replica set, which changes its first n positions without copying to
//! them. Writes from before a change of the replica sets are therefore not checked.

use std::collections::BTreeMap;

use rkv_quorum::clock::Timestamp;
use rkv_ring::{ReplicaSet, Ring};

/// Tracks the acknowledged writes of the keyspace whose n changes.
#[derive(Default)]
pub struct ReplicaChanges {
    /// The newest write of each key that owners alone have acknowledged.
    newest: BTreeMap<u32, Timestamp>,
    /// The number of times that all writes were excused.
    losses: u64,
    has_excused_write: bool,
    /// The replica sets of the ring that was last adopted anywhere.
    rows: Vec<ReplicaSet>,
    violation: Option<String>,
}

/// The state of a key at the start of a request.
#[derive(Debug, Clone, Copy)]
pub struct Start {
    key: u32,
    newest: Option<Timestamp>,
    losses: u64,
}

impl ReplicaChanges {
    /// Records the start of a request for `key`.
    pub fn begin(&self, key: u32) -> Start {
        Start {
            key,
            newest: self.newest.get(&key).copied(),
            losses: self.losses,
        }
    }

    /// Excuses all writes so far, for example because one disk may have lost their only copy.
    pub fn excuse_writes(&mut self) {
        self.losses += 1;
        self.has_excused_write |= !self.newest.is_empty();
        self.newest.clear();
    }

    /// Returns whether an acknowledged write has been excused.
    pub(crate) fn has_excused_write(&self) -> bool {
        self.has_excused_write
    }

    /// Records a ring that a node uses, and excuses all writes if its replica sets are different.
    pub fn ring_in_use(&mut self, ring: &Ring) {
        if self.rows != ring.rows {
            self.rows.clone_from(&ring.rows);
            self.excuse_writes();
        }
    }

    /// Checks a put that owners alone have acknowledged.
    pub fn acknowledged(&mut self, start: Start, stamp: Timestamp) {
        if start.losses != self.losses {
            return;
        }
        if let Some(earlier) = start.newest.filter(|earlier| *earlier >= stamp) {
            let key = start.key;
            self.fail(format!(
                "a put of r{key} got {stamp}, after {earlier} was acknowledged"
            ));
        }
        let newest = self.newest.entry(start.key).or_default();
        *newest = stamp.max(*newest);
    }

    /// Checks a get that owners alone have answered. Finding nothing is correct if the key may have
    /// had a tombstone, which can have been reaped.
    pub fn read(&mut self, start: Start, found: Option<Timestamp>) {
        let Some(stamp) = start.newest.filter(|_| start.losses == self.losses) else {
            return;
        };
        let may_be_reaped = found.is_none() && is_deleted(start.key);
        if found < Some(stamp) && !may_be_reaped {
            let key = start.key;
            self.fail(format!(
                "a get of r{key} read {found:?}, after {stamp} was acknowledged"
            ));
        }
    }

    fn fail(&mut self, why: String) {
        self.violation
            .get_or_insert(format!("27 replica changes: {why}"));
    }

    /// Takes the first violation.
    pub fn violation(&mut self) -> Option<String> {
        self.violation.take()
    }
}

/// Returns whether clients ever delete `key`.
pub fn is_deleted(key: u32) -> bool {
    key.is_multiple_of(3)
}
