//! Invariant 27: with any n, and while n or the membership changes, a get returns every write that
//! was acknowledged before it began, and a later put gets a higher timestamp, unless a fallback
//! voted. After convergence, every node reads the newest version of every key.
//!
//! When a disk loses writes, those that a single node acknowledged are excused.

use std::collections::BTreeMap;

use rkv_quorum::clock::Timestamp;

/// Tracks the acknowledged writes of the keyspace that has its own n.
#[derive(Default)]
pub struct ReplicaChanges {
    /// The newest write of each key that owners alone have acknowledged.
    newest: BTreeMap<u32, Timestamp>,
    /// The same, of the writes that several nodes have acknowledged.
    newest_replicated: BTreeMap<u32, Timestamp>,
    /// The number of times that a disk has lost writes.
    losses: u64,
    has_excused_write: bool,
    /// The number of final gets in flight.
    final_reads: usize,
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

    /// Excuses the writes that one disk may have lost, or with `is_quorum_lost`, all so far.
    pub fn disk_lost_writes(&mut self, is_quorum_lost: bool) {
        self.losses += 1;
        if is_quorum_lost {
            self.newest_replicated.clear();
        }
        self.has_excused_write |= self.newest != self.newest_replicated;
        self.newest.clone_from(&self.newest_replicated);
    }

    /// Returns whether an acknowledged write has been excused.
    pub(crate) fn has_excused_write(&self) -> bool {
        self.has_excused_write
    }

    /// Checks a put that owners alone have acknowledged, on several nodes if `is_replicated`.
    pub fn acknowledged(&mut self, start: Start, stamp: Timestamp, is_replicated: bool) {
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
        if is_replicated {
            let newest = self.newest_replicated.entry(start.key).or_default();
            *newest = stamp.max(*newest);
        }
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

    /// Records the start of a get after convergence.
    pub fn begin_final_read(&mut self, key: u32) -> Start {
        self.final_reads += 1;
        self.begin(key)
    }

    /// Checks a get after convergence, which must succeed.
    pub fn final_read(&mut self, start: Start, found: Result<Option<Timestamp>, String>) {
        self.final_reads -= 1;
        match found {
            Ok(found) => self.read(start, found),
            Err(error) => {
                let key = start.key;
                self.fail(format!(
                    "after convergence, a get of r{key} failed: {error}"
                ));
            }
        }
    }

    /// Returns whether all gets after convergence have completed.
    pub fn is_read_back(&self) -> bool {
        self.final_reads == 0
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
