//! Repairs damaged tables and blob files in place, on a background thread.
//!
//! ```text
//! read, compaction or scrub -> suspect -> verify the file -> pause compactions
//!     -> copy what is readable -> set the file aside -> record the loss -> replace the file
//! ```
//!
//! **Invariant:** a failed read is repeated afterwards. If it keeps failing, the store counts as
//! lost, even if no verification finds the cause.
//!
//! **Invariant:** a repair changes only keys in the ranges that it has durably recorded as lost, and
//! none of them reverts to an older value. Reads and writes continue meanwhile.
//!
//! - `table`, `blob`: replace one file. `blob_format` has the records of a blob file.
//! - `retry`: repeats a compaction after the repair of its input.

mod blob;
mod blob_format;
mod retry;
mod table;

use std::io;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use xxhash_rust::xxh3::Xxh3;

use super::files::{FileId, Source, TreeFile};
use super::filter::Filters;
use super::flush::TreeWriter;
use super::read::FailedRead;
use super::suspects::Suspect;
use super::tree::Tree;
use crate::error::Error;
use crate::integrity::corruption::{CorruptionLog, Removal};

/// Number of failed attempts after which a file counts as beyond repair.
const MAX_ATTEMPTS: u32 = 4;

/// Repairs the suspects of a tree, and keeps compactions away from them meanwhile.
pub(super) struct Repairer {
    pub(super) tree: Arc<Tree>,
    pub(super) writer: Arc<TreeWriter>,
    pub(super) filters: Arc<Filters>,
    state: Mutex<State>,
    /// Shared by compactions and exclusive to a repair. Lock it before `writing`.
    gate: RwLock<()>,
}

#[derive(Default)]
struct State {
    /// Number of repairs that have ended.
    completed: u64,
    /// The fault that has stopped all compactions.
    stall: Option<String>,
    /// The lowest number of a table that an unfinished compaction may have left.
    leftovers: Option<u64>,
}

/// The reason why a repair has not replaced its file.
enum Obstacle {
    /// The loss would include metadata of which there is no copy in memory.
    Fatal,
    /// The repair needs this file, which is damaged too.
    Needs(TreeFile),
    /// An error that may be transient.
    Failed(String),
}

impl From<io::Error> for Obstacle {
    fn from(error: io::Error) -> Obstacle {
        Obstacle::Failed(error.to_string())
    }
}

impl From<lsm_tree::Error> for Obstacle {
    fn from(error: lsm_tree::Error) -> Obstacle {
        Obstacle::Failed(error.to_string())
    }
}

impl From<Error> for Obstacle {
    fn from(error: Error) -> Obstacle {
        Obstacle::Failed(error.to_string())
    }
}

/// One attempt to repair a file.
struct Repair<'a> {
    tree: &'a Tree,
    writer: &'a TreeWriter,
    corruption: &'a CorruptionLog,
    file: &'a TreeFile,
    source: Source,
    cause: &'a str,
}

impl Repair<'_> {
    /// Sets the file aside and records the loss of the sorted `ranges`.
    ///
    /// **Invariant:** a file is replaced only after its loss is durable, and after it has been set
    /// aside if no peer can restore that loss.
    fn begin_removal(&self, ranges: &[Range<Bytes>]) -> Result<Removal<'_>, Obstacle> {
        if self.corruption.is_fatal(ranges) {
            return Err(Obstacle::Fatal);
        }
        let path = self.file.path();
        if let Some(dir) = self.corruption.dir().filter(|_| path.exists())
            && let Err(error) = crate::disk::set_aside::keep_file(dir, path, self.cause)
        {
            // The file matters only if it may have the last trace of some data.
            if !ranges.is_empty() && !self.corruption.losses().is_repairable() {
                return Err(error.into());
            }
            tracing::warn!(%error, "failed to keep a damaged file; replacing it anyway");
        }
        let removal = self.corruption.begin_removal(ranges, self.cause)?;
        removal.ok_or(Obstacle::Fatal)
    }
}

impl Repairer {
    pub(super) fn new(tree: Arc<Tree>, writer: Arc<TreeWriter>, filters: Arc<Filters>) -> Self {
        Repairer {
            tree,
            writer,
            filters,
            state: Mutex::default(),
            gate: RwLock::default(),
        }
    }

    /// Repairs each suspect, until the tree closes.
    pub(super) fn run(&self) {
        while let Some((suspect, corruption)) = self.tree.suspects.next() {
            match &suspect {
                Suspect::File(id) => {
                    let mut files = self.tree.files().into_iter();
                    if let Some(file) = files.find(|file| file.id() == *id) {
                        self.settle(&file, corruption, &mut Vec::new());
                    }
                }
                Suspect::Read(read) => self.settle_read(read, corruption),
            }
            self.tree.suspects.remove(&suspect);
        }
    }

