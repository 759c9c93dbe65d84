//! Lists the files of a layer once in the manifest, however many generations have that layer.
//!
//! Its first occurrence has the files. The others name the first of those files in `files_of`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::directory::is_data_file;
use super::manifest::{Layer, Manifest};

/// Returns all layers, beginning with those of the current generation.
fn layers(manifest: &mut Manifest) -> impl Iterator<Item = &mut Layer> {
    let earlier = manifest
        .earlier
        .iter_mut()
        .flat_map(|generation| generation.keyspaces.values_mut());
    manifest
        .keyspaces
        .values_mut()
        .chain(earlier)
        .flat_map(|stored| {
            let incomplete = stored.begun.iter_mut().map(|begun| &mut begun.layer);
            stored.layers.iter_mut().chain(incomplete)
        })
}

/// Replaces repeated lists of files with references.
pub(super) fn deduplicate(manifest: &mut Manifest) {
    let mut seen = BTreeSet::new();
    for layer in layers(manifest) {
        if let Some(first) = layer.files.first()
            && !seen.insert(first.name.clone())
        {
            layer.files_of = Some(first.name.clone());
            layer.files = Arc::default();
        }
    }
}

/// Reverses [`deduplicate`]. Fails on an invalid reference, and on an invalid or repeated file name.
pub(super) fn resolve(manifest: &mut Manifest) -> Result<(), String> {
    let mut lists = BTreeMap::new();
    let mut names = BTreeSet::new();
    for layer in layers(manifest) {
        if let Some(first) = layer.files_of.take() {
            let files = lists.get(&first).filter(|_| layer.files.is_empty());
            layer.files = Arc::clone(files.ok_or_else(|| format!("invalid reference {first:?}"))?);
            continue;
        }
        for name in layer.files.iter().map(|file| &file.name) {
            if !is_data_file(name) || name.contains('/') || !names.insert(name.clone()) {
                return Err(format!("invalid file name {name:?}"));
            }
        }
        if let Some(first) = layer.files.first() {
            lists.insert(first.name.clone(), Arc::clone(&layer.files));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use rkv_testkit::Rng;

    use super::super::manifest::DataFile;
    use super::*;

    #[test]
    fn random_references_round_trip_or_are_rejected() {
        let names = [
            "a.1.0.jsonl",
            "a.2.0.jsonl",
            "a.3.0.jsonl",
            "../a.1.0.jsonl",
        ];
        let mut accepted = 0;
        for seed in 0..2_000 {
            let mut rng = Rng(seed);
            let mut stored = Manifest::default();
            for _ in 0..3 {
                let file = DataFile {
                    name: (*rng.pick(&names)).to_owned(),
                    bytes: 1,
                    blake3: String::new(),
                    until: None,
                };
                let layer = Layer {
                    files: Arc::new(vec![file; rng.below(2) as usize]),
                    files_of: (rng.below(3) == 0).then(|| (*rng.pick(&names)).to_owned()),
                    ..Layer::default()
                };
                stored.begin_generation(None);
                stored.keyspaces.entry("a".to_owned()).or_default().layers = vec![layer];
                stored.finish_generation();
            }
            let mut manifest = stored.clone();
            if resolve(&mut manifest).is_ok() {
                accepted += 1;
                assert!(!format!("{manifest:?}").contains("../"), "seed {seed}");
                deduplicate(&mut manifest);
                assert_eq!(manifest, stored, "seed {seed}");
            }
        }
        assert!(accepted > 100);
    }
}
