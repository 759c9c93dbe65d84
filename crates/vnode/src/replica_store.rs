//! The contents of one replica, including its in-flight writes.
//!
//! Writes are submitted to the store in order and complete ("land") in order. Until a write
//! completes, reads see it in an in-memory overlay. The totals are updated when a write is
//! submitted, so they are exact at every point in the replica's write order. Entries at or below a
//! keyspace's flush watermark ("floor") are hidden and not counted, even if the store still has
//! them.
//!
//! Submodules:
//!
//! - `count`: the totals.
//! - `paged_scan`: the cursor of the background jobs that read whole ranges.
//! - `counting`: the counts from which they stem.
//! - `flush_count`, `keyspace_slots`: the subtraction of flushed entries, and where those are.
//! - `summary`, `audit`: a count that outlives a restart, and its verification.
//! - `tree`: the Merkle tree, which gives the totals of any slot range.
//! - `due`, `due_keys`: the slots and keys that have entries to expire or reap.
//! - `schedule`: the timers and messages of a handler.
//! - [`hint`]: the stored form of a hint, and the hint counts.
//! - `hint_writes`, `merge`: the writes that store hints, and entries from other replicas.
//! - `stored_range`: the lookups of such a merge, as one range read.
//! - `watermarks`, [`mask`]: entries deleted by a flush, and the filter that hides them.
//! - `collections`, `purge_queue`: collections, their elements, and those that await a purge.
//! - `removals`: the slots in which a collection may have been emptied.
//! - `marks`: the entries that the change log has yet to receive.
//! - `inherit`: takes over other replicas' contents when the partition count changes.

mod audit;
mod collections;
mod count;
mod counting;
pub(crate) mod due;
mod due_keys;
mod flush_count;
pub mod hint;
mod hint_writes;
mod inherit;
mod keyspace_slots;
pub(crate) mod marks;
pub mod mask;
mod merge;
mod paged_scan;
mod purge_queue;
mod removals;
pub(crate) mod schedule;
mod stored_range;
mod summary;
mod tree;
mod watermarks;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use rkv_messages::message::{KeyCount, RangeHash, Span, Totals, VnodeId};
use rkv_ring::{DEFAULT_KEYSPACE, PartitionCount};
use rkv_storage::key_encoding::after;
use rkv_storage::{Batch, Caching, Direction, Error, RangeCursor, Space, Store, StoreKey};
use smallvec::SmallVec;

use crate::cx::Cx;
use crate::effect::Effect;
use crate::replica_store::hint::{Hint, HintCounts};
use crate::replica_store::mask::Mask;
use crate::service::{EntryMeta, FlushFilter, SizedMeta, Vnode, WriteMeta};

use count::{EntryCounts, newest_of_hint, note_newest};
use counting::Counting;
use due::{Due, DueIndex};
use keyspace_slots::KeyspaceSlots;
use marks::{MARK_SPACE, Marks, mark_key};
use purge_queue::PurgeQueue;
use schedule::Schedule;

pub(crate) use collections::read_cost;
pub(crate) use count::entry_hash;
pub(crate) use due_keys::DueKey;
pub(crate) use merge::OnFailure;
pub(crate) use paged_scan::{PagedScan, StoredEntries};
pub(crate) use stored_range::StoredRange;
pub(crate) use summary::Summary;

#[doc(hidden)]
pub use crate::compat::replica_store_names::*;

/// Maximum number of in-flight writes, and of queued commands, per replica. Further commands are
/// rejected as busy.
pub const MAX_QUEUED_WRITES: usize = 4096;

/// The number of the engine's own tombstones after which [`ReplicaStore::bounded_page`] stops.
const MAX_SKIPPED_ENTRIES: usize = 2_048;

/// The sizes from which it pays to avoid a scan.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LargeSizes {
    /// A slot with this many entries has its due keys recorded.
    slot_entries: u64,
    /// A replica with this many gets a summary.
    pub(crate) replica_entries: u64,
    /// The most entries in a page of background work. Only the simulator sets a limit here.
    pub(crate) page_entries: usize,
}

