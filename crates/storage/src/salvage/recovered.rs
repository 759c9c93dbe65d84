//! The entries that a salvage has recovered, each with the version from which it came.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;

use super::findings::Gap;
use crate::backend::forward::forward;
use crate::backend::{Backend, Batch, Op, Scan, Stats};
use crate::error::Error;
use crate::key_encoding::{Space, after};

/// Orders the writes to one key, and tells whether they came before or after some damage.
pub type Version = u64;

/// The version of a value that was reconstructed, and has no checksum left to confirm it.
pub(crate) const UNVERIFIED: Version = 0;

/// Higher than the version of any entry of an engine. Those of the WAL follow.
pub(super) const ENGINE: Version = 1 << 62;

const BATCH_BYTES: usize = 1 << 20;
const PAGE_ENTRIES: usize = 1_024;

/// A recovered entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The store key.
    pub key: Bytes,
    /// The value; `None` if the newest one is unreadable.
    pub value: Option<Bytes>,
    /// The version of the write.
    pub version: Version,
    /// Whether the value is unreadable or unverified, or a later put or delete may be lost.
    pub is_suspect: bool,
}

impl Entry {
    /// Returns whether the value is known to be one that was written, though perhaps not the last.
    pub fn is_verified(&self) -> bool {
        self.value.is_some() && self.version != UNVERIFIED
    }
}

fn encode(version: Version, value: Option<&[u8]>) -> Bytes {
    let has_value = [u8::from(value.is_some())];
    let parts = [&version.to_be_bytes(), &has_value[..], value.unwrap_or(&[])];
    parts.concat().into()
}

fn newest_gap(gaps: &[Gap], start: &[u8], end: &[u8]) -> Option<Version> {
    let overlaps = |gap: &&Gap| *start < gap.keys.end[..] && gap.keys.start[..] < *end;
    gaps.iter().filter(overlaps).map(|gap| gap.newest).max()
}

fn decode(gaps: &[Gap], (key, stored): (Bytes, Bytes)) -> Entry {
    let version = stored.first_chunk().copied();
    let version = version.map_or(UNVERIFIED, u64::from_be_bytes);
    let value = (stored.get(8) == Some(&1)).then(|| stored.slice(9..));
    let hides = |gap: &Gap| gap.newest >= version && gap.keys.contains(&key);
    Entry {
        is_suspect: value.is_none() || version == UNVERIFIED || gaps.iter().any(hides),
        key,
        value,
        version,
    }
}

/// Fills the scratch tree. The last write of a key wins.
pub(crate) struct Loader {
    scratch: Box<dyn Backend>,
    batch: Batch,
    batch_bytes: usize,
    version: Version,
    has_unverified: bool,
}

impl Loader {
    pub(super) fn new(scratch: Box<dyn Backend>) -> Loader {
        Loader {
            scratch,
            batch: Batch::default(),
            batch_bytes: 0,
            version: ENGINE,
            has_unverified: false,
        }
    }

    /// Returns a version above all earlier ones.
    pub(crate) fn next_version(&mut self) -> Version {
        self.version += 1;
        self.version
    }

    /// Stores a value, or with `None` the fact that it is unreadable.
    pub(crate) fn put(
        &mut self,
        key: Bytes,
        value: Option<&[u8]>,
        version: Version,
    ) -> Result<(), Error> {
        self.has_unverified |= value.is_none() || version == UNVERIFIED;
        self.add(Op::Put(key, encode(version, value)))
    }

    pub(crate) fn delete(&mut self, key: Bytes) -> Result<(), Error> {
        self.add(Op::Delete(key))
    }

    /// Returns the value that was stored last under `key`.
    pub(crate) fn get(&mut self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.flush()?;
        let stored = self.scratch.get(key)?;
        Ok(stored.and_then(|stored| decode(&[], (Bytes::new(), stored)).value))
    }

    fn add(&mut self, op: Op) -> Result<(), Error> {
        self.batch_bytes += op.bytes();
        self.batch.ops.push(op);
        match self.batch_bytes >= BATCH_BYTES {
            true => self.flush(),
            false => Ok(()),
        }
    }

    fn flush(&mut self) -> Result<(), Error> {
        self.batch_bytes = 0;
        self.scratch.apply(&std::mem::take(&mut self.batch))
    }

