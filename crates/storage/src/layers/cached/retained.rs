//! The results of recent fetches, which stay until the reads that they were for.
//!
//! The other caches cannot promise that: they take no large value and no page, and an engine's
//! block cache evicts under the load of other fetches.
//!
//! A result is *awaited* from a request's fetch until its first use. The others are evicted first,
//! and the reader pool admits no request while too many recent ones are awaited. A write drops the
//! result that covers its key.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::interval_map::{Interval, Key};
use crate::backend::page::Direction;
use crate::backend::span::{Boundary, Span, SpanRequest};
use crate::fetch::{MAX_AWAITED_BYTES, Priority};
use crate::stall_factor;

/// The capacity. Half of it is for the reads that were admitted before the limit was reached.
const MAX_BYTES: usize = 2 * MAX_AWAITED_BYTES;
/// The time after which a result is dropped, because its request has timed out or was rejected.
const LIFETIME: Duration = Duration::from_secs(5);
/// An older result does not count for admission: its request may have been rejected meanwhile.
const MAX_RECENT_AGE: Duration = Duration::from_millis(500);
/// Maximum number of awaited results that one eviction passes.
const MAX_PASSED_RESULTS: usize = 1_024;

/// The result of one read of the engine.
pub(super) struct EngineRead {
    start: Key,
    interval: Interval,
    tombstones: usize,
}

impl EngineRead {
    pub(super) fn of_key(key: &[u8], value: Option<&[u8]>) -> EngineRead {
        EngineRead {
            start: key.into(),
            interval: Interval::of_key(key, value),
            tombstones: 0,
        }
    }

    pub(super) fn of_span(request: SpanRequest<'_>, span: &Span) -> EngineRead {
        EngineRead {
            start: request.until(span.boundary()).start.into(),
            interval: Interval::of_span(request, span),
            tombstones: span.tombstones,
        }
    }
}

/// All entries of a range.
struct Fetched {
    interval: Interval,
    /// The tombstones that the fetch has passed. Its reader must count them, to end where it did.
    tombstones: usize,
    bytes: usize,
    /// Its key in [`RetainedReads::by_age`].
    number: u64,
    is_awaited: AtomicBool,
}

/// Fetched ranges, of which no two overlap.
#[derive(Default)]
pub(super) struct RetainedReads {
    by_start: BTreeMap<Key, Fetched>,
    /// The start and the time of each result, oldest first.
    by_age: BTreeMap<u64, (Key, Instant)>,
    last_number: u64,
    bytes: usize,
    awaited_bytes: AtomicUsize,
}

impl RetainedReads {
    /// Returns the estimated memory.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the part of [`RetainedReads::bytes`] that requests have yet to use. From
    /// [`MAX_AWAITED_BYTES`] on, only recent results count.
    pub(super) fn awaited_bytes(&self, now: Instant) -> usize {
        let total = self.awaited_bytes.load(Relaxed);
        if total < MAX_AWAITED_BYTES {
            return total;
        }
        let max_age = stall_factor::scale(MAX_RECENT_AGE);
        let newest_first = self.by_age.values().rev();
        newest_first
            .take_while(|(_, fetched_at)| now.saturating_duration_since(*fetched_at) < max_age)
            .map(|(start, _)| &self.by_start[start])
            .filter(|fetched| fetched.is_awaited.load(Relaxed))
            .map(|fetched| fetched.bytes)
            .sum()
    }

    /// Returns the result in which a read from the bound `position` begins.
    fn entered_at(&self, position: &[u8], direction: Direction) -> Option<(&Key, &Fetched)> {
        let is_forward = direction == Direction::Forward;
        let bound = match is_forward {
            true => Included(position),
            false => Excluded(position),
        };
        let last = (self.by_start.range::<[u8], _>((Unbounded, bound))).next_back();
        last.filter(|(_, it)| match is_forward {
            true => position < it.interval.end(),
            false => position <= it.interval.end(),
        })
    }

    /// Returns whether a read from the bound `position` begins in a result.
    pub(super) fn covers(&self, position: &[u8], direction: Direction) -> bool {
        self.entered_at(position, direction).is_some()
    }

    fn set_awaited(&self, fetched: &Fetched, is_awaited: bool) {
        match (fetched.is_awaited.swap(is_awaited, Relaxed), is_awaited) {
            (false, true) => drop(self.awaited_bytes.fetch_add(fetched.bytes, Relaxed)),
            (true, false) => drop(self.awaited_bytes.fetch_sub(fetched.bytes, Relaxed)),
            _ => {}
        }
    }