impl LargeSizes {
    const DEFAULT: LargeSizes = LargeSizes {
        slot_entries: 32,
        replica_entries: 1_024,
        page_entries: usize::MAX,
    };
    pub(crate) const ANY: LargeSizes = LargeSizes {
        slot_entries: 0,
        replica_entries: 0,
        page_entries: usize::MAX,
    };
}

/// A put or delete of one store key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// The store key.
    pub key: Bytes,
    /// The new entry, or `None` to delete the key.
    pub value: Option<Bytes>,
    /// Metadata of the old and new entry, if the vnode supplied it.
    meta: Option<WriteMeta>,
}

impl Write {
    /// Creates a put of `value`, or a delete if it is `None`.
    pub fn new(key: Bytes, value: Option<Bytes>) -> Write {
        let meta = None;
        Write { key, value, meta }
    }

    /// Creates a put.
    pub fn put(key: Bytes, value: Bytes) -> Write {
        Write::new(key, Some(value))
    }

    /// Creates a delete.
    pub fn delete(key: Bytes) -> Write {
        Write::new(key, None)
    }

    /// Returns whether this write needs free capacity. Tombstones and the replica's own metadata do
    /// not.
    pub(crate) fn needs_capacity(&self, vnode: &dyn Vnode) -> bool {
        let Some(value) = &self.value else {
            return false;
        };
        match StoreKey::space_of(&self.key) {
            Some(Space::Data) => match self.meta {
                Some(meta) => meta.nature.trace_ms.is_none(),
                None => vnode.nature(value).trace_ms.is_none(),
            },
            Some(Space::Hint) => {
                let entry = Hint::decode(value.clone()).and_then(|hint| hint.entry);
                entry.is_some_and(|entry| vnode.nature(&entry).trace_ms.is_none())
            }
            Some(Space::Meta | MARK_SPACE) => false,
            Some(Space::Log) | None => true,
        }
    }

    /// Attaches metadata that saves reading the old entry again.
    pub fn knowing(self, meta: Option<WriteMeta>) -> Write {
        Write { meta, ..self }
    }

    /// Like [`Write::knowing`], for a write that replaces `previous`. That must be the entry that
    /// [`ReplicaStore::get`] returns in this step.
    pub(crate) fn replacing(self, previous: &Bytes, vnode: &dyn Vnode) -> Write {
        let held = SizedMeta {
            bytes: previous.len(),
            nature: vnode.nature(previous),
        };
        // A delete has no new entry, so its `nature` is never read.
        let nature = self
            .value
            .as_ref()
            .map_or(held.nature, |value| vnode.nature(value));
        let held = Some(held);
        self.knowing(Some(WriteMeta { held, nature }))
    }
}

/// Read access to a replica: its entries and the vnode that interprets them.
#[derive(Clone, Copy)]
pub struct Contents<'a> {
    /// The entries.
    pub holding: &'a ReplicaStore,
    /// Merges and digests the entries.
    pub vnode: &'a dyn Vnode,
}

impl<'a> Contents<'a> {
    pub(crate) fn new(replica: &'a ReplicaStore, vnode: &'a dyn Vnode) -> Contents<'a> {
        Contents {
            holding: replica,
            vnode,
        }
    }
}

/// A page of a replica's entries in key order.
pub struct Page {
    /// Pairs of store key and entry.
    pub entries: Vec<(Bytes, Bytes)>,
    /// The start of the next page. `None` if this is the last page.
    pub next: Option<Bytes>,
}

impl Page {
    /// Returns whether the read has stopped among deleted or flushed entries, without finding any
    /// other. The caller should then yield.
    pub(crate) fn is_interrupted(&self) -> bool {
        self.entries.is_empty() && self.next.is_some()
    }
}

