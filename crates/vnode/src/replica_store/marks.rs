//! The marks of a replica: the keys whose entries have changed since they were last exported.
//!
//! **Invariant:** a change to an entry of a logged keyspace is never stored without its mark. While
//! the keyspace is logged and the replica exists, only the number of its last change clears a mark.
//!
//! A bounded index holds the marks in memory. The others are *unloaded*, and are read in pages.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_quorum::clock::Timestamp;
use rkv_ring::PartitionCount;
use rkv_storage::{Error, Space, Store, StoreKey};

use super::{ReplicaStore, Write};
use crate::logs::Logs;
use crate::service::EntryMeta;

/// A mark is an empty value under its entry's key in this space.
pub(crate) const MARK_SPACE: Space = Space::Foreign;

/// The memory that writes may fill in all indexes of a node. Loading may use as much again, so that
/// writes cannot starve it.
const INDEX_BYTES: usize = 32 << 20;
/// The memory of an indexed mark, without its key.
const MARK_BYTES: usize = 128;
/// Limits on the reads of one step.
const PAGE_ENTRIES: usize = 1_024;
const PAGE_BYTES: usize = 1 << 20;

/// The monotonic time of the oldest unexported change. `None`, which sorts first, if unknown.
pub(crate) type Since = Option<u64>;

/// An indexed mark.
pub(crate) struct Mark {
    pub(crate) since: Since,
    /// The number of the entry's last change.
    pub(crate) change: u64,
    /// The entry's digest. `None` after a load or a failed write.
    pub(crate) digest: Option<u64>,
}

/// A pass over the stored marks.
struct Load {
    since: Since,
    /// Empty at the start.
    cursor: Bytes,
    /// Set if this pass may miss marks, and another must follow.
    next_since: Option<Since>,
}

/// The marks of one replica.
#[derive(Default)]
pub(crate) struct Marks {
    logs: Option<Logs>,
    /// By the key of the entry.
    index: BTreeMap<Bytes, Mark>,
    bytes: usize,
    max_bytes: usize,
    load: Option<Load>,
    /// The next entry to mark again, after the store has lost marks. Empty at the start.
    recovery: Option<Bytes>,
    /// Whether the current write belongs to a handoff or rebuild.
    pub(crate) is_filling: bool,
}

pub(super) fn mark_key(key: &[u8]) -> Bytes {
    StoreKey::respace(key, MARK_SPACE)
}

impl Marks {
    /// Applies the logs of a new ring.
    pub(crate) fn configure(&mut self, logs: Option<Logs>, partitions: PartitionCount) {
        let Some(logs) = logs else {
            *self = Marks::default();
            return;
        };
        match &self.logs {
            None => self.schedule_load(None),
            Some(before) if logs.includes(before) => {}
            Some(_) => {
                self.index.retain(|key, _| logs.log_of(key).is_some());
                self.bytes = self.index.keys().map(|key| key.len() + MARK_BYTES).sum();
                self.schedule_load(Some(logs.now_ms()));
            }
        }
        self.max_bytes = INDEX_BYTES / usize::from(partitions.get());
        self.logs = Some(logs);
    }

    /// Returns whether the store may have marks.
    pub(crate) fn is_enabled(&self) -> bool {
        self.logs.is_some()
    }

    /// See [`Logs::horizon_ms`].
    pub(crate) fn horizon_ms(&self) -> u64 {
        self.logs.as_ref().map_or(u64::MAX, Logs::horizon_ms)
    }

    pub(crate) fn index(&self) -> &BTreeMap<Bytes, Mark> {
        &self.index
    }

    /// Returns the time of the oldest mark that may be missing from the index, if any may.
    pub(crate) fn unloaded_since(&self) -> Option<Since> {
        match self.recovery {
            Some(_) => Some(None),
            None => self.load.as_ref().map(|load| load.since),
        }
    }

    fn is_logged(&self, key: &[u8]) -> bool {
        (self.logs.as_ref()).is_some_and(|logs| logs.log_of(key).is_some())
    }

    /// Returns whether the entry of `key` may be marked.
    pub(crate) fn may_contain(&self, key: &[u8]) -> bool {
        self.is_logged(key) && (self.unloaded_since().is_some() || self.index.contains_key(key))
    }

    /// Returns whether a put that replaces `old` with `new` needs a mark.
    #[inline]
    pub(super) fn is_change(&self, key: &[u8], old: Option<&EntryMeta>, new: &EntryMeta) -> bool {
        let Some((logs, Some(log))) = self.logs.as_ref().map(|it| (it, it.log_of(key))) else {
            return false;
        };
        let Some(old) = old else {
            let written_ms = Timestamp::last_of(new.newest).wall_ms();
            return !self.is_filling || written_ms >= logs.exported_ms(log);
        };
        // A value keeps its digest when it expires, and when a longer TTL restores it.
        let changes_liveness = match (old.trace_ms, new.trace_ms) {
            (None, Some(_)) => true,
            (Some(expired_ms), None) => new.gone_ms().is_none_or(|it| it > expired_ms),
            _ => false,
        };
        old.digest != new.digest || (changes_liveness && !StoreKey::is_part(key))
    }

