//! Reads the manifest of formats 1 and 2, in which one file describes all generations.
//!
//! The first occurrence of a layer lists its files. The others name the first of those files in
//! `files_of`.

use std::collections::BTreeMap;
use std::num::NonZeroU16;
use std::sync::Arc;

use serde::Deserialize;

use super::manifest::{GenerationHeader, KeyspaceBackup, Manifest};
use super::omitted::Omission;

#[derive(Deserialize)]
struct CombinedManifest {
    #[serde(flatten)]
    current: Manifest,
    /// Oldest first.
    #[serde(default)]
    earlier: Vec<EarlierGeneration>,
}

#[derive(Deserialize)]
struct EarlierGeneration {
    #[serde(flatten)]
    header: GenerationHeader,
    keyspaces: BTreeMap<String, KeyspaceBackup>,
    #[serde(default)]
    omitted: Vec<Omission>,
}

impl EarlierGeneration {
    fn into_manifest(self, keep: Option<NonZeroU16>) -> Manifest {
        Manifest {
            generation: self.header,
            keyspaces: self.keyspaces,
            omitted: self.omitted,
            keep,
            ..Manifest::default()
        }
    }
}

/// Returns a manifest for each generation, oldest first.
pub(super) fn parse(line: &[u8]) -> Result<Vec<Manifest>, String> {
    let CombinedManifest {
        mut current,
        earlier,
    } = serde_json::from_slice(line).map_err(|error| error.to_string())?;
    // Format 1 does not mark a first backup as unfinished.
    if current.completed_keyspaces().next().is_none() {
        current.generation.is_unfinished = true;
    }
    let keep = current.keep;
    let mut manifests = vec![current];
    manifests.extend(earlier.into_iter().map(|it| it.into_manifest(keep)));
    resolve_references(&mut manifests)?;
    manifests.rotate_left(1);
    manifests.retain(|manifest| !manifest.keyspaces.is_empty());
    manifests.iter().try_for_each(Manifest::validate)?;
    Ok(manifests)
}

fn resolve_references(manifests: &mut [Manifest]) -> Result<(), String> {
    let mut lists = BTreeMap::new();
    for stored in manifests
        .iter_mut()
        .flat_map(|it| it.keyspaces.values_mut())
    {
        let incomplete = stored.begun.iter_mut().map(|begun| &mut begun.layer);
        for layer in stored.layers.iter_mut().chain(incomplete) {
            if let Some(first) = layer.files_of.take() {
                let files = lists.get(&first).filter(|_| layer.files.is_empty());
                let files = files.ok_or_else(|| format!("invalid reference {first:?}"))?;
                layer.files = Arc::clone(files);
            } else if let Some(first) = layer.files.first() {
                lists.insert(first.name.clone(), Arc::clone(&layer.files));
            }
        }
    }
    Ok(())
}
