//! Merges a memtable with the layers below it for range reads.
//!
//! A read takes a span from below, drops the deleted entries, and merges the rest with the
//! memtable's values in the same range. The ranges in which it found nothing are remembered as gaps
//! (see `gaps`), and scattered deleted entries are taken out of the interval cache. Both are
//! therefore passed only once.

use std::iter::Peekable;

use bytes::Bytes;

use super::memtable::{Memtable, Writes};
use crate::backend::Scan;
use crate::backend::packed::PackedEntries;
use crate::backend::page::Direction;
use crate::backend::span::{Caching, Span, SpanRequest, boundary_after};
use crate::engines::memory::Memory;
use crate::error::Error;

/// Number of spans per read that end at the next gap. Most gaps hide nothing, and resuming after
/// one costs a seek, so later spans skip a gap only if they start in it.
const MAX_STOPS_AT_GAPS: usize = 2;

/// Minimum number of deleted entries for which a gap between two entries of a span is remembered.
const MIN_INNER_GAP_ENTRIES: usize = 16;

/// Reads a span from the layers below a memtable.
pub(super) type ReadBelow<'a> = &'a dyn Fn(SpanRequest<'_>, &mut Span) -> Result<(), Error>;

/// Reads a span as seen through `table`. Calls `on_shadowed` with the deleted keys that a cache
/// should drop.
pub(super) fn read_span(
    table: &Memtable,
    request: SpanRequest<'_>,
    span: &mut Span,
    below: ReadBelow<'_>,
    on_shadowed: &dyn Fn(&[u8]),
) -> Result<(), Error> {
    let has_read_below = read_between_gaps(table, request, span, below)?;
    let (direction, stored) = (request.direction, span.len());
    // Values first, then tombstones: see `memtable`.
    let covered = request.until(span.boundary.as_deref());
    let has_more_values = table.values.append_to(covered, &mut span.entries);
    let values = stored..span.len();
    let mut live = match has_read_below {
        true => drop_deleted(table, request, span, stored),
        false => 0,
    };
    // A span without live entries has become a gap.
    if live > 0 && request.caching != Caching::Bypass {
        (live..stored).for_each(|at| on_shadowed(span.key(at)));
    }
    if has_more_values {
        let last = span.key(values.end - 1);
        while live > 0 && direction.compare(span.key(live - 1), last).is_gt() {
            live -= 1;
        }
        span.boundary = Some(boundary_after(last, direction));
    }
    span.entries.merge(0..live, values, direction);
    span.fit(request);
    Ok(())
}

/// Reads a span from below, without the gaps. Returns `false` if a gap covers the whole range.
fn read_between_gaps(
    table: &Memtable,
    request: SpanRequest<'_>,
    span: &mut Span,
    below: ReadBelow<'_>,
) -> Result<bool, Error> {
    let mut gaps = table.gaps.lock();
    let Some(trimmed) = gaps.trim(request.start..request.end) else {
        drop(gaps);
        return below(request, span).map(|()| true);
    };
    let (start, end) = (&trimmed.start[..], &trimmed.end[..]);
    if start >= end {
        return Ok(false);
    }
    let may_stop = request.step < MAX_STOPS_AT_GAPS;
    let next_gap = may_stop.then(|| gaps.first_in(start..end, request.direction));
    let next_gap = next_gap.flatten();
    drop(gaps);
    let request = SpanRequest {
        start,
        end,
        ..request
    };
    below(request.until(next_gap.as_deref()), span)?;
    span.end_by(next_gap.as_deref());
    Ok(true)
}

/// Of the span's first `stored` entries, which are all that the lower layers have in its range,
/// moves those that `table` has not deleted to the front. Returns their number, and remembers the
/// gaps.
fn drop_deleted(
    table: &Memtable,
    request: SpanRequest<'_>,
    span: &mut Span,
    stored: usize,
) -> usize {
    // A gap without deleted entries only saves a seek, which the interval cache does too.
    let min_outer_run = usize::from(request.caching != Caching::Bypass && span.skipped() == 0);
    let (covered, entries) = (request.until(span.boundary.as_deref()), &mut span.entries);
    if min_outer_run > 0
        && table.tombstones_near(covered.start).is_none()
        && Memory::is_one_shard(covered.start, covered.end)
    {
        return stored;
    }
    let add_gap = |entries: &PackedEntries, live: usize, next: Option<usize>| {
        let previous = live.checked_sub(1);
        let (low, high) = match request.direction {
            Direction::Forward => (previous, next),
            Direction::Backward => (next, previous),
        };
        let start = low.map(|low| boundary_after(entries.key(low), Direction::Forward));
        let end = high.map_or(covered.end, |high| entries.key(high));
        (table.gaps.lock()).insert(start.as_deref().unwrap_or(covered.start), end);
    };
    let (mut live, mut run) = (0, 0);
    for at in 0..stored {
        if table.has_tombstone(entries.key(at)) {
            run += 1;
            continue;
        }
        if run >= MIN_INNER_GAP_ENTRIES || live == 0 && run >= min_outer_run {
            add_gap(entries, live, Some(at));
        }
        entries.swap(live, at);
        (live, run) = (live + 1, 0);
    }
    if run >= min_outer_run {
        add_gap(entries, live, None);
    }
    span.hidden += stored - live;
    live
}

/// An engine scan merged with a copy of the memtables' writes.
pub(super) struct MergedScan {
    writes: Peekable<<Writes as IntoIterator>::IntoIter>,
    engine: Peekable<Scan>,
}

impl MergedScan {
    pub(super) fn new(writes: Writes, engine: Scan) -> MergedScan {
        MergedScan {
            writes: writes.into_iter().peekable(),
            engine: engine.peekable(),
        }
    }
}

impl Iterator for MergedScan {
    type Item = Result<(Bytes, Bytes), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let below = match self.engine.peek() {
                Some(Err(_)) => return self.engine.next(),
                Some(Ok((key, _))) => Some(key),
                None => None,
            };
            let is_next = |key: &Bytes| below.is_none_or(|below| key <= below);
            let Some((key, value)) = self.writes.next_if(|(key, _)| is_next(key)) else {
                return self.engine.next();
            };
            let hides = |entry: &Result<(Bytes, Bytes), Error>| {
                entry.as_ref().is_ok_and(|(below, _)| *below == key)
            };
            self.engine.next_if(hides);
            if let Some(value) = value {
                return Some(Ok((key, value)));
            }
        }
    }
}
