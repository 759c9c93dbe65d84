//! An open tree: its directory, its sequence numbers and its failure. It starts no thread.

use std::fs::{File, TryLockError};
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lsm_tree::config::{
    BloomConstructionPolicy, CompressionPolicy, FilterPolicy, FilterPolicyEntry, PinningPolicy,
};
use lsm_tree::{
    AbstractTree as _, AnyTree, Cache, CompressionType, Config, DescriptorTable, IterGuardImpl,
    KvSeparationOptions, SeqNo, SequenceNumberCounter,
};
use parking_lot::{Mutex, RwLock};

use super::filter::Filters;
use super::partial_files::Published;
use super::resident_filters::ResidentFilters;
use super::suspects::Suspects;
use super::table_list::CurrentTables;
use super::{BLOB_BYTES, FILTER_BITS_PER_KEY, convert};
use crate::disk::headroom::Headroom;
use crate::error::Error;
use crate::file_budget::FileBudget;

/// An lsm-tree whose reads report corruption, and whose scans never see a part of a batch.
pub(super) struct Tree {
    pub(super) inner: AnyTree,
    pub(super) dir: PathBuf,
    pub(super) next_seqno: SequenceNumberCounter,
    pub(super) visible_seqno: SequenceNumberCounter,
    /// The sequence number of the batch that is being inserted. A scan holds the read lock until it
    /// has pinned its version of the tree.
    inserting: RwLock<Option<SeqNo>>,
    pub(super) current_tables: CurrentTables,
    pub(super) published: Published,
    pub(super) resident_filters: ResidentFilters,
    pub(super) suspects: Suspects,
    /// The error that made the tree reject all further writes.
    failed: Mutex<Option<Error>>,
    /// Declared last, so that the tree closes first.
    _lock: DirLock,
}

impl Deref for Tree {
    type Target = AnyTree;

    fn deref(&self) -> &AnyTree {
        &self.inner
    }
}

/// The lock on a tree's directory.
struct DirLock(File);

impl Drop for DirLock {
    fn drop(&mut self) {
        // Closing is not enough while a process that has just been forked shares the descriptor.
        let _ = self.0.unlock();
    }
}

fn configure(config: Config, cache: Arc<Cache>) -> Config {
    let bloom = |bits| FilterPolicyEntry::Bloom(BloomConstructionPolicy::BitsPerKey(bits));
    let blobs = KvSeparationOptions::default()
        .separation_threshold(BLOB_BYTES)
        // No compaction rewrites blob files: see `blobs`.
        .age_cutoff(0.0);
    let (none, lz4) = (CompressionType::None, CompressionType::Lz4);
    let descriptors = DescriptorTable::new(FileBudget::current().table_files);
    config
        .use_cache(cache)
        .use_descriptor_table(Some(Arc::new(descriptors)))
        .with_kv_separation(Some(blobs))
        // Every compaction compresses. Otherwise its output could exceed its input, and the disk.
        .data_block_compression_policy(CompressionPolicy::new([none, lz4]))
        .filter_policy(FilterPolicy::new([bloom(16.0), bloom(FILTER_BITS_PER_KEY)]))
        // Also on level 0, because a table keeps its pinned blocks when it moves down unchanged.
        .filter_block_partitioning_policy(PinningPolicy::all(true))
        .index_block_partitioning_policy(PinningPolicy::all(true))
        .filter_block_pinning_policy(PinningPolicy::all(false))
        .index_block_pinning_policy(PinningPolicy::all(false))
}

