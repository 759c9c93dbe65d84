//! The index of a location, `manifest.jsonl`. A restore does not need it.
//!
//! It lists the complete generations, so that a lost manifest is noticed. It has the name of the
//! [combined manifest](super::legacy) of earlier releases, which therefore reject the location
//! instead of restoring an old state or deleting files.

use std::collections::BTreeSet;
use std::num::NonZeroU16;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::legacy;
use super::manifest::{FORMAT, Manifest, verified_line};
use super::storage::corrupt;
use crate::failure::Failure;

pub(super) const INDEX: &str = "manifest.jsonl";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Index {
    pub(super) generations: BTreeSet<u64>,
    /// The number of generations to keep, if it has been set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) keep: Option<NonZeroU16>,
}

/// The contents of the file [`INDEX`].
pub(super) enum IndexFile {
    Current(Index),
    /// The generations that an earlier release has written, oldest first.
    Legacy(Vec<Manifest>),
}

impl IndexFile {
    /// `path` names the file in errors.
    pub(super) fn parse(path: &Path, text: &[u8]) -> Result<IndexFile, Failure> {
        let parsed = match verified_line(path, text)? {
            (FORMAT, line) => serde_json::from_slice(line)
                .map(IndexFile::Current)
                .map_err(|error| error.to_string()),
            (_, line) => legacy::parse(line).map(IndexFile::Legacy),
        };
        parsed.map_err(|problem| corrupt(path, &problem))
    }
}