/// The replica store: the entries and hints of one replica.
pub struct ReplicaStore {
    id: VnodeId,
    partitions: PartitionCount,
    /// The latest in-flight write for each key, with its token.
    leaving: BTreeMap<Bytes, (u64, Option<Bytes>)>,
    /// The keys of each in-flight batch, in token order.
    keys: VecDeque<(u64, SmallVec<[Bytes; 1]>)>,
    in_flight: usize,
    last_token: u64,
    /// The token of the last write that later writes must not overtake: a phase, a hint, a deletion
    /// or a synced write.
    barrier: u64,
    tally: EntryCounts,
    hints: HintCounts,
    pub(crate) due: DueIndex,
    pub(crate) sizes: LargeSizes,
    pub(crate) schedule: Schedule,
    /// The highest HLC timestamp per keyspace since the boot, including hints.
    newest: BTreeMap<u32, u64>,
    /// Whether an entry without a timestamp was stored since the boot.
    has_unstamped: bool,
    purge_queue: PurgeQueue,
    pub(crate) marks: Marks,
    /// Hides flushed entries.
    mask: Mask,
    keyspace_slots: KeyspaceSlots,
    /// Set if the totals may be wrong, for example because a counted write failed.
    miscounted: bool,
    /// Whether some totals were estimated during a split and have not been recounted since.
    is_estimate: bool,
    counting: Counting,
}

impl ReplicaStore {
    /// Creates an empty replica store. Call [`ReplicaStore::count`] to load the totals from the
    /// store.
    pub fn new(id: VnodeId, partitions: PartitionCount, cut: FlushFilter) -> ReplicaStore {
        ReplicaStore {
            id,
            partitions,
            leaving: BTreeMap::new(),
            keys: VecDeque::new(),
            in_flight: 0,
            last_token: 0,
            barrier: 0,
            tally: EntryCounts::new(partitions.slots(id.partition)),
            hints: HintCounts::default(),
            due: DueIndex::new(id.service.0, partitions.slots(id.partition)),
            sizes: LargeSizes::DEFAULT,
            schedule: Schedule::new(partitions),
            newest: BTreeMap::new(),
            has_unstamped: false,
            purge_queue: PurgeQueue::default(),
            marks: Marks::default(),
            mask: Mask::new(cut),
            keyspace_slots: KeyspaceSlots::new(partitions.slots(id.partition)),
            miscounted: false,
            is_estimate: false,
            counting: Counting::default(),
        }
    }

    /// Returns this replica's range of store keys in `space`.
    pub fn range(&self, space: Space) -> (Bytes, Bytes) {
        let slots = self.partitions.slots(self.id.partition);
        StoreKey::range(space, self.id.service.0, slots)
    }

    /// Returns whether `key` is a data key that belongs to this replica.
    pub fn owns_key(&self, key: &[u8]) -> bool {
        let [space, service, high, low, ..] = *key else {
            return false;
        };
        let slots = self.partitions.slots(self.id.partition);
        space == Space::Data as u8
            && service == self.id.service.0
            && slots.contains(&u16::from_be_bytes([high, low]))
    }

    /// Returns the number of entries that are values.
    pub fn live(&self) -> u64 {
        self.tally.keys.iter().map(|keys| keys.live).sum()
    }

    /// Returns the number of values with an expiry time.
    pub fn ending(&self) -> u64 {
        self.tally.keys.iter().map(|keys| keys.ending).sum()
    }

    /// Returns both counts for each non-empty keyspace other than `default`.
    pub fn elsewhere(&self) -> Vec<KeyCount> {
        let keys = self.tally.keys.iter();
        let is_reported = |keys: &&KeyCount| keys.keyspace != DEFAULT_KEYSPACE && keys.live > 0;
        keys.filter(is_reported).copied().collect()
    }

    /// Returns an upper bound on the HLC timestamps that are stored.
    pub fn newest(&self) -> u64 {
        self.newest.values().copied().max().unwrap_or(0)
    }

    /// Returns the token of the last submitted write.
    pub fn last_token(&self) -> u64 {
        self.last_token
    }

    /// Returns the replica's totals, including in-flight writes.
    pub fn totals(&self) -> Totals {
        self.tally.totals
    }

    /// Returns the totals if they are [exact](ReplicaStore::is_exact).
    pub(crate) fn exact_totals(&self) -> Option<Totals> {
        self.is_exact().then(|| self.totals())
    }

    /// Returns the partition count that the replica's ID refers to.
    pub(crate) fn partitions(&self) -> PartitionCount {
        self.partitions
    }

    /// Returns an empty tally for this replica's slots.
    fn empty_tally(&self) -> EntryCounts {
        EntryCounts::new(self.partitions.slots(self.id.partition))
    }