    pub(super) fn finish(mut self, gaps: Vec<Gap>) -> Result<Recovered, Error> {
        self.flush()?;
        // Frees the memtable before the next store is read.
        self.scratch.sync()?;
        Ok(Recovered {
            is_complete: gaps.is_empty() && !self.has_unverified,
            scratch: self.scratch,
            gaps: gaps.into(),
            version: AtomicU64::new(self.version),
            has_read_suspect: Arc::default(),
        })
    }
}

/// The recovered entries of a store.
///
/// As a [`Backend`], it lets the code of a node read them and apply further writes. That view omits
/// unreadable values, and [`Recovered::track`] tells whether a result depends on any damage.
pub struct Recovered {
    scratch: Box<dyn Backend>,
    gaps: Arc<[Gap]>,
    is_complete: bool,
    version: AtomicU64,
    has_read_suspect: Arc<AtomicBool>,
}

impl Recovered {
    /// Returns whether no entry is missing or suspect.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Returns the highest version so far.
    pub fn version(&self) -> Version {
        self.version.load(Ordering::Relaxed)
    }

    /// Returns the version up to which writes in `start..end` may be lost; `None` if none are.
    pub fn newest_gap(&self, start: &[u8], end: &[u8]) -> Option<Version> {
        newest_gap(&self.gaps, start, end)
    }

    /// Returns whether keys of a service may be missing in `slot`, under a keyspace ID.
    pub fn has_gap_in(&self, service: u8, slot: u16, keyspace: u32) -> bool {
        let start = header(service, slot, keyspace);
        let gap = self.newest_gap(&start.to_be_bytes(), &(start + 1).to_be_bytes());
        gap.is_some()
    }

    /// Calls `read`, and also returns whether it has read a suspect entry or in a gap. Calls must
    /// not overlap.
    pub fn track<T>(&self, read: impl FnOnce() -> T) -> (T, bool) {
        self.has_read_suspect.store(false, Ordering::Relaxed);
        let result = read();
        (result, self.has_read_suspect.load(Ordering::Relaxed))
    }

    /// Returns the entry under `key`.
    pub fn entry(&self, key: &[u8]) -> Result<Option<Entry>, Error> {
        let stored = self.scratch.get(key)?;
        Ok(stored.map(|stored| decode(&self.gaps, (Bytes::copy_from_slice(key), stored))))
    }

    /// Returns the first entry of `start..end`.
    pub fn first(&self, start: &[u8], end: &[u8]) -> Result<Option<Entry>, Error> {
        let stored = self.scratch.page(start, end, 1, usize::MAX)?.pop();
        Ok(stored.map(|stored| decode(&self.gaps, stored)))
    }

    /// Returns the last entry of `start..end`.
    pub fn last(&self, start: &[u8], end: &[u8]) -> Result<Option<Entry>, Error> {
        let stored = self.scratch.page_back(start, end, 1, usize::MAX)?.pop();
        Ok(stored.map(|stored| decode(&self.gaps, stored)))
    }

    /// Returns the entries of `start..end`, in order. Reads a page at a time.
    pub fn entries(&self, start: Bytes, end: Bytes) -> impl Iterator<Item = Result<Entry, Error>> {
        let stored = crate::backend::by_parts(start, end.clone(), move |from| {
            let page = self.scratch.page(from, &end, PAGE_ENTRIES, BATCH_BYTES)?;
            let upto = crate::backend::covered(&page, &end, PAGE_ENTRIES, BATCH_BYTES);
            Ok((page, upto))
        });
        stored.map(|stored| Ok(decode(&self.gaps, stored?)))
    }