    /// Records the use of the adjacent results from `position` on. Their reader may need only the
    /// first, and reads any others at once.
    fn release_from<'a>(&'a self, mut position: &'a [u8], direction: Direction) {
        while let Some((start, fetched)) = self.entered_at(position, direction)
            && fetched.is_awaited.load(Relaxed)
        {
            self.set_awaited(fetched, false);
            position = match direction {
                Direction::Forward => fetched.interval.end(),
                Direction::Backward => start,
            };
        }
    }

    /// Uses the value of `key`. Returns `Some(None)` if it has none, or `None` if no result knows.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let (_, fetched) = self.entered_at(key, Direction::Forward)?;
        self.set_awaited(fetched, false);
        Some(fetched.interval.value_of(key))
    }

    /// Reads a span, and returns `false` if no result has its start. `fetch` is the priority of the
    /// fetch that reads it, or `None` if this is its use.
    pub(super) fn read(
        &self,
        request: SpanRequest<'_>,
        span: &mut Span,
        fetch: Option<Priority>,
    ) -> bool {
        let Some((start, fetched)) = self.entered_at(request.position(), request.direction) else {
            return false;
        };
        match fetch {
            Some(Priority::Request) => self.set_awaited(fetched, true),
            Some(Priority::Background) => {}
            None => self.release_from(request.position(), request.direction),
        }
        let mut limit = request.limit;
        fetched.interval.append_to(start, request, &mut limit, span);
        let rest = request.beyond(match request.direction {
            Direction::Forward => fetched.interval.end(),
            Direction::Backward => start,
        });
        if limit.entries == 0 {
            span.end_at_last(request.direction);
        } else if !rest.is_empty() {
            span.tombstones += fetched.tombstones;
            span.boundary = Some(Boundary::from_slice(rest.position()));
        }
        true
    }

    /// Adds the result of a fetch, in place of those that it overlaps.
    pub(super) fn insert(&mut self, read: EngineRead, priority: Priority, now: Instant) {
        let EngineRead {
            start,
            interval,
            tombstones,
        } = read;
        let enclosing = self.entered_at(&start, Direction::Forward);
        if enclosing.is_some_and(|(_, it)| interval.end() < it.interval.end()) {
            return;
        }
        while let Some((overlapping, _)) = (self.by_start)
            .range::<[u8], _>((Unbounded, Excluded(interval.end())))
            .next_back()
            .filter(|(_, it)| *start < *it.interval.end())
        {
            self.remove(&overlapping.clone());
        }
        let bytes = interval.cost(&start);
        self.expire(now);
        self.make_room(bytes);
        self.last_number += 1;
        let fetched = Fetched {
            interval,
            tombstones,
            bytes,
            number: self.last_number,
            is_awaited: AtomicBool::new(false),
        };
        self.set_awaited(&fetched, priority == Priority::Request);
        self.bytes += bytes;
        self.by_age.insert(fetched.number, (start.clone(), now));
        self.by_start.insert(start, fetched);
    }

    /// Evicts the oldest results, the awaited ones last, until `bytes` more fit or none is left.
    fn make_room(&mut self, bytes: usize) {
        while self.bytes + bytes > MAX_BYTES {
            let oldest = || self.by_age.values().map(|(start, _)| start);
            let is_used = |start: &&Key| !self.by_start[*start].is_awaited.load(Relaxed);
            let victim = oldest().take(MAX_PASSED_RESULTS).find(is_used);
            let Some(start) = victim.or_else(|| oldest().next()).cloned() else {
                return;
            };
            self.remove(&start);
        }
    }

    /// Drops the results that have reached their lifetime.
    fn expire(&mut self, now: Instant) {
        while let Some((_, (start, fetched_at))) = self.by_age.first_key_value()
            && now.saturating_duration_since(*fetched_at) >= stall_factor::scale(LIFETIME)
        {
            self.remove(&start.clone());
        }
    }

    /// Drops the result that covers a written key.
    #[inline]
    pub(super) fn invalidate(&mut self, key: &[u8]) {
        if self.bytes > 0 {
            if let Some((start, _)) = self.entered_at(key, Direction::Forward) {
                self.remove(&start.clone());
            }
            self.expire(Instant::now());
        }
    }

    fn remove(&mut self, start: &[u8]) {
        if let Some(fetched) = self.by_start.remove(start) {
            self.set_awaited(&fetched, false);
            self.by_age.remove(&fetched.number);
            self.bytes -= fetched.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn insert(retained: &mut RetainedReads, key: u8, priority: Priority, now: Instant) {
        let read = EngineRead::of_key(&[key], Some(&vec![0; MIB]));
        retained.insert(read, priority, now);
    }

    #[test]
    fn awaited_result_outlasts_the_others_until_its_lifetime_ends() {
        let (mut retained, now) = (RetainedReads::default(), Instant::now());
        insert(&mut retained, 0, Priority::Request, now);
        insert(&mut retained, 1, Priority::Request, now);
        assert!(retained.get(&[1]).is_some());
        (2..100).for_each(|key| insert(&mut retained, key, Priority::Background, now));
        let covers = |key| retained.covers(&[key], Direction::Forward);
        assert_eq!([0, 1, 2, 99].map(covers), [true, false, false, true]);
        assert_eq!(retained.awaited_bytes(now) / MIB, 1);

        (100..150).for_each(|key| insert(&mut retained, key, Priority::Request, now));
        assert!((MAX_AWAITED_BYTES..=MAX_BYTES).contains(&retained.bytes()));
        assert!(retained.awaited_bytes(now) >= MAX_AWAITED_BYTES);
        assert_eq!(retained.awaited_bytes(now + MAX_RECENT_AGE), 0);
        retained.expire(now + LIFETIME);
        assert_eq!((retained.bytes(), retained.awaited_bytes(now)), (0, 0));
    }
}
