//! Decides whether a position belongs to the history of a keyspace.
//!
//! Each leadership of a shard starts a *branch*, with a random ID, at the frontier that it has
//! inherited. A position's timeline is a hash of the branches of all shards that start before it.
//! It plays the part of the term in Raft's log matching, except that copies never share an ID.
//!
//! **Invariant:** two histories that give a position the same timeline have the same records up to
//! it, unless the hash collides. A shard that restarts on a copy elects a leader before it commits
//! anything, so the first difference lies after a branch that only one of them has.
//!
//! No branch starts below a frontier, so the timeline of a position that all shards have closed is
//! final. Splits, merges and trimming preserve the sum of the IDs.
//!
//! The *root timeline* is that of a history without branches. Readers of ring version 11 give it
//! to all positions, so it is accepted everywhere, and proves only the keyspace and its generation.

use serde::{Deserialize, Serialize};

use crate::Position;
use crate::position::TIMELINES;

/// The most that a branch adds to the timeline for the rest of the millisecond in which it starts.
const MAX_STEP: u32 = 16;

/// The part of a shard's history after `start`, up to the shard's next branch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Branch {
    /// A frontier of the shard, which also names its first slot.
    pub start: Position,
    /// A random number.
    pub id: u32,
}

/// The branches of one or more shards. Of the earliest ones, only the sum is kept.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Branches {
    /// All branches that start at this change time or later are listed.
    from_ms: u64,
    /// The wrapping sum of the IDs that are not listed.
    earlier: u32,
    /// In the order of their starts, and then of their creation.
    #[serde(rename = "listed")]
    recent: Vec<Branch>,
}

impl Branches {
    /// Returns the branches that are known individually, oldest first.
    pub fn recent(&self) -> &[Branch] {
        &self.recent
    }

    /// Returns the lowest position whose timeline is known.
    pub fn floor(&self) -> Position {
        Position::at_ms(self.from_ms)
    }

    /// Adds a branch.
    pub fn insert(&mut self, branch: Branch) {
        let index = self.recent.partition_point(|it| it.start <= branch.start);
        self.recent.insert(index, branch);
    }

    /// Adds the branches of another shard.
    pub fn absorb(&mut self, other: &Branches) {
        self.from_ms = self.from_ms.max(other.from_ms);
        self.earlier = self.earlier.wrapping_add(other.earlier);
        self.recent.extend(&other.recent);
        self.recent.sort_by_key(|it| it.start);
    }

    /// Returns a copy that lists only the branches from the change time `ms` on.
    pub fn since(&self, ms: u64) -> Branches {
        let count = self.recent.partition_point(|it| it.start.ms < ms);
        let (earlier, recent) = self.recent.split_at(count);
        let from_ms = earlier.last().map_or(0, |it| it.start.ms + 1);
        Branches {
            from_ms: from_ms.max(self.from_ms),
            earlier: (earlier.iter()).fold(self.earlier, |sum, it| sum.wrapping_add(it.id)),
            recent: recent.to_vec(),
        }
    }

    /// Returns the branches of the shard that has logged `position`.
    fn of_shard(&self, position: Position) -> impl DoubleEndedIterator<Item = &Branch> {
        let slot = position.first_slot();
        (self.recent.iter()).filter(move |it| it.start.first_slot() == slot)
    }
}

/// The history of a keyspace, according to one cut.
pub(crate) struct History {
    root: u32,
    branches: Branches,
    /// The hash before each listed branch, and after the last.
    sums: Vec<u32>,
    /// No position of this history has had a later change time.
    end_ms: u64,
}

impl History {
    /// `shares` is the sum of the shards' shares of the root timeline.
    pub(crate) fn new(shares: u32, branches: Branches, end_ms: u64) -> History {
        let mut sum = shares.wrapping_add(branches.earlier);
        let mut sums = vec![sum];
        for branch in &branches.recent {
            sum = sum.wrapping_add(branch.id);
            sums.push(sum);
        }
        History {
            root: shares % TIMELINES + 1,
            branches,
            sums,
            end_ms,
        }
    }

    pub(crate) fn root(&self) -> u32 {
        self.root
    }

    /// Returns a position with its timeline, or with the root timeline if that is unknown.
    pub(crate) fn locate(&self, position: Position) -> Position {
        if !(self.branches.from_ms..=self.end_ms).contains(&position.ms) {
            return position.with_timeline(self.root);
        }
        let recent = &self.branches.recent;
        let index = recent.partition_point(|it| it.start.ms < position.ms);
        // The timeline leads the sequence number, so it may only grow within a millisecond.
        let steps = (recent[index..].iter())
            .take_while(|it| it.start < position.offset())
            .map(|it| 1 + it.id % MAX_STEP);
        let timeline = steps.fold(self.sums[index] % TIMELINES + 1, u32::saturating_add);
        position.with_timeline(timeline.min(TIMELINES))
    }

