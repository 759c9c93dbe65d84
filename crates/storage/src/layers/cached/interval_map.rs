//! A bounded set of disjoint key intervals, each with all of its entries.
//!
//! Writes update an interval in place, so it keeps sparing its readers the engine's tombstones.
//! Small neighbours are joined. Eviction is by CLOCK, with a hand that moves in key order.

use std::collections::BTreeMap;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use crate::backend::packed::PackedEntries;
use crate::backend::page::{Direction, PageLimit};
use crate::backend::span::{Boundary, Span, SpanRequest, boundary_after};

/// The size at which a new interval ends. A larger entry is not cached, and an interval that writes
/// grow to twice this size is cut short.
pub(super) const INTERVAL_BYTES: usize = 16 << 10;

/// Neighbours are joined up to this size, which bounds the cost of adding a small interval.
const MAX_JOINED_BYTES: usize = 4 << 10;

/// Estimated overhead per interval, and per entry, in bytes.
const INTERVAL_COST: usize = 256;
const ENTRY_COST: usize = 16;

/// Maximum number of intervals that one read or one eviction passes.
const MAX_PASSED_INTERVALS: usize = 64;

pub(super) type Key = Box<[u8]>;

/// All entries from a start key, which the map holds, to `end`.
pub(super) struct Interval {
    end: Key,
    /// In ascending order.
    entries: PackedEntries,
    /// The memory of `entries` when they were last compacted.
    compacted_bytes: usize,
    /// Whether it was read since the hand last passed.
    is_referenced: AtomicBool,
}

impl Interval {
    fn new(end: &[u8], entries: &PackedEntries) -> Interval {
        let entries = entries.compacted();
        Interval {
            end: end.into(),
            compacted_bytes: entries.heap_bytes(),
            entries,
            is_referenced: AtomicBool::new(false),
        }
    }

    /// Returns the intervals, with their starts, that a span of `request` proves complete.
    pub(super) fn split(request: SpanRequest<'_>, span: &Span) -> Vec<(Key, Interval)> {
        let covered = request.until(span.boundary());
        let (mut intervals, mut start) = (Vec::new(), Key::from(covered.start));
        let (mut entries, mut bytes) = (PackedEntries::default(), 0);
        let mut indexes = 0..span.len();
        while let Some(at) = request.direction.next(&mut indexes) {
            let (key, entry_bytes) = (span.key(at), span.entries.entry_bytes(at) + ENTRY_COST);
            if bytes + entry_bytes > INTERVAL_BYTES {
                intervals.push((start, Interval::new(key, &entries)));
                entries.clear();
                (start, bytes) = (key.into(), 0);
            }
            if entry_bytes > INTERVAL_BYTES {
                start = boundary_after(key, Direction::Forward)[..].into();
            } else {
                // Copy the value: the engine's may be a slice that keeps a whole block alive.
                entries.push(key, span.value(at));
                bytes += entry_bytes;
            }
        }
        intervals.push((start, Interval::new(covered.end, &entries)));
        intervals.retain(|(start, interval)| *start < interval.end);
        intervals
    }

    /// Returns all that a span of `request` proves complete as one interval, whatever its size.
    pub(super) fn of_span(request: SpanRequest<'_>, span: &Span) -> Interval {
        let covered = request.until(span.boundary());
        let (mut entries, mut indexes) = (PackedEntries::default(), 0..span.len());
        while let Some(at) = request.direction.next(&mut indexes) {
            entries.push(span.key(at), span.value(at));
        }
        Interval::new(covered.end, &entries)
    }

    /// Returns the interval that consists of `key`.
    pub(super) fn of_key(key: &[u8], value: Option<&[u8]>) -> Interval {
        let mut entries = PackedEntries::default();
        value.into_iter().for_each(|it| entries.push(key, it));
        let end = boundary_after(key, Direction::Forward);
        Interval::new(&end, &entries)
    }

    pub(super) fn end(&self) -> &[u8] {
        &self.end
    }

    /// Returns the value of one of its keys.
    pub(super) fn value_of(&self, key: &[u8]) -> Option<Bytes> {
        let at = self.entries.search(key).ok()?;
        Some(self.entries.owned_value(at))
    }

    pub(super) fn cost(&self, start: &[u8]) -> usize {
        INTERVAL_COST + start.len() + self.end.len() + self.entries.heap_bytes()
    }

    fn touch(&self) {
        if !self.is_referenced.load(Ordering::Relaxed) {
            self.is_referenced.store(true, Ordering::Relaxed);
        }
    }