    /// Returns the span of all slots of this replica.
    pub fn span(&self) -> Span {
        let slots = self.partitions.slots(self.id.partition);
        Span {
            first: *slots.start(),
            last: *slots.end(),
        }
    }

    /// Returns the entry count and hash of `span`, including in-flight writes.
    pub fn sum(&self, span: Span) -> RangeHash {
        self.tally.tree.sum(span)
    }

    /// Prefetches the Merkle leaf of `key`, which is about to be written.
    pub fn prefetch(&self, key: &[u8]) {
        self.tally.tree.prefetch(key);
    }

    /// Returns the half-open range of data keys in `span`.
    pub fn keys_of(&self, span: Span) -> (Bytes, Bytes) {
        StoreKey::range(Space::Data, self.id.service.0, span.first..=span.last)
    }

    /// Returns whether the totals and range hashes are reliable. They are not during a count,
    /// nor between a failed write and the next one.
    pub fn is_exact(&self) -> bool {
        !self.miscounted && self.is_counted()
    }

    /// Returns a lower bound on the expiry times of all entries. `None` if no entry expires.
    pub fn first_end_ms(&self) -> Option<u64> {
        self.due.earliest_ms(Due::Expiry)
    }

    /// Returns a lower bound on the deletion times of all tombstones. `None` if there are none.
    pub fn oldest_trace_ms(&self) -> Option<u64> {
        self.due.earliest_ms(Due::Tombstone)
    }

    /// Returns whether the horizon may have passed an expiry that is not final yet.
    pub(crate) fn has_expiries_to_finalize(&self) -> bool {
        let due_ms = self.due.earliest_ms(Due::FinalExpiry);
        due_ms.is_some_and(|it| self.marks.has_horizon() && it <= self.marks.horizon_ms())
    }

    /// Returns the Unix time up to which both their age and the horizon let tombstones be reaped.
    pub(crate) fn reap_cutoff_ms(&self, cx: &Cx<'_>) -> u64 {
        cx.reap_cutoff_ms(cx.wall_ms).min(self.marks.horizon_ms())
    }

    /// Returns the Unix time up to which another owner may have reaped tombstones. It may not have
    /// seen the absence for which this node keeps them.
    pub(crate) fn peer_reap_cutoff_ms(&self, cx: &Cx<'_>) -> u64 {
        cx.grace_cutoff_ms(cx.wall_ms).min(self.marks.horizon_ms())
    }

    /// Returns the number of hints.
    pub fn hints(&self) -> u64 {
        self.hints.count()
    }

    /// Returns the total size of all keys and values in bytes, including hints.
    pub fn live_bytes(&self) -> u64 {
        self.totals().bytes + self.hints.bytes()
    }

    /// Returns the hint counts by recipient.
    pub fn hint_counts(&self) -> &HintCounts {
        &self.hints
    }

    /// Returns the number of in-flight writes.
    pub fn in_flight(&self) -> usize {
        self.in_flight
    }

    /// Returns whether the limit on in-flight writes is reached.
    pub fn is_full(&self) -> bool {
        self.in_flight >= MAX_QUEUED_WRITES
    }

    /// Returns whether a write of `key` is in flight.
    pub fn has_write_in_flight(&self, key: &[u8]) -> bool {
        self.leaving.contains_key(key)
    }

    /// Returns whether a write of any key in `range` is in flight.
    pub(crate) fn has_write_in_flight_within(&self, range: Range<&Bytes>) -> bool {
        let first = self.leaving.range::<Bytes, _>(range.start..).next();
        first.is_some_and(|(key, _)| key < range.end)
    }

    /// Returns the keys and entries of the in-flight puts in `space`.
    pub fn in_flight_puts(&self, space: Space) -> Vec<(Bytes, Bytes)> {
        let (from, to) = self.range(space);
        let range = self.leaving.range(from..to);
        range
            .filter_map(|(key, (_, value))| {
                Some((key.clone(), self.mask.see(key, value.clone()?)?))
            })
            .collect()
    }

    /// Returns the entry under `key`, taking in-flight writes and flushes into account.
    pub fn get(&self, store: &dyn Store, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let value = self.stored_entry(store, key)?;
        Ok(value.and_then(|value| self.mask.see(key, value)))
    }

