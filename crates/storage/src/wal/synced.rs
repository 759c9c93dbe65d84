//! The file `synced`, which records how much of the newest two segments has been synced.
//!
//! A segment cannot prove its own length: if it is truncated or deleted, or its last synced record
//! is corrupt, it looks like one with a torn tail. This file is overwritten after each sync, and is
//! never synced itself. It is therefore exact after a process crash, and a lower bound after a power
//! failure. Earlier versions ignore it, which leaves it a lower bound too.
//!
//! ```text
//! CRC32C (4) | previous | current        each: segment number (8) | nonce (8) | length (8)
//! ```

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Buf;

use super::LOG_TARGET;
use super::files::Name;

const FILE: &str = "synced";

const RECORD_BYTES: usize = 4 + 2 * 3 * 8;

/// A segment and its synced length. Segment 0 stands for none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) name: Name,
    pub(super) bytes: u64,
}

/// The contents of the file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Synced {
    /// The last complete segment. The engine must contain it once its file is gone.
    pub(super) previous: Position,
    /// The segment that is being written.
    pub(super) current: Position,
}

impl Synced {
    /// Reads the file in `dir`. A missing or corrupt one proves nothing.
    pub(super) fn read(dir: &Path) -> Synced {
        let mut record = [0; RECORD_BYTES];
        let read = File::open(dir.join(FILE)).and_then(|file| file.read_exact_at(&mut record, 0));
        let mut fields = &record[..];
        if read.is_err() || fields.get_u32_le() != crc32c::crc32c(fields) {
            return Synced::default();
        }
        let mut position = || Position {
            name: Name {
                number: fields.get_u64_le(),
                nonce: fields.get_u64_le(),
            },
            bytes: fields.get_u64_le(),
        };
        Synced {
            previous: position(),
            current: position(),
        }
    }

    fn encode(&self) -> [u8; RECORD_BYTES] {
        let positions = [self.previous, self.current].into_iter();
        let fields = positions.flat_map(|it| [it.name.number, it.name.nonce, it.bytes]);
        let mut record = [0; RECORD_BYTES];
        let (sum, rest) = record.split_at_mut(4);
        for (bytes, field) in rest.as_chunks_mut::<8>().0.iter_mut().zip(fields) {
            bytes.copy_from_slice(&field.to_le_bytes());
        }
        sum.copy_from_slice(&crc32c::crc32c(rest).to_le_bytes());
        record
    }
}

/// The writer of the file. Its failures are only logged, because an outdated record is still true.
pub(super) struct SyncedFile {
    /// `None` after a failure.
    file: Option<File>,
    synced: Synced,
}

impl SyncedFile {
    /// Records that the engine has synced all segments up to `stored`, and that none is open.
    pub(super) fn open(dir: &Path, stored: u64) -> SyncedFile {
        let (path, mut options) = (dir.join(FILE), OpenOptions::new());
        let file = options.write(true).create(true).truncate(false).open(&path);
        let file = file.inspect_err(|error| {
            tracing::warn!(target: LOG_TARGET, %error, "failed to open {}; a truncated WAL may go unnoticed", path.display());
        });
        let mut opened = SyncedFile {
            file: file.ok(),
            synced: Synced::default(),
        };
        opened.synced.previous.name.number = stored;
        opened.write();
        opened
    }

    pub(super) fn get(&self) -> Synced {
        self.synced
    }

    /// Records that the first `bytes` of the current segment are durable.
    pub(super) fn advance(&mut self, bytes: u64) {
        if std::mem::replace(&mut self.synced.current.bytes, bytes) != bytes {
            self.write();
        }
    }

    /// Records that the current segment is complete, and that the file of `next` exists durably.
    pub(super) fn rotate(&mut self, next: Option<Name>) {
        let name = next.unwrap_or_default();
        let finished = std::mem::replace(&mut self.synced.current, Position { name, bytes: 0 });
        // An empty segment never reaches the engine.
        if finished.bytes > 0 {
            self.synced.previous = finished;
        }
        self.write();
    }

    fn write(&mut self) {
        if let Some(file) = &self.file
            && let Err(error) = file.write_all_at(&self.synced.encode(), 0)
        {
            tracing::warn!(target: LOG_TARGET, %error, "failed to record the synced length of the WAL; a truncation may go unnoticed");
            self.file = None;
        }
    }
}
