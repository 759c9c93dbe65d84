//! Truncates fjall's journals after their last intact batch, to recover from a power failure.
//!
//! A power failure may leave any unsynced page unwritten. fjall 3.1 discards a journal's tail if it
//! ends between two entries (`JournalBatchReader::next`), but fails to open if a value contains an
//! unwritten page. Journals are therefore truncated before fjall opens them. In the newest journal,
//! the discarded tail was never synced. An older journal was synced before the next one started
//! (`Writer::rotate`), so truncating it loses data.
//!
//! A batch consists of a start marker (entry count and sequence number), the entries, and an end
//! marker with their checksum (`journal/entry.rs`).

use std::fs::{File, OpenOptions};
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use xxhash_rust::xxh3::Xxh3;

use crate::backend::Batch;
use crate::disk::strays::number_of;
use crate::error::{Error, in_file};
use crate::integrity::loss::DataLossCallback;
use crate::key_encoding::MARK;

const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const CLEAR: u8 = 4;

/// The last bytes of an end marker, which reveal whether it was written completely.
const TRAILER: &[u8] = b"FJL\x03";

/// Size of the header after an entry's tag: kind, compression, keyspace, key length, value length
/// and stored value length.
const ITEM_BYTES: usize = 1 + 1 + 8 + 2 + 4 + 4;

const CHUNK_BYTES: usize = 1 << 20;

const JOURNAL: &str = "jnl";

/// File extension of a truncated tail, which is kept until recovery finds no writes missing.
const TORN: &str = "torn";

/// The contents of a database's journals.
#[derive(Default)]
pub(crate) struct Journals {
    pub(crate) newest: Option<PathBuf>,
    /// Describes the synced batches that are unreadable.
    pub(crate) losses: Vec<String>,
    /// The writes of the store's own records, whose keys start with [`MARK`].
    pub(crate) records: Batch,
}

/// Reads the journals in `dir`. Modifies nothing.
pub(crate) fn inspect(dir: &Path) -> Result<Journals, Error> {
    let files = files(dir, JOURNAL).map_err(in_file(dir))?;
    let mut journals = Journals {
        newest: files.last().map(|(_, path)| path.clone()),
        ..Journals::default()
    };
    for (_, path) in &files {
        let torn = torn_offset(path, &mut journals.records).map_err(in_file(path))?;
        let corrupt = torn.filter(|_| Some(path) != journals.newest.as_ref());
        (journals.losses).extend(corrupt.map(|valid_bytes| loss(path, valid_bytes)));
    }
    Ok(journals)
}

fn loss(journal: &Path, valid_bytes: u64) -> String {
    let journal = journal.display();
    format!("fjall journal {journal} is corrupt after byte {valid_bytes}")
}

/// Truncates each journal in `dir` after its last intact batch. Calls `missing` before it discards
/// synced data.
pub(super) fn truncate_torn(dir: &Path, missing: DataLossCallback<'_>) -> Result<(), Error> {
    let from_io = |error: io::Error| Error::from_io(&error);
    let journals = files(dir, JOURNAL).map_err(from_io)?;
    for (number, path) in &journals {
        let torn = torn_offset(path, &mut Batch::default()).map_err(in_file(path))?;
        let Some(valid_bytes) = torn else {
            continue;
        };
        if Some(number) != journals.last().map(|(last, _)| last) {
            missing(&loss(path, valid_bytes))?;
        }
        if let Err(error) = save_tail(path, valid_bytes) {
            tracing::warn!(
                target: "rkv_storage::fjall::journal",
                %error, "failed to save the truncated tail of {}", path.display()
            );
        }
        let truncate = || -> io::Result<()> {
            let journal = OpenOptions::new().write(true).open(path)?;
            journal.set_len(valid_bytes)?;
            journal.sync_all()
        };
        truncate().map_err(from_io)?;
        tracing::info!(
            target: "rkv_storage::fjall::journal",
            "truncated the torn tail of fjall journal {number} at byte {valid_bytes}"
        );
    }
    Ok(())
}

/// Deletes the saved tails. Call this only if no writes are missing.
pub(crate) fn remove_torn(dir: &Path) {
    for (_, path) in files(dir, TORN).unwrap_or_default() {
        let _ = std::fs::remove_file(path);
    }
}

