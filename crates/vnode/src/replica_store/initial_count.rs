//! The first count of a replica, which proceeds in steps while the replica serves requests. A large
//! replica starts over in the same way whenever its totals have become wrong.
//!
//! **Invariant:** the totals cover exactly the entries below the count's cursor. A write at or
//! above the cursor leaves them unchanged, because a later step reads its result.

use bytes::Bytes;
use rkv_storage::fetch::{Read, ReadAhead};
use rkv_storage::{Error, Space, Store};

use super::ReplicaStore;
use crate::service::{SizedMeta, Vnode};

/// The amount that one step of a count reads. The last entry may exceed `bytes`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CountLimit {
    pub(crate) entries: usize,
    pub(crate) bytes: usize,
}

impl CountLimit {
    /// A step that holds the replica's lock for about a millisecond.
    pub(crate) const STEP: CountLimit = CountLimit {
        entries: 1_024,
        bytes: 1 << 20,
    };
}

/// The state of an unfinished count.
#[derive(Debug)]
pub(super) struct InitialCount {
    /// The first data key that has not been counted.
    cursor: Bytes,
    /// Whether an earlier count has finished since the boot.
    pub(super) is_repeated: bool,
    are_hints_counted: bool,
    /// Whether flushed entries or hints were seen.
    has_dead: bool,
    /// The error of the last step, if it failed.
    error: Option<Error>,
    read_ahead: ReadAhead,
}

impl ReplicaStore {
    /// Forgets the totals and starts to count from the first key. No range deletion may be in
    /// flight, because its entries would be counted.
    pub(crate) fn begin_count(&mut self) {
        self.tally = self.empty_tally();
        (self.miscounted, self.is_estimate) = (false, false);
        self.mask.set(true);
        self.initial_count = Some(InitialCount {
            cursor: self.range(Space::Data).0,
            is_repeated: self
                .initial_count
                .as_ref()
                .is_some_and(|count| count.is_repeated),
            are_hints_counted: false,
            has_dead: false,
            error: self.count_error().cloned(),
            read_ahead: ReadAhead::default(),
        });
    }

    /// Returns whether the next step would not wait for the disk, and otherwise fetches its entries.
    pub(crate) fn is_count_step_ready(&mut self, store: &dyn Store, limit: CountLimit) -> bool {
        let end = self.range(Space::Data).1;
        self.initial_count.as_mut().is_none_or(|count| {
            let page = || vec![Read::page(&count.cursor, &end, limit.entries, limit.bytes)];
            count.read_ahead.is_ready(store, page)
        })
    }

    /// Counts all hints, unless that is done, and the next entries. A failed step can be repeated.
    pub(crate) fn count_step(
        &mut self,
        store: &dyn Store,
        vnode: &dyn Vnode,
        limit: CountLimit,
    ) -> Result<(), Error> {
        let Some(mut count) = self.initial_count.take() else {
            return Ok(());
        };
        let result = self.advance_count(&mut count, store, vnode, limit);
        if result.is_ok() && count.cursor == self.range(Space::Data).1 {
            self.mask.set(count.has_dead || self.miscounted);
        } else {
            count.error = result.clone().err();
            self.initial_count = Some(count);
        }
        result
    }

    fn advance_count(
        &mut self,
        count: &mut InitialCount,
        store: &dyn Store,
        vnode: &dyn Vnode,
        mut limit: CountLimit,
    ) -> Result<(), Error> {
        if !count.are_hints_counted {
            count.has_dead |= self.count_hints(store, vnode)?;
            count.are_hints_counted = true;
        }
        let end = self.range(Space::Data).1;
        while count.cursor < end && limit.entries > 0 && limit.bytes > 0 {
            let page = self.stored(store, &count.cursor, &end, limit.entries, limit.bytes)?;
            // In-flight deletes may have emptied the page.
            limit.entries = limit.entries.saturating_sub(page.entries.len().max(1));
            for (key, stored) in page.entries {
                limit.bytes = limit.bytes.saturating_sub(key.len() + stored.len());
                let visible = self.mask.above(&key, stored.clone());
                count.has_dead |= visible.as_ref() != Some(&stored);
                if let Some(entry) = visible {
                    let (bytes, nature) = (entry.len(), vnode.nature(&entry));
                    self.tally.add(&key, &SizedMeta { bytes, nature });
                    self.schedule.observe(&key, Some(&entry));
                    self.note_entry(&key, &nature, true);
                    self.queue_purge_if_changed(&key, None, &nature);
                }
            }
            count.cursor = page.next.unwrap_or_else(|| end.clone());
        }
        Ok(())
    }

    /// Moves the cursor to the end, because all entries are being deleted.
    pub(super) fn skip_count(&mut self) {
        let end = self.range(Space::Data).1;
        if let Some(count) = &mut self.initial_count {
            count.cursor = end;
        }
    }

    /// Returns whether the totals cover the data key `key`.
    pub(super) fn covers(&self, key: &[u8]) -> bool {
        let count = self.initial_count.as_ref();
        count.is_none_or(|count| *key < *count.cursor)
    }

    /// Returns whether the first count has finished. Until then, the totals, range hashes and
    /// [`ReplicaStore::newest`] describe only a part of the replica.
    pub fn is_counted(&self) -> bool {
        self.initial_count.is_none()
    }

    /// Returns whether [`ReplicaStore::newest`] covers all entries, as it does after the first count.
    pub(crate) fn knows_newest(&self) -> bool {
        self.initial_count
            .as_ref()
            .is_none_or(|count| count.is_repeated && count.error.is_none())
    }

    /// Returns the error that keeps the first count from finishing.
    pub fn count_error(&self) -> Option<&Error> {
        self.initial_count.as_ref()?.error.as_ref()
    }

    /// Returns `false` if the replica is known to have no entries.
    pub fn may_have_entries(&self) -> bool {
        let is_partial = |count: &InitialCount| count.cursor < self.range(Space::Data).1;
        self.totals().entries > 0 || self.initial_count.as_ref().is_some_and(is_partial)
    }

    /// Returns `false` if the replica is known to have no hints.
    pub fn may_have_hints(&self) -> bool {
        let count = self.initial_count.as_ref();
        self.hints() > 0 || count.is_some_and(|count| !count.are_hints_counted)
    }
}
