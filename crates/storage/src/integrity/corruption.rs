//! The record of a store's corruption, which all of its layers share.
//!
//! A layer that removes damaged data does so within a [`Removal`]:
//!
//! ```text
//! record the loss -> sync the loss file -> remove the data -> purge the entry cache -> release
//! ```
//!
//! **Invariant:** a loss is durable before its data is removed, and its range stays unreadable until
//! the removal has ended, however early the owners acknowledge it.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::error::Error;
use crate::integrity::loss::{LossExtent, Losses};
use crate::integrity::loss_file;
use crate::key_encoding::store_range;

/// The log target under which these messages were released. Log filters refer to it.
const LOG_TARGET: &str = "rkv_storage::checked";

/// Maximum number of corrupt keys to remember. Further ones are counted but not reported.
const MAX_KNOWN_KEYS: usize = 4_096;

/// Maximum number of ranges that one removal records. More are merged into one.
const MAX_REMOVAL_RANGES: usize = 64;

/// With more unresolved losses than this, the whole store counts as lost.
const MAX_LOSSES: usize = 1_024;

const WARN_EVERY: Duration = Duration::from_secs(10);

/// A record of the corruption encountered. It is kept when the engine is reopened.
#[derive(Default)]
pub struct CorruptionLog {
    /// The storage directory. Without one, no loss can be made durable, so no damage is removed.
    dir: Option<PathBuf>,
    losses: Arc<Losses>,
    /// The value of [`Losses::changes`] that the loss file reflects. Held while that is written.
    persisted: Mutex<u64>,
    /// Number of removals that have ended.
    removals: AtomicU64,
    /// See [`CorruptionLog::lose_engine`].
    is_engine_lost: AtomicBool,
    /// The fault because of which the store accepts no more writes.
    write_rejection: OnceLock<String>,
    /// The last thread that has searched a failed engine for corruption.
    pub(crate) search: Mutex<Option<std::thread::JoinHandle<()>>>,
    count: AtomicU64,
    warned: Mutex<Option<Instant>>,
    keys: Mutex<CorruptKeys>,
}

/// The keys of corrupt values.
#[derive(Default)]
struct CorruptKeys {
    all: BTreeSet<Bytes>,
    /// Keys that have not been reported yet.
    unreported: Vec<Bytes>,
}

/// Permission to remove damaged data. Drop it once reads can no longer return that data.
pub(crate) struct Removal<'a>(&'a CorruptionLog);

impl Drop for Removal<'_> {
    fn drop(&mut self) {
        self.0.removals.fetch_add(1, Ordering::SeqCst);
        self.0.losses.end_removal();
    }
}

impl CorruptionLog {
    /// Returns the record of the store in `dir`, with the losses that its loss file lists.
    pub(crate) fn open(dir: &Path) -> Result<Arc<CorruptionLog>, Error> {
        let losses = Arc::new(Losses::default());
        for (extent, cause) in loss_file::read(dir)? {
            losses.record(
                extent,
                cause.trim_start_matches(loss_file::DEFERRED).to_owned(),
            );
        }
        Ok(Arc::new(CorruptionLog {
            dir: Some(dir.to_owned()),
            persisted: Mutex::new(losses.changes()),
            losses,
            ..CorruptionLog::default()
        }))
    }

    pub(crate) fn dir(&self) -> Option<&Path> {
        self.dir.as_deref()
    }

    pub(crate) fn losses(&self) -> &Arc<Losses> {
        &self.losses
    }

    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns a number that changes after entries were removed from beneath the entry cache.
    pub(crate) fn removals(&self) -> u64 {
        self.removals.load(Ordering::SeqCst)
    }

