//! Tracks the blob files that sled's pages refer to.
//!
//! sled does not expose its page table. This module rebuilds the blob references in it as sled's
//! recovery does: it starts with the snapshot that sled writes when it opens, and replays the log.
//! A segment that sled has freed meanwhile is skipped, because later records replace all of its own.
//!
//! **Invariant:** once the replay has reached a log position, a recovery to that or any later position
//! needs no other blob from before it. A replay that stops early proves nothing.

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::path::Path;

use sled::{DiskPtr, LogKind, Lsn, PageId, Serialize};

use super::database::convert;
use crate::error::{Error, in_file};

/// A blob's file name: the log position of the record that created it.
pub(super) type BlobId = Lsn;

/// The size of the length and checksum at the end of a snapshot.
const SNAPSHOT_TRAILER_BYTES: usize = 12;

/// The blobs of each page, as of a position in the log.
#[derive(Default)]
pub(super) struct BlobReferences {
    /// Only the pages that have blobs.
    pages: HashMap<PageId, Vec<BlobId>>,
    /// The position of the first record that has not been replayed.
    next_lsn: Lsn,
}

impl BlobReferences {
    /// Reads the snapshot of a database that has just been opened. sled has then written or verified
    /// that file. A new database has none.
    pub(super) fn load(handle: &sled::Db, dir: &Path) -> Result<BlobReferences, Error> {
        let snapshots = handle.context.get_snapshot_files().map_err(in_file(dir))?;
        let Some(path) = snapshots.into_iter().max() else {
            return Ok(BlobReferences::default());
        };
        let mut snapshot = fs::read(&path).map_err(in_file(&path))?;
        snapshot.truncate(snapshot.len().saturating_sub(SNAPSHOT_TRAILER_BYTES));
        BlobReferences::decode(&snapshot, segment_bytes(handle)).map_err(|error| convert(&error))
    }

    /// Decodes sled's `Snapshot`.
    fn decode(mut snapshot: &[u8], segment_bytes: Lsn) -> sled::Result<BlobReferences> {
        let input = &mut snapshot;
        let stable_lsn = Option::<Lsn>::deserialize(input)?.unwrap_or(0);
        let active_segment = Option::<sled::LogOffset>::deserialize(input)?;
        let mut references = BlobReferences {
            pages: HashMap::new(),
            next_lsn: match active_segment {
                Some(_) => stable_lsn,
                None => (stable_lsn + segment_bytes - 1) / segment_bytes * segment_bytes,
            },
        };
        let mut page_id = 0;
        while !input.is_empty() {
            let record_count = u8::deserialize(input)?;
            if record_count == 0 {
                // The page is free.
                <(Lsn, DiskPtr)>::deserialize(input)?;
            }
            for _ in 0..record_count {
                let (_lsn, pointer, _bytes) = <(Lsn, DiskPtr, u64)>::deserialize(input)?;
                references.add(page_id, pointer);
            }
            page_id += 1;
        }
        Ok(references)
    }

    fn add(&mut self, page_id: PageId, pointer: DiskPtr) {
        if let DiskPtr::Blob(_, blob_id) = pointer {
            self.pages.entry(page_id).or_default().push(blob_id);
        }
    }

    /// Skips the log up to and including `last_lsn`, where no blob file existed. Returns `false` and
    /// does nothing if a page has blobs.
    pub(super) fn skip_to(&mut self, last_lsn: Lsn) -> bool {
        if self.pages.is_empty() {
            self.next_lsn = self.next_lsn.max(last_lsn + 1);
        }
        self.pages.is_empty()
    }

    /// Replays the records that sled has written to its data file. Returns the position after them,
    /// or `None` if the replay stopped early, as it does if sled reuses a segment meanwhile. The next
    /// call then continues from there.
    pub(super) fn replay(&mut self, handle: &sled::Db) -> Option<Lsn> {
        let mut records = handle.context.pagecache.log.iter_from(self.next_lsn);
        let last_lsn = records.max_lsn?;
        if self.next_lsn > last_lsn {
            return Some(self.next_lsn);
        }
        // The iterator starts at the beginning of a segment, and reads the blob of each record. Let it
        // load that segment without returning a record, and then move it past the replayed ones.
        records.max_lsn = Some(self.next_lsn - self.next_lsn % segment_bytes(handle));
        records.next();
        records.cur_lsn = records.cur_lsn.map(|lsn| lsn.max(self.next_lsn));
        records.max_lsn = Some(last_lsn);
        for (kind, page_id, lsn, pointer, _bytes) in &mut records {
            if lsn < self.next_lsn {
                continue;
            }
            if matches!(kind, LogKind::Replace | LogKind::Free) {
                self.pages.remove(&page_id);
            }
            self.add(page_id, pointer);
        }
        self.next_lsn = self.next_lsn.max(records.cur_lsn?);
        (self.next_lsn > last_lsn).then_some(self.next_lsn)
    }

    /// Returns the blobs of all pages.
    pub(super) fn blob_ids(&self) -> BTreeSet<BlobId> {
        self.pages.values().flatten().copied().collect()
    }
}

fn segment_bytes(handle: &sled::Db) -> Lsn {
    handle.context.segment_size as Lsn
}
