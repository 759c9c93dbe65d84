//! The marks of a replica: the keys whose entries have changed since they were last exported.
//!
//! **Invariant:** a change to an entry of a logged keyspace is never stored without its mark. While
//! the keyspace is logged and the replica exists, only the number of its last change clears a mark.
//!
//! A bounded index holds the marks in memory. The others are *unloaded*, and are read in pages.
//! Each keyspace has its own index and loads on its own, so a stalled log does not block the others.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use bytes::Bytes;
use rkv_quorum::clock::Timestamp;
use rkv_ring::PartitionCount;
use rkv_storage::fetch::{Read, ReadAhead};
use rkv_storage::{Error, Space, StoreKey};

use super::{ReplicaStore, Write};
use crate::background::Activity;
use crate::cx::Cx;
use crate::logs::Logs;
use crate::service::EntryMeta;

/// A mark is an empty value under its entry's key in this space.
pub(crate) const MARK_SPACE: Space = Space::Foreign;

/// The memory that writes may fill in all indexes of a node. Loading may use as much again, so that
/// writes cannot starve it. A keyspace may fill its reserve even if the others have used it all.
const INDEX_BYTES: usize = 32 << 20;
/// The memory of an indexed mark, without its key.
const MARK_BYTES: usize = 192;
/// Stands for all keyspaces without a log. Loading their marks deletes them.
const UNLOGGED: u32 = u32::MAX;
/// Limits on the reads of one step.
const PAGE_ENTRIES: usize = 512;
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
    /// The number of the change with which it was indexed. It orders the marks of one age.
    first_change: u64,
}

impl Mark {
    fn new(since: Since, change: u64, digest: Option<u64>) -> Mark {
        Mark {
            since,
            change,
            digest,
            first_change: change,
        }
    }

    /// Returns its key in [`KeyspaceMarks::by_age`].
    fn rank(&self) -> (Since, u64) {
        (self.since, self.first_change)
    }
}

/// A pass over the stored marks.
struct Load {
    since: Since,
    /// Empty at the start.
    cursor: Bytes,
    /// Set if this pass may miss marks, and another must follow.
    next_since: Option<Since>,
}

/// The marks of one keyspace in one replica.
#[derive(Default)]
struct KeyspaceMarks {
    /// By the key of the entry.
    index: BTreeMap<Bytes, Mark>,
    bytes: usize,
    /// The keys of the index, oldest first.
    by_age: BTreeMap<(Since, u64), Bytes>,
    load: Option<Load>,
    read_ahead: ReadAhead,
}

impl KeyspaceMarks {
    /// Indexes a mark, unless its key has one.
    fn add(&mut self, key: Bytes, mark: Mark) {
        if let Entry::Vacant(entry) = self.index.entry(key) {
            self.bytes += entry.key().len() + MARK_BYTES;
            self.by_age.insert(mark.rank(), entry.key().clone());
            entry.insert(mark);
        }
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
}

/// The marks of one replica.
#[derive(Default)]
pub(crate) struct Marks {
    logs: Option<Logs>,
    /// The logged keyspaces and [`UNLOGGED`].
    keyspaces: BTreeMap<u32, KeyspaceMarks>,
    max_bytes: usize,
    reserve_bytes: usize,
    /// The next entry to mark again, after the store has lost marks. Empty at the start.
    recovery: Option<Bytes>,
    recovery_read_ahead: ReadAhead,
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
        // A new log takes over the marks that have not been deleted yet.
        let leftover = match self.logs {
            Some(_) => self.unloaded_since(UNLOGGED),
            None => Some(None),
        };
        let mut before = std::mem::take(&mut self.keyspaces);
        for keyspace in logs.keyspaces().chain([UNLOGGED]) {
            let mut marks = KeyspaceMarks::default();
            match (before.remove(&keyspace), leftover) {
                (Some(kept), _) => marks = kept,
                (None, Some(since)) => marks.schedule_load(since),
                (None, None) => {}
            }
            if keyspace == UNLOGGED && !before.is_empty() {
                marks.schedule_load(Some(logs.now_ms()));
            }
            self.keyspaces.insert(keyspace, marks);
        }
        self.max_bytes = INDEX_BYTES / usize::from(partitions.get());
        self.reserve_bytes = (self.max_bytes / self.keyspaces.len()).max(MARK_BYTES);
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

    /// Returns whether entries of any age can arrive from outside the cluster.
    pub(crate) fn has_horizon(&self) -> bool {
        self.horizon_ms() < u64::MAX
    }

    /// See [`Logs::request_base`].
    pub(crate) fn request_base(&self, key: &[u8]) {
        if let Some((logs, keyspace)) = self.logs.as_ref().zip(StoreKey::keyspace_of(key)) {
            logs.request_base(keyspace);
        }
    }

