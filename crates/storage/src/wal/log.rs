//! The WAL segment format, and the rules for which records are valid after a crash.
//!
//! ```text
//! record:    CRC32C (4) | payload length (8) | nonce (8) | operation...
//! operation: key length (4) | data length (4) | key | tag (1) | value
//! ```
//!
//! A value that the segment already contains may be replaced by a reference: the offset (8) and
//! length (4) of each extent. See `shared_values`. Earlier versions would take a reference for a
//! tombstone, so references are written only in a directory that they no longer open. A reference
//! for a row of a change log, which no earlier version has, starts with the row's first bytes (64).
//!
//! Each batch is one record. A segment ends at the first invalid record, which is either a torn
//! write or data from the file's previous use. The files of retired segments are reused because
//! their blocks are already allocated, so a sync writes no file metadata.
//!
//! A torn write was never synced. To tell it from corruption, the first record after a sync carries
//! a mark that states how many bytes of which segment are durable. A segment with fewer valid bytes
//! than that is reported as corrupt, because treating its tail as torn would silently lose
//! acknowledged writes. The file `synced` does the same for the last sync, which no record
//! follows. The intact records of a corrupt segment are still replayed. Its file is kept as
//! `N.NONCE.damaged`, unless it was set aside with the store.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;

use super::files::{self, Name};
use super::shared_values::{MIN_SHARED_VALUE_BYTES, RecentEntries};
use crate::backend::{Batch, Op};
use crate::key_encoding::StoreKey;

/// Size of a record header: checksum of the rest of the record, payload length and nonce.
pub(super) const HEADER_BYTES: usize = 4 + 8 + 8;

pub(super) const NONCE_AT: usize = 4 + 8;

/// Size of an operation's key length and data length.
pub(super) const LENGTHS_BYTES: usize = 4 + 4;

/// Tag of a tombstone.
const DELETED: u8 = 0;

/// Tag of a value, whose bytes follow.
pub(super) const VALUE: u8 = 1;

/// Tag of a [`Mark`], which has an empty key. The segment number and byte count follow.
pub(super) const MARK: u8 = 2;

/// Tag of a reference to an earlier part of the segment.
pub(super) const REFERENCE: u8 = 3;

/// Tag of a value whose first [`HEAD_BYTES`] follow, and then a reference to its remainder.
pub(super) const TAIL_REFERENCE: u8 = 4;

/// More than the headers of a change log's row and of its record.
pub(super) const HEAD_BYTES: usize = 64;

/// Maximum buffer capacity to retain after a large batch.
const MAX_RETAINED_BUFFER_BYTES: usize = 4 << 20;

/// The file system block size and page size on most hosts.
pub(super) const BLOCK_BYTES: u64 = 4096;

/// Records that are about to be written to the file.
pub(super) struct Unwritten {
    file: Arc<File>,
    bytes: Vec<u8>,
    at: u64,
}

impl Unwritten {
    /// Pads a newly started block with zeros, which never form a valid record. Otherwise the kernel
    /// would first read that block of a reused file from disk, and every sync of a growing file
    /// would also write its length.
    pub(super) fn fill_block(&mut self) {
        let end = (self.at + self.bytes.len() as u64).next_multiple_of(BLOCK_BYTES);
        if end > self.at.next_multiple_of(BLOCK_BYTES) {
            self.bytes.resize((end - self.at) as usize, 0);
        }
    }

    /// Writes the records. After a failure the file's contents are unknown and the segment is
    /// unusable.
    pub(super) fn write(&self) -> io::Result<()> {
        self.file.write_all_at(&self.bytes, self.at)
    }
}

/// The length of a segment's prefix that is known to be durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) log: u64,
    pub(super) bytes: u64,
}

/// The segment that is being written.
pub(super) struct Log {
    name: Name,
    file: Arc<File>,
    /// Bytes written, or currently being written, to the file.
    written: u64,
    /// Records that follow the first `written` bytes.
    buffer: Vec<u8>,
    /// The mark to include in the next record.
    mark: Option<Mark>,
    /// Number of the last earlier segment that the engine contains, or will contain by the time
    /// this segment is the oldest; 0 if none.
    pub(super) before: u64,
    /// Maximum size of the log entries that are kept for references; `None` to write none.
    pub(super) max_shared_bytes: Option<usize>,
    recent_entries: RecentEntries,
}

impl Log {
    /// Starts a segment in `dir`. `number` must be higher than any used there before.
    pub(super) fn begin(dir: &Path, number: u64) -> io::Result<Log> {
        let (name, file) = files::create(dir, number)?;
        Ok(Log {
            name,
            file: Arc::new(file),
            written: 0,
            buffer: Vec::new(),
            mark: None,
            before: 0,
            max_shared_bytes: None,
            recent_entries: RecentEntries::default(),
        })
    }

    /// Starts the next segment. This one must be fully synced.
    pub(super) fn next(&self, dir: &Path) -> io::Result<Log> {
        let next = Log::begin(dir, self.name.number + 1)?;
        let (mark, before) = (Some(self.pushed()), self.name.number);
        Ok(Log {
            mark,
            before,
            ..next
        })
    }