    /// Repairs files until `read` succeeds, or records the loss of the store.
    fn settle_read(&self, read: &FailedRead, corruption: &CorruptionLog) {
        let mut attempts = 0;
        while !corruption.losses().is_store_lost()
            && let Some((error, file)) = self.tree.repeat(read)
        {
            if attempts == MAX_ATTEMPTS {
                return corruption.lose_store(&self.tree.describe_failure(error, file.as_ref()));
            }
            let completed = self.state.lock().completed;
            if let Some(file) = &file {
                self.settle(file, corruption, &mut Vec::new());
            }
            if self.state.lock().completed == completed {
                attempts += 1;
                // The error may be transient. The successor of a failed tree meets it again.
                if self.tree.check().is_err() || !self.tree.suspects.pause() {
                    return;
                }
            }
        }
    }

    /// Reads all of `file`, and describes its damage if it has any.
    pub(super) fn verify(&self, file: &TreeFile) -> io::Result<Option<String>> {
        let source = Source::open(file.path())?;
        let fault = match file {
            _ if source.is_missing() => Some("is missing or cannot be opened".to_owned()),
            _ if file.is_misplaced_blob()? => Some("has the contents of another file".to_owned()),
            TreeFile::Table(table) => {
                let mut hasher = Xxh3::new();
                if !source.hash(0, source.len, &mut hasher)? {
                    Some("is partly unreadable".to_owned())
                } else if hasher.digest128() != file.checksum() {
                    Some("has a wrong checksum".to_owned())
                } else {
                    (!self.tree.has_valid_links(table)?)
                        .then(|| "refers to a lost blob file".to_owned())
                }
            }
            // The manifest keeps a blob file's original checksum after a repair.
            TreeFile::Blob(_) => blob_format::first_damage(&source)?
                .map(|offset| format!("is corrupt at byte {offset}")),
        };
        Ok(fault.map(|fault| format!("{} {fault}", file.path().display())))
    }

    /// Repairs `file` if it is damaged, or records the loss of the store. `waiting` lists the files
    /// whose repairs need this one.
    ///
    /// **Invariant:** this loses the store only if a verification has found the file damaged.
    fn settle(&self, file: &TreeFile, corruption: &CorruptionLog, waiting: &mut Vec<FileId>) {
        let (id, mut fault) = (file.id(), None);
        let mut attempts = 0;
        while attempts < MAX_ATTEMPTS && !self.tree.suspects.is_abandoned(id) {
            let completed = self.state.lock().completed;
            let attempt = || self.try_repair(file, corruption, &mut fault);
            let outcome = catch_unwind(AssertUnwindSafe(attempt))
                .unwrap_or_else(|_| Err(Obstacle::Failed("the repair panicked".to_owned())));
            match outcome {
                Ok(()) => return,
                Err(Obstacle::Fatal) => break,
                Err(Obstacle::Needs(other)) if !waiting.contains(&other.id()) => {
                    waiting.push(id);
                    self.settle(&other, corruption, waiting);
                    waiting.pop();
                    // Only a repair of the other file is progress.
                    attempts += u32::from(self.state.lock().completed == completed);
                }
                Err(Obstacle::Needs(_)) => break,
                Err(Obstacle::Failed(error)) => {
                    tracing::warn!(%error, "failed to repair {}", file.path().display());
                    attempts += 1;
                    // The successor of a failed tree finds the damage again.
                    if self.tree.check().is_err() || !self.tree.suspects.pause() {
                        return;
                    }
                }
            }
        }
        if let Some(cause) = fault {
            self.tree.suspects.abandon(id, cause);
        }
    }

    /// Repairs `file` if it is damaged, in which case it sets `fault`.
    fn try_repair(
        &self,
        file: &TreeFile,
        corruption: &CorruptionLog,
        fault: &mut Option<String>,
    ) -> Result<(), Obstacle> {
        *fault = self.verify(file)?;
        let Some(cause) = fault else {
            // The failed read may have used the descriptor of a file that has been replaced.
            self.tree.close_descriptor(file.id());
            return Ok(());
        };
        // A compaction whose input is replaced would report success without having moved it.
        self.filters.is_interrupted.store(true, Ordering::Relaxed);
        let _gate = self.gate.write();
        self.filters.is_interrupted.store(false, Ordering::Relaxed);
        self.remove_leftovers();
        if self.tree.files().iter().all(|it| it.id() != file.id()) {
            return Ok(());
        }
        let repair = Repair {
            tree: &self.tree,
            writer: &self.writer,
            corruption,
            file,
            source: self.tree.source(file)?,
            cause,
        };
        let lost_ranges = match file {
            TreeFile::Table(table) => repair.replace_table(table)?,
            TreeFile::Blob(blob) => repair.replace_blob_file(blob)?,
        };
        self.state.lock().completed += 1;
        tracing::error!(lost_ranges, "{cause}; replaced it with its readable data");
        Ok(())
    }
}

#[cfg(test)]
mod tests;