    pub(crate) fn index(&self, keyspace: u32) -> Option<&BTreeMap<Bytes, Mark>> {
        self.keyspaces.get(&keyspace).map(|it| &it.index)
    }

    /// Returns the times and keys of a keyspace's indexed marks, oldest first.
    pub(crate) fn by_age(&self, keyspace: u32) -> impl Iterator<Item = (Since, &Bytes)> {
        let marks = self.keyspaces.get(&keyspace).into_iter();
        let ranked = marks.flat_map(|it| &it.by_age);
        ranked.map(|((since, _), key)| (*since, key))
    }

    /// Returns the indexed mark of `key`.
    pub(crate) fn get(&self, key: &[u8]) -> Option<&Mark> {
        self.index(StoreKey::keyspace_of(key)?)?.get(key)
    }

    /// Returns whether a load or a recovery is unfinished.
    pub(crate) fn has_unloaded(&self) -> bool {
        self.is_recovering() || self.keyspaces.values().any(|it| it.load.is_some())
    }

    /// Returns the time of the oldest mark that may be missing from an index, if any may.
    fn unloaded_since(&self, keyspace: u32) -> Option<Since> {
        match self.recovery {
            Some(_) => Some(None),
            None => Some(self.keyspaces.get(&keyspace)?.load.as_ref()?.since),
        }
    }

    /// Returns the time of a keyspace's oldest mark, if it may have any.
    pub(crate) fn oldest(&self, keyspace: u32) -> Option<Since> {
        let indexed = self.keyspaces.get(&keyspace)?.by_age.keys().next();
        let indexed = indexed.map(|(since, _)| *since);
        indexed
            .into_iter()
            .chain(self.unloaded_since(keyspace))
            .min()
    }

    fn is_logged(&self, key: &[u8]) -> bool {
        (self.logs.as_ref()).is_some_and(|logs| logs.log_of(key).is_some())
    }

    /// Returns whether the entry of `key` may be marked.
    pub(crate) fn may_contain(&self, key: &[u8]) -> bool {
        let unloaded = || self.unloaded_since(StoreKey::keyspace_of(key)?);
        self.is_logged(key) && (unloaded().is_some() || self.get(key).is_some())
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
        let (Some(logs), Some(keyspace)) = (&self.logs, StoreKey::keyspace_of(key)) else {
            return false;
        };
        let bytes = self.keyspaces.get(&keyspace).map_or(0, |it| it.bytes);
        let is_full = bytes >= self.reserve_bytes && bytes >= self.limit(keyspace);
        let unloaded = self.unloaded_since(keyspace);
        let Some(marks) = self.keyspaces.get_mut(&keyspace) else {
            return false;
        };
        let change = logs.next_change();
        if let Some(mark) = marks.index.get_mut(key) {
            (mark.change, mark.digest) = (change, digest);
            // The write that stored the mark may still fail.
            return true;
        }
        let now = Some(logs.now_ms());
        if is_full {
            marks.schedule_load(now);
            return true;
        }
        // The key may have an older, unloaded mark.
        let since = unloaded.unwrap_or(now);
        // The key shares its buffer with a whole message.
        marks.add(
            Bytes::copy_from_slice(key),
            Mark::new(since, change, digest),
        );
        true
    }

    /// Records the export of `change`, which was the last one at `issued_ms`. Returns the deletion
    /// of the mark, unless the entry has changed again.
    pub(crate) fn clear(&mut self, key: &[u8], change: u64, issued_ms: u64) -> Option<Write> {
        let marks = self.keyspaces.get_mut(&StoreKey::keyspace_of(key)?)?;
        let mark = marks.index.get_mut(key)?;
        let ranked_key = marks.by_age.remove(&mark.rank());
        if mark.change != change {
            mark.since = mark.since.max(Some(issued_ms));
            marks
                .by_age
                .extend(ranked_key.map(|key| (mark.rank(), key)));
            return None;
        }
        marks.index.remove(key);
        marks.bytes -= key.len() + MARK_BYTES;
        Some(Write::delete(mark_key(key)))
    }

    /// Schedules a load for every keyspace.
    fn schedule_load(&mut self, since: Since) {
        for marks in self.keyspaces.values_mut() {
            marks.schedule_load(since);
        }
    }

    /// Returns the memory that writes may fill in the index of `keyspace`.
    fn limit(&self, keyspace: u32) -> usize {
        let others = self.keyspaces.iter().filter(|it| *it.0 != keyspace);
        let used: usize = others.map(|it| it.1.bytes).sum();
        self.max_bytes.saturating_sub(used).max(self.reserve_bytes)
    }

