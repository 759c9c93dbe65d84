//! Verifies the merged layers of a keyspace against the count and the digest in the manifest.

use super::digest::{Contents, KeyDigest};
use super::layers::{KeyOrder, Layers};
use super::manifest::KeyspaceBackup;
use super::storage::{Storage, corrupt};
use crate::failure::Failure;

/// Fails unless the merged layers of a keyspace have the contents that the manifest records, if it
/// records any. Passes each line to `check`.
pub(super) fn verify(
    storage: &Storage,
    (name, stored): (&str, &KeyspaceBackup),
    check: &mut dyn FnMut(&[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut layers = Layers::open(storage, &stored.layers, 0, KeyOrder::of(&stored.rule))?;
    let mut actual = Contents::default();
    while layers.next_sort_key().is_some() {
        let mut key = KeyDigest::default();
        let exists = layers.take(&mut |line| {
            key.add(line);
            check(line)
        })?;
        if exists {
            actual.add(key);
        }
    }
    let recorded = stored.layers.last().and_then(|layer| layer.contents);
    let expected = recorded.unwrap_or(actual);
    let problem = match (actual.keys, expected.keys) {
        _ if actual == expected => return Ok(()),
        (actual, expected) if actual != expected => {
            format!("the files of {name} have {actual} keys, expected {expected}")
        }
        _ => format!("the keys in the files of {name} have another digest"),
    };
    Err(corrupt(storage.path(), &problem))
}
