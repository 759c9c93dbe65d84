//! The manifest of one generation: a line of JSON that lists its keyspaces and all their files, and
//! a line with its checksum.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;
use std::ops::Not;
use std::path::Path;
use std::sync::Arc;

use rkv_api::snapshot::ShardPosition;
use rkv_ring::DatabaseMapping;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::data_file::{DataFile, is_generated_name, is_legacy_name};
use super::digest::Contents;
use super::omitted::Omission;
use super::ring_history::RingPosition;
use super::storage::corrupt;
use crate::failure::{Failure, Kind};

/// The rule under which a service or a merging machine is stored.
pub(super) const SERVICE_RULE: &str = "service";
/// The format that this program writes, and the highest that it reads.
pub(super) const FORMAT: u32 = 3;
/// Maximum size of a manifest, which is enough for 400,000 files.
pub(super) const MAX_MANIFEST_BYTES: u64 = 64 << 20;
/// The number of layers at which the next backup is a full one.
pub(super) const MAX_LAYERS: usize = 16;

/// The table of contents of a generation.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(super) struct Manifest {
    #[serde(default)]
    pub(super) generation: GenerationHeader,
    /// Its keyspaces, by name.
    pub(super) keyspaces: BTreeMap<String, KeyspaceBackup>,
    /// The data that the last backup of all keyspaces did not include.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) omitted: Vec<Omission>,
    /// The location's retention at the time. It applies if the index is lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) keep: Option<NonZeroU16>,
    /// The Redis databases in the cluster's ring.
    #[serde(default, skip_serializing_if = "DatabaseMapping::is_quorum_first")]
    pub(super) database_0: DatabaseMapping,
}

/// Identifies a generation. The default describes a manifest of format 1.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct GenerationHeader {
    pub(super) number: u64,
    /// The keyspace that `--keyspace` has selected. Any others are those of earlier generations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) only: Option<String>,
    /// Whether its backup is running or was interrupted.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(super) is_unfinished: bool,
    /// The Unix time of its completion. Earlier releases did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ended_at_ms: Option<u64>,
}

impl Default for GenerationHeader {
    fn default() -> GenerationHeader {
        GenerationHeader {
            number: 1,
            only: None,
            is_unfinished: false,
            ended_at_ms: None,
        }
    }
}

impl GenerationHeader {
    /// Returns whether the backup reads `keyspace`, or finds it dropped.
    pub(super) fn covers(&self, keyspace: &str) -> bool {
        self.only.as_ref().is_none_or(|only| only == keyspace)
    }
}

impl Manifest {
    /// Parses both lines. `path` names the file in errors.
    pub(super) fn parse(path: &Path, text: &[u8]) -> Result<Manifest, Failure> {
        let (_, line) = verified_line(path, text)?;
        let manifest: Manifest =
            serde_json::from_slice(line).map_err(|error| corrupt(path, &error.to_string()))?;
        manifest
            .validate()
            .map_err(|problem| corrupt(path, &problem))?;
        Ok(manifest)
    }

    /// Fails on an invalid or repeated file name, and on more layers than a merge can buffer.
    pub(super) fn validate(&self) -> Result<(), String> {
        let mut names = BTreeSet::new();
        for name in self.file_names() {
            let is_valid = (is_generated_name(name) || is_legacy_name(name)) && !name.contains('/');
            if !is_valid || !names.insert(name) {
                return Err(format!("invalid file name {name:?}"));
            }
        }
        let mut keyspaces = self.keyspaces.iter();
        match keyspaces.find(|(_, stored)| stored.layers.len() > 2 * MAX_LAYERS) {
            Some((name, _)) => Err(format!("{name:?} has too many layers")),
            None => Ok(()),
        }
    }

    /// Returns the keyspaces that can be restored.
    pub(super) fn completed_keyspaces(&self) -> impl Iterator<Item = (&String, &KeyspaceBackup)> {
        let keyspaces = self.keyspaces.iter();
        keyspaces.filter(|(_, stored)| !stored.layers.is_empty())
    }

    /// Drops the incomplete layers, and the keyspaces that have no other.
    pub(super) fn without_checkpoints(mut self) -> Manifest {
        self.keyspaces.retain(|_, stored| {
            stored.begun = None;
            !stored.layers.is_empty()
        });
        self
    }

    /// Returns the names of all data files, including those of incomplete layers.
    pub(super) fn file_names(&self) -> impl Iterator<Item = &String> {
        let files = self.keyspaces.values().flat_map(|stored| {
            let incomplete = stored.begun.iter().flat_map(|it| it.layer.files.iter());
            stored.completed_files().chain(incomplete)
        });
        files.map(|file| &file.name)
    }

    /// Returns the recorded omissions, or none if the caller asks for one keyspace only.
    pub(super) fn omitted(&self, keyspace: Option<&String>) -> &[Omission] {
        match keyspace {
            Some(_) => &[],
            None => &self.omitted,
        }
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
    /// Set only in a [combined manifest](super::legacy).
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

    /// Returns the files that a restore reads.
    pub(super) fn completed_files(&self) -> impl Iterator<Item = &DataFile> {
        self.layers.iter().flat_map(|layer| layer.files.iter())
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

/// Returns the name of the manifest of generation `number`.
pub(super) fn file_name(number: u64) -> String {
    format!("generation-{number:06}.manifest")
}

/// Reverses [`file_name`].
pub(super) fn number(name: &str) -> Option<u64> {
    let digits = name
        .strip_prefix("generation-")?
        .strip_suffix(".manifest")?;
    digits.parse().ok().filter(|it| file_name(*it) == name)
}

/// Returns both lines of a manifest or of the index.
pub(super) fn encode(document: &impl Serialize) -> Result<String, Failure> {
    #[derive(Serialize)]
    struct Versioned<T> {
        format: u32,
        #[serde(flatten)]
        document: T,
    }
    let format = FORMAT;
    let line = serde_json::to_string(&Versioned { format, document });
    let line = line.map_err(|error| Failure::internal(error.to_string()))? + "\n";
    let text = format!("{line}{}", trailer(line.as_bytes()));
    if text.len() as u64 > MAX_MANIFEST_BYTES {
        let text = "the backup has too many files: back up each keyspace to its own location";
        return Err(Failure::new(Kind::Refused, "too_large", text));
    }
    Ok(text)
}

/// Returns the line that follows `line`, which includes its newline.
pub(super) fn trailer(line: &[u8]) -> String {
    json!({"blake3": blake3::hash(line).to_hex().as_str()}).to_string() + "\n"
}

/// Returns the format and the first line of a manifest or of the index. Fails if its checksum is
/// wrong, or the format is unknown. `path` names the file in errors.
pub(super) fn verified_line<'a>(path: &Path, text: &'a [u8]) -> Result<(u32, &'a [u8]), Failure> {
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
    let (line, trailer) = text.split_at(end);
    let trailer: Option<Trailer> = serde_json::from_slice(trailer).ok();
    if trailer.is_none_or(|trailer| trailer.blake3 != blake3::hash(line).to_hex().as_str()) {
        return Err(corrupt(path, "checksum mismatch"));
    }
    match serde_json::from_slice(line) {
        Ok(Format { format }) if format <= FORMAT => Ok((format, line)),
        _ => {
            let text = format!(
                "{} was written by a newer version of rkv: use that version or a later one",
                path.display()
            );
            Err(Failure::new(Kind::Refused, "too_new", text))
        }
    }
}