    /// Records a change. Returns whether its batch must store the mark.
    pub(super) fn insert(&mut self, key: &[u8], digest: Option<u64>) -> bool {
        let Some(logs) = self.logs.as_ref().filter(|it| it.log_of(key).is_some()) else {
            return false;
        };
        let change = logs.next_change();
        if let Some(mark) = self.index.get_mut(key) {
            (mark.change, mark.digest) = (change, digest);
            // The write that stored the mark may still fail.
            return true;
        }
        let now = Some(logs.now_ms());
        if self.bytes >= self.max_bytes {
            self.schedule_load(now);
            return true;
        }
        // The key may have an older, unloaded mark.
        let since = self.unloaded_since().unwrap_or(now);
        self.bytes += key.len() + MARK_BYTES;
        // The key shares its buffer with a whole message.
        self.index.insert(
            Bytes::copy_from_slice(key),
            Mark {
                since,
                change,
                digest,
            },
        );
        true
    }

    /// Records the export of `change`, which was the last one at `issued_ms`. Returns the deletion
    /// of the mark, unless the entry has changed again.
    pub(crate) fn clear(&mut self, key: &[u8], change: u64, issued_ms: u64) -> Option<Write> {
        let mark = self.index.get_mut(key)?;
        if mark.change != change {
            mark.since = mark.since.max(Some(issued_ms));
            return None;
        }
        self.index.remove(key);
        self.bytes -= key.len() + MARK_BYTES;
        Some(Write::delete(mark_key(key)))
    }

    /// Records that the store has marks from `since` on that the index lacks.
    fn schedule_load(&mut self, since: Since) {
        let load = self.load.get_or_insert(Load {
            since,
            cursor: Bytes::new(),
            next_since: None,
        });
        load.since = load.since.min(since);
        if !load.cursor.is_empty() {
            load.next_since = Some(load.next_since.map_or(since, |it| it.min(since)));
        }
    }

    /// Handles a failed write, which may have stored or deleted any mark.
    pub(super) fn write_failed(&mut self) {
        if let Some(now_ms) = self.logs.as_ref().map(Logs::now_ms) {
            self.index.values_mut().for_each(|mark| mark.digest = None);
            self.recovery.iter_mut().for_each(Bytes::clear);
            self.schedule_load(Some(now_ms));
        }
    }

    /// Forgets all marks, because the replica is dropped.
    pub(super) fn reset(&mut self) {
        self.index.clear();
        (self.bytes, self.load, self.recovery) = (0, None, None);
    }

    /// Starts to mark all entries again.
    pub(crate) fn begin_recovery(&mut self) {
        self.recovery = self.is_enabled().then(Bytes::new);
    }

    pub(crate) fn is_recovering(&self) -> bool {
        self.recovery.is_some()
    }
}

impl ReplicaStore {
    /// Indexes the next page of unloaded marks, if there is room. Returns the deletions of those
    /// without a log, or of all if the replica `is_absent`.
    pub(crate) fn load_marks(
        &mut self,
        store: &dyn Store,
        is_absent: bool,
    ) -> Result<Vec<Write>, Error> {
        let room = (2 * self.marks.max_bytes).saturating_sub(self.marks.bytes);
        let may_load = room >= MARK_BYTES && self.drops.is_empty();
        let (Some(load), Some(logs), true) = (&self.marks.load, &self.marks.logs, may_load) else {
            return Ok(Vec::new());
        };
        let (start, end) = self.range(MARK_SPACE);
        let (from, since, next_since) =
            (start.max(load.cursor.clone()), load.since, load.next_since);
        let page = self.stored(
            store,
            &from,
            &end,
            PAGE_ENTRIES.min(room / MARK_BYTES),
            room,
        )?;
        let mut deletes = Vec::new();
        for (stored, _) in page.entries {
            let key = StoreKey::respace(&stored, Space::Data);
            if is_absent || logs.log_of(&key).is_none() {
                deletes.push(Write::delete(stored));
                continue;
            }
            self.marks.index.entry(key).or_insert_with(|| {
                self.marks.bytes += stored.len() + MARK_BYTES;
                Mark {
                    since,
                    change: logs.next_change(),
                    digest: None,
                }
            });
        }
        self.marks.load = page.next.map(|cursor| Load {
            since,
            cursor,
            next_since,
        });
        if let (None, Some(since)) = (&self.marks.load, next_since) {
            self.marks.schedule_load(since);
        }
        Ok(deletes)
    }

    /// Returns the marks of the next page of a recovery, or `None` after the last one.
    pub(crate) fn recover_marks(&mut self, store: &dyn Store) -> Result<Option<Vec<Write>>, Error> {
        let (start, end) = self.range(Space::Data);
        let Some(cursor) = self.marks.recovery.clone().filter(|it| *it < end) else {
            return Ok(None);
        };
        let page = self.page(store, &start.max(cursor), &end, PAGE_ENTRIES, PAGE_BYTES)?;
        self.marks.recovery = Some(page.next.unwrap_or(end));
        self.marks.schedule_load(None);
        let logged = page.entries.iter().filter(|it| self.marks.is_logged(&it.0));
        Ok(Some(
            logged
                .map(|it| Write::put(mark_key(&it.0), Bytes::new()))
                .collect(),
        ))
    }

    /// Ends a recovery whose marks are synced, unless it has started again.
    pub(crate) fn end_mark_recovery(&mut self) {
        let end = self.range(Space::Data).1;
        self.marks.recovery.take_if(|cursor| *cursor >= end);
    }

    /// Returns whether a put or deletion of the mark of `key` is in flight.
    pub(super) fn is_mark_in_flight(&self, key: &[u8]) -> bool {
        !self.leaving.is_empty() && self.marks.is_logged(key) && self.is_leaving(&mark_key(key))
    }
}
