//! Changes a location: saves manifests, applies the retention and deletes files.
//!
//! **Invariant:** a data file is deleted only if no manifest lists it any longer, and either one
//! has listed it or its name shows that a backup has written it.

use std::collections::BTreeSet;
use std::num::NonZeroU16;

use super::data_file::is_generated_name;
use super::generations::{Generations, IndexState};
use super::index::INDEX;
use super::manifest::{self, Manifest, encode};
use super::retention;
use super::storage::{Lock, Storage};
use super::verifier::Verifier;
use crate::failure::Failure;

/// A location that no other process writes to.
#[derive(Debug)]
pub(super) struct LockedLocation {
    pub(super) storage: Storage,
    pub(super) generations: Generations,
    /// The data files that a manifest listed at the start, or that this process has created.
    own_files: BTreeSet<String>,
    lock: Lock,
}

impl LockedLocation {
    /// Locks a location, which the caller has read before. Creates it if necessary.
    pub(super) fn open(storage: &Storage) -> Result<LockedLocation, Failure> {
        let lock = storage.lock()?;
        let generations = Generations::read_or_empty(storage)?;
        let mut location = LockedLocation {
            storage: storage.clone(),
            own_files: generations.file_names().cloned().collect(),
            generations,
            lock,
        };
        // Data files without an index or a manifest would count as damage.
        if matches!(location.generations.index, IndexState::Absent) {
            location.save_index()?;
        }
        Ok(location)
    }

    /// Records the name of a data file that is about to be created.
    pub(super) fn add_file(&mut self, name: &str) {
        self.own_files.insert(name.to_owned());
    }

    /// Creates or replaces the manifest of a generation. Its files must have been written.
    pub(super) fn save(&mut self, manifest: &Manifest) -> Result<(), Failure> {
        // An earlier release must not use the location once it has a generation that it cannot see.
        if matches!(self.generations.index, IndexState::Legacy(_)) {
            self.save_index()?;
        }
        self.lock.confirm()?;
        self.write_manifest(manifest)?;
        let number = manifest.generation.number;
        (self.generations.manifests).insert(number, Ok(manifest.clone()));
        Ok(())
    }

    fn write_manifest(&self, manifest: &Manifest) -> Result<(), Failure> {
        let name = manifest::file_name(manifest.generation.number);
        self.storage.replace(&name, encode(manifest)?)
    }

    /// Writes the index. If it replaces a combined manifest, each generation first gets its own.
    pub(super) fn save_index(&mut self) -> Result<(), Failure> {
        self.lock.confirm()?;
        if let IndexState::Legacy(unconverted) = &self.generations.index {
            for manifest in self.generations.manifests.values().flatten() {
                if unconverted.contains(&manifest.generation.number) {
                    self.write_manifest(manifest)?;
                }
            }
        }
        let index = encode(&self.generations.to_index())?;
        self.storage.replace(INDEX, index)?;
        self.generations.index = IndexState::Intact;
        Ok(())
    }

    /// Applies the retention, and returns the numbers of the deleted generations. `keep` replaces
    /// the stored retention.
    pub(super) fn prune(
        &mut self,
        keep: Option<NonZeroU16>,
        verifier: &mut Verifier<'_>,
    ) -> Result<Vec<u64>, Failure> {
        let generations = &mut self.generations;
        generations.keep = keep.or(generations.keep);
        let is_intact = |manifest: &Manifest| verifier.verify(manifest, None).is_ok();
        let expired = retention::expired(&generations.manifests, generations.keep, is_intact);
        // The index comes last, because a full volume has no space for it before. After an
        // interruption, the expired generations are listed as damaged until the next run.
        self.lock.confirm()?;
        let names = Vec::from_iter(expired.iter().copied().map(manifest::file_name));
        self.storage.delete(&names)?;
        (generations.manifests).retain(|number, _| !expired.contains(number));
        self.delete_unlisted_files(None)?;
        self.save_index()?;
        Ok(expired)
    }

    /// Deletes the data files that neither a saved manifest nor `unsaved` lists.
    pub(super) fn delete_unlisted_files(&self, unsaved: Option<&Manifest>) -> Result<(), Failure> {
        let mut listed = BTreeSet::from_iter(self.generations.file_names());
        listed.extend(unsaved.into_iter().flat_map(Manifest::file_names));
        // The files of a damaged manifest look like the leftovers of an interrupted backup. They
        // stay as long as its generation, because `rkv import` can still read them.
        let knows_all_files = self.generations.manifests.values().all(Result::is_ok);
        let mut names = self.storage.list()?;
        names.retain(|name| {
            !listed.contains(name)
                && (self.own_files.contains(name) || knows_all_files && is_generated_name(name))
        });
        if names.is_empty() {
            return Ok(());
        }
        self.lock.confirm()?;
        self.storage.delete(&names)
    }

    /// Deletes the files of a failed backup that no manifest lists.
    pub(super) fn clean_up(mut self) -> Result<(), Failure> {
        // A write that has failed may have replaced the manifest all the same.
        let reread = Generations::read(&self.storage)?;
        for (number, manifest) in &reread.manifests {
            let was_damaged = matches!(self.generations.manifests.get(number), Some(Err(_)));
            if let (Err(failure), false) = (manifest, was_damaged) {
                return Err(failure.clone());
            }
        }
        self.generations = reread;
        self.delete_unlisted_files(None)
    }
}
