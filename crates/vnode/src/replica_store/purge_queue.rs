//! The collections that may have deleted elements to purge.
//!
//! Invariant: a collection leaves the queue only after a whole pass over its elements that began
//! after it was last queued. An earlier pass may already be beyond the element in question.

use std::collections::BTreeSet;

use bytes::Bytes;

/// Keys of collections, in the order of their purges.
#[derive(Debug, Default)]
pub(super) struct PurgeQueue {
    keys: BTreeSet<Bytes>,
    /// Expired collections, by the Unix time from which their elements may be purged.
    deferred: BTreeSet<(u64, Bytes)>,
    /// The collection of the current pass, unless it has been queued again since that began.
    covered: Option<Bytes>,
}

impl PurgeQueue {
    pub(super) fn insert(&mut self, key: Bytes) {
        self.covered.take_if(|covered| *covered == key);
        self.keys.insert(key);
    }

    pub(super) fn remove(&mut self, key: &Bytes) {
        self.keys.remove(key);
    }

    /// Queues a collection once [`PurgeQueue::resume`] is called with `due_ms` or a later time.
    pub(super) fn defer(&mut self, key: Bytes, due_ms: u64) {
        self.deferred.insert((due_ms, key));
    }

    /// Queues the deferred collections that are due at `unix_ms`.
    pub(super) fn resume(&mut self, unix_ms: u64) {
        while (self.deferred.first()).is_some_and(|(due_ms, _)| *due_ms <= unix_ms)
            && let Some((_, key)) = self.deferred.pop_first()
        {
            self.insert(key);
        }
    }

    /// Records that a pass starts at the first element of a collection.
    pub(super) fn begin_pass(&mut self, key: &Bytes) {
        self.covered = Some(key.clone());
    }

    /// Removes a collection whose last element was checked, unless it needs another pass.
    pub(super) fn end_pass(&mut self, key: &Bytes) {
        if self.covered.take().as_ref() == Some(key) {
            self.remove(key);
        }
    }

    /// Returns the collections that are due.
    pub(super) fn due(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.iter()
    }

    /// Returns the collections that are due, and then the deferred ones.
    pub(super) fn all(&self) -> impl Iterator<Item = &Bytes> {
        self.due().chain(self.deferred.iter().map(|(_, key)| key))
    }

    /// Returns the number of [all](PurgeQueue::all) collections.
    pub(super) fn len(&self) -> usize {
        self.keys.len() + self.deferred.len()
    }
}

impl Extend<Bytes> for PurgeQueue {
    fn extend<I: IntoIterator<Item = Bytes>>(&mut self, keys: I) {
        keys.into_iter().for_each(|key| self.insert(key));
    }
}
