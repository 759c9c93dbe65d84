//! Syncs tables and blob files in small steps while they are written.
//!
//! lsm-tree syncs a file only when it is complete. A sync of the WAL would then queue behind tens of
//! megabytes, and so would one of the manifest, during which lsm-tree blocks all reads. Durability
//! does not depend on these steps.
//!
//! lsm-tree does not tell which file it is writing, so this watches the newest ones of a directory.

use std::fs::File;
use std::io;
use std::path::PathBuf;

/// Number of written bytes after which a file is synced.
const STEP_BYTES: usize = 2 << 20;

/// Number of files that may be unfinished: those of a flush and of two compactions.
const NEWEST_FILES: usize = 3;

/// The progress of one flush or compaction in one directory.
pub(super) struct Writeback {
    dir: PathBuf,
    unsynced_bytes: usize,
    /// The numbers of the newest files, and their lengths when they were last synced.
    files: Vec<(u64, u64)>,
}

impl Writeback {
    pub(super) fn new(dir: PathBuf) -> Writeback {
        Writeback {
            dir,
            unsynced_bytes: 0,
            files: Vec::new(),
        }
    }

    /// Records that `bytes` are about to be written. First syncs the earlier ones if a step is full.
    pub(super) fn advance(&mut self, bytes: usize) -> io::Result<()> {
        if self.unsynced_bytes >= STEP_BYTES {
            self.unsynced_bytes = 0;
            // Listing a large directory is too slow for every step.
            if !self.sync_grown()? {
                self.sync_newest()?;
            }
        }
        self.unsynced_bytes += bytes;
        Ok(())
    }

    /// Finds the newest files and syncs them.
    pub(super) fn sync_newest(&mut self) -> io::Result<()> {
        let files = std::fs::read_dir(&self.dir)?.flatten();
        let numbers = files.filter_map(|file| file.file_name().to_str()?.parse().ok());
        let mut numbers: Vec<u64> = numbers.collect();
        numbers.sort_unstable();
        let tracked = |number| self.files.iter().find(|(it, _)| *it == number).copied();
        let newest = numbers.into_iter().rev().take(NEWEST_FILES);
        self.files = (newest.map(|number| tracked(number).unwrap_or((number, 0)))).collect();
        self.sync_grown().map(drop)
    }

    /// Syncs the watched files that have grown. Returns whether there were any.
    fn sync_grown(&mut self) -> io::Result<bool> {
        let mut has_grown = false;
        for (number, synced_bytes) in &mut self.files {
            // A compaction may have deleted the file.
            let Ok(file) = File::open(self.dir.join(number.to_string())) else {
                continue;
            };
            let bytes = file.metadata()?.len();
            if std::mem::replace(synced_bytes, bytes) != bytes {
                file.sync_data()?;
                has_grown = true;
            }
        }
        Ok(has_grown)
    }
}