    /// Handles a failed write, which may have stored or deleted any mark.
    pub(super) fn write_failed(&mut self) {
        if let Some(now_ms) = self.logs.as_ref().map(Logs::now_ms) {
            for marks in self.keyspaces.values_mut() {
                marks.index.values_mut().for_each(|mark| mark.digest = None);
            }
            self.recovery.iter_mut().for_each(Bytes::clear);
            self.schedule_load(Some(now_ms));
        }
    }

    /// Forgets all marks, because the replica is dropped. Loading the stored ones then deletes them.
    pub(super) fn reset(&mut self) {
        for marks in self.keyspaces.values_mut() {
            *marks = KeyspaceMarks::default();
        }
        self.recovery = None;
        self.schedule_load(None);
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
    /// Indexes the next page of unloaded marks of each keyspace that has room. Returns the deletions
    /// of those without a log, or of all if the replica `is_absent`.
    pub(crate) fn load_marks(&mut self, cx: &Cx<'_>, is_absent: bool) -> Result<Vec<Write>, Error> {
        let loading = self.marks.keyspaces.iter().filter(|it| it.1.load.is_some());
        let loading: Vec<u32> = loading.map(|it| *it.0).collect();
        for keyspace in loading {
            let deletes = self.load_marks_of(keyspace, cx, is_absent)?;
            if !deletes.is_empty() {
                return Ok(deletes);
            }
        }
        Ok(Vec::new())
    }

    fn load_marks_of(
        &mut self,
        keyspace: u32,
        cx: &Cx<'_>,
        is_absent: bool,
    ) -> Result<Vec<Write>, Error> {
        let marks = &self.marks.keyspaces[&keyspace];
        let room = (2 * self.marks.limit(keyspace)).saturating_sub(marks.bytes);
        let may_load = room >= MARK_BYTES;
        let (Some(load), Some(logs), true) = (&marks.load, &self.marks.logs, may_load) else {
            return Ok(Vec::new());
        };
        let (start, end) = self.range(MARK_SPACE);
        let (from, since, next_since) =
            (start.max(load.cursor.clone()), load.since, load.next_since);
        let entries = self.page_entries(PAGE_ENTRIES).min(room / MARK_BYTES);
        let read_ahead = &mut self.marks.keyspaces.entry(keyspace).or_default().read_ahead;
        if !cx.is_fetched(Activity::Marks, read_ahead, || {
            vec![Read::page(&from, &end, entries, room)]
        }) {
            return Ok(Vec::new());
        }
        let (page, _) = self.bounded_page(cx.store, &from..&end, entries, room)?;
        cx.slices.request(Activity::Marks);
        let mut deletes = Vec::new();
        let marks = self.marks.keyspaces.entry(keyspace).or_default();
        for (stored, _) in page.entries {
            let key = StoreKey::respace(&stored, Space::Data);
            let logged = logs.log_of(&key).and(StoreKey::keyspace_of(&key));
            if logged.unwrap_or(UNLOGGED) != keyspace {
                continue;
            }
            if is_absent || logged.is_none() {
                deletes.push(Write::delete(stored));
                continue;
            }
            marks.add(key, Mark::new(since, logs.next_change(), None));
        }
        marks.load = page.next.map(|cursor| Load {
            since,
            cursor,
            next_since,
        });
        if let (None, Some(since)) = (&marks.load, next_since) {
            marks.schedule_load(since);
        }
        Ok(deletes)
    }

    /// Returns the marks of the next page of a recovery, or `None` after the last one. There are none
    /// while the page is being fetched.
    pub(crate) fn recover_marks(&mut self, cx: &Cx<'_>) -> Result<Option<Vec<Write>>, Error> {
        let (start, end) = self.range(Space::Data);
        let Some(cursor) = self.marks.recovery.clone().filter(|it| *it < end) else {
            return Ok(None);
        };
        let from = start.max(cursor);
        let entries = self.page_entries(PAGE_ENTRIES);
        let reads = || vec![Read::page(&from, &end, entries, PAGE_BYTES)];
        if !cx.is_fetched(Activity::Marks, &mut self.marks.recovery_read_ahead, reads) {
            return Ok(Some(Vec::new()));
        }
        let page = self.page_step(cx.store, &from..&end, entries, PAGE_BYTES)?;
        // A failed write starts the recovery over, and then limits it to a page per tick.
        if self.is_exact() {
            cx.slices.request(Activity::Marks);
        }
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
        !self.leaving.is_empty()
            && self.marks.is_logged(key)
            && self.has_write_in_flight(&mark_key(key))
    }
}
