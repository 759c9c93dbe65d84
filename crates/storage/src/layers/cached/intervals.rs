//! The interval cache: fills an [`IntervalMap`] from range reads, concurrently with writes.
//!
//! **Invariant:** an interval equals the engine's contents, apart from a write that is in progress
//! and the keys that a memtable [shadows](Backend::mark_shadowed).
//!
//! A *fill* registers its range before it reads the engine. A write reaches the cache after the
//! engine. It then either finds the fill and cancels it, or finds the interval and updates it. A
//! read that fails adds nothing, so a corrupt entry is never recorded as absent.
//!
//! The [`RetainedReads`] are filled in the same way, and the same invariant holds for them.

use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::{RwLock, RwLockWriteGuard};

use super::interval_map::{Change, INTERVAL_BYTES, Interval, IntervalMap, Key};
use super::retained::{EngineRead, RetainedReads};
use crate::backend::Backend;
use crate::backend::layout::Layout;
use crate::backend::page::Direction;
use crate::backend::span::{Boundary, Caching, Span, SpanRequest};
use crate::error::Error;
use crate::fetch::Priority;
use crate::key_encoding::StoreKey;

/// Minimum number of entries that a fill reads. They cost about as much as its seek.
const MIN_FILL_ENTRIES: usize = 16;

/// The same if it continues an interval, as the reader of a queue does.
const MIN_SEQUENTIAL_FILL_ENTRIES: usize = 128;

/// The cache reserves its capacity in steps of this size, as it needs them.
const RESERVATION_BYTES: usize = 256 << 10;

/// A cache of key intervals.
pub(super) struct IntervalCache {
    state: RwLock<State>,
    max_bytes: usize,
    /// Changed only while `state` is locked for writing.
    reserved_bytes: AtomicUsize,
}

#[derive(Default)]
struct State {
    map: IntervalMap,
    retained: RetainedReads,
    /// The ID and range of each fill that no write has cancelled. At most two per thread.
    fills: Vec<(u64, Range<Boundary>)>,
    last_fill: u64,
}

impl State {
    /// Registers a fill of `range`, and returns its ID.
    fn begin_fill(&mut self, range: Range<&[u8]>) -> u64 {
        self.last_fill += 1;
        let range = Boundary::from_slice(range.start)..Boundary::from_slice(range.end);
        self.fills.push((self.last_fill, range));
        self.last_fill
    }

    /// Returns whether no write has cancelled the fill.
    fn end_fill(&mut self, id: u64) -> bool {
        self.fills.extract_if(.., |fill| fill.0 == id).count() > 0
    }
}

impl IntervalCache {
    pub(super) fn new(max_bytes: u64) -> IntervalCache {
        IntervalCache {
            state: RwLock::default(),
            max_bytes: usize::try_from(max_bytes).unwrap_or(usize::MAX),
            reserved_bytes: AtomicUsize::new(0),
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.state.read().map.bytes() as u64
    }

    /// Returns the part of the capacity that the cache has needed so far. Takes no lock.
    pub(super) fn reserved_bytes(&self) -> u64 {
        self.reserved_bytes.load(Ordering::Relaxed) as u64
    }

    /// Evicts the intervals that exceed the capacity, and reserves memory for the others.
    fn fit(&self, map: &mut IntervalMap) {
        map.shrink_to(self.max_bytes);
        if map.bytes() as u64 > self.reserved_bytes() {
            let bytes = map.bytes().next_multiple_of(RESERVATION_BYTES);
            (self.reserved_bytes).store(bytes.min(self.max_bytes), Ordering::Relaxed);
        }
    }

    /// See [`IntervalMap::get`].
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        let state = self.state.read();
        state.retained.get(key).or_else(|| state.map.get(key))
    }

