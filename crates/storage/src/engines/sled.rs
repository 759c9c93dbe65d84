//! The sled backend: one database with one tree.
//!
//! sled buffers writes in the process until it flushes. On Linux its flush is not an fsync: it
//! waits for page writeback, but not for the drive's cache or the file's size. sled also never
//! syncs the blob files of values larger than a segment. [`Backend::push`] therefore flushes, and
//! [`Backend::sync`] flushes and then syncs these files itself.
//!
//! - `database`: opens sled, and keeps its files consistent when a write fails.
//! - `halt`: stops sled after such a failure.
//! - `blob_gc`: deletes the blob files that sled no longer needs.
//! - `blob_references`: tracks those that it does need.
//! - `sync_count`: detects synced writes that sled has dropped.

mod blob_gc;
mod blob_references;
mod database;
mod halt;
mod sync_count;

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::backend::forward::forward;
use crate::backend::page::Page;
use crate::backend::{Backend, Batch, Op, Scan, Stats, take_page};
use crate::disk::files::sync_dir;
use crate::engines::preimage::{Live, Preimages};
use crate::error::Error;
use crate::memory_limits::CACHE_BYTES;

use blob_gc::BlobGc;
use database::Database;
use sync_count::SyncCount;

/// Values up to this size are copied out of sled's pages. Larger ones are shared.
const MAX_COPIED_BYTES: usize = 4096;

/// The sled engine, without rkv's checksums.
pub struct Sled {
    entries: Arc<Preimages<Tree>>,
    dir: PathBuf,
    synced_blobs: Mutex<BTreeSet<OsString>>,
    blob_gc: BlobGc,
    sync_count: SyncCount,
    /// The error of the first failed sync. That may leave a hole in the log, at which recovery
    /// stops, so no later sync may report success.
    sync_failure: Mutex<Option<Error>>,
}

/// The tree of entries. Scans share it, and may keep the database open.
struct Tree {
    /// Must be dropped before the database.
    tree: sled::Tree,
    database: Database,
}

impl Sled {
    /// Opens or creates the database in `dir`.
    pub fn open(dir: &Path) -> Result<Sled, Error> {
        Sled::with_cache(dir, CACHE_BYTES)
    }

    /// Like [`Sled::open`], with a page cache of `cache_bytes`.
    pub(crate) fn with_cache(dir: &Path, cache_bytes: u64) -> Result<Sled, Error> {
        let database = Database::open(dir, cache_bytes)?;
        let blob_gc = BlobGc::new(&database, dir)?;
        let sync_count = SyncCount::open(&database, dir)?;
        let tree = database.run(|handle| handle.open_tree("entries"))?;
        let sled = Sled {
            entries: Arc::new(Preimages::new(Tree { tree, database })),
            blob_gc,
            sync_count,
            dir: dir.to_owned(),
            synced_blobs: Mutex::default(),
            sync_failure: Mutex::default(),
        };
        // Make the unsynced writes of a killed process durable.
        sled.sync()?;
        sync_files(dir).map_err(|e| Error::from_io(&e))?;
        Ok(sled)
    }

    fn database(&self) -> &Database {
        &self.entries.live.database
    }

    /// Fails if sled dropped synced writes when it opened the database.
    pub(crate) fn check_complete(&self) -> Result<(), Error> {
        match self.sync_count.is_behind() {
            true => Err(Error::Corrupt(format!(
                "{} is corrupt or truncated, and sled has dropped synced writes from it",
                self.dir.join("db").display()
            ))),
            false => Ok(()),
        }
    }

    fn collect_blobs(&self) -> Result<(), Error> {
        // The blobs of dropped writes are unreferenced, but belong to the evidence of the damage.
        if self.sync_count.is_behind() {
            return Ok(());
        }
        (self.blob_gc).collect_if_due(self.database(), || self.sync_writes())
    }

    fn sync_writes(&self) -> Result<(), Error> {
        let mut failure = self.sync_failure.lock();
        if let Some(error) = &*failure {
            return Err(error.clone());
        }
        let database = self.database();
        let log_file = database.log_file();
        let synced = self.sync_count.record(database, || {
            database.flush()?;
            let synced = self.sync_blobs().and_then(|()| log_file.sync_data());
            synced.map_err(|error| {
                Error::Broken(format!("failed to sync {}: {error}", self.dir.display()))
            })
        });
        if let Err(error) = &synced {
            if let Error::Broken(_) = error {
                database.fail(error);
            }
            evict(log_file);
            *failure = Some(error.clone());
        }
        synced
    }

