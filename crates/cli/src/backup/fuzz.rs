//! The fuzzing entry point for manifests and the index.

use std::num::NonZeroU16;
use std::path::Path;

use super::generation_list::{GenerationList, shrinkage_warnings};
use super::generations::Generations;
use super::index::IndexFile;
use super::manifest::{Manifest, encode, trailer};
use super::retention;

/// Parses `line`, with a valid checksum, as a manifest of any format and as an index. Returns whether
/// it was accepted. Panics if an accepted manifest cannot be listed, pruned, or written and reread.
pub fn fuzz_manifest(line: &[u8]) -> bool {
    let path = Path::new("");
    let line = [line, b"\n"].concat();
    let text = [&line, trailer(&line).as_bytes()].concat();
    let manifests = match (IndexFile::parse(path, &text), Manifest::parse(path, &text)) {
        (Ok(IndexFile::Legacy(manifests)), _) => manifests,
        (_, Ok(manifest)) => vec![manifest],
        (index, Err(_)) => return index.is_ok(),
    };
    for manifest in &manifests {
        assert!(manifest.file_names().all(|name| !name.contains('/')));
        let reread = encode(manifest).and_then(|text| Manifest::parse(path, text.as_bytes()));
        assert_eq!(reread.as_ref(), Ok(manifest));
    }
    let mut generations = Generations::default();
    generations.add_legacy(manifests);
    let _ = generations.select(None, None);
    let list = GenerationList::of(&generations);
    drop((list.describe(), list.to_json()));
    drop(shrinkage_warnings(&generations));
    let expired = retention::expired(&generations.manifests, NonZeroU16::new(1), |_| true);
    assert!(expired.is_empty() || expired.len() < generations.manifests.len());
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
