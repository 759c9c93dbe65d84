//! Hides flushed entries that the sweep has not deleted yet.

use bytes::Bytes;
use rkv_ring::FlushWatermarks;
use rkv_storage::{Space, StoreKey};

use crate::replica_store::hint::Hint;
use crate::service::FlushFilter;

/// Filters a replica's entries by the flush watermarks.
pub struct Mask {
    floors: FlushWatermarks,
    cut: FlushFilter,
    /// If false, neither the store nor any in-flight write contains flushed data.
    is_on: bool,
}

impl Mask {
    /// Creates a mask without watermarks.
    pub fn new(cut: FlushFilter) -> Mask {
        Mask {
            floors: FlushWatermarks::default(),
            cut,
            is_on: false,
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
