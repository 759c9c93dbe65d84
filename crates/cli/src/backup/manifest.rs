//! The manifest of a snapshot backup: a line of JSON that lists all generations and their files, and
//! a line with its checksum.

use std::collections::BTreeMap;
use std::num::NonZeroU16;
use std::path::PathBuf;
use std::sync::Arc;

use rkv_api::snapshot::ShardPosition;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::digest::Contents;
use super::directory::corrupt;
use super::generation_list::{GenerationList, shrinkage_warnings};
use super::generations::{Generation, GenerationHeader};
use super::omitted::Omission;
use super::ring_history::RingPosition;
use super::shared_files;
use crate::failure::{Failure, Kind};

/// The rule under which a service or a merging machine is stored.
pub(super) const SERVICE_RULE: &str = "service";
/// The format of a manifest with a single generation, which all releases read.
const SINGLE_FORMAT: u32 = 1;
/// The format of a manifest with earlier generations, and the highest that this program reads.
/// Releases without generations reject it; they would delete the files of those.
const FORMAT: u32 = 2;
/// Maximum size of a manifest, which is enough for 400,000 files.
pub(super) const MAX_MANIFEST_BYTES: u64 = 64 << 20;
/// The number of layers at which the next backup is a full one.
pub(super) const MAX_LAYERS: usize = 16;

/// The table of contents of a backup directory.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) format: u32,
    /// The current generation.
    #[serde(default)]
    pub(super) generation: GenerationHeader,
    /// Its keyspaces, by name.
    pub(super) keyspaces: BTreeMap<String, KeyspaceBackup>,
    /// The data that the last backup of all keyspaces did not include.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) omitted: Vec<Omission>,
    /// The number of generations to keep, if it has been set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) keep: Option<NonZeroU16>,
    /// The completed generations before the current one, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) earlier: Vec<Generation>,
}

impl Manifest {
    /// Returns the keyspaces of all generations.
    pub(super) fn all_keyspaces(&self) -> impl Iterator<Item = (&String, &KeyspaceBackup)> {
        let earlier = self
            .earlier
            .iter()
            .flat_map(|generation| &generation.keyspaces);
        self.keyspaces.iter().chain(earlier)
    }

    /// Returns the first line of the file, in the lowest format that can express it.
    pub(super) fn encode(&self) -> Result<String, Failure> {
        let mut stored = self.clone();
        stored.format = if self.earlier.is_empty() {
            SINGLE_FORMAT
        } else {
            FORMAT
        };
        shared_files::deduplicate(&mut stored);
        serde_json::to_string(&stored).map_err(|error| Failure::internal(error.to_string()))
    }
}

/// The backup of one keyspace.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(super) struct KeyspaceBackup {
    pub(super) rule: String,
    /// The Raft-backed machine, if the rule is `machine`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) machine: Option<String>,
    pub(super) properties: BTreeMap<String, String>,
    /// Oldest first. The first layer is a full backup, the others are incremental.
    pub(super) layers: Vec<Layer>,
    /// A backup that has started but not completed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) begun: Option<Checkpoint>,
}

/// The files written by one backup run.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(super) struct Layer {
    /// Unix time in milliseconds. This layer and the earlier ones together contain every write
    /// acknowledged before it.
    pub(super) taken_at_ms: u64,
    /// The ID of the source cluster. `None` from a salvage or an earlier release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) cluster: Option<String>,
    /// `None` from a salvage or an earlier release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ring: Option<RingPosition>,
    /// In key order.
    pub(super) files: Arc<Vec<DataFile>>,
    /// Set only in the stored manifest: see [`shared_files`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) files_of: Option<String>,
    /// The position of each shard, if the layer was read from a snapshot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) snapshot: Option<Vec<ShardPosition>>,
    /// The keys that this layer and the earlier ones have together. In a checkpoint, those before its
    /// position. `None` if an earlier version has written the layer or a part of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) contents: Option<Contents>,
}

/// One data file of a layer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct DataFile {
    pub(super) name: String,
    pub(super) bytes: u64,
    /// Hash of the whole file, as printed by `b3sum`.
    pub(super) blake3: String,
    /// All keys before this position are in this file or an earlier one. `None` for the last file.
    pub(super) until: Option<u64>,
}

/// The checkpoint of an incomplete backup.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    pub(super) layer: Layer,
    /// The position at which to resume.
    pub(super) next: u64,
    /// The number of keys before `next`.
    pub(super) keys: u64,
    /// Whether this is a full rather than an incremental backup.
    pub(super) is_whole: bool,
}

impl Layer {
    pub(super) fn bytes(&self) -> u64 {
        self.files
            .iter()
            .map(|file| file.bytes)
            .fold(0, u64::saturating_add)
    }
}

impl KeyspaceBackup {
    /// Returns the source cluster of the latest completed backup, if it is recorded.
    pub(super) fn cluster(&self) -> Option<&str> {
        self.layers.last()?.cluster.as_deref()
    }

