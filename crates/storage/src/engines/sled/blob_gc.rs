//! Deletes the blob files that sled no longer needs.
//!
//! sled deletes a replaced blob only after it has filled two more log segments, of which a blob takes
//! a few bytes. It never deletes one if it closes before that, or if the blob was the only record of
//! a page that is split or merged.
//!
//! **Invariant:** a blob is deleted only after the records that replace it have been synced.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::blob_references::{BlobId, BlobReferences};
use super::database::Database;
use crate::disk::files::remove_all;
use crate::error::{Error, at};

/// A collection is due after this time, or once [`COLLECT_EVERY_BYTES`] have been written.
const COLLECT_INTERVAL: Duration = Duration::from_secs(1);

const COLLECT_EVERY_BYTES: usize = 8 << 20;

/// The garbage collector for the blob files of one database.
pub(super) struct BlobGc {
    blob_dir: PathBuf,
    /// The size of the batches since the last collection.
    written_bytes: AtomicUsize,
    state: Mutex<State>,
}

struct State {
    references: BlobReferences,
    collected_at: Option<Instant>,
}

impl BlobGc {
    /// Creates the collector for the database in `dir`, which has just been opened.
    pub(super) fn new(database: &Database, dir: &Path) -> Result<BlobGc, Error> {
        let state = State {
            references: BlobReferences::load(database.handle(), dir)?,
            collected_at: None,
        };
        Ok(BlobGc {
            blob_dir: dir.join("blobs"),
            written_bytes: AtomicUsize::new(0),
            state: Mutex::new(state),
        })
    }

    pub(super) fn record_write(&self, bytes: usize) {
        self.written_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Deletes the unreferenced blobs, if a collection is due and none is running. Calls `sync` first
    /// if there are any, and fails only if that does.
    pub(super) fn collect_if_due(
        &self,
        database: &Database,
        sync: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let Some(mut state) = self.state.try_lock() else {
            return Ok(());
        };
        let is_recent = |time: Instant| time.elapsed() < COLLECT_INTERVAL;
        if state.collected_at.is_some_and(is_recent)
            && self.written_bytes.load(Ordering::Relaxed) < COLLECT_EVERY_BYTES
        {
            return Ok(());
        }
        self.written_bytes.store(0, Ordering::Relaxed);
        let garbage = self.find_garbage(database.handle(), &mut state.references);
        if garbage.as_ref().is_ok_and(|garbage| !garbage.is_empty()) {
            sync()?;
        }
        if let Err(error) = garbage.and_then(|garbage| self.delete(&garbage)) {
            tracing::warn!(
                target: "rkv_storage::sled",
                %error, "failed to delete unused blob files; will retry"
            );
        }
        state.collected_at = Some(Instant::now());
        Ok(())
    }

    fn find_garbage(
        &self,
        handle: &sled::Db,
        references: &mut BlobReferences,
    ) -> io::Result<Vec<BlobId>> {
        // Read this before the directory, which then has every blob that is in use at this position.
        let last_lsn = handle.context.pagecache.log.stable_offset();
        let mut blob_ids = self.list().map_err(at(&self.blob_dir))?;
        if blob_ids.is_empty() && references.skip_to(last_lsn) {
            return Ok(Vec::new());
        }
        let Some(end_lsn) = references.replay(handle) else {
            return Ok(Vec::new());
        };
        let referenced = references.blob_ids();
        blob_ids.retain(|blob_id| *blob_id < end_lsn && !referenced.contains(blob_id));
        Ok(blob_ids)
    }

    fn list(&self) -> io::Result<Vec<BlobId>> {
        let mut blob_ids = Vec::new();
        for entry in fs::read_dir(&self.blob_dir)? {
            blob_ids.extend(entry?.file_name().to_string_lossy().parse::<BlobId>());
        }
        Ok(blob_ids)
    }

    fn delete(&self, garbage: &[BlobId]) -> io::Result<()> {
        for blob_id in garbage {
            match remove_all(&self.blob_dir.join(blob_id.to_string())) {
                // sled may delete the same blob concurrently.
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        Ok(())
    }
}
