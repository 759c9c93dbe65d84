//! The scrub of a tree: it reads every byte of every file from the disk, and compares each file with
//! its checksum in the manifest.
//!
//! A pass verifies the manifest, then the tables and then the blob files, each in the order of
//! their numbers. It leaves out the files that are created after its start, so it ends under any
//! write load. Those have just been written, from memory or from verified blocks.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes};
use lsm_tree::AbstractTree as _;
use parking_lot::Mutex;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use super::files::{FileId, Source, TreeFile};
use super::repair::Repairer;
use super::tree::Tree;
use crate::error::Error;
use crate::integrity::scrub::ScrubStep;

/// The position of a pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Cursor {
    /// The pass continues with this file, or with the next one if it no longer exists.
    file: FileId,
    offset: u64,
    /// The numbers of the first table and blob file that the pass leaves out.
    table_limit: u64,
    blob_limit: u64,
}

impl Cursor {
    fn encode(self) -> Bytes {
        let (mut bytes, number) = match self.file {
            FileId::Table(number) => (vec![b't'], number),
            FileId::Blob(number) => (vec![b'b'], number),
        };
        for field in [number, self.offset, self.table_limit, self.blob_limit] {
            bytes.put_u64(field);
        }
        bytes.into()
    }

    fn decode(mut bytes: &[u8]) -> Option<Cursor> {
        let kind = match bytes.try_get_u8().ok()? {
            b't' => FileId::Table,
            b'b' => FileId::Blob,
            _ => return None,
        };
        let mut field = || bytes.try_get_u64().ok();
        Some(Cursor {
            file: kind(field()?),
            offset: field()?,
            table_limit: field()?,
            blob_limit: field()?,
        })
    }

    fn is_ahead(self, id: FileId) -> bool {
        id >= self.file
            && match id {
                FileId::Table(number) => number < self.table_limit,
                FileId::Blob(number) => number < self.blob_limit,
            }
    }
}

/// The hash of a file up to a cursor. Without it, as after a restart, the file is read again.
struct PartialHash(Cursor, Xxh3);

/// Searches a tree for damage.
pub(super) struct Scrubber {
    tree: Arc<Tree>,
    repairer: Arc<Repairer>,
    scrubbed: Mutex<Option<PartialHash>>,
}

impl Scrubber {
    pub(super) fn new(repairer: Arc<Repairer>) -> Scrubber {
        Scrubber {
            tree: repairer.tree.clone(),
            repairer,
            scrubbed: Mutex::new(None),
        }
    }

    pub(super) fn scrub(&self, cursor: &[u8], max_bytes: u64) -> Result<ScrubStep, Error> {
        let failed = |error| format!("failed to scrub {}: {error}", self.tree.dir.display());
        let step = self.scrub_step(Cursor::decode(cursor), max_bytes);
        step.map_err(|error| Error::Broken(failed(error)))
    }

    fn scrub_step(&self, cursor: Option<Cursor>, max_bytes: u64) -> io::Result<ScrubStep> {
        let mut step = ScrubStep::default();
        if cursor.is_none() {
            self.scrub_manifest(&mut step)?;
        }
        let version = self.tree.current_version();
        let last_blob = version.blob_files.list_ids().max();
        let mut cursor = cursor.unwrap_or(Cursor {
            file: FileId::Table(0),
            offset: 0,
            table_limit: self.tree.next_table_id(),
            blob_limit: last_blob.map_or(0, |number| number + 1),
        });
        let mut files = self.tree.files();
        files.retain(|file| cursor.is_ahead(file.id()));
        files.sort_unstable_by_key(|file| std::cmp::Reverse(file.id()));
        while let Some(file) = files.last() {
            if cursor.file != file.id() {
                (cursor.file, cursor.offset) = (file.id(), 0);
            }
            let budget = max_bytes.saturating_sub(step.read_bytes).max(1);
            if !self.scrub_file(file, &mut cursor, budget, &mut step)? {
                step.next = Some(cursor.encode());
                break;
            }
            files.pop();
        }
        let mean_blob_bytes =
            version.blob_files.on_disk_size() / version.blob_files.len().max(1) as u64;
        let sizes = files.iter().map(|file| match file {
            TreeFile::Table(table) => table.metadata.file_size,
            TreeFile::Blob(_) => mean_blob_bytes,
        });
        step.remaining_bytes = sizes.sum::<u64>().saturating_sub(cursor.offset);
        Ok(step)
    }

    /// Reads up to `budget` bytes of `file`, and advances `cursor`. Returns whether it is finished.
    fn scrub_file(
        &self,
        file: &TreeFile,
        cursor: &mut Cursor,
        budget: u64,
        step: &mut ScrubStep,
    ) -> io::Result<bool> {
        let source = Source::open(file.path())?;
        let (start, mut hasher) = match self.scrubbed.lock().take() {
            Some(PartialHash(at, hasher)) if at == *cursor => (at.offset.min(source.len), hasher),
            _ => {
                source.evict(0, source.len);
                (0, Xxh3::new())
            }
        };
        let end = source.len.min(start.saturating_add(budget));
        let is_readable = source.hash(start, end, &mut hasher)?;
        source.evict(start, end);
        step.read_bytes += end - start;
        cursor.offset = end;
        if is_readable && end < source.len {
            *self.scrubbed.lock() = Some(PartialHash(*cursor, hasher));
            return Ok(false);
        }
        if (!is_readable || hasher.digest128() != file.checksum())
            && let Some(cause) = self.repairer.verify(file)?
        {
            self.tree.suspects.report(Some(file.id()), &cause);
            step.corrupt.push(cause);
        }
        Ok(true)
    }

    /// Verifies the manifest and the file `current`, and writes new ones if either is damaged.
    fn scrub_manifest(&self, step: &mut ScrubStep) -> io::Result<()> {
        // The repair of a table changes the version under this lock before it has a manifest.
        let _writing = self.repairer.writer.lock();
        let number = self.tree.current_version().id();
        let paths =
            [format!("v{number}"), "current".to_owned()].map(|name| self.tree.dir.join(name));
        let read = |path| -> io::Result<Vec<u8>> {
            let source = Source::open(path)?;
            source.evict(0, source.len);
            Ok(source.read(0, source.len as usize)?.unwrap_or_default())
        };
        let (manifest, current) = (read(&paths[0])?, read(&paths[1])?);
        step.read_bytes += (manifest.len() + current.len()) as u64;
        let checksum = xxh3_128(&manifest).to_le_bytes();
        let expected = [&number.to_le_bytes()[..], &checksum, &[0]].concat();
        // A compaction may have just replaced both files.
        if current == expected || self.tree.current_version().id() != number {
            return Ok(());
        }
        self.tree.check().map_err(io::Error::other)?;
        let [manifest, current] = paths.each_ref().map(|path| path.display());
        let cause = format!("{manifest} or {current} is corrupt or missing");
        self.tree.suspects.report(None, &cause);
        match self.tree.rewrite_manifest() {
            Ok(()) => tracing::error!("{cause}; rewrote both from memory"),
            Err(_) => self.tree.suspects.lose_store(&cause),
        }
        step.corrupt.push(cause);
        Ok(())
    }
}
