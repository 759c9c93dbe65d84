//! Verifies the checksums of generations, reading each file once however many of them share it.

use std::collections::BTreeMap;

use super::manifest::Manifest;
use super::storage::Storage;
use crate::failure::Failure;

pub(super) struct Verifier<'a> {
    storage: Storage,
    /// The result for each file that has been read, by name.
    files: BTreeMap<String, Result<(), Failure>>,
    /// The result for each generation that has been verified, by number.
    pub(super) generations: BTreeMap<u64, Result<(), Failure>>,
    read_bytes: u64,
    /// Receives `read_bytes` after each file.
    on_progress: Box<dyn FnMut(u64) + 'a>,
}

impl<'a> Verifier<'a> {
    pub(super) fn new(storage: &Storage, on_progress: impl FnMut(u64) + 'a) -> Verifier<'a> {
        Verifier {
            storage: storage.clone(),
            files: BTreeMap::new(),
            generations: BTreeMap::new(),
            read_bytes: 0,
            on_progress: Box::new(on_progress),
        }
    }

    /// Verifies the files that a restore of one keyspace, or of all, would read.
    pub(super) fn verify(
        &mut self,
        manifest: &Manifest,
        keyspace: Option<&String>,
    ) -> Result<(), Failure> {
        let result = manifest
            .completed_keyspaces()
            .filter(|(name, _)| keyspace.is_none_or(|only| only == *name))
            .flat_map(|(_, stored)| stored.completed_files())
            .try_for_each(|file| {
                let result = self.files.entry(file.name.clone()).or_insert_with(|| {
                    let result = file.verify(&self.storage);
                    self.read_bytes = self.read_bytes.saturating_add(file.bytes);
                    (self.on_progress)(self.read_bytes);
                    result
                });
                result.clone()
            });
        let number = manifest.generation.number;
        self.generations.insert(number, result.clone());
        result
    }
}
