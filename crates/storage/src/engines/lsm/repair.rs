//! Repairs damaged tables and blob files in place, on a background thread.
//!
//! ```text
//! read, compaction or scrub -> suspect -> verify the file -> pause compactions
//!     -> copy what is readable -> set the file aside -> record the loss -> replace the file
//! ```
//!
//! **Invariant:** a repair changes only keys in the ranges that it has durably recorded as lost, and
//! none of them reverts to an older value. Reads and writes continue meanwhile.
//!
//! - `table`, `blob`: replace one file. `blob_format` has the records of a blob file.
//! - `version`: exchanges a table in the open tree.
//! - `retry`: repeats a compaction after the repair of its input.

mod blob;
mod blob_format;
mod retry;
mod table;
mod version;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex, RwLock};
use xxhash_rust::xxh3::Xxh3;

use super::Shared;
use super::files::{FileId, Source, TreeFile};
use crate::error::Error;
use crate::integrity::corruption::{CorruptionLog, Removal};

/// Number of failed attempts after which a file counts as beyond repair.
const MAX_ATTEMPTS: u32 = 4;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The state of a tree's repairs.
#[derive(Default)]
pub(super) struct Repairs {
    /// Nothing is repaired until this is set.
    corruption: OnceLock<Arc<CorruptionLog>>,
    state: Mutex<State>,
    changed: Condvar,
    /// Shared by compactions and exclusive to a repair. Lock it before `writing`.
    gate: RwLock<()>,
}

#[derive(Default)]
struct State {
    /// The files to verify, including the one in progress.
    suspects: BTreeSet<FileId>,
    /// The files that are beyond repair, with their faults.
    abandoned: BTreeMap<FileId, String>,
    /// Number of repairs that have ended.
    completed: u64,
    /// The fault that has stopped all compactions.
    stall: Option<String>,
    /// The lowest number of a table that an unfinished compaction may have left.
    leftovers: Option<u64>,
    is_closing: bool,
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

impl Repairs {
    /// Enables repairs, which record their losses in `corruption`.
    pub(super) fn enable(&self, corruption: &Arc<CorruptionLog>) {
        let _state = self.state.lock();
        let _ = self.corruption.set(Arc::clone(corruption));
        self.changed.notify_all();
    }

    /// Counts an encounter with corruption, and queues the repair of the file if that is known.
    pub(super) fn report(&self, suspect: Option<FileId>, cause: &str) {
        if let Some(corruption) = self.corruption.get() {
            corruption.report(cause);
        }
        let mut state = self.state.lock();
        if let Some(id) = suspect.filter(|id| !state.abandoned.contains_key(id)) {
            state.suspects.insert(id);
            self.changed.notify_all();
        }
    }

    pub(super) fn lose_store(&self, cause: &str) {
        if let Some(corruption) = self.corruption.get() {
            corruption.lose_store(cause);
        }
    }

    pub(super) fn close(&self) {
        self.state.lock().is_closing = true;
        self.changed.notify_all();
    }

    /// Waits for the next suspect. Returns `None` on shutdown.
    fn next(&self) -> Option<(FileId, &CorruptionLog)> {
        let mut state = self.state.lock();
        while !state.is_closing {
            if let (Some(id), Some(corruption)) = (state.suspects.first(), self.corruption.get()) {
                return Some((*id, corruption));
            }
            self.changed.wait(&mut state);
        }
        None
    }

    /// Waits before another attempt. Returns `false` on shutdown.
    fn pause(&self) -> bool {
        let mut state = self.state.lock();
        (self.changed).wait_while_for(&mut state, |state| !state.is_closing, RETRY_DELAY);
        !state.is_closing
    }
}

/// Starts the repair thread.
pub(super) fn spawn(shared: &Arc<Shared>) -> io::Result<JoinHandle<()>> {
    let shared = Arc::clone(shared);
    let run = move || {
        while let Some((id, corruption)) = shared.repairs.next() {
            let file = shared.files().into_iter().find(|file| file.id() == id);
            if let Some(file) = file {
                shared.settle(&file, corruption, &mut Vec::new());
            }
            shared.repairs.state.lock().suspects.remove(&id);
            shared.repairs.changed.notify_all();
        }
    };
    let thread = std::thread::Builder::new().name("rkv-repair".to_owned());
    thread.spawn(run)
}

/// One attempt to repair a file.
struct Repair<'a> {
    shared: &'a Shared,
    corruption: &'a CorruptionLog,
    file: &'a TreeFile,
    source: Source,
    cause: &'a str,
}

impl Repair<'_> {
    /// Sets the file aside and records the loss of the sorted `ranges`.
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

impl Shared {
    /// Reads all of `file`, and describes its damage if it has any.
    pub(super) fn verify(&self, file: &TreeFile) -> io::Result<Option<String>> {
        let source = Source::open(file.path())?;
        let fault = match file {
            _ if source.is_missing() => Some("is missing or cannot be opened".to_owned()),
            TreeFile::Table(table) => {
                let mut hasher = Xxh3::new();
                if !source.hash(0, source.len, &mut hasher)? {
                    Some("is partly unreadable".to_owned())
                } else if hasher.digest128() != file.checksum() {
                    Some("has a wrong checksum".to_owned())
                } else {
                    (!self.has_valid_links(table)?).then(|| "refers to a lost blob file".to_owned())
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
    fn settle(&self, file: &TreeFile, corruption: &CorruptionLog, waiting: &mut Vec<FileId>) {
        let (id, mut fault) = (file.id(), None);
        let mut attempts = 0;
        while attempts < MAX_ATTEMPTS && !self.repairs.state.lock().abandoned.contains_key(&id) {
            let completed = self.repairs.state.lock().completed;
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
                    attempts += u32::from(self.repairs.state.lock().completed == completed);
                }
                Err(Obstacle::Needs(_)) => break,
                Err(Obstacle::Failed(error)) => {
                    tracing::warn!(%error, "failed to repair {}", file.path().display());
                    attempts += 1;
                    // The successor of a failed tree finds the damage again.
                    if self.check().is_err() || !self.repairs.pause() {
                        return;
                    }
                }
            }
        }
        if let Some(cause) = fault {
            corruption.lose_store(&cause);
            self.repairs.state.lock().abandoned.insert(id, cause);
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
            self.close_descriptor(file.id());
            return Ok(());
        };
        // A compaction whose input is replaced would report success without having moved it.
        self.filters.is_interrupted.store(true, Ordering::Relaxed);
        let _gate = self.repairs.gate.write();
        self.filters.is_interrupted.store(false, Ordering::Relaxed);
        self.remove_leftovers();
        if self.files().iter().all(|it| it.id() != file.id()) {
            return Ok(());
        }
        let repair = Repair {
            shared: self,
            corruption,
            file,
            source: self.source(file)?,
            cause,
        };
        let lost_ranges = match file {
            TreeFile::Table(table) => repair.replace_table(table)?,
            TreeFile::Blob(blob) => repair.replace_blob_file(blob)?,
        };
        self.repairs.state.lock().completed += 1;
        tracing::error!(lost_ranges, "{cause}; replaced it with its readable data");
        Ok(())
    }
}

#[cfg(test)]
mod tests;