    fn compact(&mut self) {
        self.entries = self.entries.compacted();
        self.compacted_bytes = self.entries.heap_bytes();
    }

    fn index_of(&self, bound: &[u8]) -> usize {
        self.entries.search(bound).unwrap_or_else(|at| at)
    }

    /// Appends the requested entries to `span` until `limit` is reached.
    pub(super) fn append_to(
        &self,
        start: &[u8],
        request: SpanRequest<'_>,
        limit: &mut PageLimit,
        span: &mut Span,
    ) {
        let mut indexes = 0..self.entries.len();
        if start < request.start {
            indexes.start = self.index_of(request.start);
        }
        if *request.end < *self.end {
            indexes.end = self.index_of(request.end);
        }
        while limit.entries > 0
            && let Some(at) = request.direction.next(&mut indexes)
        {
            span.entries.push_from(&self.entries, at);
            limit.take_bytes(self.entries.entry_bytes(at));
        }
    }

    /// Applies a write to one of its keys, or ends the interval before that key.
    fn write(&mut self, key: &[u8], change: Change<'_>) {
        let position = self.entries.search(key);
        let at = position.unwrap_or_else(|at| at);
        if position.is_ok() {
            self.entries.remove(at);
        }
        let has_room = self.compacted_bytes < 2 * INTERVAL_BYTES;
        match change {
            Change::Delete => {}
            Change::Put(value) if has_room && key.len() + value.len() <= INTERVAL_BYTES => {
                self.entries.insert(at, key, value);
            }
            Change::Put(_) | Change::Unknown => {
                self.entries.truncate(at);
                self.end = key.into();
                return self.compact();
            }
        }
        // The first insert doubles the capacity.
        let max_bytes = 3 * self.compacted_bytes + INTERVAL_COST;
        if self.entries.len() == 0 || self.entries.heap_bytes() > max_bytes {
            self.compact();
        }
    }
}

/// The effect of a write on a key.
#[derive(Debug, Clone, Copy)]
pub(super) enum Change<'a> {
    Put(&'a [u8]),
    Delete,
    /// The write has failed, or its value should not be cached.
    Unknown,
}

/// The intervals. None is empty as a range, and no two overlap.
#[derive(Default)]
pub(super) struct IntervalMap {
    by_start: BTreeMap<Key, Interval>,
    bytes: usize,
    /// The start of the interval that was evicted last.
    hand: Key,
}

