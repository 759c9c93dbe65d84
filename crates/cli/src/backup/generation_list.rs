//! Shows the generations of a snapshot backup, and selects the one that a command reads.

use std::collections::BTreeSet;

use rkv_backup::time;
use serde_json::{Value, json};

use super::directory::BackupDir;
use super::generations::Generation;
use super::manifest::{KeyspaceBackup, Manifest};
use super::no_such_keyspace;
use crate::failure::{Failure, Kind};

/// The generations of a location, oldest first.
pub(super) struct GenerationList(Vec<Generation>);

/// Returns the time at which the last keyspace of a generation was read.
fn taken_at_ms(generation: &Generation) -> u64 {
    let times = generation
        .keyspaces
        .values()
        .filter_map(KeyspaceBackup::taken_at_ms);
    times.max().unwrap_or(0)
}

impl GenerationList {
    pub(super) fn of(manifest: &Manifest) -> GenerationList {
        GenerationList(manifest.generations())
    }

    /// Returns generation `number`, or else the newest completed one. An unfinished generation is
    /// returned only for a single `keyspace`, because the others may be missing or older.
    pub(super) fn select(
        &self,
        number: Option<u64>,
        keyspace: Option<&String>,
    ) -> Result<&Generation, Failure> {
        let selected = match number {
            Some(number) => Some(self.numbered(number)?),
            None => self
                .0
                .iter()
                .rfind(|generation| !generation.header.is_unfinished)
                .or(self.0.last()),
        };
        let is_usable =
            |generation: &&Generation| !generation.header.is_unfinished || keyspace.is_some();
        match (selected.filter(is_usable), keyspace) {
            (Some(generation), None) => Ok(generation),
            (Some(generation), Some(name)) if generation.keyspaces.contains_key(name) => {
                Ok(generation)
            }
            (_, Some(name)) => Err(self.missing_keyspace(name)),
            (None, None) => {
                let text = "the backup was never completed: run `rkv backup` again to resume it, or \
                            select one of its completed keyspaces with --keyspace";
                Err(Failure::new(Kind::Refused, "incomplete", text))
            }
        }
    }

    fn numbered(&self, number: u64) -> Result<&Generation, Failure> {
        let found = self
            .0
            .iter()
            .find(|generation| generation.header.number == number);
        found.ok_or_else(|| {
            let text = format!("the backup has no generation {number}\n{}", self.describe());
            Failure::new(Kind::Usage, "no_such_generation", text.trim_end())
        })
    }

    fn missing_keyspace(&self, name: &str) -> Failure {
        let last = self
            .0
            .iter()
            .rfind(|generation| generation.keyspaces.contains_key(name));
        let among = match last.map(|generation| generation.header.number) {
            Some(number) => format!("in this generation; --generation {number} has it"),
            None => "in this backup".to_owned(),
        };
        no_such_keyspace(name, &among)
    }

    /// Verifies the checksums of the files that `verified` does not have, of one keyspace or of all.
    pub(super) fn verify_other_files(
        &self,
        dir: &BackupDir,
        verified: &Generation,
        keyspace: Option<&String>,
    ) -> Result<(), Failure> {
        let files = verified.keyspaces.values().flat_map(KeyspaceBackup::files);
        let mut seen = BTreeSet::from_iter(files.map(|file| &file.name));
        for generation in self.0.iter().rev() {
            let context = format!(
                "generation {} is intact, but generation {} is not",
                verified.header.number, generation.header.number
            );
            let selected = generation
                .keyspaces
                .iter()
                .filter(|(name, _)| keyspace.is_none_or(|only| only == *name));
            for file in selected.flat_map(|(_, stored)| stored.files()) {
                if seen.insert(&file.name) {
                    dir.source(file)
                        .verify()
                        .map_err(|failure| failure.about(&context, None))?;
                }
            }
        }
        Ok(())
    }

    /// Returns one line for each generation.
    pub(super) fn describe(&self) -> String {
        let mut text = String::new();
        for generation in &self.0 {
            let keyspaces = generation
                .keyspaces
                .iter()
                .map(|(name, stored)| match stored.keys() {
                    Some(keys) => format!("{name} ({keys} keys)"),
                    None => name.clone(),
                });
            let state = if generation.header.is_unfinished {
                ", unfinished"
            } else {
                ""
            };
            text += &format!(
                "generation {} of {}{state}: {}\n",
                generation.header.number,
                time::format(taken_at_ms(generation)),
                Vec::from_iter(keyspaces).join(", ")
            );
        }
        text
    }

    pub(super) fn to_json(&self) -> Value {
        let document = |generation: &Generation| {
            let keyspaces = generation.keyspaces.iter().map(|(name, stored)| {
                json!({"name": name, "keys": stored.keys(), "taken_at_ms": stored.taken_at_ms()})
            });
            json!({
                "number": generation.header.number,
                "taken_at_ms": taken_at_ms(generation),
                "complete": !generation.header.is_unfinished,
                "keyspaces": Value::from_iter(keyspaces),
            })
        };
        self.0.iter().map(document).collect()
    }
}

/// Returns a warning for each keyspace that has lost over half its keys since the last generation.
pub(super) fn shrinkage_warnings(manifest: &Manifest) -> Vec<String> {
    let Some(previous) = manifest.earlier.last() else {
        return Vec::new();
    };
    let warnings = previous.keyspaces.iter().filter_map(|(name, stored)| {
        let before = stored.keys()?;
        let now = manifest
            .keyspaces
            .get(name)
            .map_or(Some(0), KeyspaceBackup::keys)?;
        let number = previous.header.number;
        (now.saturating_mul(2) < before).then(|| {
            format!("{name} has shrunk from {before} to {now} keys; generation {number} has them")
        })
    });
    warnings.collect()
}
