//! Reads the generations of a location, and selects the one that a command uses.
//!
//! Each generation has a manifest of its own, which lists all files that its restore needs. A
//! damaged manifest therefore affects no other generation.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;

use super::data_file::{is_generated_name, is_legacy_name};
use super::generation_list::GenerationList;
use super::index::{INDEX, Index, IndexFile};
use super::manifest::{self, Manifest};
use super::no_such_keyspace;
use super::storage::{LOCK, Storage, corrupt, missing};
use crate::failure::{Failure, Kind};

/// The generations of a location.
#[derive(Debug, Default)]
pub(super) struct Generations {
    /// The manifest of each generation by number, or the reason why it cannot be read.
    pub(super) manifests: BTreeMap<u64, Result<Manifest, Failure>>,
    /// The number of generations to keep, if it has been set.
    pub(super) keep: Option<NonZeroU16>,
    pub(super) index: IndexState,
}

#[derive(Debug, Default)]
pub(super) enum IndexState {
    /// The location is new.
    #[default]
    Absent,
    Intact,
    Damaged(Failure),
    /// An earlier release has written it. It is the only manifest of these generations.
    Legacy(BTreeSet<u64>),
}

/// Separates damage, which affects one file, from failures that affect the whole command.
fn isolate_damage<T>(result: Result<T, Failure>) -> Result<Result<T, Failure>, Failure> {
    match result {
        Err(failure) if !failure.has_reason("damaged") && !failure.has_reason("folder") => {
            Err(failure)
        }
        result => Ok(result),
    }
}

fn read_index(storage: &Storage) -> Result<Option<IndexFile>, Failure> {
    let text = storage.read(INDEX)?;
    text.map(|text| IndexFile::parse(&storage.path_of(INDEX), &text))
        .transpose()
}

fn read_manifest(storage: &Storage, number: u64) -> Result<Manifest, Failure> {
    let name = manifest::file_name(number);
    let path = storage.path_of(&name);
    let manifest = Manifest::parse(&path, &storage.read(&name)?.ok_or_else(|| missing(&path))?)?;
    match manifest.generation.number {
        other if other != number => Err(corrupt(&path, &format!("it has generation {other}"))),
        _ => Ok(manifest),
    }
}

/// Fails unless a location that has neither an index nor a manifest can receive a new backup.
fn check_unused(storage: &Storage, names: &[String]) -> Result<(), Failure> {
    let path = storage.path().display();
    if !names.is_empty() && !names.iter().any(|name| name == LOCK) {
        let text = format!("{path} is not empty and contains no backup: {INDEX} is missing");
        return Err(Failure::new(Kind::Refused, "no_backup", text));
    }
    // They may be all that is left of the data, and `rkv import` reads them.
    let is_data_file = |name: &String| is_generated_name(name) || is_legacy_name(name);
    if names.iter().any(is_data_file) {
        let problem = format!("it has data files, but {INDEX} is missing");
        return Err(without_generations(&corrupt(storage.path(), &problem)));
    }
    Ok(())
}

/// Adds the remedy to damage that leaves no generation to list.
fn without_generations(failure: &Failure) -> Failure {
    if !failure.has_reason("damaged") {
        return failure.clone();
    }
    let text = format!(
        "{failure}. Use another copy of this backup, or start a new backup in an empty directory"
    );
    Failure::new(Kind::Refused, "damaged", text)
}

impl Generations {
    /// Reads an existing backup.
    pub(super) fn read(storage: &Storage) -> Result<Generations, Failure> {
        let generations = Generations::read_or_empty(storage)?;
        if matches!(generations.index, IndexState::Absent) {
            let path = storage.path().display();
            let text = format!("{path} contains no backup: {INDEX} is missing");
            return Err(Failure::new(Kind::Refused, "no_backup", text));
        }
        Ok(generations)
    }

    /// Reads a backup, or an empty location. Fails if it contains something else.
    pub(super) fn read_or_empty(storage: &Storage) -> Result<Generations, Failure> {
        // A concurrent backup writes a manifest before the index that lists it.
        let index = isolate_damage(read_index(storage))?;
        let names = storage.list()?;
        let mut numbers = BTreeSet::from_iter(names.iter().filter_map(|it| manifest::number(it)));
        if let Ok(Some(IndexFile::Current(index))) = &index {
            numbers.extend(&index.generations);
        }
        let mut generations = Generations::default();
        for number in numbers {
            let manifest = isolate_damage(read_manifest(storage, number))?;
            generations.manifests.insert(number, manifest);
        }
        generations.keep = generations.latest().and_then(|manifest| manifest.keep);
        let has_manifests = !generations.manifests.is_empty();
        match index {
            Ok(Some(IndexFile::Current(index))) => {
                generations.keep = index.keep;
                generations.index = IndexState::Intact;
            }
            Ok(Some(IndexFile::Legacy(manifests))) => generations.add_legacy(manifests),
            Ok(None) if has_manifests => {
                generations.index = IndexState::Damaged(missing(&storage.path_of(INDEX)));
            }
            Err(failure) if has_manifests => generations.index = IndexState::Damaged(failure),
            Ok(None) => check_unused(storage, &names)?,
            Err(failure) => return Err(without_generations(&failure)),
        }
        Ok(generations)
    }