    /// Like [`ReplicaStore::get`], but includes a flushed entry.
    #[inline]
    fn stored_entry(&self, store: &dyn Store, key: &[u8]) -> Result<Option<Bytes>, Error> {
        match self.leaving.get(key) {
            Some((_, value)) => Ok(value.clone()),
            None => store.get(key),
        }
    }

    /// Returns the number of entries in a page of background work that normally has `entries`.
    pub(crate) fn page_entries(&self, entries: usize) -> usize {
        entries.min(self.sizes.page_entries)
    }

    /// Calls `see` with the entry under `key`, without copying it if possible. `see` must not
    /// access the store.
    pub fn look(
        &self,
        store: &dyn Store,
        key: &[u8],
        see: &mut dyn FnMut(Option<&[u8]>),
    ) -> Result<(), Error> {
        // A disk store would hold its memtable lock, and the closure of a service may read again.
        if self.mask.is_on() || self.has_write_in_flight(key) || !store.is_volatile() {
            see(self.get(store, key)?.as_deref());
            return Ok(());
        }
        store.look(key, see)
    }

    /// Returns a page of the entries in `from..to`, limited to about `entries` entries and `bytes`
    /// bytes.
    pub fn page(
        &self,
        store: &dyn Store,
        from: &Bytes,
        to: &Bytes,
        entries: usize,
        bytes: usize,
    ) -> Result<Page, Error> {
        Ok(self.masked(self.stored(store, from, to, entries, bytes)?))
    }

    /// Like [`ReplicaStore::page`], with the bound of [`ReplicaStore::bounded_page`].
    pub(crate) fn page_step(
        &self,
        store: &dyn Store,
        range: Range<&Bytes>,
        entries: usize,
        bytes: usize,
    ) -> Result<Page, Error> {
        Ok(self.masked(self.bounded_page(store, range, entries, bytes)?.0))
    }

    /// Removes the flushed data from a page.
    fn masked(&self, mut page: Page) -> Page {
        if self.mask.is_on() {
            let stored = std::mem::take(&mut page.entries).into_iter();
            let seen =
                stored.filter_map(|(key, value)| Some((key.clone(), self.mask.see(&key, value)?)));
            page.entries = seen.collect();
        }
        page
    }

    /// Like [`ReplicaStore::page`], but includes flushed entries.
    pub(crate) fn stored(
        &self,
        store: &dyn Store,
        from: &Bytes,
        to: &Bytes,
        entries: usize,
        bytes: usize,
    ) -> Result<Page, Error> {
        if from >= to {
            return Ok(Page {
                entries: Vec::new(),
                next: None,
            });
        }
        let stored = store.page(from, to, entries, bytes)?;
        let next = stored.last().map(|(last, _)| after(last));
        Ok(self.with_in_flight(from..to, stored, next))
    }

    /// Like [`ReplicaStore::stored`], but also ends the page after many entries that the engine has
    /// deleted and not yet compacted. Returns their number too. A page may thus be short or empty
    /// although more follow.
    pub(crate) fn bounded_page(
        &self,
        store: &dyn Store,
        range: Range<&Bytes>,
        entries: usize,
        bytes: usize,
    ) -> Result<(Page, usize), Error> {
        self.cached_page(store, range, entries, bytes, Caching::Bypass)
    }

    /// Like [`ReplicaStore::bounded_page`], but may use the cache.
    pub(crate) fn cached_page(
        &self,
        store: &dyn Store,
        range: Range<&Bytes>,
        entries: usize,
        mut bytes: usize,
        caching: Caching,
    ) -> Result<(Page, usize), Error> {
        if range.is_empty() {
            let (entries, next) = (Vec::new(), None);
            return Ok((Page { entries, next }, 0));
        }
        let (from, to) = (range.start, range.end);
        let mut cursor = RangeCursor::new(from, to, Direction::Forward, caching);
        let (mut stored, mut skipped) = (Vec::new(), 0);
        let next = loop {
            cursor.limit_bytes(bytes);
            let read = cursor.read(entries - stored.len(), |request, span| {
                store.read_span(request, span)
            });
            let Some(span) = read? else {
                break None;
            };
            skipped += span.skipped();
            let mut is_full = false;
            for at in 0..span.len() {
                bytes = bytes.saturating_sub(span.key(at).len() + span.value(at).len());
                stored.push(span.to_entry(at));
                is_full = stored.len() >= entries || bytes == 0;
                if is_full {
                    break;
                }
            }
            match span.boundary() {
                _ if is_full => break stored.last().map(|(last, _)| after(last)),
                Some(_) if skipped < MAX_SKIPPED_ENTRIES => {}
                boundary => break boundary.map(Bytes::copy_from_slice),
            }
        };
        let next = next.filter(|next| next < to);
        Ok((self.with_in_flight(range, stored, next), skipped))
    }

