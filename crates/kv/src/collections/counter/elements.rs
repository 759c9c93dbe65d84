//! Remembers which element of each counter this boot writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkv_quorum::clock::Timestamp;
use rkv_ring::Preflist;

/// Maximum number of keys with their own state. Beyond it, all keys switch to a new element.
const MAX_KEYS: usize = 100_000;

/// The element of a counter that this boot writes next.
#[derive(Debug, Clone, Default)]
pub(super) struct OwnElement {
    /// The element's number within this boot.
    pub(super) number: u32,
    /// Its last write, unless a majority of the owners has acknowledged that.
    pub(super) sloppy_write: Option<SloppyWrite>,
}

/// An acknowledged write that a later read may miss.
#[derive(Debug, Clone)]
pub(super) struct SloppyWrite {
    pub(super) stamp: Timestamp,
    /// The key's preference list, if the write followed a partial read. The node builds a new list
    /// whenever the ring or the liveness of a member changes.
    pub(super) preflist: Option<Arc<Preflist>>,
}

/// The current element of every counter.
#[derive(Debug, Default)]
pub(super) struct OwnElements {
    /// The keys that have retired an element or have a sloppy write, by store key.
    overrides: BTreeMap<Bytes, OwnElement>,
    /// The element number of all other keys.
    usual: u32,
    /// The highest element number allocated so far.
    last: u32,
}

impl OwnElements {
    /// Returns the current element of `key`.
    pub(super) fn get(&self, key: &Bytes) -> OwnElement {
        self.overrides.get(key).cloned().unwrap_or(OwnElement {
            number: self.usual,
            sloppy_write: None,
        })
    }

    /// Retires the current element of `key`, so that it is never written again. Returns the next.
    pub(super) fn retire(&mut self, key: &Bytes) -> OwnElement {
        self.last += 1;
        let next = OwnElement {
            number: self.last,
            sloppy_write: None,
        };
        self.set(key, next);
        self.get(key)
    }

    /// Records an acknowledged write of `element`, unless that has been retired meanwhile.
    pub(super) fn written(&mut self, key: &Bytes, element: OwnElement) {
        if self.get(key).number != element.number {
            return;
        }
        match element.number == self.usual && element.sloppy_write.is_none() {
            true => drop(self.overrides.remove(key)),
            false => self.set(key, element),
        }
    }

    /// Records that a majority of the owners has stored the write of `key` with this timestamp.
    pub(super) fn confirm(&mut self, key: &Bytes, stamp: Timestamp) {
        let mut element = self.get(key);
        if element
            .sloppy_write
            .take_if(|it| it.stamp == stamp)
            .is_some()
        {
            self.written(key, element);
        }
    }

    /// Returns the number of keys with their own state.
    pub(super) fn len(&self) -> usize {
        self.overrides.len()
    }

    fn set(&mut self, key: &Bytes, element: OwnElement) {
        self.overrides.insert(key.clone(), element);
        if self.overrides.len() > MAX_KEYS {
            self.last += 1;
            self.usual = self.last;
            self.overrides.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forgetting_a_sloppy_write_retires_its_element() {
        let mut elements = OwnElements::default();
        let sloppy = OwnElement {
            number: 0,
            sloppy_write: Some(SloppyWrite {
                stamp: Timestamp::default(),
                preflist: None,
            }),
        };
        let key = |number: usize| Bytes::from(number.to_string());
        for number in 0..MAX_KEYS {
            elements.written(&key(number), sloppy.clone());
        }
        assert!(elements.get(&key(0)).sloppy_write.is_some());
        elements.written(&key(MAX_KEYS), sloppy.clone());
        // A write that was in flight meanwhile does not bring its element back.
        elements.written(&key(0), sloppy);
        assert!(elements.overrides.is_empty());
        assert_ne!(elements.get(&key(0)).number, 0);
    }
}
