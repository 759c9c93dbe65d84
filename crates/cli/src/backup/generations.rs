//! The generations of a snapshot backup, and their retention.
//!
//! The keyspaces of the manifest are the current generation. A backup first copies their layers to
//! the list of earlier generations, so the files stay listed whatever it then does to them.
//!
//! **Invariant:** a completed generation is deleted only once `keep` later completed generations
//! cover each of its keyspaces. No clock is involved.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU16;
use std::ops::Not;

use serde::{Deserialize, Serialize};

use super::manifest::{KeyspaceBackup, Manifest};
use super::omitted::Omission;

/// The number of generations that a location keeps unless `--keep` has set it.
const DEFAULT_KEEP: u16 = 7;

/// Identifies a generation. The default describes a manifest without generations.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct GenerationHeader {
    pub(super) number: u64,
    /// The keyspace that `--keyspace` has selected. Any others are those of earlier generations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) only: Option<String>,
    /// Whether its backup is running or was interrupted.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub(super) is_unfinished: bool,
}

impl Default for GenerationHeader {
    fn default() -> GenerationHeader {
        GenerationHeader {
            number: 1,
            only: None,
            is_unfinished: false,
        }
    }
}

impl GenerationHeader {
    /// Returns whether the backup has read `keyspace`, or found it dropped.
    fn covers(&self, keyspace: &str) -> bool {
        !self.is_unfinished && self.only.as_ref().is_none_or(|only| only == keyspace)
    }
}

/// The result of one backup.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Generation {
    #[serde(flatten)]
    pub(super) header: GenerationHeader,
    pub(super) keyspaces: BTreeMap<String, KeyspaceBackup>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) omitted: Vec<Omission>,
}

impl Generation {
    /// Returns whether each of its keyspaces is covered by `keep` of the `later` generations.
    fn is_superseded(&self, later: &[GenerationHeader], keep: u16) -> bool {
        self.keyspaces.keys().all(|name| {
            later.iter().filter(|header| header.covers(name)).count() >= usize::from(keep)
        })
    }

    /// Drops the entries that only the newest generation needs, to keep the manifest small.
    /// `known` has the keyspaces of earlier generations, and receives those of this one.
    fn trim(&mut self, known: &mut BTreeSet<String>) {
        self.keyspaces
            .retain(|name, _| known.insert(name.clone()) || self.header.covers(name));
        for stored in self.keyspaces.values_mut() {
            for layer in stored.layers.iter_mut().rev().skip(1) {
                layer.snapshot = None;
            }
        }
    }
}

impl Manifest {
    /// Returns the current generation, without incomplete layers.
    pub(super) fn current(&self) -> Generation {
        let mut keyspaces = self.keyspaces.clone();
        keyspaces.retain(|_, stored| !stored.layers.is_empty());
        for stored in keyspaces.values_mut() {
            stored.begun = None;
        }
        Generation {
            header: self.generation.clone(),
            keyspaces,
            omitted: self.omitted.clone(),
        }
    }

    /// Returns the generations that have a keyspace, oldest first. The last may be unfinished.
    pub(super) fn generations(&self) -> Vec<Generation> {
        let mut all = self.earlier.clone();
        all.push(self.current());
        all.retain(|generation| !generation.keyspaces.is_empty());
        all
    }

    /// Starts the next generation, or continues an unfinished one.
    pub(super) fn begin_generation(&mut self, only: Option<String>) {
        let current = self.current();
        if !current.header.is_unfinished && !current.keyspaces.is_empty() {
            self.earlier.push(current);
            self.generation.number = self.generation.number.saturating_add(1);
        }
        self.generation.only = only;
        self.generation.is_unfinished = true;
    }

    /// Undoes [`Manifest::begin_generation`] unless a keyspace has been completed since. Returns
    /// whether it has done so. Checkpoints stay.
    pub(super) fn cancel_generation(&mut self) -> bool {
        let keyspaces = self.current().keyspaces;
        let Some(previous) = self.earlier.pop_if(|last| last.keyspaces == keyspaces) else {
            return false;
        };
        self.generation = previous.header;
        self.omitted = previous.omitted;
        true
    }

    /// Completes the current generation.
    pub(super) fn finish_generation(&mut self) {
        self.generation.is_unfinished = false;
        let mut known = BTreeSet::new();
        for generation in &mut self.earlier {
            generation.trim(&mut known);
        }
    }

    /// Removes the generations beyond the retention, and returns their numbers. `keep` replaces the
    /// stored retention.
    pub(super) fn prune(&mut self, keep: Option<NonZeroU16>) -> Vec<u64> {
        self.keep = keep.or(self.keep);
        let keep = self.keep.map_or(DEFAULT_KEEP, NonZeroU16::get);
        let mut later = vec![self.generation.clone()];
        let mut deleted = Vec::new();
        for generation in self.earlier.iter().rev() {
            if generation.is_superseded(&later, keep) {
                deleted.push(generation.header.number);
            }
            later.push(generation.header.clone());
        }
        self.earlier
            .retain(|generation| !deleted.contains(&generation.header.number));
        deleted.reverse();
        deleted
    }
}

#[cfg(test)]
mod tests {
    use super::super::manifest::Layer;
    use super::*;

    /// Completes a backup of the keyspaces `a` and `b`. Returns the deleted generations.
    fn back_up(manifest: &mut Manifest, only: Option<&str>, keep: Option<u16>) -> Vec<u64> {
        manifest.begin_generation(only.map(str::to_owned));
        for name in only.map_or(vec!["a", "b"], |name| vec![name]) {
            let stored = manifest.keyspaces.entry(name.to_owned()).or_default();
            stored.layers.push(Layer::default());
        }
        manifest.finish_generation();
        manifest.prune(keep.and_then(NonZeroU16::new))
    }

    #[test]
    fn retention_is_remembered() {
        let mut manifest = Manifest::default();
        for _ in 0..DEFAULT_KEEP {
            assert!(back_up(&mut manifest, None, None).is_empty());
        }
        assert_eq!(back_up(&mut manifest, None, None), [1]);
        assert!(back_up(&mut manifest, None, Some(9)).is_empty());
        assert!(back_up(&mut manifest, None, None).is_empty());
        assert_eq!(back_up(&mut manifest, None, None), [2]);
    }

    #[test]
    fn backups_of_one_keyspace_do_not_displace_those_of_another() {
        let mut manifest = Manifest::default();
        for only in [None, Some("b"), Some("a"), Some("a")] {
            assert!(back_up(&mut manifest, only, Some(2)).is_empty());
        }
        assert_eq!(back_up(&mut manifest, Some("a"), None), [3]);
        assert_eq!(back_up(&mut manifest, Some("b"), None), [1]);
    }

    #[test]
    fn keyspace_that_only_an_interrupted_backup_has_read_is_retained() {
        let mut manifest = Manifest::default();
        back_up(&mut manifest, None, None);
        manifest.generation.is_unfinished = true;
        back_up(&mut manifest, Some("b"), None);
        back_up(&mut manifest, None, None);
        assert!(manifest.earlier[0].keyspaces.contains_key("a"));
    }

    #[test]
    fn unfinished_backups_displace_nothing() {
        let mut manifest = Manifest::default();
        back_up(&mut manifest, None, Some(1));
        let before = manifest.clone();
        for _ in 0..3 {
            manifest.begin_generation(None);
            assert!(manifest.prune(None).is_empty());
        }
        assert!(manifest.cancel_generation());
        assert_eq!(manifest, before);
    }
}
