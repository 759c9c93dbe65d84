//! The counted runs of a large list, which map an index to a position.
//!
//! The elements of an *even* run are [`GAP`] apart, so their positions are computed. An insertion
//! or removal in the middle divides such a run. Beyond [`MAX_RUNS`], the two smallest neighbours
//! are merged into an uneven run, in which an element is found by counting from the nearer end.
//!
//! The runs follow the list's descriptor in its metadata record. Versions without them ignore these
//! bytes, and drop them when they write the record, which leaves one uneven run.

use bytes::{Buf, BufMut, Bytes};
use smallvec::{SmallVec, smallvec};

use super::{End, GAP};

/// The maximum number of runs, which every push and pop writes.
const MAX_RUNS: usize = 32;
/// The encoded size of a run's count and flag.
const COUNT_BYTES: usize = 6;

/// Consecutive elements, whose positions are below the start of the next run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Run {
    /// The position of the first element. Only a lower bound in an uneven run.
    start: i64,
    count: u64,
    is_even: bool,
}

impl Run {
    fn even(start: i64, count: u64) -> Run {
        Run {
            start,
            count,
            is_even: true,
        }
    }

    /// Returns the position at an offset in an even run.
    fn position(self, offset: u64) -> i64 {
        self.start + offset as i64 * GAP
    }

    /// Returns an even run without its first `count` elements.
    fn skip(self, count: u64) -> Run {
        Run::even(self.position(count), self.count - count)
    }
}

/// Where to find an element.
pub(super) enum Location {
    At(i64),
    /// It follows `skip` others, counted from one end of an inclusive range of positions.
    Within {
        positions: (i64, i64),
        from: End,
        skip: u64,
    },
}

/// The runs of a list, from left to right. None is empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Runs(SmallVec<[Run; 2]>);

impl Runs {
    pub(super) fn empty() -> Runs {
        Runs(SmallVec::new())
    }

    /// Decodes the runs of a list with this descriptor. `None` if they are corrupt.
    pub(super) fn decode(mut bytes: &[u8], start: i64, count: u64, is_even: bool) -> Option<Runs> {
        if bytes.is_empty() {
            return Some(Runs(smallvec![Run {
                start,
                count,
                is_even
            }]));
        }
        let mut runs = SmallVec::with_capacity(MAX_RUNS + 2);
        while !bytes.is_empty() {
            let (start, word) = (
                bytes.try_get_i64().ok()?,
                bytes.try_get_uint(COUNT_BYTES).ok()?,
            );
            let (count, is_even) = (word >> 1, word & 1 == 1);
            runs.push(Run {
                start,
                count,
                is_even,
            });
        }
        (runs.iter().map(|run: &Run| run.count).sum::<u64>() == count).then_some(Runs(runs))
    }

    /// Encodes the runs. A single one takes no bytes, because the descriptor implies it.
    pub(super) fn encode(&self) -> Bytes {
        if self.0.len() <= 1 {
            return Bytes::new();
        }
        let mut bytes = Vec::with_capacity(self.0.len() * (8 + COUNT_BYTES));
        for run in &self.0 {
            bytes.put_i64(run.start);
            bytes.put_uint(run.count << 1 | u64::from(run.is_even), COUNT_BYTES);
        }
        bytes.into()
    }

    /// Returns whether all elements are evenly spaced.
    pub(super) fn is_even(&self) -> bool {
        matches!(
            self.0[..],
            [] | [Run { is_even: true, .. } | Run { count: 1, .. }]
        )
    }

    /// Locates the element at an index. `None` if the index is out of range.
    pub(super) fn locate(&self, mut index: u64) -> Option<Location> {
        for (at, run) in self.0.iter().enumerate() {
            if index >= run.count {
                index -= run.count;
                continue;
            } else if run.is_even {
                return Some(Location::At(run.position(index)));
            }
            let positions = (
                run.start,
                self.0.get(at + 1).map_or(i64::MAX, |next| next.start - 1),
            );
            let (from, skip) = match index <= (run.count - 1) / 2 {
                true => (End::Left, index),
                false => (End::Right, run.count - 1 - index),
            };
            return Some(Location::Within {
                positions,
                from,
                skip,
            });
        }
        None
    }

    /// Adds an element that is [`GAP`] beyond the outermost one, or is the only one.
    pub(super) fn push(&mut self, end: End, position: i64) {
        match (end, &mut self.0[..]) {
            (End::Left, [first, ..]) if first.is_even => {
                *first = Run::even(position, first.count + 1)
            }
            (End::Right, [.., last]) if last.is_even => last.count += 1,
            (End::Left, [first, ..]) => {
                first.start = position + GAP;
                self.0.insert(0, Run::even(position, 1));
            }
            _ => self.0.push(Run::even(position, 1)),
        }
        self.merge_excess();
    }

    /// Removes `count` elements from one end.
    pub(super) fn trim(&mut self, end: End, mut count: u64) {
        while count > 0 && !self.0.is_empty() {
            let at = if end == End::Left {
                0
            } else {
                self.0.len() - 1
            };
            let run = &mut self.0[at];
            let removed = count.min(run.count);
            match end {
                _ if removed == run.count => drop(self.0.remove(at)),
                End::Left if run.is_even => *run = run.skip(removed),
                _ => run.count -= removed,
            }
            count -= removed;
        }
    }

    /// Adds an element between two others.
    pub(super) fn insert(&mut self, position: i64) {
        let (at, run) = self.containing(position);
        if !run.is_even {
            self.0[at].count += 1;
            return;
        }
        let before = run.count.min(((position - run.start) / GAP) as u64 + 1);
        self.replace(
            at,
            &[
                Run::even(run.start, before),
                Run::even(position, 1),
                run.skip(before),
            ],
        );
    }

    /// Removes the element at a position.
    pub(super) fn remove(&mut self, position: i64) {
        let (at, run) = self.containing(position);
        if !run.is_even {
            let count = run.count - 1;
            return self.replace(at, &[Run { count, ..run }]);
        }
        let before = ((position - run.start) / GAP) as u64;
        self.replace(at, &[Run::even(run.start, before), run.skip(before + 1)]);
    }

    fn containing(&self, position: i64) -> (usize, Run) {
        let at = self
            .0
            .partition_point(|run| run.start <= position)
            .saturating_sub(1);
        (at, self.0[at])
    }

    /// Replaces a run, and joins even runs that continue each other.
    fn replace(&mut self, at: usize, runs: &[Run]) {
        self.0.remove(at);
        for run in runs.iter().rev().filter(|run| run.count > 0) {
            self.0.insert(at, *run);
        }
        self.0.dedup_by(|next, run| {
            let continues = run.is_even && next.is_even && run.position(run.count) == next.start;
            run.count += if continues { next.count } else { 0 };
            continues
        });
        self.merge_excess();
    }

    fn merge_excess(&mut self) {
        while self.0.len() > MAX_RUNS
            && let Some(at) =
                (1..self.0.len()).min_by_key(|at| self.0[at - 1].count + self.0[*at].count)
        {
            let next = self.0.remove(at);
            let run = &mut self.0[at - 1];
            (run.count, run.is_even) = (run.count + next.count, false);
        }
    }
}