    /// Counts an encounter with corruption, and logs it at a limited rate.
    pub(crate) fn report(&self, cause: &str) {
        let count = self.count.fetch_add(1, Ordering::Relaxed) + 1;
        let mut warned = self.warned.lock();
        if warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            *warned = Some(Instant::now());
            tracing::warn!(target: LOG_TARGET, count, "stored data is corrupt: {cause}");
        }
    }

    /// Remembers `key` for [`CorruptionLog::take_keys`].
    pub(crate) fn remember_key(&self, key: &[u8]) {
        let keys = &mut *self.keys.lock();
        if keys.all.len() < MAX_KNOWN_KEYS && !keys.all.contains(key) {
            let key = Bytes::copy_from_slice(key);
            keys.all.insert(key.clone());
            keys.unreported.push(key);
        }
    }

    pub(crate) fn take_keys(&self) -> Vec<Bytes> {
        std::mem::take(&mut self.keys.lock().unreported)
    }

    /// Records that the store cannot be repaired in place.
    pub(crate) fn lose_store(&self, cause: &str) {
        let before = self.losses.changes();
        self.losses.record(LossExtent::Store, cause.to_owned());
        if self.losses.changes() != before {
            tracing::error!("the store is corrupt and cannot be repaired in place: {cause}");
        }
    }

    /// Records that the engine has failed to reopen. It must never be used again, because the attempt
    /// may have destroyed the evidence of lost writes.
    pub(crate) fn lose_engine(&self, cause: &str) {
        self.is_engine_lost.store(true, Ordering::SeqCst);
        self.lose_store(cause);
        // The file may have an earlier, deferred loss.
        *self.persisted.lock() = u64::MAX;
    }

    /// Makes the store reject all further writes, so that it stays readable although the fault
    /// `cause` has stopped its compactions.
    pub(crate) fn reject_writes(&self, cause: &str) {
        let _ = self.write_rejection.set(cause.to_owned());
    }

    /// Fails if a loss or [`CorruptionLog::reject_writes`] forbids new writes. Takes no lock.
    pub(crate) fn check_write(&self) -> Result<(), Error> {
        match self.write_rejection.get() {
            Some(cause) => Err(Error::Corrupt(cause.clone())),
            None => self.losses.check_write(),
        }
    }

    /// Returns whether a loss of these ranges of engine keys is a loss of the whole store.
    pub(crate) fn is_fatal(&self, ranges: &[Range<Bytes>]) -> bool {
        !ranges.is_empty()
            && (extents(&self.losses, ranges).contains(&LossExtent::Store)
                || self.losses.unresolved().len() >= MAX_LOSSES)
    }

    /// Durably records the loss of `ranges` of engine keys, which must be sorted. Returns `None` if
    /// that is a loss of the whole store, whose files must then be left alone.
    pub(crate) fn begin_removal(
        &self,
        ranges: &[Range<Bytes>],
        cause: &str,
    ) -> Result<Option<Removal<'_>>, Error> {
        let extents = extents(&self.losses, ranges);
        if extents.contains(&LossExtent::Store) || self.is_fatal(ranges) {
            self.lose_store(cause);
            return Ok(None);
        }
        self.losses.begin_removal();
        let removal = Removal(self);
        for extent in extents {
            self.losses.record(extent, cause.to_owned());
        }
        self.persist()?;
        Ok(Some(removal))
    }

    /// Makes the loss file list exactly the unresolved losses.
    pub(crate) fn persist(&self) -> Result<(), Error> {
        let mut persisted = self.persisted.lock();
        let changes = self.losses.changes();
        if let Some(dir) = self.dir().filter(|_| changes != *persisted) {
            let losses = self.losses.unresolved().into_iter();
            let is_deferred =
                self.losses.defers_replacement() && !self.is_engine_lost.load(Ordering::SeqCst);
            let records = Vec::from_iter(losses.map(|loss| match loss.extent {
                LossExtent::Store if is_deferred => {
                    (loss.extent, [loss_file::DEFERRED, &loss.cause].concat())
                }
                extent => (extent, loss.cause),
            }));
            loss_file::write(dir, &records)?;
            *persisted = changes;
        }
        Ok(())
    }
}

/// Returns the extents of a loss of the sorted `ranges` of engine keys.
fn extents(losses: &Losses, ranges: &[Range<Bytes>]) -> Vec<LossExtent> {
    // The engines keep their own records after all spaces.
    let extent = |range: &Range<Bytes>| match range.end[..] > [0xff][..] {
        true => LossExtent::Store,
        false => losses.extent_of(store_range(range)),
    };
    match ranges {
        [first, .., last] if ranges.len() > MAX_REMOVAL_RANGES => {
            vec![extent(&(first.start.clone()..last.end.clone()))]
        }
        _ => ranges.iter().map(extent).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::integrity::loss::Owner;

    #[test]
    fn range_stays_fenced_and_recorded_until_its_removal_ends() {
        let dir = tempfile::tempdir().unwrap();
        let log = CorruptionLog::open(dir.path()).unwrap();
        let range = Bytes::from_static(&[1, 1, 5])..Bytes::from_static(&[1, 1, 7]);
        let removal = log.begin_removal(&[range], "table 4").unwrap().unwrap();
        let id = log.losses.unresolved()[0].id;
        log.losses.acknowledge(Owner::Vnodes, id);
        log.losses.acknowledge(Owner::Groups, id);
        log.persist().unwrap();
        let reopened = CorruptionLog::open(dir.path()).unwrap();
        for log in [&log, &reopened] {
            assert!(log.losses.check_key(&[1, 1, 6]).is_err());
        }
        drop(removal);
        log.persist().unwrap();
        assert!(log.losses.is_empty() && loss_file::read(dir.path()).unwrap().is_empty());
    }
}
