//! Shows the generations of a snapshot backup.

use std::collections::BTreeMap;

use rkv_backup::time;
use serde_json::{Value, json};

use super::generations::Generations;
use super::manifest::{KeyspaceBackup, Manifest};
use super::verifier::Verifier;
use crate::failure::Failure;
use crate::output::time_format::UNKNOWN_MS;

/// The generations of a location, oldest first.
pub(super) struct GenerationList<'a>(Vec<Entry<'a>>);

struct Entry<'a> {
    number: u64,
    /// `None` if it cannot be read.
    manifest: Option<&'a Manifest>,
    /// `None` if the files have not been verified.
    verdict: Option<Result<(), &'a Failure>>,
}

/// Returns the time at which the first keyspace of a generation was read. That of a resumed backup
/// is the time of its first attempt.
fn began_at_ms(manifest: &Manifest) -> Option<u64> {
    let only = manifest.generation.only.as_ref();
    let keyspaces = manifest.keyspaces.iter();
    let selected = keyspaces.filter(|(name, _)| only.is_none_or(|only| only == *name));
    match manifest.generation.is_unfinished {
        // The keyspaces that it has not reached have the times of the previous generation.
        true => selected
            .filter_map(|(_, stored)| match &stored.begun {
                Some(begun) => Some(begun.layer.taken_at_ms),
                None => stored.taken_at_ms(),
            })
            .max(),
        false => selected.filter_map(|(_, it)| it.taken_at_ms()).min(),
    }
}

impl<'a> GenerationList<'a> {
    pub(super) fn of(generations: &'a Generations) -> GenerationList<'a> {
        let entries = generations.manifests.iter().map(|(number, it)| Entry {
            number: *number,
            manifest: it.as_ref().ok(),
            verdict: it.as_ref().err().map(Err),
        });
        GenerationList(entries.collect())
    }

    /// Adds the results for the generations that `verifier` has verified.
    pub(super) fn verified_by(mut self, verifier: &'a Verifier<'_>) -> GenerationList<'a> {
        for entry in &mut self.0 {
            if let Some(result) = verifier.generations.get(&entry.number) {
                entry.verdict = Some(result.as_ref().copied());
            }
        }
        self
    }

    /// Returns the known damage of each generation, by number.
    pub(super) fn damage(&self) -> BTreeMap<u64, &'a Failure> {
        let damage = |entry: &Entry<'a>| Some((entry.number, entry.verdict?.err()?));
        self.0.iter().filter_map(damage).collect()
    }

    /// Returns one line for each generation.
    pub(super) fn describe(&self) -> String {
        self.0.iter().map(Entry::describe).collect()
    }

    pub(super) fn to_json(&self) -> Value {
        self.0.iter().map(Entry::to_json).collect()
    }
}

impl Entry<'_> {
    fn keyspaces(&self) -> impl Iterator<Item = (&String, &KeyspaceBackup)> {
        self.manifest
            .into_iter()
            .flat_map(Manifest::completed_keyspaces)
    }

    fn ended_at_ms(&self) -> Option<u64> {
        self.manifest?.generation.ended_at_ms
    }

    fn is_unfinished(&self) -> bool {
        self.manifest.is_some_and(|it| it.generation.is_unfinished)
    }

    fn describe(&self) -> String {
        let mut text = format!("generation {}", self.number);
        let began_at_ms = self.manifest.and_then(began_at_ms);
        let is_salvaged = began_at_ms == Some(UNKNOWN_MS);
        if is_salvaged {
            text += " of an unknown time";
        } else if let Some(began_at_ms) = began_at_ms {
            text += &format!(" from {}", time::format(began_at_ms));
        }
        if let Some(ended_at_ms) = self.ended_at_ms().filter(|_| !is_salvaged) {
            text += &format!(" to {}", time::format(ended_at_ms));
        }
        text += match self.verdict {
            _ if self.is_unfinished() => ", unfinished",
            Some(Ok(())) => ", intact",
            _ => "",
        };
        let keyspaces = self.keyspaces().map(|(name, stored)| match stored.keys() {
            Some(keys) => format!("{name} ({keys} keys)"),
            None => name.clone(),
        });
        match self.verdict {
            Some(Err(failure)) if failure.has_reason("damaged") => {
                format!("{text}, DAMAGED: {failure}\n")
            }
            Some(Err(failure)) => format!("{text}, UNREADABLE: {failure}\n"),
            _ => format!("{text}: {}\n", Vec::from_iter(keyspaces).join(", ")),
        }
    }

    fn to_json(&self) -> Value {
        let keyspaces = self.keyspaces().map(|(name, stored)| {
            json!({"name": name, "keys": stored.keys(), "taken_at_ms": stored.taken_at_ms()})
        });
        json!({
            "number": self.number,
            "taken_at_ms": self.manifest.and_then(began_at_ms).unwrap_or(0),
            "began_at_ms": self.manifest.and_then(began_at_ms),
            "ended_at_ms": self.ended_at_ms(),
            "complete": self.manifest.is_some() && !self.is_unfinished(),
            "intact": self.verdict.map(|verdict| verdict.is_ok()),
            "damage": self.verdict.and_then(Result::err).map(|failure| &failure.message),
            "keyspaces": Value::from_iter(keyspaces),
        })
    }
}

/// Returns a warning for each keyspace of the newest generation that has lost over half its keys
/// since the one before.
pub(super) fn shrinkage_warnings(generations: &Generations) -> Vec<String> {
    let mut manifests = generations.manifests.values().flatten().rev();
    let (Some(newest), Some(previous)) = (manifests.next(), manifests.next()) else {
        return Vec::new();
    };
    let warnings = previous.keyspaces.iter().filter_map(|(name, stored)| {
        let before = stored.keys()?;
        let now = newest
            .keyspaces
            .get(name)
            .map_or(Some(0), KeyspaceBackup::keys)?;
        let number = previous.generation.number;
        (now.saturating_mul(2) < before).then(|| {
            format!("{name} has shrunk from {before} to {now} keys; generation {number} has them")
        })
    });
    warnings.collect()
}
