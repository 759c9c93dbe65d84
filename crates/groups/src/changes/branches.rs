//! Records where a shard's history may have forked; see `rkv_changes::history`.
//!
//! A leader's first entry opens a branch on all replicas. That entry can be equal in two copies of
//! a shard, so the random ID follows in a `Retain` entry. The log cannot be read in between.
//!
//! Like a record, a branch is in exactly one shard: a split leaves it in the parent, and a merge
//! moves it to the left.

use rkv_changes::Position;
use rkv_changes::history::{Branch, Branches};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The number of branches that outlast their records, for the bases that are being copied.
const MIN_BRANCHES: usize = 32;
/// Maximum number of branches. Beyond it, the oldest go together with their records.
const MAX_BRANCHES: usize = 1_024;

/// The replicated branches of a shard.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShardBranches {
    complete: Branches,
    /// The starts of the branches that have no ID yet.
    pending: Vec<Position>,
}

impl ShardBranches {
    /// Returns the branches; `None` while one has no ID.
    pub(crate) fn complete(&self) -> Option<&Branches> {
        self.pending.is_empty().then_some(&self.complete)
    }

    /// Starts a branch at the shard's frontier, unless no reader can have seen its last one.
    pub(super) fn open(&mut self, frontier: Position) {
        let is_own = |start: &Position| start.first_slot() == frontier.first_slot();
        if !self.pending.iter().any(is_own) {
            self.pending.push(frontier);
        }
    }

    /// Derives the missing IDs from a leader's random number.
    pub(super) fn assign_ids(&mut self, seed: u64) {
        for start in self.pending.drain(..) {
            let bytes = [start.ms, start.seq].map(u64::to_be_bytes);
            let id = xxh3_64_with_seed(bytes.as_flattened(), seed) as u32;
            self.complete.insert(Branch { start, id });
        }
    }

    pub(super) fn absorb(&mut self, right: &ShardBranches) {
        self.complete.absorb(&right.complete);
        self.pending.extend(&right.pending);
    }

    /// Forgets the branches that no position from `needed` on depends on, and those beyond the
    /// limit. Returns the lowest position that can still be verified.
    pub(super) fn trim(&mut self, needed: Position) -> Position {
        let recent = self.complete.recent();
        let start_of_last = |count| {
            let index = recent.len().checked_sub(count);
            index.map_or(0, |index| recent[index].start.ms)
        };
        let (earliest_ms, latest_ms) = (start_of_last(MAX_BRANCHES), start_of_last(MIN_BRANCHES));
        self.complete = self.complete.since(needed.ms.clamp(earliest_ms, latest_ms));
        self.complete.floor()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_that_assigns_no_id_leaves_its_start_to_the_next() {
        let mut branches = ShardBranches::default();
        branches.open(Position::at_ms(1));
        branches.open(Position::at_ms(2));
        assert_eq!(branches.complete(), None);
        branches.assign_ids(7);
        let starts = branches.complete().unwrap().recent().iter();
        assert_eq!(Vec::from_iter(starts.map(|it| it.start.ms)), [1]);
    }

    #[test]
    fn needed_branches_are_kept_up_to_the_limit() {
        let mut branches = ShardBranches::default();
        for ms in 0..2_000 {
            branches.open(Position::at_ms(ms));
            branches.assign_ids(7);
        }
        for (needed_ms, count) in [(0, MAX_BRANCHES), (1_900, 100), (5_000, MIN_BRANCHES)] {
            let floor = branches.trim(Position::at_ms(needed_ms));
            assert_eq!(floor.ms, 2_000 - count as u64);
            assert_eq!(branches.complete.recent().len(), count);
        }
    }
}
