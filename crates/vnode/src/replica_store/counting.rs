//! Counts a replica's entries and hints page by page, while it serves requests: after a boot, and
//! again whenever its totals have become wrong.
//!
//! **Invariant:** the totals cover exactly the entries below the count's cursor. A write at or
//! above the cursor leaves them unchanged, because a later step reads its result. The same holds
//! for the hints.

use bytes::Bytes;
use rkv_storage::{Error, Space, Store};

use super::ReplicaStore;
use super::count::{newest_of_hint, note_newest};
use super::flush_count::FlushCount;
use super::hint::HintCounts;
use super::paged_scan::PagedScan;
use crate::background::Activity;
use crate::cx::Cx;
use crate::service::{SizedMeta, Vnode};

/// The delay after a failed step.
const RETRY_DELAY_MS: u64 = 1_000;

/// The unfinished counts of a replica. They run in the order of the fields.
#[derive(Debug, Default)]
pub(super) struct Counting {
    /// While it runs, the cursor of `entries` stands still, so it knows which entries were counted.
    pub(super) flush: Option<FlushCount>,
    hints: Option<HintCount>,
    entries: Option<EntryCount>,
    /// The error of the last step, if it failed.
    error: Option<Error>,
    not_before_ms: u64,
}

#[derive(Debug)]
struct EntryCount {
    scan: PagedScan,
    /// Whether an earlier count has finished since the boot.
    is_repeated: bool,
    /// Whether flushed entries or hints were seen.
    has_dead: bool,
}

/// A second count of the hints. The first stays in use, as an estimate, until this replaces it.
#[derive(Debug)]
struct HintCount {
    scan: PagedScan,
    counts: HintCounts,
}

impl Counting {
    /// Returns the second count, if it must follow a write of the hint `key`.
    pub(super) fn hint_counts_for(&mut self, key: &[u8]) -> Option<&mut HintCounts> {
        let count = self.hints.as_mut().filter(|it| it.scan.has_passed(key))?;
        Some(&mut count.counts)
    }

    pub(super) fn is_counting_entries(&self) -> bool {
        self.entries.is_some()
    }

    /// Records that there are flushed entries among those that were counted.
    pub(super) fn note_dead(&mut self) {
        if let Some(count) = &mut self.entries {
            count.has_dead = true;
        }
    }

    fn scan(&mut self) -> Option<&mut PagedScan> {
        let flush = self.flush.as_mut().map(|it| &mut it.scan);
        flush
            .or(self.hints.as_mut().map(|it| &mut it.scan))
            .or(self.entries.as_mut().map(|it| &mut it.scan))
    }
}

impl ReplicaStore {
    /// Forgets the totals and starts to count from the first key.
    pub(crate) fn begin_count(&mut self) {
        self.tally = self.empty_tally();
        (self.miscounted, self.is_estimate) = (false, false);
        self.mask.set(true);
        let earlier = self.counting.entries.as_ref();
        self.counting.entries = Some(EntryCount {
            scan: PagedScan::of(self, Space::Data),
            is_repeated: earlier.is_some_and(|count| count.is_repeated),
            has_dead: false,
        });
        self.counting.flush = None;
        self.begin_hint_count();
    }

    /// Like [`ReplicaStore::begin_count`], for a replica that knew its newest timestamps.
    pub(super) fn count_again(&mut self) {
        let was_counted = self.counting.entries.is_none();
        self.begin_count();
        if let Some(count) = &mut self.counting.entries {
            count.is_repeated |= was_counted;
        }
    }

    /// Starts to count the hints from the first key.
    pub(super) fn begin_hint_count(&mut self) {
        self.counting.hints = Some(HintCount {
            scan: PagedScan::of(self, Space::Hint),
            counts: HintCounts::default(),
        });
    }

    /// Recomputes the totals at once. That reads the whole replica, so a node does it only before
    /// it serves requests.
    pub fn count(&mut self, store: &dyn Store, vnode: &dyn Vnode) -> Result<(), Error> {
        self.begin_count();
        while !self.is_counted() {
            self.count_step(store, vnode)?;
        }
        Ok(())
    }

    /// Counts the next page if this is a slice of the count.
    pub(crate) fn advance_count(&mut self, cx: &Cx<'_>, vnode: &dyn Vnode) -> Result<(), Error> {
        if cx.now_ms < self.counting.not_before_ms {
            return Ok(());
        }
        let mut counting = std::mem::take(&mut self.counting);
        let scan = counting.scan();
        let is_ready = scan.is_some_and(|scan| scan.is_ready(cx, Activity::Count, self));
        self.counting = counting;
        if !is_ready {
            return Ok(());
        }
        let result = self.count_step(cx.store, vnode);
        match result {
            Ok(()) => cx.slices.request(Activity::Count),
            Err(_) => self.counting.not_before_ms = cx.now_ms + RETRY_DELAY_MS,
        }
        result
    }