    /// Returns the files of all layers, including an incomplete one.
    pub(super) fn files(&self) -> impl Iterator<Item = &DataFile> {
        let layers = self
            .layers
            .iter()
            .chain(self.begun.iter().map(|it| &it.layer));
        layers.flat_map(|layer| layer.files.iter())
    }

    /// Returns the number of keys in the latest completed backup, if it is recorded.
    pub(super) fn keys(&self) -> Option<u64> {
        Some(self.layers.last()?.contents?.keys)
    }

    /// Returns whether the latest completed backup was read from a snapshot.
    pub(super) fn is_point_in_time(&self) -> bool {
        self.layers.last().is_some_and(|it| it.snapshot.is_some())
    }

    /// Returns the start time of the latest completed backup, if any.
    pub(super) fn taken_at_ms(&self) -> Option<u64> {
        self.layers.last().map(|layer| layer.taken_at_ms)
    }
}

/// Returns the second line of a manifest whose first line, including its newline, is `line`.
pub(super) fn trailer(line: &[u8]) -> Value {
    json!({"blake3": blake3::hash(line).to_hex().as_str()})
}

/// Parses both lines. `path` names the file in errors.
pub(super) fn parse(path: PathBuf, text: &[u8]) -> Result<Manifest, Failure> {
    #[derive(Deserialize)]
    struct Trailer {
        blake3: String,
    }
    #[derive(Deserialize)]
    struct Format {
        format: u32,
    }
    let end = text
        .iter()
        .position(|byte| *byte == b'\n')
        .map_or(0, |at| at + 1);
    let (text, trailer) = text.split_at(end);
    let trailer: Option<Trailer> = serde_json::from_slice(trailer).ok();
    if trailer.is_none_or(|trailer| trailer.blake3 != blake3::hash(text).to_hex().as_str()) {
        return Err(corrupt(&path, "checksum mismatch"));
    }
    let format: Option<Format> = serde_json::from_slice(text).ok();
    if format.is_none_or(|it| it.format > FORMAT) {
        let text = format!(
            "{} was written by a newer version of rkv: use that version or a later one",
            path.display()
        );
        return Err(Failure::new(Kind::Refused, "too_new", text));
    }
    let mut manifest: Manifest =
        serde_json::from_slice(text).map_err(|error| corrupt(&path, &error.to_string()))?;
    shared_files::resolve(&mut manifest).map_err(|problem| corrupt(&path, &problem))?;
    for (keyspace, stored) in manifest.all_keyspaces() {
        // A merge has a buffer for each layer.
        if stored.layers.len() > 2 * MAX_LAYERS {
            return Err(corrupt(&path, &format!("{keyspace:?} has too many layers")));
        }
    }
    Ok(manifest)
}

/// The fuzzing entry point. Parses `line` as a manifest with a valid checksum, and returns whether it
/// was accepted. Panics if an accepted manifest does not survive a backup and its retention.
pub fn fuzz_manifest(line: &[u8]) -> bool {
    let parse_line = |line: &[u8]| {
        let line = [line, b"\n"].concat();
        let trailer = trailer(&line).to_string();
        parse(PathBuf::new(), &[&line, trailer.as_bytes()].concat())
    };
    let Ok(mut manifest) = parse_line(line) else {
        return false;
    };
    let generations = GenerationList::of(&manifest);
    let _ = generations.select(None, None);
    drop((generations.describe(), generations.to_json()));
    manifest.begin_generation(None);
    manifest.finish_generation();
    drop(shrinkage_warnings(&manifest));
    manifest.prune(None);

    let reread = manifest
        .encode()
        .and_then(|line| parse_line(line.as_bytes()));
    let reread = reread.expect("a written manifest is valid");
    assert_eq!(reread.generations(), manifest.generations());
    true
}

#[cfg(test)]
mod tests {
    use rkv_testkit::Rng;

    use super::*;

    #[test]
    fn mutations_of_the_fuzz_corpus_round_trip_or_are_rejected() {
        let corpus = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/../backup/fuzz/corpus/manifest"
        );
        let mut accepted = 0;
        for file in std::fs::read_dir(corpus).unwrap() {
            let original = std::fs::read(file.unwrap().path()).unwrap();
            fuzz_manifest(&original);
            let mut rng = Rng(original.len() as u64);
            for _ in 0..200 {
                let mut line = original.clone();
                let at = rng.below(line.len() as u64) as usize;
                let end = line.len().min(at + rng.below(3) as usize);
                let inserted = rng.pick(&["", "0", "1", "9999999", "/", "a", "\",", "}"]);
                line.splice(at..end, inserted.bytes());
                accepted += usize::from(fuzz_manifest(&line));
            }
        }
        assert!(accepted > 50, "{accepted}");
    }
}