    /// Adds the generations of a combined manifest. If the location also has separate ones, either
    /// its conversion was interrupted, or an earlier release has started anew after the index was
    /// lost. Nothing is overwritten in either case.
    pub(super) fn add_legacy(&mut self, manifests: Vec<Manifest>) {
        let mut unconverted = BTreeSet::new();
        for mut manifest in manifests {
            self.keep = manifest.keep.or(self.keep);
            if self.manifests.values().flatten().all(|it| *it != manifest) {
                let number = manifest.generation.number.max(self.next_number());
                manifest.generation.number = number;
                self.manifests.insert(number, Ok(manifest));
                unconverted.insert(number);
            }
        }
        self.index = IndexState::Legacy(unconverted);
    }

    /// Returns the index that describes these generations.
    pub(super) fn to_index(&self) -> Index {
        let complete = self.manifests.iter().filter(|(_, it)| !is_unfinished(it));
        Index {
            generations: complete.map(|(number, _)| *number).collect(),
            keep: self.keep,
        }
    }

    /// Returns the newest manifest that can be read. It may be unfinished.
    pub(super) fn latest(&self) -> Option<&Manifest> {
        self.manifests.values().flatten().next_back()
    }

    /// Returns the number after that of the newest generation.
    pub(super) fn next_number(&self) -> u64 {
        let last = self.manifests.keys().next_back();
        last.map_or(1, |number| number.saturating_add(1))
    }

    /// Returns the names of the data files of all readable manifests, including checkpoints.
    pub(super) fn file_names(&self) -> impl Iterator<Item = &String> {
        self.manifests
            .values()
            .flatten()
            .flat_map(Manifest::file_names)
    }

    /// Returns generation `number`, or else the newest complete one, without its checkpoints. Fails
    /// if its manifest is damaged, instead of selecting an older state. An unfinished generation is
    /// returned only for a single `keyspace`, because the others may be missing or older.
    pub(super) fn select(
        &self,
        number: Option<u64>,
        keyspace: Option<&String>,
    ) -> Result<Manifest, Failure> {
        let selected = match number {
            Some(number) => Some(self.numbered(number)?),
            None => (self.manifests.values())
                .rfind(|manifest| !is_unfinished(manifest))
                .or(self.manifests.values().next_back()),
        };
        let selected = selected.cloned().transpose()?;
        match (selected.map(Manifest::without_checkpoints), keyspace) {
            (Some(manifest), None) if !manifest.generation.is_unfinished => Ok(manifest),
            (Some(manifest), Some(name)) if manifest.keyspaces.contains_key(name) => Ok(manifest),
            (_, Some(name)) => Err(self.missing_keyspace(name)),
            (_, None) => {
                let text = "the backup was never completed: run `rkv backup` again to resume it, or \
                            select one of its completed keyspaces with --keyspace";
                Err(Failure::new(Kind::Refused, "incomplete", text))
            }
        }
    }

    fn numbered(&self, number: u64) -> Result<&Result<Manifest, Failure>, Failure> {
        self.manifests.get(&number).ok_or_else(|| {
            let list = GenerationList::of(self).describe();
            let text = format!("the backup has no generation {number}\n{list}");
            Failure::new(Kind::Usage, "no_such_generation", text.trim_end())
        })
    }

    fn missing_keyspace(&self, name: &str) -> Failure {
        let has_it = |manifest: &&Manifest| manifest.completed_keyspaces().any(|it| it.0 == name);
        let among = match self.manifests.values().flatten().rfind(has_it) {
            Some(manifest) => {
                let number = manifest.generation.number;
                format!("in this generation; --generation {number} has it")
            }
            None => match self.manifests.values().flatten().next_back() {
                Some(latest) => {
                    let names = Vec::from_iter(latest.keyspaces.keys().map(String::as_str));
                    format!("in this backup, which has: {}", names.join(", "))
                }
                None => "in this backup".to_owned(),
            },
        };
        no_such_keyspace(name, &among)
    }
}

fn is_unfinished(manifest: &Result<Manifest, Failure>) -> bool {
    manifest
        .as_ref()
        .is_ok_and(|it| it.generation.is_unfinished)
}