    fn sync_blobs(&self) -> std::io::Result<()> {
        let dir = self.dir.join("blobs");
        let mut present = BTreeSet::new();
        for blob in std::fs::read_dir(&dir)? {
            present.insert(blob?.file_name());
        }
        let mut synced = self.synced_blobs.lock();
        let mut new = present.difference(&synced).peekable();
        let any = new.peek().is_some();
        for name in new {
            match File::open(dir.join(name)) {
                Ok(blob) => blob.sync_data().inspect_err(|_| evict(&blob))?,
                // sled deletes a blob when its value is removed.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        if any {
            sync_dir(&dir)?;
        }
        *synced = present;
        Ok(())
    }
}

/// Syncs `dir` and its files, because sled syncs neither its `conf` file nor the directory.
fn sync_files(dir: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(dir)? {
        File::open(entry?.path())?.sync_all()?;
    }
    sync_dir(dir)
}

/// Drops `file` from the page cache after a failed sync. The cache still has the lost writes, and
/// would serve them to the next open.
fn evict(file: &File) {
    let bytes = file.metadata().map_or(0, |metadata| metadata.len());
    crate::disk::page_cache::evict(file, 0..bytes);
}

fn bytes_of(value: sled::IVec) -> Bytes {
    if value.len() <= MAX_COPIED_BYTES {
        Bytes::copy_from_slice(&value)
    } else {
        Bytes::from_owner(value)
    }
}

/// Iterates over a range of the tree. A batch may run between two entries.
struct Range<'a> {
    database: &'a Database,
    entries: sled::Iter,
}

impl Iterator for Range<'_> {
    type Item = Result<(sled::IVec, sled::IVec), Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let entry = self.database.run(|_| self.entries.next().transpose());
        entry.transpose()
    }
}

impl DoubleEndedIterator for Range<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let entry = self.database.run(|_| self.entries.next_back().transpose());
        entry.transpose()
    }
}

impl Tree {
    fn range(
        &self,
        start: &[u8],
        end: &[u8],
    ) -> impl DoubleEndedIterator<Item = Result<(Bytes, Bytes), Error>> + use<'_> {
        let range = Range {
            database: &self.database,
            entries: self.tree.range(start..end),
        };
        range.map(|entry| {
            let (key, value) = entry?;
            Ok((Bytes::copy_from_slice(&key), bytes_of(value)))
        })
    }
}

impl Live for Tree {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let value = self.database.run(|_| self.tree.get(key))?;
        Ok(value.map(bytes_of))
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        let mut changes = sled::Batch::default();
        for op in &batch.ops {
            match op {
                Op::Put(key, value) => changes.insert(&key[..], &value[..]),
                Op::Delete(key) => changes.remove(&key[..]),
            }
        }
        self.database.apply(&self.tree, changes, batch.ops.len())
    }

    fn page(&self, start: &[u8], end: &[u8], entries: usize, bytes: usize) -> Result<Page, Error> {
        if start >= end {
            return Ok(Vec::new());
        }
        take_page(self.range(start, end), entries, bytes)
    }
}

impl Backend for Sled {
    forward!([entries.live] get, page);
    forward!([entries] scan);

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        self.blob_gc.record_write(batch.bytes());
        self.entries.apply(batch)
    }

    fn push(&self) -> Result<(), Error> {
        self.database().flush()?;
        self.collect_blobs()
    }

    fn sync(&self) -> Result<(), Error> {
        self.sync_writes()?;
        self.collect_blobs()
    }

    /// Frees the blobs of the last writes before the store became idle.
    fn tidy(&self, _: u64, _: &dyn Fn() -> Result<(), Error>) -> Result<(), Error> {
        self.collect_blobs()
    }

    fn page_back(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        bytes: usize,
    ) -> Result<Page, Error> {
        if start >= end {
            return Ok(Vec::new());
        }
        take_page(self.entries.live.range(start, end).rev(), entries, bytes)
    }

    fn stats(&self) -> Stats {
        Stats {
            bytes: self.database().handle().size_on_disk().unwrap_or(0),
            ..Stats::default()
        }
    }
}

impl Drop for Sled {
    fn drop(&mut self) {
        // A clean shutdown must not lose writes that were applied but not pushed.
        if let Err(error) = self.sync_writes() {
            tracing::error!(
                target: "rkv_storage::sled",
                %error, "failed to sync on close; the last writes may not be on disk"
            );
        }
    }
}