    /// Returns whether a position is of this history, or has no timeline that could show otherwise.
    pub(crate) fn contains(&self, position: Position) -> bool {
        [0, self.root].contains(&position.timeline()) || self.locate(position) == position
    }

    /// Returns whether the start and all pages of a base are of this history.
    pub(crate) fn contains_base(&self, proof: &BaseProof) -> bool {
        self.contains(proof.start)
            && proof.pages.iter().all(|(branch, frontier)| {
                let all = self.branches.of_shard(*frontier);
                let mut from_own = all.skip_while(|it| *it != branch);
                from_own.next().is_some() && from_own.all(|it| it.start >= *frontier)
            })
    }
}

/// The origin of the pages of a base. A page comes from one shard, so its position has no final
/// timeline until the others have closed that time.
#[derive(Debug, Clone)]
pub struct BaseProof {
    start: Position,
    /// The highest position of the pages, without a timeline.
    pub(crate) end: Position,
    /// Each branch that has served pages, with its frontier at the last of them.
    pages: Vec<(Branch, Position)>,
}

impl BaseProof {
    /// Returns the proof for a base that begins after [`latest`](crate::Reader::latest).
    pub fn new(start: Position) -> BaseProof {
        BaseProof {
            start,
            end: start.offset(),
            pages: Vec::new(),
        }
    }

    /// Records a page, given the frontier and the branches of its shard.
    pub(crate) fn add_page(&mut self, frontier: Position, branches: &Branches) {
        self.end = self.end.max(frontier);
        if let Some(branch) = branches.of_shard(frontier).next_back() {
            self.pages.pop_if(|it| it.0 == *branch && it.1 <= frontier);
            self.pages.push((*branch, frontier));
        }
    }
}

#[cfg(test)]
mod tests {
    use rkv_testkit::Rng;

    use super::*;

    fn at(ms: u64, slot: u16, counter: u64) -> Position {
        let mut position = Position::of_shard(ms, slot);
        position.seq += counter;
        position
    }

    fn branches(all: &[(Position, u32)]) -> Branches {
        let mut branches = Branches::default();
        for &(start, id) in all {
            branches.insert(Branch { start, id });
        }
        branches
    }

    fn history(all: &[(Position, u32)]) -> History {
        History::new(7, branches(all), 100)
    }

    #[test]
    fn fork_rejects_exactly_the_later_positions_even_within_its_millisecond() {
        let (first, fork) = ((at(1, 0, 0), 1_000), at(5, 10, 3));
        let (lost, current) = (history(&[first]), history(&[first, (fork, 2_000)]));
        for kept in [at(4, 20, 1), at(5, 0, 9), fork] {
            assert!(current.contains(lost.locate(kept)), "{kept}");
        }
        for gone in [at(5, 10, 4), at(5, 20, 0), at(6, 0, 0)] {
            assert!(!current.contains(lost.locate(gone)), "{gone}");
            assert!(current.contains(gone.with_timeline(lost.root())));
        }
        let shorter = History::new(7, branches(&[first]), 8);
        assert!(!shorter.contains(lost.locate(at(9, 0, 0))));
    }

    #[test]
    fn timelines_keep_the_order_and_survive_merging_and_trimming() {
        let mut rng = Rng(1);
        let position = |rng: &mut Rng| at(rng.below(8), rng.below(3) as u16, rng.below(3));
        for _ in 0..200 {
            let all = Vec::from_iter((0..8).map(|_| (position(&mut rng), rng.draw() as u32)));
            let (whole, from_ms) = (history(&all), rng.below(8));
            let mut merged = branches(&all[..4]).since(from_ms);
            merged.absorb(&branches(&all[4..]).since(from_ms / 2));
            let merged = History::new(7, merged, 100);
            for _ in 0..20 {
                let (a, b) = (position(&mut rng), position(&mut rng));
                assert_eq!(whole.locate(a).cmp(&whole.locate(b)), a.cmp(&b));
                assert!(a.ms < from_ms || merged.locate(a) == whole.locate(a));
            }
        }
    }

    #[test]
    fn base_survives_elections_but_not_the_loss_of_a_page() {
        let (first, second) = ((at(1, 0, 0), 1_000), (at(3, 0, 0), 2_000));
        let mut proof = BaseProof::new(history(&[first]).locate(at(2, 0, 0)));
        for frontier in [at(4, 0, 0), at(5, 0, 2)] {
            proof.add_page(frontier, &branches(&[first, second]));
        }
        let survives = |start| history(&[first, second, (start, 3_000)]).contains_base(&proof);
        assert!(survives(at(5, 0, 2)) && survives(at(2, 10, 0)));
        assert!(!survives(at(5, 0, 1)) && !survives(at(1, 10, 0)));
        assert!(!history(&[first, (second.0, 3_000)]).contains_base(&proof));
    }
}
