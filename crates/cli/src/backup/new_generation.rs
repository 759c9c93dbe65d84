//! The generation that a backup is writing.
//!
//! It starts with the layers of the previous generation, and never changes that one. Its manifest
//! is saved at checkpoints, marked as unfinished, so that an interrupted backup can resume.

use std::io::Read;
use std::time::{Duration, Instant};

use super::data_file::{self, DataFile};
use super::locked_location::LockedLocation;
use super::manifest::{GenerationHeader, Manifest};
use super::ring_history::RingState;
use super::storage::Storage;
use crate::failure::Failure;

#[derive(Debug)]
pub(super) struct NewGeneration {
    pub(super) location: LockedLocation,
    pub(super) manifest: Manifest,
    /// The ID of the cluster that new layers are read from.
    pub(super) cluster: Option<String>,
    /// Its ring at the start of the backup.
    pub(super) ring: RingState,
    /// Whether checkpoints stay in memory. See [`NewGeneration::atomically`].
    is_deferred: bool,
    checkpoint_at: Instant,
}

impl NewGeneration {
    /// Starts the next generation, or continues an unfinished one. `only` is the keyspace that
    /// `--keyspace` has selected.
    pub(super) fn begin(
        location: LockedLocation,
        only: Option<String>,
    ) -> Result<NewGeneration, Failure> {
        location.delete_unlisted_files(None)?;
        let generations = &location.generations;
        let number = match generations.manifests.last_key_value() {
            Some((number, Ok(last))) if last.generation.is_unfinished => *number,
            _ => generations.next_number(),
        };
        let manifest = Manifest {
            generation: GenerationHeader {
                number,
                only,
                is_unfinished: true,
                ended_at_ms: None,
            },
            keep: generations.keep,
            ..generations.latest().cloned().unwrap_or_default()
        };
        Ok(NewGeneration {
            location,
            manifest,
            cluster: None,
            ring: RingState::default(),
            is_deferred: false,
            checkpoint_at: Instant::now(),
        })
    }

    pub(super) fn storage(&self) -> &Storage {
        &self.location.storage
    }

    /// Stores `lines` as a data file of `keyspace`.
    pub(super) fn create_file(
        &mut self,
        keyspace: &str,
        lines: impl Read,
        until: Option<u64>,
    ) -> Result<DataFile, Failure> {
        let name = data_file::new_name(keyspace, self.manifest.generation.number)?;
        self.location.add_file(&name);
        DataFile::create(self.storage(), name, lines, until)
    }

    /// Runs `change` without saving a checkpoint, and undoes it if it fails.
    pub(super) fn atomically<T>(
        &mut self,
        change: impl FnOnce(&mut NewGeneration) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let before = self.manifest.clone();
        let was_deferred = std::mem::replace(&mut self.is_deferred, true);
        let result = change(self);
        self.is_deferred = was_deferred;
        if result.is_err() {
            self.manifest = before;
            // The first error is the one to report, and the next backup deletes the files too.
            let _ = self.location.delete_unlisted_files(Some(&self.manifest));
        }
        result
    }

    /// Returns the time since the last checkpoint, or since the start.
    pub(super) fn checkpoint_age(&self) -> Duration {
        self.checkpoint_at.elapsed()
    }

    /// Saves the progress so far.
    pub(super) fn checkpoint(&mut self) -> Result<(), Failure> {
        if !self.is_deferred {
            self.location.save(&self.manifest)?;
        }
        self.checkpoint_at = Instant::now();
        Ok(())
    }

    /// Saves the generation as complete.
    pub(super) fn complete(&mut self, now_ms: u64) -> Result<(), Failure> {
        self.manifest.generation.is_unfinished = false;
        self.manifest.generation.ended_at_ms = Some(now_ms);
        self.location.save(&self.manifest)?;
        self.location.save_index()
    }
}
