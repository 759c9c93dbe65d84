//! The stored part of a replica's state, as a table whose keys have prefix 0.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use rkv_storage::{Caching, Direction, RangeCursor, Span, Store};
use rkv_types::store::key_layout::{put_replotted, replot, replotted, set_plot, slot_of};
use rkv_types::{Budget, Entry, KeyPrefix, Order, ReadError, Table, Visitor};

use crate::store::prefix_map::PrefixMap;
use crate::store::probe::Probe;

/// The budget steps of a span, apart from its entries.
const SPAN_STEPS: u64 = 4;
/// The smallest span of a key scan. Its entries cost less than another seek would.
const MIN_SCAN_ENTRIES: usize = 8;
/// The size of a key scan's spans, which may consist of large elements that it does not need.
const SCAN_SPAN_BYTES: usize = 32 << 10;
/// A search for a used slot ends after this many spans or deleted entries.
const MAX_SEARCH_SPANS: usize = 16;
const MAX_SEARCH_SKIPPED: usize = 1_024;

/// The stored part of one replica's state.
#[derive(Clone, Copy)]
pub(crate) struct StoredTable<'a> {
    pub(crate) store: &'a dyn Store,
    pub(crate) prefix_map: &'a PrefixMap,
    /// The budget of a client's request. Only reads with one use the interval cache.
    pub(crate) budget: Option<&'a Budget>,
    /// If set, receives the reads that would wait for the disk.
    probe: Option<&'a Probe<'a>>,
}

impl<'a> StoredTable<'a> {
    pub(crate) fn new(store: &'a dyn Store, prefix_map: &'a PrefixMap) -> StoredTable<'a> {
        let budget = None;
        StoredTable {
            store,
            prefix_map,
            budget,
            probe: None,
        }
    }

    /// Returns a table whose range reads fail before they allocate more than `budget` allows.
    pub(crate) fn metered(self, budget: &'a Budget) -> StoredTable<'a> {
        let budget = Some(budget);
        StoredTable { budget, ..self }
    }

    /// Returns a table that reads only the caches, if there is a `probe`.
    pub(crate) fn probed(self, probe: Option<&'a Probe<'a>>) -> StoredTable<'a> {
        StoredTable { probe, ..self }
    }

    /// Returns the prefix under which a lookup must read `key`; `None` if it finds nothing.
    #[inline]
    fn prefix_to_read(&self, key: &[u8]) -> Result<Option<u32>, ReadError> {
        let prefix = self.prefix_map.prefix_at(slot_of(key).0);
        if let Some((probe, prefix)) = self.probe.zip(prefix)
            && replotted(key, prefix, |key| probe.misses_key(key)).map_err(unreadable)?
        {
            return Ok(None);
        }
        Ok(prefix)
    }

    /// Collects up to `max` entries, and fails if they exceed the budget. `read` must pass them to
    /// its argument until that breaks.
    pub(super) fn collect(
        &self,
        max: usize,
        read: impl FnOnce(&mut dyn FnMut(Entry) -> ControlFlow<()>) -> Result<(), ReadError>,
    ) -> Result<Vec<Entry>, ReadError> {
        let read = |max_bytes| {
            let (mut page, mut bytes) = (Vec::new(), 0);
            read(&mut |entry| {
                bytes += entry.0.len() + entry.1.len();
                page.push(entry);
                match page.len() < max && bytes < max_bytes {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            })?;
            Ok(page)
        };
        match self.budget {
            _ if max == 0 => Ok(Vec::new()),
            Some(budget) => budget.read_page(read),
            None => read(usize::MAX),
        }
    }
}

fn unreadable(error: impl std::fmt::Display) -> ReadError {
    ReadError(error.to_string())
}

/// Returns the first bytes of all metadata records under `prefix` in `slot`.
fn heads_start(slot: u16, prefix: u32) -> [u8; 8] {
    let KeyPrefix { space, service, .. } = KeyPrefix::default();
    let ([high, low], [a, b, c, d]) = (slot.to_be_bytes(), prefix.to_be_bytes());
    [space, service, high, low, a, b, c, d]
}

/// Returns whether a store key is that of a metadata record under `prefix`.
fn is_head(key: &[u8], prefix: u32) -> bool {
    key.first_chunk() == Some(&heads_start(slot_of(key).0, prefix))
}

