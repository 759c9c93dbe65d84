//! The compaction filter. It drops discarded entries, reports progress, and aborts on shutdown and
//! before the disk is full.

use std::io;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use lsm_tree::compaction::filter::Context;
use lsm_tree::compaction::{CompactionFilter, Factory, ItemAccessor, Verdict};
use parking_lot::Mutex;

use super::TABLES;
use super::writeback::Writeback;
use crate::backend::discard::Discard;
use crate::disk::headroom::Headroom;

/// Number of entries between progress reports and checks for an abort.
const REPORT_EVERY: u64 = 256;

/// State shared by the filters of all compactions of a tree.
pub(super) struct Filters {
    /// The tree's directory.
    dir: PathBuf,
    /// The entries that compactions drop if they start now.
    pub(super) discard: Mutex<Option<Arc<Discard>>>,
    /// A counter that advances while any compaction makes progress.
    pub(super) progress: AtomicU64,
    /// A key that a compaction has recently reached.
    pub(super) position: Mutex<Option<lsm_tree::UserKey>>,
    /// Aborts the running compactions, because a repair waits for them.
    pub(super) is_interrupted: AtomicBool,
    /// The number of compactions that have passed all their entries through the filter.
    finished: AtomicU64,
    is_closing: AtomicBool,
}

impl Filters {
    pub(super) fn new(dir: PathBuf) -> Filters {
        Filters {
            dir,
            discard: Mutex::new(None),
            progress: AtomicU64::new(0),
            position: Mutex::new(None),
            is_interrupted: AtomicBool::new(false),
            finished: AtomicU64::new(0),
            is_closing: AtomicBool::new(false),
        }
    }

    pub(super) fn factory(self: &Arc<Filters>) -> Arc<dyn Factory> {
        Arc::new(FilterFactory(AssertUnwindSafe(Arc::clone(self))))
    }

    /// Aborts all running and future compactions.
    pub(super) fn close(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Relaxed)
    }

    pub(super) fn finished(&self) -> u64 {
        self.finished.load(Ordering::Relaxed)
    }

    /// Returns whether `error` means that a compaction ran out of space before it could have
    /// written a manifest. `finished` is [`Filters::finished`] from before its start.
    pub(super) fn is_out_of_room(&self, error: &lsm_tree::Error, finished: u64) -> bool {
        let lsm_tree::Error::Io(io) = error else {
            return false;
        };
        let is_from_filter = io.raw_os_error().is_none();
        io.kind() == io::ErrorKind::StorageFull && (is_from_filter || self.finished() == finished)
    }
}

/// Returns whether a compaction ended with `error` because its filter aborted it.
pub(super) fn is_abort(error: &lsm_tree::Error) -> bool {
    matches!(error, lsm_tree::Error::Io(io) if io.kind() == io::ErrorKind::ConnectionAborted)
}

struct FilterFactory(AssertUnwindSafe<Arc<Filters>>);

impl Factory for FilterFactory {
    fn name(&self) -> &str {
        "discard"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        Box::new(Filter {
            shared: Arc::clone(&self.0),
            discard: self.0.discard.lock().clone(),
            floor: Headroom::of(&self.0.dir, || 0).floor(),
            seen: 0,
            writeback: Writeback::new(self.0.dir.join(TABLES)),
        })
    }
}

struct Filter {
    shared: Arc<Filters>,
    discard: Option<Arc<Discard>>,
    /// The free space at which the compaction aborts.
    floor: u64,
    seen: u64,
    writeback: Writeback,
}

impl CompactionFilter for Filter {
    fn filter_item(&mut self, item: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        let discard = self.discard.as_deref();
        if self.seen.is_multiple_of(REPORT_EVERY) {
            self.shared.progress.fetch_add(1, Ordering::Relaxed);
            *self.shared.position.lock() = Some(item.key().clone());
            let is_cancelled = discard.is_some_and(|discard| discard.check().is_err())
                || self.shared.is_interrupted.load(Ordering::Relaxed);
            if is_cancelled || self.shared.is_closing() {
                return Err(io::Error::from(io::ErrorKind::ConnectionAborted).into());
            }
            if Headroom::of(&self.shared.dir, || 0).free < self.floor {
                return Err(io::Error::from(io::ErrorKind::StorageFull).into());
            }
        }
        self.seen += 1;
        // An older version may reappear from a lower level, but it is discarded too.
        if discard.is_some_and(|discard| discard.set.contains(item.key())) {
            return Ok(Verdict::Destroy);
        }
        let value_bytes = match item.is_indirection() {
            true => 0,
            false => item.value()?.len(),
        };
        self.writeback.advance(item.key().len() + value_bytes)?;
        Ok(Verdict::Keep)
    }

    /// Runs after the compaction has created its files and before a manifest refers to them.
    fn finish(mut self: Box<Self>) {
        self.shared.finished.fetch_add(1, Ordering::Relaxed);
        // lsm-tree would sync the last table under the lock that reads need.
        let synced = self.writeback.sync_newest();
        // This method cannot return an error. The panic fails the tree before the manifest changes.
        synced.expect("a compaction's files can be synced");
    }
}
