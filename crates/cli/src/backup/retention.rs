//! Decides which generations of a location are deleted.
//!
//! **Invariant:** a generation is deleted only if `keep` later generations, which are complete and
//! have just been verified, cover each of its keyspaces. No clock is involved.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;

use super::manifest::{GenerationHeader, Manifest};
use crate::failure::Failure;

/// The number of generations that a location keeps unless `--keep` has set it.
const DEFAULT_KEEP: u16 = 7;

/// Returns the numbers of the generations to delete, in ascending order. Calls `is_intact` for
/// each complete generation that stays, unless there is nothing to delete anyway.
pub(super) fn expired(
    manifests: &BTreeMap<u64, Result<Manifest, Failure>>,
    keep: Option<NonZeroU16>,
    is_intact: impl FnMut(&Manifest) -> bool,
) -> Vec<u64> {
    let keep = usize::from(keep.map_or(DEFAULT_KEEP, NonZeroU16::get));
    match superseded(manifests, keep, |_| true).is_empty() {
        true => Vec::new(),
        false => superseded(manifests, keep, is_intact),
    }
}

fn superseded(
    manifests: &BTreeMap<u64, Result<Manifest, Failure>>,
    keep: usize,
    mut is_intact: impl FnMut(&Manifest) -> bool,
) -> Vec<u64> {
    let mut first_generations = BTreeMap::new();
    for manifest in manifests.values().flatten() {
        for (name, _) in manifest.completed_keyspaces() {
            first_generations
                .entry(name)
                .or_insert(manifest.generation.number);
        }
    }
    let mut later: Vec<&GenerationHeader> = Vec::new();
    let mut numbers = Vec::new();
    for (number, manifest) in manifests.iter().rev() {
        let keyspaces: BTreeSet<&String> = match manifest {
            // A backup of one keyspace also lists the others. It need not stay for those that an
            // earlier generation has.
            Ok(manifest) => manifest
                .completed_keyspaces()
                .map(|(name, _)| name)
                .filter(|name| {
                    manifest.generation.covers(name) || first_generations[name] == *number
                })
                .collect(),
            Err(_) => first_generations.keys().copied().collect(),
        };
        let is_covered = |name: &str| later.iter().filter(|it| it.covers(name)).count() >= keep;
        if later.len() >= keep && keyspaces.iter().all(|name| is_covered(name)) {
            numbers.push(*number);
        } else if let Ok(manifest) = manifest
            && !manifest.generation.is_unfinished
            && is_intact(manifest)
        {
            later.push(&manifest.generation);
        }
    }
    numbers.reverse();
    numbers
}

#[cfg(test)]
mod tests {
    use super::super::manifest::Layer;
    use super::*;

    type Manifests = BTreeMap<u64, Result<Manifest, Failure>>;

    /// Returns generations with the keyspaces `a` and `b`. Each has read those that `runs` names.
    fn generations(runs: &[Option<&str>]) -> Manifests {
        let generation = |(number, only): (u64, &Option<&str>)| {
            let mut manifest = Manifest::default();
            manifest.generation.number = number;
            manifest.generation.only = only.map(str::to_owned);
            for name in ["a", "b"] {
                let stored = manifest.keyspaces.entry(name.to_owned()).or_default();
                stored.layers.push(Layer::default());
            }
            (number, Ok(manifest))
        };
        (1..).zip(runs).map(generation).collect()
    }

    fn prune(manifests: &Manifests, keep: u16, damaged: &[u64]) -> Vec<u64> {
        expired(manifests, NonZeroU16::new(keep), |manifest| {
            !damaged.contains(&manifest.generation.number)
        })
    }

    #[test]
    fn nothing_is_verified_unless_a_generation_has_expired() {
        let unexpected = |_: &Manifest| panic!("verified");
        assert!(expired(&generations(&[None; 7]), None, unexpected).is_empty());
        assert_eq!(expired(&generations(&[None; 8]), None, |_| true), [1]);
    }

    #[test]
    fn backups_of_one_keyspace_do_not_displace_those_of_another() {
        let (a, b) = (Some("a"), Some("b"));
        assert!(prune(&generations(&[None, b, a, a]), 2, &[]).is_empty());
        assert_eq!(prune(&generations(&[None, b, a, a, a]), 2, &[]), [3]);
        assert_eq!(prune(&generations(&[None, b, a, a, b]), 2, &[]), [1]);
    }

    #[test]
    fn keyspace_that_only_an_interrupted_backup_has_read_is_retained() {
        assert_eq!(prune(&generations(&[Some("b"); 3]), 1, &[]), [2]);
    }

    #[test]
    fn damaged_and_unfinished_generations_displace_nothing() {
        let mut manifests = generations(&[None; 5]);
        assert_eq!(prune(&manifests, 1, &[5]), [1, 2, 3]);
        assert!(prune(&manifests, 1, &[2, 3, 4, 5]).is_empty());
        if let Some(Ok(newest)) = manifests.get_mut(&5) {
            newest.generation.is_unfinished = true;
        }
        for number in [1, 4] {
            manifests.insert(number, Err(Failure::internal("unreadable")));
        }
        assert_eq!(prune(&manifests, 1, &[]), [1, 2]);
    }
}