/// Returns the first slot that has room for metadata records under `prefix` from `key` onwards.
fn next_head_slot(key: &[u8], prefix: u32) -> u16 {
    let (slot, _) = slot_of(key);
    let is_past = key.first_chunk() > Some(&heads_start(slot, prefix));
    slot.saturating_add(is_past.into())
}

impl StoredTable<'_> {
    /// Asks the storage engine to prefetch these keys, so that their memory accesses overlap.
    pub(crate) fn expect<'k>(&self, keys: impl Iterator<Item = &'k Bytes> + Clone) {
        let prefix_of = |key: &Bytes| self.prefix_map.prefix_at(slot_of(key).0);
        let mut buffer = Vec::with_capacity(keys.clone().map(Bytes::len).sum());
        for key in keys.clone() {
            // Prefetching another shard's key is a harmless miss.
            put_replotted(&mut buffer, key, prefix_of(key).unwrap_or(0));
        }
        let mut rest = &buffer[..];
        let replotted = keys.filter_map(|key| rest.split_off(..key.len()));
        self.store.expect(&Vec::from_iter(replotted));
    }

    fn spend(&self, steps: u64) -> Result<(), ReadError> {
        Ok(self.budget.map_or(Ok(()), |budget| budget.spend(steps))?)
    }

    /// Reads the next span, and charges the deleted entries that the store has passed.
    fn next_span<'c>(
        &self,
        cursor: &'c mut RangeCursor<'_>,
        entries: usize,
    ) -> Result<Option<&'c mut Span>, ReadError> {
        let span = cursor.read(entries, |request, span| match self.probe {
            Some(probe) => probe.read_span(self.store, request, span),
            None => self.store.read_span(request, span),
        });
        let span = span.map_err(unreadable)?;
        if let Some(span) = &span {
            self.spend(SPAN_STEPS + span.skipped() as u64)?;
        }
        Ok(span)
    }

    /// Calls `visit` with the span and index of each entry of a range within one slot.
    fn for_each(
        &self,
        (from, to): (&[u8], &[u8]),
        order: Order,
        expected: usize,
        mut visit: impl FnMut(&Span, usize) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        let Some(prefix) = self.prefix_map.prefix_at(slot_of(from).0) else {
            return Ok(());
        };
        let direction = match order {
            Order::Ascending => Direction::Forward,
            Order::Descending => Direction::Backward,
        };
        let caching = self.budget.map_or(Caching::Bypass, |_| Caching::Fill);
        let mut read = |from: &[u8], to: &[u8]| {
            let mut cursor = RangeCursor::new(from, to, direction, caching);
            let mut visited = 0;
            while let Some(span) = self.next_span(&mut cursor, next_count(expected, visited))? {
                (0..span.len()).for_each(|at| set_plot(span.key_mut(at), 0));
                if (0..span.len()).any(|at| visit(span, at).is_break()) {
                    break;
                }
                visited += span.len();
            }
            Ok(())
        };
        replotted(from, prefix, |from| {
            replotted(to, prefix, |to| read(from, to))
        })
    }

    /// Returns the first `max` entries of a range within one slot.
    pub(super) fn page(
        &self,
        range: (&[u8], &[u8]),
        order: Order,
        max: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        self.collect(max, |add| {
            self.for_each(range, order, max, |span, at| add(span.to_entry(at)))
        })
    }

    /// Visits the metadata records under `prefix` in a range of store keys. Elements and other
    /// prefixes are interleaved: it reads through short runs of them, and seeks past long ones.
    fn visit_heads_under(
        &self,
        prefix: u32,
        (from, to): (&[u8], &[u8]),
        expected: usize,
        visitor: &mut Visitor<'_>,
    ) -> Result<ControlFlow<()>, ReadError> {
        let caching = self.budget.map_or(Caching::Bypass, |_| Caching::FillSpare);
        let mut cursor = RangeCursor::new(from, to, Direction::Forward, caching);
        cursor.limit_bytes(SCAN_SPAN_BYTES);
        let (mut count, mut visited) = (expected, 0);
        while let Some(span) = self.next_span(&mut cursor, count)? {
            let (mut others, mut useful) = (0, 0);
            for at in 0..span.len() {
                if !is_head(span.key(at), prefix) {
                    others += 1;
                    continue;
                }
                set_plot(span.key_mut(at), 0);
                if visitor(span.key(at), span.value(at)).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
                (visited, useful) = (visited + 1, at + 1);
            }
            self.spend(others)?;
            let needed = next_count(expected, visited).min(useful);
            count = MIN_SCAN_ENTRIES.max(2 * needed);
            if let Some(slot) = span.boundary().map(|key| next_head_slot(key, prefix)) {
                cursor.skip_to(&heads_start(slot, prefix));
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Returns the first of `slots` that may have keys under `prefix`, or for `None` entries of any
    /// kind. A long search ends at the slot that it has reached.
    pub(super) fn first_used(
        &self,
        slots: Range<u16>,
        prefix: Option<u32>,
    ) -> Result<Option<u16>, ReadError> {
        let (from, to) = (
            heads_start(slots.start, prefix.unwrap_or(0)),
            heads_start(slots.end, 0),
        );
        let mut cursor = RangeCursor::new(&from, &to, Direction::Forward, Caching::Bypass);
        let (mut slot, mut skipped) = (slots.start, 0);
        for _ in 0..MAX_SEARCH_SPANS {
            let Some(span) = self.next_span(&mut cursor, 1)? else {
                return Ok(None);
            };
            let mut keys = (0..span.len()).map(|at| span.key(at));
            if let Some(key) = keys.find(|key| prefix.is_none_or(|prefix| is_head(key, prefix))) {
                return Ok(Some(slot_of(key).0));
            }
            let Some(reached) = span.boundary() else {
                return Ok(None);
            };
            slot = slot.max(prefix.map_or(slot_of(reached).0, |it| next_head_slot(reached, it)));
            skipped += span.skipped();
            if skipped >= MAX_SEARCH_SKIPPED {
                break;
            }
            cursor.skip_to(&heads_start(slot, prefix.unwrap_or(0)));
        }
        Ok((slot < slots.end).then_some(slot))
    }
}

/// Returns how many entries to read next. The number grows once the estimate has proved too low.
fn next_count(expected: usize, visited: usize) -> usize {
    match expected.saturating_sub(visited) {
        0 => 3 * (visited - expected) + 8,
        left => left,
    }
}

impl Table for StoredTable<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        match self.prefix_to_read(key)? {
            Some(prefix) => replotted(key, prefix, |key| self.store.get(key)).map_err(unreadable),
            None => Ok(None),
        }
    }

    fn see(&self, key: &[u8], see: &mut dyn FnMut(Option<&[u8]>)) -> Result<(), ReadError> {
        match self.prefix_to_read(key)? {
            Some(prefix) => {
                let seen = replotted(key, prefix, |key| self.store.look(key, see));
                return seen.map_err(unreadable);
            }
            None => see(None),
        }
        Ok(())
    }

    fn range(&self, from: &[u8], to: &[u8], max: usize) -> Result<Vec<Entry>, ReadError> {
        self.page((from, to), Order::Ascending, max)
    }

    fn range_back(&self, from: &[u8], to: &[u8], max: usize) -> Result<Vec<Entry>, ReadError> {
        self.page((from, to), Order::Descending, max)
    }

    fn visit(
        &self,
        from: &[u8],
        to: &[u8],
        order: Order,
        expected: usize,
        visitor: &mut Visitor<'_>,
    ) -> Result<(), ReadError> {
        self.for_each((from, to), order, expected, |span, at| {
            visitor(span.key(at), span.value(at))
        })
    }

    fn visit_heads(
        &self,
        from: &[u8],
        to: &[u8],
        expected: usize,
        visitor: &mut Visitor<'_>,
    ) -> Result<(), ReadError> {
        for (slots, prefix) in self.prefix_map.parts() {
            let (start, end) = (heads_start(slots.start, prefix), heads_start(slots.end, 0));
            let (from, to) = (replot(from, prefix), replot(to, prefix));
            let range = (start.as_slice().max(&from), end.as_slice().min(&to));
            if (self.visit_heads_under(prefix, range, expected, visitor)?).is_break() {
                break;
            }
        }
        Ok(())
    }

    fn next_slot(&self, _: KeyPrefix, slot: u16) -> Result<Option<u16>, ReadError> {
        for (slots, prefix) in self.prefix_map.parts() {
            let slots = slot.max(slots.start)..slots.end;
            if !slots.is_empty()
                && let Some(used) = self.first_used(slots, Some(prefix))?
            {
                return Ok(Some(used));
            }
        }
        Ok(None)
    }
}
