//! Writes a backup from records that do not come from a node.

use std::collections::BTreeMap;
use std::path::Path;

use rkv_records::Record;
use rkv_ring::DatabaseMapping;

use super::locked_location::LockedLocation;
use super::manifest::KeyspaceBackup;
use super::new_generation::NewGeneration;
use super::omitted::Omission;
use super::storage::Storage;
use super::writer::{BackupWriter, CheckpointInterval};
use crate::failure::Failure;
use crate::now_ms;

/// A keyspace, machine or service as a backup lists it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Description {
    pub(crate) name: String,
    pub(crate) rule: String,
    /// The Raft-backed machine, if the rule is `machine`.
    pub(crate) machine: Option<String>,
    pub(crate) properties: BTreeMap<String, String>,
}

/// Takes the records of a keyspace, in the order of an export.
pub(crate) type RecordSink<'a> = &'a mut dyn FnMut(Record) -> Result<(), Failure>;

/// A new backup, which is locked until dropped.
pub(crate) struct OfflineBackup(NewGeneration);

/// Adds keyspaces to an [`OfflineBackup`].
pub(crate) struct OfflineWriter<'a>(&'a mut NewGeneration);

impl OfflineBackup {
    /// Creates the directory, unless it exists. It must be empty.
    pub(crate) fn create(path: &Path) -> Result<OfflineBackup, Failure> {
        let location = LockedLocation::open(&Storage::directory(path))?;
        NewGeneration::begin(location, None).map(OfflineBackup)
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.storage().path()
    }

    /// Calls `fill`. The backup has no generation unless that succeeds.
    pub(crate) fn write<T>(
        &mut self,
        fill: impl FnOnce(OfflineWriter<'_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let result = self
            .0
            .atomically(|generation| fill(OfflineWriter(generation)))?;
        self.0.complete(now_ms())?;
        Ok(result)
    }
}

impl OfflineWriter<'_> {
    /// Adds a keyspace with the records that `export` produces.
    pub(crate) fn keyspace(
        &mut self,
        description: &Description,
        taken_at_ms: u64,
        export: impl FnOnce(RecordSink<'_>) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let stored = KeyspaceBackup {
            rule: description.rule.clone(),
            machine: description.machine.clone(),
            properties: description.properties.clone(),
            ..KeyspaceBackup::default()
        };
        let (name, interval) = (&description.name, CheckpointInterval::default());
        let mut writer = BackupWriter::begin(self.0, name, stored, taken_at_ms, interval)?;
        let mut line = Vec::new();
        export(&mut |record| {
            record.in_pieces().try_for_each(|piece| {
                line.clear();
                piece.write_line(&mut line);
                writer.line(&line)
            })
        })?;
        writer.mark(None)?;
        writer.end().map(drop)
    }

    /// Records the cluster's Redis databases.
    pub(crate) fn set_database_mapping(&mut self, mapping: DatabaseMapping) {
        self.0.manifest.database_0 = mapping;
    }

    /// Records that the backup lacks the data of a service.
    pub(crate) fn omit_service(&mut self, name: &str) {
        self.0.manifest.omitted.push(Omission::of_service(name));
    }
}