    /// Returns the part of an entry of the store that no flush has deleted, if any.
    pub(crate) fn visible(&self, key: &[u8], stored: Bytes) -> Option<Bytes> {
        self.mask.see(key, stored)
    }

    /// Applies the in-flight writes to `stored`, which are the entries of `range` before `next`.
    fn with_in_flight(
        &self,
        range: Range<&Bytes>,
        stored: Vec<(Bytes, Bytes)>,
        next: Option<Bytes>,
    ) -> Page {
        let end = next.as_ref().unwrap_or(range.end);
        let pending = self.leaving.range::<Bytes, _>(range.start..end);
        let entries = if pending.clone().next().is_none() {
            stored
        } else {
            let mut merged: BTreeMap<Bytes, Bytes> = stored.into_iter().collect();
            for (key, (_, value)) in pending {
                match value {
                    Some(value) => merged.insert(key.clone(), value.clone()),
                    None => merged.remove(key),
                };
            }
            merged.into_iter().collect()
        };
        Page { entries, next }
    }

    /// Submits `writes` as one batch and updates the totals. Returns the token that identifies the
    /// batch when it completes.
    pub fn write(
        &mut self,
        store: &dyn Store,
        vnode: &dyn Vnode,
        writes: impl IntoIterator<Item = Write>,
        sync: bool,
        effects: &mut Vec<Effect>,
    ) -> u64 {
        self.last_token += 1;
        let token = self.last_token;
        let volatile = store.is_volatile();
        let mut batch = Batch {
            without_values: true,
            ..Batch::default()
        };
        let mut keys = SmallVec::new();
        for write in writes {
            if let Some(mark) = self.recount(store, vnode, &write) {
                if !volatile {
                    self.leaving
                        .insert(mark.clone(), (token, Some(Bytes::new())));
                    keys.push(mark.clone());
                }
                batch.put(mark, Bytes::new());
            }
            batch.without_values &= !write.needs_capacity(vnode);
            let Write { key, value, .. } = write;
            if !volatile {
                let is_put = value.is_some() && self.owns_key(&key);
                if sync || !(is_put || StoreKey::space_of(&key) == Some(MARK_SPACE)) {
                    self.barrier = token;
                }
                self.leaving.insert(key.clone(), (token, value.clone()));
                keys.push(key.clone());
            }
            match value {
                Some(value) => batch.put(key, value),
                None => batch.delete(key),
            }
        }
        if !keys.is_empty() {
            self.keys.push_back((token, keys));
        }
        self.in_flight += 1;
        effects.push(Effect::Write { token, batch, sync });
        token
    }

    /// Returns whether a write of `key` may reach the store before the in-flight writes. It may if
    /// they only put entries, or write marks, under other keys.
    pub fn may_overtake(&self, key: &[u8]) -> bool {
        let is_behind_barrier = |(token, _): &(u64, _)| *token > self.barrier;
        self.in_flight == self.keys.len()
            && self.keys.front().is_none_or(is_behind_barrier)
            && !self.has_write_in_flight(key)
            && !self.is_mark_in_flight(key)
    }

    /// Applies one write inline. It must not be acknowledged before [`Store::land`] has persisted
    /// it. Returns `None`, without any effect, if the store cannot apply it inline.
    pub fn write_at_once(
        &mut self,
        store: &dyn Store,
        vnode: &dyn Vnode,
        write: Write,
    ) -> Option<Result<(), Error>> {
        self.write_all_inline(store, vnode, &[write])
    }