/// Returns the files named `NUMBER.kind`, in ascending order.
fn files(dir: &Path, kind: &str) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == kind)
            && let Some(number) = path.file_stem().and_then(number_of)
            && path.is_file()
        {
            files.push((number, path));
        }
    }
    files.sort_unstable();
    Ok(files)
}

fn save_tail(journal: &Path, valid_bytes: u64) -> io::Result<()> {
    let mut rest = File::open(journal)?;
    rest.seek(SeekFrom::Start(valid_bytes))?;
    io::copy(&mut rest, &mut File::create(journal.with_extension(TORN))?)?;
    Ok(())
}

/// Returns the end offset of the last intact batch, or `None` if only zeros follow it. Adds the
/// store's own records in the intact batches to `records`.
fn torn_offset(path: &Path, records: &mut Batch) -> io::Result<Option<u64>> {
    let file = File::open(path)?;
    let mut journal = Journal {
        left: file.metadata()?.len(),
        file: BufReader::with_capacity(CHUNK_BYTES, file),
        buffer: Vec::new(),
        records: Batch::default(),
    };
    let mut valid_bytes = 0;
    while let Some(bytes) = journal.batch()? {
        valid_bytes += bytes;
        records.ops.append(&mut journal.records.ops);
    }
    let mut rest = journal.file.into_inner();
    rest.seek(SeekFrom::Start(valid_bytes))?;
    // Journals are preallocated, so there are tens of megabytes to compare.
    let (mut chunk, zeros) = (vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]);
    loop {
        match rest.read(&mut chunk)? {
            0 => return Ok(None),
            read if chunk[..read] != zeros[..read] => return Ok(Some(valid_bytes)),
            _ => {}
        }
    }
}

struct Journal {
    file: BufReader<File>,
    /// Number of unread bytes in the file.
    left: u64,
    buffer: Vec<u8>,
    /// The store's own records in the batch that is being read.
    records: Batch,
}

impl Journal {
    /// Reads `bytes` bytes. Returns `None` if fewer remain.
    fn take(&mut self, bytes: usize) -> io::Result<Option<&[u8]>> {
        if bytes as u64 > self.left {
            return Ok(None);
        }
        self.left -= bytes as u64;
        self.buffer.resize(bytes, 0);
        self.file.read_exact(&mut self.buffer)?;
        Ok(Some(&self.buffer))
    }

    /// Reads the next batch and returns its length, or `None` if no intact batch follows.
    fn batch(&mut self) -> io::Result<Option<u64>> {
        let begins = self.left;
        let entries = match self.take(1 + 4 + 8)? {
            Some([START, a, b, c, d, ..]) => u32::from_le_bytes([*a, *b, *c, *d]),
            _ => return Ok(None),
        };
        let mut sum = Xxh3::new();
        for _ in 0..entries {
            if !self.entry(&mut sum)? {
                return Ok(None);
            }
        }
        let Some(end) = self.take(1 + 8 + TRAILER.len())? else {
            return Ok(None);
        };
        let is_intact =
            end[0] == END && end[1..9] == sum.digest().to_le_bytes() && end[9..] == *TRAILER;
        Ok(is_intact.then(|| begins - self.left))
    }

    /// Reads an entry and adds it to `sum`. Returns `false` if no complete entry follows.
    fn entry(&mut self, sum: &mut Xxh3) -> io::Result<bool> {
        let Some(&[tag]) = self.take(1)? else {
            return Ok(false);
        };
        sum.update(&[tag]);
        let (key_bytes, value_bytes) = match tag {
            CLEAR => (0, 8),
            ITEM => {
                let Some(item) = self.take(ITEM_BYTES)? else {
                    return Ok(false);
                };
                sum.update(item);
                let key = u16::from_le_bytes([item[10], item[11]]);
                let stored = u32::from_le_bytes([item[16], item[17], item[18], item[19]]);
                (usize::from(key), stored as usize)
            }
            _ => return Ok(false),
        };
        let Some(rest) = self.take(key_bytes + value_bytes)? else {
            return Ok(false);
        };
        sum.update(rest);
        // These are never deleted, and too short to be compressed.
        if rest[..key_bytes].starts_with(MARK) {
            let mut value = Bytes::copy_from_slice(rest);
            self.records.put(value.split_to(key_bytes), value);
        }
        Ok(true)
    }
}