    /// Returns a mark for the bytes written so far, which is valid after the next sync.
    pub(super) fn pushed(&self) -> Mark {
        Mark {
            log: self.name.number,
            bytes: self.written,
        }
    }

    /// Records that everything up to `mark` is durable.
    pub(super) fn synced(&mut self, mark: Mark) {
        self.mark = Some(mark);
    }

    pub(super) fn name(&self) -> Name {
        self.name
    }

    /// Returns the total size of the records, including buffered ones.
    pub(super) fn bytes(&self) -> u64 {
        self.written + self.buffer.len() as u64
    }

    /// Returns the memory of the write buffer and of the entries that are kept for references.
    pub(super) fn memory_bytes(&self) -> u64 {
        (self.buffer.capacity() + self.recent_entries.bytes()) as u64
    }

    /// Appends a batch.
    pub(super) fn add(&mut self, batch: &Batch) {
        let begins = self.buffer.len();
        let changes = begins + HEADER_BYTES;
        let lengths = batch.ops.len() * (LENGTHS_BYTES + 1);
        self.buffer.reserve(HEADER_BYTES + lengths + batch.bytes());
        self.buffer.resize(changes, 0);
        if let Some(mark) = self.mark.take() {
            self.buffer.extend_from_slice(&length(0));
            self.buffer.extend_from_slice(&length(1 + 8 + 8));
            self.buffer.push(MARK);
            self.buffer.extend_from_slice(&mark.log.to_le_bytes());
            self.buffer.extend_from_slice(&mark.bytes.to_le_bytes());
        }
        for op in &batch.ops {
            match op {
                Op::Put(key, value) => self.add_put(key, value),
                Op::Delete(key) => self.add_op(key, DELETED, &[]),
            }
        }
        let bytes = (self.buffer.len() - changes) as u64;
        let (sum, rest) = self.buffer[begins..].split_at_mut(4);
        rest[..8].copy_from_slice(&bytes.to_le_bytes());
        rest[8..16].copy_from_slice(&self.name.nonce.to_le_bytes());
        sum.copy_from_slice(&crc32c::crc32c(rest).to_le_bytes());
    }

    fn add_put(&mut self, key: &[u8], value: &Bytes) {
        let is_large = value.len() >= MIN_SHARED_VALUE_BYTES;
        let Some(max_bytes) = self.max_shared_bytes.filter(|_| is_large) else {
            return self.add_op(key, VALUE, value);
        };
        if let Some(extents) = self.recent_entries.extents_of(value) {
            return self.add_reference(key, REFERENCE, &[], &extents);
        }
        let (head, tail) = value.split_at(HEAD_BYTES);
        if StoreKey::is_change_row(key)
            && let Some(extent) = self.recent_entries.extent_of_tail(tail)
        {
            return self.add_reference(key, TAIL_REFERENCE, head, &[extent]);
        }
        self.add_op(key, VALUE, value);
        if StoreKey::is_log(key) {
            let offset = self.bytes() - value.len() as u64;
            self.recent_entries.insert(value, offset, max_bytes);
        }
    }

    fn add_reference(&mut self, key: &[u8], tag: u8, head: &[u8], extents: &[Range<u64>]) {
        let mut data = head.to_vec();
        for Range { start, end } in extents {
            data.extend(start.to_le_bytes());
            data.extend(length((end - start) as usize));
        }
        self.add_op(key, tag, &data);
    }

    fn add_op(&mut self, key: &[u8], tag: u8, data: &[u8]) {
        self.buffer.extend_from_slice(&length(key.len()));
        self.buffer.extend_from_slice(&length(1 + data.len()));
        self.buffer.extend_from_slice(key);
        self.buffer.push(tag);
        self.buffer.extend_from_slice(data);
    }

    /// Writes all buffered records to the file. After a failure the segment is unusable.
    pub(super) fn push(&mut self) -> io::Result<()> {
        if let Some(unwritten) = self.take_unwritten() {
            unwritten.write()?;
            self.recycle(unwritten);
        }
        Ok(())
    }

    /// Takes the buffered records, so that they can be written without holding the segment's lock.
    /// Returns `None` if there are none.
    pub(super) fn take_unwritten(&mut self) -> Option<Unwritten> {
        if self.buffer.is_empty() {
            return None;
        }
        let unwritten = Unwritten {
            file: Arc::clone(&self.file),
            bytes: std::mem::take(&mut self.buffer),
            at: self.written,
        };
        self.written += unwritten.bytes.len() as u64;
        Some(unwritten)
    }

    /// Reuses the buffer of records that have been written.
    pub(super) fn recycle(&mut self, unwritten: Unwritten) {
        if self.buffer.capacity() == 0 {
            self.buffer = unwritten.bytes;
            self.buffer.clear();
            self.buffer.shrink_to(MAX_RETAINED_BUFFER_BYTES);
        }
    }

    /// Returns the file, so that it can be synced without holding the segment's lock.
    pub(super) fn file(&self) -> Arc<File> {
        Arc::clone(&self.file)
    }
}

fn length(bytes: usize) -> [u8; 4] {
    let bytes = u32::try_from(bytes).expect("keys and values are shorter than 4 GiB");
    bytes.to_le_bytes()
}

#[cfg(test)]
mod tests;