impl IntervalMap {
    /// Returns the estimated memory.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    fn last_before(&self, bound: Bound<&[u8]>) -> Option<(&Key, &Interval)> {
        (self.by_start.range::<[u8], _>((Unbounded, bound))).next_back()
    }

    fn containing(&self, key: &[u8]) -> Option<(&Key, &Interval)> {
        let last = self.last_before(Included(key));
        last.filter(|(_, interval)| *key < *interval.end)
    }

    /// Returns the interval in which a read from the bound `position` begins.
    fn entered_at(&self, position: &[u8], direction: Direction) -> Option<(&Key, &Interval)> {
        match direction {
            Direction::Forward => self.containing(position),
            Direction::Backward => {
                (self.last_before(Excluded(position))).filter(|(_, it)| *position <= *it.end)
            }
        }
    }

    /// Returns whether a read continues where an interval ends.
    pub(super) fn is_continued_by(&self, request: SpanRequest<'_>) -> bool {
        let backwards = request.direction.reversed();
        self.entered_at(request.position(), backwards).is_some()
    }

    /// Returns the bound at which a read enters its first interval, which may be before the read's
    /// own start. `None` if no interval overlaps the range.
    pub(super) fn first_in(&self, range: Range<&[u8]>, direction: Direction) -> Option<&[u8]> {
        let last = self.last_before(Excluded(range.end));
        let (_, last) = last.filter(|(_, last)| *range.start < *last.end)?;
        if direction == Direction::Backward {
            return Some(&last.end);
        }
        let later = || {
            (self
                .by_start
                .range::<[u8], _>((Included(range.start), Unbounded)))
            .next()
        };
        Some(self.containing(range.start).or_else(later)?.0)
    }

    /// Returns the value of `key`, `Some(None)` if it has none, or `None` if no interval knows.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let (_, interval) = self.containing(key)?;
        interval.touch();
        Some(interval.value_of(key))
    }

    /// Reads a span from adjacent intervals. Returns `false` if the read begins outside them.
    pub(super) fn read(&self, request: SpanRequest<'_>, span: &mut Span) -> bool {
        let (mut rest, mut limit, mut passed) = (request, request.limit, 0);
        while passed < MAX_PASSED_INTERVALS
            && let Some((start, interval)) = self.entered_at(rest.position(), rest.direction)
        {
            interval.touch();
            interval.append_to(start, rest, &mut limit, span);
            if limit.entries == 0 {
                span.end_at_last(request.direction);
                return true;
            }
            rest = rest.beyond(match request.direction {
                Direction::Forward => &interval.end,
                Direction::Backward => start,
            });
            if rest.is_empty() {
                return true;
            }
            passed += 1;
        }
        span.boundary = (passed > 0).then(|| Boundary::from_slice(rest.position()));
        passed > 0
    }

    /// Adds an interval, unless it overlaps another.
    pub(super) fn insert(&mut self, start: Key, interval: Interval) {
        let end = interval.end.clone();
        if (self.first_in(&start[..]..&end[..], Direction::Backward)).is_none() {
            self.add(start.clone(), interval);
            self.join_at(&end);
            self.join_at(&start);
        }
    }

    fn add(&mut self, start: Key, interval: Interval) {
        self.bytes += interval.cost(&start);
        self.by_start.insert(start, interval);
    }

    fn remove(&mut self, start: &[u8]) -> Option<Interval> {
        let interval = self.by_start.remove(start)?;
        self.bytes -= interval.cost(start);
        Some(interval)
    }

    /// Joins the two intervals that meet at `bound`. `None` unless both exist and are small.
    fn join_at(&mut self, bound: &[u8]) -> Option<()> {
        let upper = self.by_start.get(bound)?;
        let (start, lower) = self.entered_at(bound, Direction::Backward)?;
        let bytes = lower.entries.heap_bytes() + upper.entries.heap_bytes();
        let start = (bytes <= MAX_JOINED_BYTES).then(|| start.clone())?;
        let (mut lower, upper) = (self.remove(&start)?, self.remove(bound)?);
        (0..upper.entries.len()).for_each(|at| lower.entries.push_from(&upper.entries, at));
        lower.end = upper.end;
        *lower.is_referenced.get_mut() |= upper.is_referenced.into_inner();
        lower.compact();
        self.add(start, lower);
        Some(())
    }

    /// Applies a write to the interval of its key, if there is one.
    pub(super) fn write(&mut self, key: &[u8], change: Change<'_>) {
        let mut earlier = (self.by_start).range_mut::<[u8], _>((Unbounded, Included(key)));
        let Some((start, interval)) = earlier.next_back().filter(|(_, it)| *key < *it.end) else {
            return;
        };
        let had_entries = interval.entries.len() > 0;
        self.bytes -= interval.cost(start);
        interval.write(key, change);
        self.bytes += interval.cost(start);
        if *start == interval.end {
            self.remove(key);
        } else if had_entries && interval.entries.len() == 0 {
            let (start, end) = (start.clone(), interval.end.clone());
            self.join_at(&end);
            self.join_at(&start);
        }
    }

    /// Evicts intervals until at most `max_bytes` are used.
    pub(super) fn shrink_to(&mut self, max_bytes: usize) {
        while self.bytes > max_bytes {
            let ahead = (self.by_start).range::<[u8], _>((Excluded(&*self.hand), Unbounded));
            let mut circle = ahead.chain(self.by_start.iter().cycle()).enumerate();
            let victim = circle.find(|(passed, (_, interval))| {
                !interval.is_referenced.swap(false, Ordering::Relaxed)
                    || *passed >= MAX_PASSED_INTERVALS
            });
            let Some(start) = victim.map(|(_, (start, _))| start.clone()) else {
                return;
            };
            self.remove(&start);
            self.hand = start;
        }
    }

    /// Evicts the first interval that ends after `from` if one of its keys `is_removed`. Returns the
    /// interval's end; `None` if there is no such interval.
    pub(super) fn evict_next(
        &mut self,
        from: &[u8],
        is_removed: impl Fn(&[u8]) -> bool,
    ) -> Option<Key> {
        let later = || (self.by_start.range::<[u8], _>((Included(from), Unbounded))).next();
        let (start, Interval { end, entries, .. }) = self.containing(from).or_else(later)?;
        let end = end.clone();
        if (0..entries.len()).any(|at| is_removed(entries.key(at))) {
            self.remove(&start.clone());
        }
        Some(end)
    }
}
