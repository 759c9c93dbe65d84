//! Hides flushed entries that the sweep has not deleted yet.

use bytes::Bytes;
use rkv_ring::FlushWatermarks;
use rkv_storage::{Space, StoreKey};

use super::keyspace_slots::Prefixes;
use crate::replica_store::hint::Hint;
use crate::service::FlushFilter;

/// The entries that a sweep must read. It reads all hints in any case.
#[derive(Debug)]
pub(super) enum SweepScope {
    Everything,
    Prefixes(Prefixes),
}

/// Filters a replica's entries by the flush watermarks.
pub struct Mask {
    floors: FlushWatermarks,
    cut: FlushFilter,
    /// If false, neither the store nor any in-flight write contains flushed data.
    is_on: bool,
    /// Where flushed data may be, apart from the scope of the sweep in progress.
    unswept: Option<SweepScope>,
}

impl Mask {
    /// Creates a mask without watermarks.
    pub fn new(cut: FlushFilter) -> Mask {
        Mask {
            floors: FlushWatermarks::default(),
            cut,
            is_on: false,
            unswept: None,
        }
    }

    /// Returns the watermarks.
    pub fn floors(&self) -> &FlushWatermarks {
        &self.floors
    }

    /// Replaces the watermarks without turning the mask on or off.
    pub fn set_floors(&mut self, floors: FlushWatermarks) {
        self.floors = floors;
    }

    /// Returns whether the store may contain flushed data.
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Turns the mask on or off. It stays off if there are no watermarks.
    pub fn set(&mut self, is_on: bool) {
        self.is_on = is_on && !self.floors.is_empty();
        self.unswept = self.is_on.then_some(SweepScope::Everything);
    }

    /// Turns the mask on, because entries under `prefixes`, or hints, have been flushed.
    pub(super) fn add_flushed(&mut self, prefixes: &Prefixes) {
        self.is_on = true;
        match &mut self.unswept {
            Some(SweepScope::Everything) => {}
            Some(SweepScope::Prefixes(unswept)) => unswept.add(prefixes),
            None => self.unswept = Some(SweepScope::Prefixes(prefixes.clone())),
        }
    }

    /// Returns the scope of the next sweep, which becomes responsible for it.
    pub(super) fn take_unswept(&mut self) -> SweepScope {
        self.unswept.take().unwrap_or(SweepScope::Everything)
    }

    /// Turns the mask off, unless there has been a flush or a failed write since the sweep began.
    pub(super) fn swept(&mut self) {
        self.is_on &= self.unswept.is_some();
    }

    /// Returns the part of a stored entry that is above `watermark`.
    pub(super) fn cut_at(&self, stored: &Bytes, watermark: u64) -> Option<Bytes> {
        match watermark {
            0 => Some(stored.clone()),
            _ => (self.cut)(stored, watermark),
        }
    }

    /// Returns the visible part of the value stored under `key`, if any.
    pub fn see(&self, key: &[u8], stored: Bytes) -> Option<Bytes> {
        if self.is_on {
            self.above(key, stored)
        } else {
            Some(stored)
        }
    }

    /// Returns the part of `stored` that is above the watermark of `key`, even if the mask is off.
    /// A key-only hint has no data to flush and is returned unchanged.
    pub fn above(&self, key: &[u8], stored: Bytes) -> Option<Bytes> {
        let keyspace = StoreKey::keyspace_of(key);
        let floor = keyspace.map_or(0, |keyspace| self.floors.of(keyspace));
        if floor == 0 {
            return Some(stored);
        }
        match StoreKey::space_of(key) {
            Some(Space::Data) => (self.cut)(&stored, floor),
            Some(Space::Hint) => self.hint_above(stored, floor),
            _ => Some(stored),
        }
    }

    fn hint_above(&self, stored: Bytes, floor: u64) -> Option<Bytes> {
        let Some(mut hint) = Hint::decode(stored.clone()) else {
            return Some(stored);
        };
        let Some(entry) = hint.entry.take() else {
            return Some(stored);
        };
        let left = (self.cut)(&entry, floor)?;
        if left == entry {
            return Some(stored);
        }
        hint.entry = Some(left);
        Some(hint.encode())
    }
}