    /// Like [`ReplicaStore::write_at_once`], for writes of distinct keys that form one batch.
    pub(crate) fn write_all_inline(
        &mut self,
        store: &dyn Store,
        vnode: &dyn Vnode,
        writes: &[Write],
    ) -> Option<Result<(), Error>> {
        let applied = store.apply_at_once(&mut || {
            self.last_token += 1;
            let mut batch = Batch {
                without_values: true,
                ..Batch::default()
            };
            for write in writes {
                if let Some(mark) = self.recount(store, vnode, write) {
                    batch.put(mark, Bytes::new());
                }
                batch.without_values &= !write.needs_capacity(vnode);
                match &write.value {
                    Some(value) => batch.put(write.key.clone(), value.clone()),
                    None => batch.delete(write.key.clone()),
                }
            }
            batch
        })?;
        self.write_finished(&applied);
        Some(applied)
    }

    /// Counts the inline writes so far as one in-flight write without keys, and returns its token.
    pub(crate) fn begin_commit(&mut self) -> u64 {
        self.last_token += 1;
        self.in_flight += 1;
        self.keys.push_back((self.last_token, SmallVec::new()));
        self.last_token
    }

    /// Returns whether a write is in flight whose keys [`ReplicaStore::has_write_in_flight`] does not know.
    pub(crate) fn is_committing(&self) -> bool {
        self.keys.iter().any(|(_, keys)| keys.is_empty())
    }

    /// Accounts for a write. Returns the key of the mark that its batch must store, if any.
    fn recount(&mut self, store: &dyn Store, vnode: &dyn Vnode, write: &Write) -> Option<Bytes> {
        match StoreKey::space_of(&write.key) {
            Some(Space::Data) => {
                return self
                    .recount_entry(store, vnode, write)
                    .then(|| mark_key(&write.key));
            }
            Some(Space::Hint) => self.recount_hint(store, vnode, write),
            Some(Space::Meta | MARK_SPACE | Space::Log) | None => {}
        }
        None
    }

    /// Returns whether the write must store a mark.
    fn recount_entry(&mut self, store: &dyn Store, vnode: &dyn Vnode, write: &Write) -> bool {
        let key = &write.key;
        self.subtract_before_write(store, vnode, key);
        self.schedule.observe(key, write.value.as_ref());
        let weighed = |entry: Bytes| SizedMeta {
            bytes: entry.len(),
            nature: vnode.nature(&entry),
        };
        let look = || self.get(store, key).map(|previous| previous.map(weighed));
        let previous = match write.meta {
            Some(meta) => Ok(meta.held),
            None => look(),
        };
        let Ok(previous) = previous else {
            self.miscounted = true;
            return write.value.is_some() && self.marks.insert(key, None);
        };
        debug_assert!(
            look().is_ok_and(|seen| seen == previous) || look().is_err(),
            "the vnode supplied wrong entry metadata"
        );
        if let Some(at_ms) = previous.and_then(|previous| previous.nature.ends_ms) {
            self.due.forget_key(Due::Expiry, key, at_ms);
        }
        let is_covered = self.covers(key);
        if let Some(previous) = previous.filter(|_| is_covered) {
            self.tally.remove(key, &previous);
        }
        if let Some(value) = &write.value {
            let bytes = value.len();
            let meta = write.meta.map(|meta| meta.nature);
            let nature = meta.unwrap_or_else(|| vnode.nature(value));
            debug_assert_eq!(
                nature,
                vnode.nature(value),
                "the vnode supplied wrong entry metadata"
            );
            let previous = previous.as_ref().map(|previous| &previous.nature);
            self.queue_purge_if_changed(key, previous, &nature);
            let mut may_lack_collection = false;
            if StoreKey::is_part(key) && nature.trace_ms.is_none() {
                may_lack_collection = !self.queue_purge_if_deleted(store, vnode, (key, value));
            }
            if is_covered {
                self.tally.add(key, &SizedMeta { bytes, nature });
            }
            self.note_entry(key, &nature, may_lack_collection);
            if self.marks.is_change(key, previous, &nature) {
                return self.marks.insert(key, Some(nature.digest));
            }
        }
        false
    }