    /// Counts the next page. A failed step can be repeated.
    pub(crate) fn count_step(&mut self, store: &dyn Store, vnode: &dyn Vnode) -> Result<(), Error> {
        let mut result = Ok(());
        if let Some(mut count) = self.counting.flush.take() {
            result = self.count_flushed(&mut count, store, vnode);
            self.continue_flush_count(count);
        } else if let Some(mut count) = self.counting.hints.take() {
            result = self.count_hints(&mut count, store, vnode);
            match count.scan.is_done() {
                true => self.hints = count.counts,
                false => self.counting.hints = Some(count),
            }
        } else if let Some(mut count) = self.counting.entries.take() {
            result = self.count_entries(&mut count, store, vnode);
            match count.scan.is_done() {
                true => self.mask.set(count.has_dead || self.miscounted),
                false => self.counting.entries = Some(count),
            }
        }
        self.counting.error = result.clone().err();
        result
    }

    /// Keeps `count` if it has more to read.
    pub(super) fn continue_flush_count(&mut self, mut count: FlushCount) {
        let has_pass = count.has_pass(self.id.service.0, self.floors());
        self.counting.flush = has_pass.then_some(count);
    }

    fn count_hints(
        &mut self,
        count: &mut HintCount,
        store: &dyn Store,
        vnode: &dyn Vnode,
    ) -> Result<(), Error> {
        for (key, stored) in count.scan.read(self, store)? {
            let visible = self.mask.above(&key, stored.clone());
            if visible.as_ref() != Some(&stored) {
                self.counting.note_dead();
                self.mask.add_flushed(&Default::default());
            }
            if let Some(hint) = visible {
                count.counts.add(&key, &hint);
                note_newest(&mut self.newest, &key, newest_of_hint(hint, vnode));
            }
        }
        Ok(())
    }

    fn count_entries(
        &mut self,
        count: &mut EntryCount,
        store: &dyn Store,
        vnode: &dyn Vnode,
    ) -> Result<(), Error> {
        for (key, stored) in count.scan.read(self, store)? {
            let visible = self.mask.above(&key, stored.clone());
            if visible.as_ref() != Some(&stored) {
                count.has_dead = true;
                self.keyspace_slots.note(&key);
            }
            if let Some(entry) = visible {
                self.count_entry(vnode, &key, &entry);
            }
        }
        Ok(())
    }

    fn count_entry(&mut self, vnode: &dyn Vnode, key: &Bytes, entry: &Bytes) {
        let (bytes, nature) = (entry.len(), vnode.nature(entry));
        self.tally.add(key, &SizedMeta { bytes, nature });
        self.schedule.observe_stored(key, entry);
        self.note_entry(key, &nature, true);
        self.queue_purge_if_changed(key, None, &nature);
    }

    /// Moves the cursor to the end, because the totals are known by other means.
    pub(super) fn skip_count(&mut self) {
        self.counting.flush = None;
        if let Some(count) = &mut self.counting.entries {
            count.scan = PagedScan::new([]);
        }
    }

    /// Returns whether the totals cover the data key `key`.
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        let count = self.counting.entries.as_ref();
        count.is_none_or(|count| count.scan.has_passed(key))
    }

    /// Returns whether no count is in progress. During one, the totals, the range hashes and the
    /// number of hints are wrong.
    pub fn is_counted(&self) -> bool {
        let counting = &self.counting;
        counting.entries.is_none() && counting.hints.is_none() && counting.flush.is_none()
    }

    /// Returns whether the key counts are right. They often are during the count of a flush.
    pub(crate) fn are_keys_counted(&self) -> bool {
        let flush = self.counting.flush.as_ref();
        self.counting.entries.is_none() && flush.is_none_or(|it| it.knows_keys(self.floors()))
    }

    /// Returns whether the counts of the hints are right.
    pub(crate) fn are_hints_counted(&self) -> bool {
        self.counting.hints.is_none()
    }

    /// Returns whether [`ReplicaStore::newest`] covers all entries, as it does after the first count.
    pub(crate) fn knows_newest(&self) -> bool {
        let count = self.counting.entries.as_ref();
        count.is_none_or(|count| count.is_repeated && self.counting.error.is_none())
    }

    /// Returns the error that keeps a count from finishing.
    pub fn count_error(&self) -> Option<&Error> {
        self.counting.error.as_ref().filter(|_| !self.is_counted())
    }

    /// Returns `false` if the replica is known to have no entries.
    pub fn may_have_entries(&self) -> bool {
        let count = self.counting.entries.as_ref();
        self.totals().entries > 0 || count.is_some_and(|count| !count.scan.is_done())
    }

    /// Returns whether the store is known to have no entries of this replica, not even flushed ones.
    pub(crate) fn is_known_empty(&self) -> bool {
        self.is_exact() && self.totals().entries == 0 && !self.is_masked() && self.in_flight == 0
    }

    /// Returns `false` if the replica is known to have no hints.
    pub fn may_have_hints(&self) -> bool {
        self.hints() > 0 || !self.are_hints_counted()
    }
}
