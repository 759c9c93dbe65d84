//! Range reads in bounded steps, without an allocation per entry.
//!
//! Each step fills a [`Span`]: all entries of the next part of the range. The lowest layer copies
//! its entries into the span's buffer, and each layer above verifies, removes or adds entries in
//! place. The caller then borrows them while no lock is held.

use bytes::Bytes;
use smallvec::SmallVec;

use super::packed::PackedEntries;
use super::page::{Direction, Page, PageLimit};
use crate::error::Error;

/// The limits of one span, which bound the time for which a layer holds a lock.
const MAX_SPAN_ENTRIES: usize = 1_024;
const MAX_SPAN_BYTES: usize = 256 << 10;

/// The initial size of a span's buffer per requested entry, and the most entries that count.
const RESERVED_ENTRY_BYTES: usize = 96;
const MAX_RESERVED_ENTRIES: usize = 256;

/// A bound of a key range. Most need no allocation.
pub(crate) type Boundary = SmallVec<[u8; 64]>;

/// How a range read uses the [interval cache](crate::layers::cached).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Caching {
    /// Reads from the cache and adds to it.
    Fill,
    /// Reads from the cache, but adds to it only while it is less than half full.
    FillSpare,
    /// Neither reads from the cache nor adds to it.
    Bypass,
    /// Reads from the cache, and fails with [`Error::Busy`] if that lacks the range.
    #[doc(hidden)]
    Only,
}

/// The arguments of [`Backend::read_span`](crate::Backend::read_span), from a [`RangeCursor`].
#[derive(Debug, Clone, Copy)]
pub struct SpanRequest<'a> {
    /// The range, which is not empty.
    pub(crate) start: &'a [u8],
    pub(crate) end: &'a [u8],
    pub(crate) direction: Direction,
    /// At least one entry. The limit on bytes applies to each layer separately.
    pub(crate) limit: PageLimit,
    pub(crate) caching: Caching,
    /// The number of spans that the cursor has read before.
    pub(crate) step: usize,
}

impl<'a> SpanRequest<'a> {
    pub(crate) fn is_empty(&self) -> bool {
        self.start >= self.end
    }

    /// Returns the bound at which the read begins.
    pub(crate) fn position(&self) -> &'a [u8] {
        match self.direction {
            Direction::Forward => self.start,
            Direction::Backward => self.end,
        }
    }

    /// Returns the part of the range that is read before `boundary`; all of it for `None`.
    pub(crate) fn until(self, boundary: Option<&'a [u8]>) -> SpanRequest<'a> {
        match (boundary, self.direction) {
            (None, _) => self,
            (Some(end), Direction::Forward) => SpanRequest { end, ..self },
            (Some(start), Direction::Backward) => SpanRequest { start, ..self },
        }
    }

    /// Returns the part of the range that is read after `boundary`.
    pub(crate) fn beyond(mut self, boundary: &'a [u8]) -> SpanRequest<'a> {
        match self.direction {
            Direction::Forward => self.start = boundary,
            Direction::Backward => self.end = boundary,
        }
        self
    }
}

/// All entries of the first part of a range, in the order of the read. The part may have no
/// entries although others follow. A span is not a snapshot.
#[derive(Debug, Default)]
pub struct Span {
    pub(crate) entries: PackedEntries,
    /// The bound between this part and the rest; `None` if it is the whole range.
    pub(crate) boundary: Option<Boundary>,
    /// The number of the engine's tombstones that the read has passed, if the engine counts them.
    pub(crate) tombstones: usize,
    /// The number of entries that were read, but that a memtable has deleted.
    pub(crate) hidden: usize,
}

impl Span {
    /// Returns the number of entries.
    #[inline]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns whether there are no entries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the key of the entry with the index `at`. Panics if there is none.
    #[inline]
    pub fn key(&self, at: usize) -> &[u8] {
        self.entries.key(at)
    }

    /// Like [`Span::key`], for a change that affects neither the store nor the cursor.
    #[inline]
    pub fn key_mut(&mut self, at: usize) -> &mut [u8] {
        self.entries.key_mut(at)
    }

    /// Like [`Span::key`], for the value.
    #[inline]
    pub fn value(&self, at: usize) -> &[u8] {
        self.entries.value(at)
    }

    /// Returns a copy of an entry. A large value is shared instead.
    pub fn to_entry(&self, at: usize) -> (Bytes, Bytes) {
        let key = Bytes::copy_from_slice(self.key(at));
        (key, self.entries.owned_value(at))
    }

    /// Returns the bound between this span and the rest of the range; `None` if there is no rest.
    pub fn boundary(&self) -> Option<&[u8]> {
        self.boundary.as_deref()
    }

    /// Returns the number of deleted entries that the read had to pass.
    pub fn skipped(&self) -> usize {
        self.tombstones + self.hidden
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
        (self.boundary, self.tombstones, self.hidden) = (None, 0, 0);
    }

    /// Ends the span at its last entry, which must exist.
    pub(crate) fn end_at_last(&mut self, direction: Direction) {
        self.boundary = Some(boundary_after(self.key(self.len() - 1), direction));
    }

    /// Ends the span at `boundary`, unless it has an end.
    pub(crate) fn end_by(&mut self, boundary: Option<&[u8]>) {
        if self.boundary.is_none() {
            self.boundary = boundary.map(Boundary::from_slice);
        }
    }

    /// Drops the entries that exceed the requested number.
    pub(crate) fn fit(&mut self, request: SpanRequest<'_>) {
        if self.len() > request.limit.entries {
            self.entries.truncate(request.limit.entries);
            self.end_at_last(request.direction);
        }
    }

    /// Fills the span from a page that was read with the request's range and limit.
    pub(crate) fn fill_from(&mut self, request: SpanRequest<'_>, page: Page) {
        let has_more = !page.is_empty() && request.limit.is_reached_by(&page);
        for (key, value) in page {
            self.entries.push_shared(&key, value);
        }
        if has_more {
            self.end_at_last(request.direction);
        }
    }
}

/// Returns the bound at which a read continues after `key`.
pub(crate) fn boundary_after(key: &[u8], direction: Direction) -> Boundary {
    let mut boundary = Boundary::from_slice(key);
    if direction == Direction::Forward {
        boundary.push(0);
    }
    boundary
}

/// Reads a range span by span.
///
/// ```
/// # use rkv_storage::{Backend, Caching, Direction, RangeCursor, engines::memory::Memory};
/// # let backend = Memory::new();
/// let mut cursor = RangeCursor::new(b"a", b"z", Direction::Forward, Caching::Fill);
/// while let Some(span) = cursor.read(100, |request, span| backend.read_span(request, span))? {
///     (0..span.len()).for_each(|at| println!("{:?}", span.key(at)));
/// }
/// # Ok::<(), rkv_storage::Error>(())
/// ```
#[derive(Debug)]
pub struct RangeCursor<'a> {
    range: SpanRequest<'a>,
    /// Where the next span begins; `None` after the last one.
    position: Option<Boundary>,
    span: Span,
    /// The total of [`Span::hidden`].
    hidden: usize,
}

