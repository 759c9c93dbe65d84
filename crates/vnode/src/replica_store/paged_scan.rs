//! Reads a list of key ranges, one page per slice.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use rkv_storage::fetch::{Read, ReadAhead};
use rkv_storage::{Error, Space, Store};

use super::ReplicaStore;
use crate::background::Activity;
use crate::cx::Cx;

/// Limits on a page. Its last entry may exceed the bytes.
const PAGE_ENTRIES: usize = 512;
const PAGE_BYTES: usize = 512 << 10;
/// The most ranges in one page, each of which costs a seek.
const MAX_PAGE_RANGES: usize = 16;

/// Store keys with their stored values, including flushed ones.
pub(crate) type StoredEntries = Vec<(Bytes, Bytes)>;

/// A page that the scan has not passed yet.
struct PeekedPage {
    entries: StoredEntries,
    /// The number of ranges that it completes.
    completed_ranges: usize,
    /// Its end, if that is inside the next range.
    next: Option<Bytes>,
}

/// A cursor over key ranges of one replica. A read that fails can be repeated.
#[derive(Debug, Clone)]
pub(crate) struct PagedScan {
    /// In key order.
    unread: VecDeque<Range<Bytes>>,
    /// The most ranges in the next page. It grows while they turn out to be short.
    page_ranges: usize,
    read_ahead: ReadAhead,
    /// Whether the next page has been fetched, and its lookups are being.
    awaits_lookups: bool,
}

impl PagedScan {
    /// Creates a scan of `ranges`, which must be in key order.
    pub(crate) fn new(ranges: impl IntoIterator<Item = Range<Bytes>>) -> PagedScan {
        PagedScan {
            unread: ranges.into_iter().collect(),
            page_ranges: 1,
            read_ahead: ReadAhead::default(),
            awaits_lookups: false,
        }
    }

    /// Creates a scan of all keys that `replica` has in `space`.
    pub(crate) fn of(replica: &ReplicaStore, space: Space) -> PagedScan {
        let (start, end) = replica.range(space);
        PagedScan::new([start..end])
    }

    pub(crate) fn is_done(&self) -> bool {
        self.unread.is_empty()
    }

    /// Returns whether the cursor is beyond `key`.
    pub(crate) fn has_passed(&self, key: &[u8]) -> bool {
        self.unread.front().is_none_or(|next| *key < *next.start)
    }

    /// Takes the slice of `activity`, and returns whether the next page can be read in it.
    pub(crate) fn is_ready(
        &mut self,
        cx: &Cx<'_>,
        activity: Activity,
        replica: &ReplicaStore,
    ) -> bool {
        let entries = replica.page_entries(PAGE_ENTRIES);
        let ranges = self.unread.iter().take(self.page_ranges);
        let pages = ranges.map(|it| Read::page(&it.start, &it.end, entries, PAGE_BYTES));
        cx.may_read(activity, &mut self.read_ahead, || pages.collect())
    }

    /// Returns the next page, which may be empty although more follow.
    pub(crate) fn read(
        &mut self,
        replica: &ReplicaStore,
        store: &dyn Store,
    ) -> Result<StoredEntries, Error> {
        let page = self.peek(replica, store)?;
        Ok(self.pass(page))
    }

    /// Returns the next page if this is a slice of `activity`, and requests the next one. Returns
    /// `None` until the page is fetched, and also the key that `lookup` names for each entry.
    pub(crate) fn next_page(
        &mut self,
        cx: &Cx<'_>,
        activity: Activity,
        replica: &ReplicaStore,
        lookup: fn(&Bytes, &Bytes) -> Option<Bytes>,
    ) -> Result<Option<StoredEntries>, Error> {
        if !self.is_ready(cx, activity, replica) {
            return Ok(None);
        }
        let has_lookups = std::mem::take(&mut self.awaits_lookups);
        let page = self.peek(replica, cx.store)?;
        let keys = page.entries.iter().filter_map(|(key, it)| lookup(key, it));
        let lookups = || keys.map(Read::Key).collect();
        if !has_lookups && !cx.is_fetched(activity, &mut self.read_ahead, lookups) {
            self.awaits_lookups = true;
            return Ok(None);
        }
        cx.slices.request(activity);
        Ok(Some(self.pass(page)))
    }

    fn peek(&self, replica: &ReplicaStore, store: &dyn Store) -> Result<PeekedPage, Error> {
        let mut peeked = PeekedPage {
            entries: Vec::new(),
            completed_ranges: 0,
            next: None,
        };
        let (mut entries, mut bytes) = (replica.page_entries(PAGE_ENTRIES), PAGE_BYTES);
        for range in self.unread.iter().take(self.page_ranges) {
            let (page, _) =
                replica.bounded_page(store, &range.start..&range.end, entries, bytes)?;
            let sizes = page.entries.iter().map(|(key, it)| key.len() + it.len());
            bytes = bytes.saturating_sub(sizes.sum());
            entries = entries.saturating_sub(page.entries.len());
            peeked.entries.extend(page.entries);
            peeked.next = page.next;
            peeked.completed_ranges += usize::from(peeked.next.is_none());
            if peeked.next.is_some() || entries == 0 || bytes == 0 {
                break;
            }
        }
        Ok(peeked)
    }

    fn pass(&mut self, page: PeekedPage) -> StoredEntries {
        self.unread.drain(..page.completed_ranges);
        if let Some((range, next)) = self.unread.front_mut().zip(page.next) {
            range.start = next;
        }
        self.page_ranges = match page.completed_ranges {
            all if all == self.page_ranges => MAX_PAGE_RANGES.min(2 * all),
            some => some + 1,
        };
        page.entries
    }
}
