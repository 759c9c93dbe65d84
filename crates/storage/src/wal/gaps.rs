//! Remembers key ranges that need not be read from the layers below a memtable.
//!
//! A range read must step over every deleted entry that a lower layer still holds, as a value under
//! one of the memtable's tombstones or as a tombstone in the engine. A *gap* is a range in which a
//! read found nothing else. Later reads skip it.
//!
//! Writes never invalidate a gap. They go to the memtable, which is read regardless of gaps, and
//! the combined contents of the layers below do not change while the memtable exists.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::Range;

use bytes::Bytes;

use crate::backend::page::Direction;
use crate::backend::span::Boundary;

/// Maximum memory for the gaps of one memtable. Beyond it, the less recently used half is dropped.
const MAX_BYTES: usize = 512 << 10;

/// Estimated overhead per gap, in bytes.
const GAP_COST: usize = 160;

/// A bounded set of key ranges that neither overlap nor touch.
#[derive(Default)]
pub(super) struct Gaps {
    by_start: BTreeMap<Bytes, Gap>,
    bytes: usize,
    /// Counts uses, to order the gaps by their last one.
    clock: u64,
}

struct Gap {
    end: Bytes,
    used_at: u64,
}

fn cost(start: &[u8], end: &[u8]) -> usize {
    start.len() + end.len() + GAP_COST
}

impl Gaps {
    /// Adds a gap, merging it with those that it overlaps or touches.
    pub(super) fn insert(&mut self, start: &[u8], end: &[u8]) {
        if start >= end {
            return;
        }
        // Copy the bounds: they may be slices that keep a large buffer alive.
        let (mut start, mut end) = (Bytes::copy_from_slice(start), Bytes::copy_from_slice(end));
        while let Some((other, gap)) = self.last_before(Included(&end))
            && gap.end >= start
        {
            let other = other.clone()..gap.end.clone();
            self.by_start.remove(&other.start);
            self.bytes -= cost(&other.start, &other.end);
            (start, end) = (start.min(other.start), end.max(other.end));
        }
        self.bytes += cost(&start, &end);
        self.clock += 1;
        let used_at = self.clock;
        self.by_start.insert(start, Gap { end, used_at });
        while self.bytes > MAX_BYTES {
            self.evict_half();
        }
    }

    fn evict_half(&mut self) {
        let mut uses = Vec::from_iter(self.by_start.values().map(|gap| gap.used_at));
        let middle = uses.len() / 2;
        let median = *uses.select_nth_unstable(middle).1;
        self.by_start.retain(|_, gap| gap.used_at > median);
        let gaps = self.by_start.iter();
        self.bytes = gaps.map(|(start, gap)| cost(start, &gap.end)).sum();
    }

    /// Returns the last gap whose start is within the upper bound.
    fn last_before(&mut self, bound: std::ops::Bound<&[u8]>) -> Option<(&Bytes, &mut Gap)> {
        let mut gaps = self.by_start.range_mut::<[u8], _>((Unbounded, bound));
        gaps.next_back()
    }

    /// Returns `range` without the gaps at its ends, which is empty if one gap covers it. `None` if
    /// no gap overlaps the range.
    pub(super) fn trim(&mut self, range: Range<&[u8]>) -> Option<Range<Boundary>> {
        self.clock += 1;
        let now = self.clock;
        let last = self.last_before(Excluded(range.end));
        let (start, gap) = last.filter(|(_, gap)| gap.end > range.start)?;
        let mut trimmed = Boundary::from_slice(range.start)..Boundary::from_slice(range.end);
        if gap.end >= range.end {
            gap.used_at = now;
            trimmed.end = Boundary::from_slice(start);
        }
        if !trimmed.is_empty()
            && let Some((_, gap)) = self.last_before(Included(range.start))
            && gap.end > range.start
        {
            gap.used_at = now;
            trimmed.start = Boundary::from_slice(&gap.end);
        }
        Some(trimmed)
    }

    /// Returns the bound at which a read of a trimmed, non-empty range reaches its first gap.
    pub(super) fn first_in(&self, range: Range<&[u8]>, direction: Direction) -> Option<Bytes> {
        let bounds = (Included(range.start), Excluded(range.end));
        let mut within = self.by_start.range::<[u8], _>(bounds);
        Some(match direction {
            Direction::Forward => within.next()?.0.clone(),
            Direction::Backward => within.next_back()?.1.end.clone(),
        })
    }

    /// Returns all gaps, least recently used first.
    pub(super) fn by_use(&self) -> Vec<Range<Bytes>> {
        let mut gaps = Vec::from_iter(&self.by_start);
        gaps.sort_by_key(|(_, gap)| gap.used_at);
        let range = |(start, gap): (&Bytes, &Gap)| start.clone()..gap.end.clone();
        gaps.into_iter().map(range).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: u32, end: u32) -> Range<Bytes> {
        let key = |n: u32| Bytes::copy_from_slice(&n.to_be_bytes());
        key(start)..key(end)
    }

    fn insert(gaps: &mut Gaps, start: u32, end: u32) {
        let range = range(start, end);
        gaps.insert(&range.start, &range.end);
    }

    fn trim(gaps: &mut Gaps, range: Range<Bytes>) -> Range<Bytes> {
        let trimmed = gaps.trim(&range.start[..]..&range.end[..]).unwrap();
        trimmed.start.to_vec().into()..trimmed.end.to_vec().into()
    }

    #[test]
    fn overlapping_and_touching_gaps_merge() {
        let mut gaps = Gaps::default();
        for (start, end) in [(10, 20), (30, 40), (50, 60), (20, 35), (7, 7)] {
            insert(&mut gaps, start, end);
        }
        assert_eq!(gaps.by_use(), [range(50, 60), range(10, 40)]);
        assert_eq!(trim(&mut gaps, range(10, 60)), range(40, 50));
        assert_eq!(trim(&mut gaps, range(9, 61)), range(9, 61));
        assert!(trim(&mut gaps, range(12, 40)).is_empty());
        let first = |range: Range<Bytes>, to| gaps.first_in(&range.start[..]..&range.end[..], to);
        let outermost = range(10, 60);
        assert_eq!(
            first(range(9, 61), Direction::Forward),
            Some(outermost.start)
        );
        assert_eq!(
            first(range(9, 61), Direction::Backward),
            Some(outermost.end)
        );
        assert_eq!(first(range(40, 50), Direction::Forward), None);
    }

    #[test]
    fn eviction_keeps_gaps_that_are_in_use() {
        let mut gaps = Gaps::default();
        insert(&mut gaps, 0, 5);
        for n in 1..20_000 {
            insert(&mut gaps, 10 * n, 10 * n + 5);
            if n % 500 == 0 {
                assert_eq!(trim(&mut gaps, range(0, 9)), range(5, 9));
            }
        }
        assert!(gaps.by_use().len() <= MAX_BYTES / GAP_COST);
    }
}