impl<'a> RangeCursor<'a> {
    /// Returns a cursor over `start..end`, which may be empty or inverted.
    pub fn new(start: &'a [u8], end: &'a [u8], direction: Direction, caching: Caching) -> Self {
        let position = match direction {
            Direction::Forward => start,
            Direction::Backward => end,
        };
        let (entries, bytes) = (MAX_SPAN_ENTRIES, MAX_SPAN_BYTES);
        RangeCursor {
            range: SpanRequest {
                start,
                end,
                direction,
                limit: PageLimit { entries, bytes },
                caching,
                step: 0,
            },
            position: Some(Boundary::from_slice(position)),
            span: Span::default(),
            hidden: 0,
        }
    }

    /// Makes later spans end once their keys and values reach about `bytes`.
    pub fn limit_bytes(&mut self, bytes: usize) {
        self.range.limit.bytes = bytes.clamp(1, MAX_SPAN_BYTES);
    }

    /// Skips ahead to the bound `position`, unless the cursor has passed it.
    pub fn skip_to(&mut self, position: &[u8]) {
        if let Some(current) = &mut self.position
            && self.range.direction.compare(current, position).is_lt()
        {
            *current = Boundary::from_slice(position);
        }
    }

    /// Reads the next span, of about `entries` entries, with the `read_span` method of a store or a
    /// backend. Returns `None` after the last one.
    pub fn read(
        &mut self,
        entries: usize,
        read_span: impl FnOnce(SpanRequest<'_>, &mut Span) -> Result<(), Error>,
    ) -> Result<Option<&mut Span>, Error> {
        let Some(position) = &self.position else {
            return Ok(None);
        };
        let mut request = self.range.beyond(position);
        if request.is_empty() {
            return Ok(None);
        }
        // Read further ahead the more deleted entries there have been.
        let entries = entries.saturating_add(self.hidden);
        request.limit.entries = entries.clamp(1, MAX_SPAN_ENTRIES);
        let (span, reserved) = (&mut self.span, entries.min(MAX_RESERVED_ENTRIES));
        span.clear();
        (span.entries).reserve(reserved, reserved * RESERVED_ENTRY_BYTES);
        read_span(request, span)?;
        if request.until(span.boundary()).is_empty() {
            let cause = "the engine returned an entry outside the requested range";
            return Err(Error::Broken(cause.to_owned()));
        }
        self.position = span.boundary().map(Boundary::from_slice);
        self.range.step += 1;
        self.hidden += span.hidden;
        Ok(Some(span))
    }
}

/// Collects a page from spans, past the interval cache. See [`Backend::page`](crate::Backend::page).
pub(crate) fn read_page(
    (start, end): (&[u8], &[u8]),
    direction: Direction,
    mut limit: PageLimit,
    read_span: impl Fn(SpanRequest<'_>, &mut Span) -> Result<(), Error>,
) -> Result<Page, Error> {
    let mut cursor = RangeCursor::new(start, end, direction, Caching::Bypass);
    let mut page = Page::new();
    while limit.entries > 0 {
        cursor.limit_bytes(limit.bytes);
        let Some(span) = cursor.read(limit.entries, &read_span)? else {
            break;
        };
        limit.fill(&mut page, (0..span.len()).map(|at| span.to_entry(at)));
    }
    Ok(page)
}