impl Tree {
    /// Locks `dir` and opens its tree, or creates one.
    pub(super) fn open(dir: &Path, cache: Cache, filters: &Arc<Filters>) -> Result<Self, Error> {
        let lock = File::open(dir).map_err(|error| Error::from_io(&error))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::Error(error) => Error::from_io(&error),
            TryLockError::WouldBlock => {
                Error::Broken("fjall: the directory is locked by another process".to_owned())
            }
        })?;
        let (next_seqno, visible_seqno) =
            <(SequenceNumberCounter, SequenceNumberCounter)>::default();
        let config = Config::new(dir, next_seqno.clone(), visible_seqno.clone());
        let tree = configure(config, Arc::new(cache))
            .with_compaction_filter_factory(Some(filters.factory()))
            .open()
            .map_err(convert)?;
        let first_seqno = tree.get_highest_persisted_seqno().unwrap_or(0) + 1;
        next_seqno.fetch_max(first_seqno);
        visible_seqno.fetch_max(first_seqno);
        Ok(Tree {
            current_tables: CurrentTables::new(&tree),
            inner: tree,
            dir: dir.to_owned(),
            next_seqno,
            visible_seqno,
            inserting: RwLock::new(None),
            published: Published::default(),
            resident_filters: ResidentFilters::default(),
            suspects: Suspects::default(),
            failed: Mutex::new(None),
            _lock: DirLock(lock),
        })
    }

    /// Calls `insert` with the sequence number of a new batch, and then shows the batch to scans.
    /// The caller must hold `writing`.
    pub(super) fn insert_batch(&self, insert: impl FnOnce(SeqNo)) {
        let seqno = *self.inserting.write().insert(self.next_seqno.next());
        insert(seqno);
        self.visible_seqno.fetch_max(seqno + 1);
        *self.inserting.write() = None;
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        self.failed.lock().clone().map_or(Ok(()), Err)
    }

    /// Rejects all further writes and returns the error that they will get.
    pub(super) fn fail(&self, error: &Error) -> Error {
        let failure = Error::Broken(error.reason());
        self.failed.lock().get_or_insert(failure).clone()
    }

    /// Fails the tree after a stall of the disk, and returns the error.
    pub(super) fn fail_as_stalled(&self) -> Error {
        let message = "fjall: no table could be written to disk for a minute";
        self.fail(&Error::Broken(message.to_owned()))
    }

    /// Returns a snapshot of `start..end`, which must not be empty.
    pub(super) fn range(
        &self,
        start: &[u8],
        end: &[u8],
    ) -> Box<dyn DoubleEndedIterator<Item = IterGuardImpl> + Send> {
        // A compaction advances the visible sequence number, even past an unfinished batch.
        let inserting = self.inserting.read();
        let seqno = inserting.unwrap_or_else(|| self.visible_seqno.get());
        self.inner.range(start..end, seqno, None)
    }

    /// Returns a sequence number that no scan opened from now on is below.
    pub(super) fn watermark(&self) -> SeqNo {
        let inserting = self.inserting.write();
        inserting.unwrap_or_else(|| self.visible_seqno.get())
    }

    /// Shows the current version of the tree to readers and forgets all others, so that replaced
    /// files can be deleted. The caller must hold `writing`.
    pub(super) fn release_versions(&self) -> lsm_tree::Result<()> {
        self.current_tables.update(&self.inner);
        self.resident_filters.prune(&self.inner);
        let watermark = self.watermark();
        self.inner
            .get_version_history_lock()
            .maintenance(&self.dir, watermark)
    }

    /// Writes a new manifest from memory. The caller must hold `writing`.
    pub(super) fn rewrite_manifest(&self) -> Result<(), Error> {
        let written = self.inner.register_tables(&[], None, None, &[], 0);
        let released = written.and_then(|()| self.release_versions());
        released.map_err(|error| self.fail(&convert(error)))
    }

    pub(super) fn headroom(&self) -> Headroom {
        Headroom::of(&self.dir, || self.inner.disk_space())
    }

    /// Gives up the store's ballast if less than `bytes` are free. Returns whether it did.
    pub(super) fn make_room(&self, bytes: u64) -> bool {
        self.headroom().free < bytes && self.dir.parent().is_some_and(crate::disk::ballast::release)
    }
}
