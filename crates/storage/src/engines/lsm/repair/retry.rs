//! Runs a compaction until it succeeds, with the repair of each damaged input in between.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;

use lsm_tree::{AbstractTree as _, UserKey};

use super::Repairer;
use crate::engines::fjall::MAX_L0_RUNS;
use crate::engines::fjall::verify::is_corruption;
use crate::engines::lsm::files::{FileId, TreeFile};
use crate::engines::lsm::{convert, filter};
use crate::error::Error;

/// Number of level-0 runs that the WAL may still flush after writes have been rejected.
const RESERVED_L0_RUNS: usize = 8;

/// Number of tables per run that a compaction may be reading near its last reported position.
const NEAR_TABLES: usize = 2;

impl Repairer {
    /// Runs `compact`. Fails with [`Error::Closed`] if it was aborted, with [`Error::Full`] if it did
    /// not fit on the disk, and with [`Error::Corrupt`] if an input is beyond repair. Any other error
    /// fails the tree.
    pub(in crate::engines::lsm) fn compact_repairing(
        &self,
        compact: impl Fn() -> lsm_tree::Result<()>,
    ) -> Result<(), Error> {
        let mut last_suspect = None;
        loop {
            self.tree.check()?;
            let gate = self.gate.read();
            let state = self.state.lock();
            if let Some(cause) = &state.stall {
                return Err(Error::Corrupt(cause.clone()));
            }
            let (completed, first_table) = (state.completed, self.tree.next_table_id());
            drop(state);
            let finished = self.filters.finished();
            let mut tables = self.tree.tables().into_iter();
            let invalid = tables.find(|it| self.tree.has_valid_links(it).is_ok_and(|valid| !valid));
            let outcome = match invalid {
                Some(_) => Ok(Err(lsm_tree::Error::Unrecoverable)),
                None => catch_unwind(AssertUnwindSafe(&compact)),
            };
            let error = match outcome {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(error)) => error,
                Err(_) => {
                    drop(gate);
                    return Err(self.fail_after_panic());
                }
            };
            let mut state = self.state.lock();
            state.leftovers = Some(state.leftovers.unwrap_or(first_table).min(first_table));
            drop(state);
            let is_interrupted = self.filters.is_interrupted.load(Ordering::Relaxed);
            drop(gate);
            if self.filters.is_out_of_room(&error, finished) {
                let _gate = self.gate.write();
                self.remove_leftovers();
                return Err(Error::Full);
            }
            match (filter::is_abort(&error), is_interrupted) {
                (true, true) => continue,
                (true, false) => return Err(Error::Closed),
                (false, _) if is_corruption(&error) => {}
                (false, _) => return Err(self.tree.fail(&convert(error))),
            }
            match self.find_damage(invalid.map(TreeFile::Table))? {
                Some((id, cause)) if last_suspect.replace(id) != Some(id) => {
                    self.wait_for_repair(id, &cause)?;
                }
                // A read may have started the repair first. The lock waits for its end.
                None if (self.gate.read(), self.state.lock().completed).1 != completed => {}
                // Either a write has failed, or the repair has not helped.
                _ => return Err(self.tree.fail(&convert(error))),
            }
        }
    }

    /// A panic leaves lsm-tree unable to compact or to change its version, so nothing can be
    /// repaired. Reopening helps only if no file is damaged.
    fn fail_after_panic(&self) -> Error {
        if let Ok(Some((_, cause))) = self.find_damage(None) {
            self.tree.suspects.report(None, &cause);
            self.tree.suspects.lose_store(&cause);
        }
        self.tree
            .fail(&Error::Broken("a compaction panicked".to_owned()))
    }

    /// Returns a damaged file and its fault. lsm-tree does not tell the inputs of a failed
    /// compaction, so this verifies the likely ones first.
    fn find_damage(&self, suspect: Option<TreeFile>) -> Result<Option<(FileId, String)>, Error> {
        let version = self.tree.current_version();
        let position: Option<UserKey> = self.filters.position.lock().clone();
        let runs = version.iter_levels().flat_map(|level| level.iter());
        let near = runs.flat_map(|run| {
            let passed =
                run.partition_point(|it| Some(it.metadata.key_range.max()) < position.as_ref());
            run[passed..].iter().take(NEAR_TABLES)
        });
        // A compaction reads the first block of its inputs before it has a position.
        let unopenable = version.iter_tables().filter(|table| table.scan().is_err());
        let tables = near.chain(unopenable).cloned().map(TreeFile::Table);
        let blobs = version.blob_files.iter();
        let fragmented = blobs.filter(|blob| version.gc_stats().contains_key(&blob.id()));
        let likely = tables.chain(fragmented.cloned().map(TreeFile::Blob));
        let mut verified = std::collections::BTreeSet::new();
        for file in suspect.into_iter().chain(likely).chain(self.tree.files()) {
            if self.tree.suspects.is_closing() {
                return Err(Error::Closed);
            }
            if verified.insert(file.id())
                && let Ok(Some(cause)) = self.verify(&file)
            {
                return Ok(Some((file.id(), cause)));
            }
        }
        Ok(None)
    }

    /// Starts the repair of a file and waits for its end. If the file is beyond repair, stops all
    /// compactions, because each attempt would leave more files behind.
    fn wait_for_repair(&self, id: FileId, cause: &str) -> Result<(), Error> {
        self.tree.suspects.report(Some(id), cause);
        let Some(cause) = self.tree.suspects.wait_for(id)? else {
            return Ok(());
        };
        self.state.lock().stall = Some(cause.clone());
        let _gate = self.gate.try_write().inspect(|_| self.remove_leftovers());
        self.reject_writes_if_stalled();
        Err(Error::Corrupt(cause))
    }

    /// Makes the store reject writes before level 0 of a tree without compactions is full. A flush
    /// would then fail, and the reads with it.
    pub(in crate::engines::lsm) fn reject_writes_if_stalled(&self) {
        let stall = self.state.lock().stall.clone();
        if let (Some(cause), Some(corruption)) = (stall, self.tree.suspects.corruption.get())
            && self.tree.l0_run_count() + RESERVED_L0_RUNS >= MAX_L0_RUNS
        {
            corruption.reject_writes(&cause);
        }
    }

    /// Deletes the output of unfinished compactions. The caller must hold the gate exclusively.
    pub(super) fn remove_leftovers(&self) {
        let _writing = self.writer.lock();
        // After a failure, the manifest on disk may list files that the tree does not.
        let leftovers = self.state.lock().leftovers.take();
        if let Some(first_table) = leftovers.filter(|_| self.tree.check().is_ok()) {
            self.tree.published.remove_others(&self.tree, first_table);
        }
    }
}