    /// Returns the entries of a service under a keyspace ID in `slots`, in order.
    pub fn entries_in(
        &self,
        service: u8,
        slots: Range<u16>,
        keyspace: u32,
    ) -> impl Iterator<Item = Result<Entry, Error>> {
        let bound = move |slot| Bytes::from(header(service, slot, keyspace).to_be_bytes().to_vec());
        let last = header(service, slots.end, 0).to_be_bytes();
        let end = Bytes::copy_from_slice(&last);
        let stored = crate::backend::by_parts(bound(slots.start), end, move |from| {
            let Some((first, _)) = self.scratch.page(from, &last, 1, usize::MAX)?.pop() else {
                return Ok((Vec::new(), Bytes::copy_from_slice(&last)));
            };
            let slot = u16::from_be_bytes([first[2], first.get(3).copied().unwrap_or(0)]);
            let (start, next) = (bound(slot), bound(slot.saturating_add(1)));
            if first < start {
                return Ok((Vec::new(), start));
            }
            let to = (header(service, slot, keyspace) + 1).to_be_bytes();
            let page = self.scratch.page(&first, &to, PAGE_ENTRIES, BATCH_BYTES)?;
            let upto = crate::backend::covered(&page, &next, PAGE_ENTRIES, BATCH_BYTES);
            Ok((page, upto))
        });
        stored.map(|stored| Ok(decode(&self.gaps, stored?)))
    }

    /// Returns each combination of slot and keyspace ID under which a service has entries.
    pub fn occupied(&self, service: u8) -> impl Iterator<Item = Result<(u16, u32), Error>> {
        let mut from = header(service, 0, 0);
        let end = (from + (1 << 48)).to_be_bytes();
        std::iter::from_fn(move || {
            let first = self.first(&from.to_be_bytes(), &end).transpose()?;
            let header = first.map(|entry| entry.key.first_chunk().copied());
            let header = header.transpose()?.map(u64::from_be_bytes);
            from = header.as_ref().map_or(u64::MAX, |header| header + 1);
            Some(header.map(|header| ((header >> 32) as u16, header as u32)))
        })
    }

    /// Stores a value that was inferred from other entries, as a suspect one.
    pub fn put_unverified(&self, key: Bytes, value: &[u8]) -> Result<(), Error> {
        let mut batch = Batch::default();
        batch.put(key, encode(UNVERIFIED, Some(value)));
        self.scratch.apply(&batch)
    }

    fn record_range(&self, start: &[u8], end: &[u8]) {
        let has_gap = self.newest_gap(start, end).is_some();
        self.has_read_suspect.fetch_or(has_gap, Ordering::Relaxed);
    }
}

/// Returns the first eight bytes of a store key in [`Space::Data`].
fn header(service: u8, slot: u16, keyspace: u32) -> u64 {
    let start = u64::from(u16::from_be_bytes([Space::Data as u8, service]));
    start << 48 | u64::from(slot) << 32 | u64::from(keyspace)
}

/// Returns the key and the value of a readable entry, and records whether the entry is suspect.
fn readable(entry: Entry, has_read_suspect: &AtomicBool) -> Option<(Bytes, Bytes)> {
    has_read_suspect.fetch_or(entry.is_suspect, Ordering::Relaxed);
    Some((entry.key, entry.value?))
}

impl Backend for Recovered {
    forward!([scratch] stats);

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let Some(entry) = self.entry(key)? else {
            self.record_range(key, &after(key));
            return Ok(None);
        };
        Ok(readable(entry, &self.has_read_suspect).map(|(_, value)| value))
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        let version = self.version.fetch_add(1, Ordering::Relaxed) + 1;
        let ops = batch.ops.iter().map(|op| match op {
            Op::Put(key, value) => Op::Put(key.clone(), encode(version, Some(value))),
            Op::Delete(_) => op.clone(),
        });
        let ops = ops.collect();
        self.scratch.apply(&Batch { ops, ..*batch })
    }

    fn push(&self) -> Result<(), Error> {
        Ok(())
    }

    fn sync(&self) -> Result<(), Error> {
        Ok(())
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
        self.record_range(start, end);
        let (gaps, flag) = (self.gaps.clone(), self.has_read_suspect.clone());
        Box::new(self.scratch.scan(start, end).filter_map(move |stored| {
            let entry = stored.map(|stored| readable(decode(&gaps, stored), &flag));
            entry.transpose()
        }))
    }

    fn page_back(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        self.record_range(start, end);
        let page = self.scratch.page_back(start, end, entries, bytes)?;
        let page = page.into_iter().map(|stored| decode(&self.gaps, stored));
        let page = page.filter_map(|entry| readable(entry, &self.has_read_suspect));
        Ok(page.collect())
    }
}
