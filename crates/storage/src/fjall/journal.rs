//! Cuts fjall's journals behind their last whole batch after a power cut.
//!
//! A power cut may leave any page unwritten that was not synced. fjall 3.1 drops the end of a journal when it breaks off
//! between two entries (`JournalBatchReader::next`), but does not open when a page of zeros lies inside a value. So journals are
//! cut here before fjall sees them: behind the last batch that is whole, as all behind it in the newest one was never
//! synced. An earlier journal was synced before the next one began (`Writer::rotate`): whatever is cut off there is lost.
//!
//! A batch is a start (its number of entries, its sequence number), the entries, and an end with a checksum of them
//! (`journal/entry.rs`).

use std::fs::{File, OpenOptions};
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use xxhash_rust::xxh3::Xxh3;

use crate::error::Error;
use crate::logged::Missing;

const START: u8 = 1;
const ITEM: u8 = 2;
const END: u8 = 3;
const CLEAR: u8 = 4;

/// What an end closes with, so that one that is half written is told from a whole one.
const TRAILER: &[u8] = b"FJL\x03";

/// Behind an entry's tag: kind, compression, keyspace, length of the key, of the value, and of the value as it is stored.
const ITEM_BYTES: usize = 1 + 1 + 8 + 2 + 4 + 4;

const PIECE_BYTES: usize = 1 << 20;

const JOURNAL: &str = "jnl";

/// What was cut off, until it is known that nothing of it is missed.
const TORN: &str = "torn";

/// Cuts each journal in `dir` behind its last whole batch. `missing` is told before anything goes that was synced.
pub(super) fn mend(dir: &Path, missing: Missing<'_>) -> Result<(), Error> {
    let from_io = |error: io::Error| Error::from_io(&error);
    let journals = files(dir, JOURNAL).map_err(from_io)?;
    for (number, path) in &journals {
        let Some(whole) = torn_behind(path).map_err(from_io)? else {
            continue;
        };
        if Some(number) != journals.last().map(|(last, _)| last) {
            missing(&format!(
                "journal {number} of fjall is damaged behind byte {whole}"
            ))?;
        }
        if let Err(error) = keep_rest(path, whole) {
            tracing::warn!(%error, "what is cut off {} is not kept", path.display());
        }
        let cut = || -> io::Result<()> {
            let journal = OpenOptions::new().write(true).open(path)?;
            journal.set_len(whole)?;
            journal.sync_all()
        };
        cut().map_err(from_io)?;
        tracing::info!("journal {number} of fjall ended at byte {whole}: what lay behind was torn");
    }
    Ok(())
}

/// Nothing is missing: what was cut off is not needed.
pub(crate) fn forget_torn(dir: &Path) {
    for (_, path) in files(dir, TORN).unwrap_or_default() {
        let _ = std::fs::remove_file(path);
    }
}

/// Files named by a number and `kind`, ascending.
fn files(dir: &Path, kind: &str) -> io::Result<Vec<(u64, PathBuf)>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        let stem = path.file_stem().and_then(|stem| stem.to_str());
        if path.extension().is_some_and(|extension| extension == kind)
            && let Some(number) = stem.and_then(|stem| stem.parse().ok())
        {
            files.push((number, path));
        }
    }
    files.sort_unstable();
    Ok(files)
}

fn keep_rest(journal: &Path, whole: u64) -> io::Result<()> {
    let mut rest = File::open(journal)?;
    rest.seek(SeekFrom::Start(whole))?;
    io::copy(&mut rest, &mut File::create(journal.with_extension(TORN))?)?;
    Ok(())
}

/// Where the last whole batch ends, if anything but zeros lies behind it.
fn torn_behind(path: &Path) -> io::Result<Option<u64>> {
    let file = File::open(path)?;
    let mut journal = Journal {
        left: file.metadata()?.len(),
        file: BufReader::with_capacity(PIECE_BYTES, file),
        buffer: Vec::new(),
    };
    let mut whole = 0;
    while let Some(bytes) = journal.batch()? {
        whole += bytes;
    }
    let mut rest = journal.file.into_inner();
    rest.seek(SeekFrom::Start(whole))?;
    // A journal is made at its full size, so there are tens of megabytes to compare.
    let (mut piece, zeros) = (vec![0; PIECE_BYTES], vec![0; PIECE_BYTES]);
    loop {
        match rest.read(&mut piece)? {
            0 => return Ok(None),
            read if piece[..read] != zeros[..read] => return Ok(Some(whole)),
            _ => {}
        }
    }
}

struct Journal {
    file: BufReader<File>,
    /// Bytes of the file that were not read.
    left: u64,
    buffer: Vec<u8>,
}

impl Journal {
    /// So many bytes; `None`: there are fewer.
    fn take(&mut self, bytes: usize) -> io::Result<Option<&[u8]>> {
        if bytes as u64 > self.left {
            return Ok(None);
        }
        self.left -= bytes as u64;
        self.buffer.resize(bytes, 0);
        self.file.read_exact(&mut self.buffer)?;
        Ok(Some(&self.buffer))
    }

    /// The length of the next batch; `None`: what follows is none.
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
        let is_whole =
            end[0] == END && end[1..9] == sum.digest().to_le_bytes() && end[9..] == *TRAILER;
        Ok(is_whole.then(|| begins - self.left))
    }

    /// Whether there is one; it is added to `sum`.
    fn entry(&mut self, sum: &mut Xxh3) -> io::Result<bool> {
        let Some(&[tag]) = self.take(1)? else {
            return Ok(false);
        };
        sum.update(&[tag]);
        let rest = match tag {
            CLEAR => 8,
            ITEM => {
                let Some(item) = self.take(ITEM_BYTES)? else {
                    return Ok(false);
                };
                sum.update(item);
                let key = u16::from_le_bytes([item[10], item[11]]);
                let stored = u32::from_le_bytes([item[16], item[17], item[18], item[19]]);
                usize::from(key) + stored as usize
            }
            _ => return Ok(false),
        };
        let Some(rest) = self.take(rest)? else {
            return Ok(false);
        };
        sum.update(rest);
        Ok(true)
    }
}