    /// Updates the time bounds for a newly stored entry.
    fn note_entry(&mut self, key: &[u8], nature: &EntryMeta, may_lack_collection: bool) {
        self.note_due(Due::Expiry, key, nature.ends_ms);
        self.note_due(Due::Tombstone, key, nature.trace_ms);
        self.due.note_rare_kinds(key, nature, may_lack_collection);
        self.has_unstamped |= nature.newest == 0;
        note_newest(&mut self.newest, key, nature.newest);
        self.keyspace_slots.note(key);
    }

    /// Records when an entry is due: by its key if its slot is large, and otherwise by its section.
    #[inline]
    pub(crate) fn note_due(&mut self, due: Due, key: &[u8], at_ms: Option<u64>) {
        match at_ms {
            None => {}
            Some(at_ms) if self.tally.tree.slot_entries(key) >= self.sizes.slot_entries => {
                self.due.note_key(due, key, at_ms)
            }
            Some(_) => self.due.note(due, key, at_ms),
        }
    }

    /// Returns whether the counts prove that the slot of a key or range bound has no entries.
    pub(crate) fn is_slot_empty(&self, bound: &[u8]) -> bool {
        let first = due::Section::of(bound).slot();
        let slot = Span { first, last: first };
        self.is_exact() && !self.is_estimate && self.sum(slot).entries == 0
    }

    fn recount_hint(&mut self, store: &dyn Store, vnode: &dyn Vnode, write: &Write) {
        let key = &write.key;
        let Ok(previous) = self.get(store, key) else {
            self.miscounted = true;
            return;
        };
        let second = self.counting.hint_counts_for(key);
        for counts in second.into_iter().chain([&mut self.hints]) {
            previous.iter().for_each(|it| counts.remove(key, it));
            write.value.iter().for_each(|it| counts.add(key, it));
        }
        if let Some(value) = &write.value {
            let newest = newest_of_hint(value.clone(), vnode);
            note_newest(&mut self.newest, key, newest);
        }
    }

    /// Handles the completion or failure of a batch. After a failure, the replica is recounted as
    /// soon as no write is in flight.
    pub(crate) fn write_completed(&mut self, token: u64, result: &Result<(), Error>) {
        self.in_flight = self.in_flight.saturating_sub(1);
        for key in self.take_keys(token) {
            if self
                .leaving
                .get(&key)
                .is_some_and(|(latest, _)| *latest == token)
            {
                self.leaving.remove(&key);
            }
        }

        self.write_finished(result);
    }

    fn write_finished(&mut self, result: &Result<(), Error>) {
        if result.is_err() {
            self.marks.write_failed();
            self.miscounted = true;
            // The failed batch may have been deleting flushed entries.
            self.mask.set(true);
        }
        self.recount_if_needed();
    }

    /// Records that inline writes failed to persist. The next completed write triggers a recount.
    pub fn record_inline_failure(&mut self) {
        self.marks.write_failed();
        self.miscounted = true;
        self.mask.set(true);
    }

    fn take_keys(&mut self, token: u64) -> SmallVec<[Bytes; 1]> {
        let at = self.keys.binary_search_by_key(&token, |(write, _)| *write);
        let taken = at.ok().and_then(|at| self.keys.remove(at));
        taken.map(|(_, keys)| keys).unwrap_or_default()
    }

    /// Marks the totals as unreliable. The replica is recounted as soon as no write is in flight.
    pub(crate) fn request_recount(&mut self) {
        self.miscounted = true;
        self.recount_if_needed();
    }

    fn recount_if_needed(&mut self) {
        if self.miscounted && self.in_flight == 0 {
            self.count_again();
        }
    }

    /// Resets the totals, because no entry is visible any more.
    fn forget_entries(&mut self) {
        self.tally = self.empty_tally();
        self.is_estimate = false;
        self.purge_queue = PurgeQueue::default();
        self.skip_count();
    }

    /// Forgets all that is derived from the entries, because the last of them has been deleted.
    pub(crate) fn entries_deleted(&mut self) {
        self.forget_entries();
        self.schedule = self.schedule.emptied();
        self.marks.reset();
    }

    /// Returns whether another replica may be dropped because this one has its entries. It may not
    /// while this node also holds counted hints as a fallback. A write stored only on these two
    /// nodes would be left with one replica although two acknowledged it.
    pub(crate) fn may_cover(&self) -> bool {
        self.are_hints_counted() && !self.hint_counts().has_votes()
    }
}
