//! Merges a memtable with the layers below it for range reads.
//!
//! A page is read in steps. Each step reads a few entries from below, drops the deleted ones, and
//! merges the rest with the memtable's values in the same range. The ranges in which it found
//! nothing are remembered as gaps (see `gaps`), so deleted entries are passed only once.

use std::iter::Peekable;
use std::ops::Range;

use bytes::Bytes;

use super::memtable::{Memtable, Writes};
use crate::backend::Scan;
use crate::backend::page::{Direction, Page, PageLimit};
use crate::error::Error;
use crate::key_encoding::after;

/// Maximum number of entries that the first step reads from below. It doubles with each step.
const FIRST_STEP_ENTRIES: usize = 256;

/// Maximum number of entries that any step reads from below.
const MAX_STEP_ENTRIES: usize = 8192;

/// Number of steps per page that end at the next gap. Most gaps hide nothing, and resuming after
/// one costs a seek, so later steps skip a gap only if they start in it.
const MAX_STOPS_AT_GAPS: usize = 2;

/// Minimum number of deleted entries for which a gap between two entries of a step is remembered.
const MIN_INNER_GAP_ENTRIES: usize = 16;

/// Reads a page from the layers below a memtable.
pub(super) type ReadBelow<'a> = &'a dyn Fn(&Range<Bytes>, PageLimit) -> Result<Page, Error>;

/// Returns a page of `range` as seen through `table`. `below` must read in the same direction.
pub(super) fn page(
    table: &Memtable,
    range: &Range<Bytes>,
    direction: Direction,
    mut limit: PageLimit,
    below: ReadBelow<'_>,
) -> Result<Page, Error> {
    let (mut page, mut unread) = (Page::new(), range.clone());
    let (mut max_step, mut steps, mut deleted) = (FIRST_STEP_ENTRIES, 0, 0);
    while !unread.is_empty() && limit.entries > 0 {
        let (trimmed, before_gap) = {
            let mut gaps = table.gaps.lock();
            let trimmed = gaps.trim(&unread);
            let may_stop = steps < MAX_STOPS_AT_GAPS && !trimmed.is_empty();
            let before_gap = may_stop.then(|| gaps.before_first(&trimmed, direction));
            (trimmed, before_gap.flatten())
        };
        let step_limit = PageLimit {
            // Read further ahead the more deleted entries there have been.
            entries: limit.entries.saturating_add(deleted).min(max_step),
            ..limit
        };
        let mut covered = unread.clone();
        let mut entries = Page::new();
        if !trimmed.is_empty() {
            entries = below(before_gap.as_ref().unwrap_or(&trimmed), step_limit)?;
            match (entries.last(), before_gap, direction) {
                (Some((last, _)), ..) if step_limit.is_reached_by(&entries) => {
                    covered = direction.through(&unread, last);
                }
                (_, Some(read), Direction::Forward) => covered.end = read.end,
                (_, Some(read), Direction::Backward) => covered.start = read.start,
                (_, None, _) => {}
            }
        }
        // Values first, then tombstones: see `memtable`.
        let values = table
            .values
            .page_in(&covered.start, &covered.end, direction, limit);
        if !trimmed.is_empty() {
            deleted += drop_deleted(table, &covered, direction, &mut entries);
        }
        limit.fill(&mut page, merge(values, entries, direction));
        unread = direction.rest(&unread, &covered);
        (max_step, steps) = ((2 * max_step).min(MAX_STEP_ENTRIES), steps + 1);
    }
    Ok(page)
}

/// Removes the entries that `table` has deleted from `entries`, which are all that the lower layers
/// have in `covered`, and remembers the gaps. Returns the number of entries removed.
fn drop_deleted(
    table: &Memtable,
    covered: &Range<Bytes>,
    direction: Direction,
    entries: &mut Page,
) -> usize {
    let between = |one: Option<&Bytes>, other: Option<&Bytes>| {
        let (low, high) = match direction {
            Direction::Forward => (one, other),
            Direction::Backward => (other, one),
        };
        let start = low.map_or_else(|| covered.start.clone(), |low| after(low));
        start..high.unwrap_or(&covered.end).clone()
    };
    let mut new_gaps = Vec::new();
    let (mut kept, mut run) = (0usize, 0);
    for at in 0..entries.len() {
        let key = &entries[at].0;
        if table.has_tombstone(key) {
            run += 1;
            continue;
        }
        let previous = kept.checked_sub(1).map(|previous| &entries[previous].0);
        if previous.is_none() || run >= MIN_INNER_GAP_ENTRIES {
            new_gaps.push(between(previous, Some(key)));
        }
        entries.swap(kept, at);
        (kept, run) = (kept + 1, 0);
    }
    let deleted = entries.len() - kept;
    entries.truncate(kept);
    new_gaps.push(between(entries.last().map(|(key, _)| key), None));
    let mut gaps = table.gaps.lock();
    new_gaps
        .iter()
        .for_each(|gap| gaps.insert(&gap.start, &gap.end));
    deleted
}

/// Merges two pages that were read in `direction`. For equal keys, `upper` wins.
fn merge(mut upper: Page, lower: Page, direction: Direction) -> Page {
    if upper.is_empty() {
        return lower;
    }
    if !lower.is_empty() {
        upper.extend(lower);
        direction.sort(&mut upper);
        upper.dedup_by(|(later, _), (earlier, _)| later == earlier);
    }
    upper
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