    /// Returns whether [`IntervalCache::get`] knows `key`, without using a retained read.
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let state = self.state.read();
        state.retained.covers(key, Direction::Forward) || state.map.get(key).is_some()
    }

    /// Returns whether a read from the bound `position` begins in a retained one.
    pub(super) fn has_retained(&self, position: &[u8], direction: Direction) -> bool {
        self.state.read().retained.covers(position, direction)
    }

    /// Reads a span from the cache, or only from the retained reads if it bypasses the cache. Returns
    /// `false` if they lack its start. See [`RetainedReads::read`] for `fetch`.
    pub(super) fn read_cached(
        &self,
        request: SpanRequest<'_>,
        span: &mut Span,
        fetch: Option<Priority>,
    ) -> bool {
        let state = self.state.read();
        state.retained.read(request, span, fetch)
            || (request.caching != Caching::Bypass && state.map.read(request, span))
    }

    /// Retains the part of `range` that `read` returns from the engine, if any.
    pub(super) fn retain(
        &self,
        range: Range<&[u8]>,
        priority: Priority,
        read: impl FnOnce() -> Result<Option<EngineRead>, Error>,
    ) -> Result<(), Error> {
        let id = self.state.write().begin_fill(range);
        let result = read();
        let mut state = self.state.write();
        let is_valid = state.end_fill(id);
        if let Some(read) = result?.filter(|_| is_valid) {
            (state.retained).insert(read, priority, Instant::now());
        }
        Ok(())
    }

    pub(super) fn retained_bytes(&self) -> u64 {
        self.state.read().retained.bytes() as u64
    }

    /// See [`Backend::awaited_bytes`].
    pub(super) fn awaited_bytes(&self) -> usize {
        self.state.read().retained.awaited_bytes(Instant::now())
    }

    /// Reads a span from `engine`, and caches it if the request allows that.
    pub(super) fn read_through(
        &self,
        engine: &impl Backend,
        request: SpanRequest<'_>,
        span: &mut Span,
    ) -> Result<(), Error> {
        let may_fill = request.caching == Caching::Fill || self.bytes() < self.max_bytes as u64 / 2;
        if !may_fill || !self.fill(engine, request, span)? {
            return engine.read_span(request, span);
        }
        // Layout 1 passes any number of tombstones in one read.
        if span.is_empty() && span.tombstones == 0 && engine.layout() == Layout::Current {
            self.fill_around(engine, request.until(span.boundary()))?;
        }
        span.fit(request);
        Ok(())
    }

    /// Reads a span from `engine`, up to the next interval, and caches it. It may exceed the
    /// request's limit. Returns `false`, and reads nothing, if the read begins in an interval.
    fn fill(
        &self,
        engine: &impl Backend,
        request: SpanRequest<'_>,
        span: &mut Span,
    ) -> Result<bool, Error> {
        let mut state = self.state.write();
        let next = (state.map).first_in(request.start..request.end, request.direction);
        let next = next.map(Boundary::from_slice);
        let mut request = request.until(next.as_deref());
        if request.is_empty() {
            return Ok(false);
        }
        let min_entries = match state.map.is_continued_by(request) {
            true => MIN_SEQUENTIAL_FILL_ENTRIES,
            false => MIN_FILL_ENTRIES,
        };
        if request.limit.entries < min_entries {
            request.limit.entries = min_entries;
            request.limit.bytes = request.limit.bytes.min(INTERVAL_BYTES);
        }
        let id = state.begin_fill(request.start..request.end);
        drop(state);

        let result = engine.read_span(request, span);
        let intervals = result.map(|()| Interval::split(request, span));

        let mut state = self.state.write();
        let is_valid = state.end_fill(id);
        for (start, interval) in intervals?.into_iter().filter(|_| is_valid) {
            state.map.insert(start, interval);
        }
        self.fit(&mut state.map);
        span.end_by(next.as_deref());
        Ok(true)
    }

    /// Extends an empty range within its collection. The elements are probably in a memtable, and
    /// the bounds of their reads move with every push.
    fn fill_around(&self, engine: &impl Backend, mut empty: SpanRequest<'_>) -> Result<(), Error> {
        let Some(first) = StoreKey::element_stem(empty.start) else {
            return Ok(());
        };
        let last = [first, &[u8::MAX; 8]].concat();
        empty.limit.entries = 1;
        for (start, end, direction) in [
            (first, empty.start, Direction::Backward),
            (empty.end, &last[..], Direction::Forward),
        ] {
            let side = SpanRequest {
                start,
                end,
                direction,
                ..empty
            };
            if !side.is_empty() {
                self.fill(engine, side, &mut Span::default())?;
            }
        }
        Ok(())
    }

    /// Applies a write that the engine has received.
    pub(super) fn write(&self, key: &[u8], change: Change<'_>) {
        let mut state = self.state.write();
        (state.fills).retain(|(_, range)| *key < *range.start || *range.end <= *key);
        state.map.write(key, change);
        state.retained.invalidate(key);
        self.fit(&mut state.map);
    }

    /// Evicts the intervals with a key that `is_removed` from the engine, one at a time.
    pub(super) fn evict(&self, is_removed: impl Fn(&[u8]) -> bool) {
        let (mut state, mut from) = (self.state.write(), Key::default());
        state.fills.clear();
        state.retained = RetainedReads::default();
        while let Some(next) = state.map.evict_next(&from, &is_removed) {
            from = next;
            RwLockWriteGuard::bump(&mut state);
        }
    }

    /// Evicts all intervals.
    pub(super) fn clear(&self) {
        let mut state = self.state.write();
        state.fills.clear();
        let evicted = std::mem::take(&mut state.map);
        let retained = std::mem::take(&mut state.retained);
        drop((state, evicted, retained));
    }
}
