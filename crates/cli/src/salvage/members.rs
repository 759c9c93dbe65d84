//! The data directories of a salvage, and the check that they have one history.

use std::path::Path;

use rkv_ring::ring::ancestry::Branch;
use rkv_server::Services;
use rkv_server::salvage::DataDir;
use rkv_storage::salvage::{Recovered, Salvage};

use super::failed;
use crate::failure::{Failure, Kind};

/// A data directory and the readable entries of its store.
pub(super) struct Member<'a> {
    pub(super) dir: &'a DataDir,
    pub(super) store: Salvage,
}

impl<'a> Member<'a> {
    /// Recovers the entries of `dir` into the new directory `scratch`.
    pub(super) fn read(
        dir: &'a DataDir,
        scratch: &Path,
        services: &Services,
    ) -> Result<Member<'a>, Failure> {
        std::fs::create_dir(scratch).map_err(failed)?;
        let store = rkv_storage::salvage::read(&dir.storage, scratch, services.backend.as_ref());
        Ok(Member {
            dir,
            store: store.map_err(failed)?,
        })
    }

    pub(super) fn entries(&self) -> &Recovered {
        &self.store.entries
    }
}

/// Returns why the stored numbers of keyspaces, groups or services may mean different things in the
/// two directories.
fn conflict(one: &DataDir, other: &DataDir) -> Option<&'static str> {
    let (Some(ring), Some(other_ring)) = (&one.ring, &other.ring) else {
        return Some("one of them has no readable ring");
    };
    if ring.cluster != other_ring.cluster {
        return Some("they belong to different clusters");
    }
    let branch = Branch::of(ring, ring.digest());
    let other_branch = Branch::of(other_ring, other_ring.digest());
    if ring.lineage != other_ring.lineage || branch.conflicts_with(&other_branch) {
        return Some("they are on different sides of a fork or a forced recovery");
    }
    let is_renumbered = one.services.iter().any(|(number, name)| {
        let mut others = other.services.iter();
        others.any(|(other_number, other_name)| (number == other_number) != (name == other_name))
    });
    is_renumbered.then_some("they number their services differently")
}

/// Sorts the directories by their rings, newest first. Fails if they cannot be merged.
pub(super) fn arrange(dirs: &mut Vec<DataDir>) -> Result<(), Failure> {
    dirs.sort_by_cached_key(|dir| {
        let epoch = dir.ring.as_ref().map(|ring| ring.epoch);
        (std::cmp::Reverse(epoch), dir.storage.clone())
    });
    dirs.dedup_by(|one, other| one.storage == other.storage);
    for (index, one) in dirs.iter().enumerate() {
        for other in &dirs[index + 1..] {
            if let Some(reason) = conflict(one, other) {
                let text = format!(
                    "cannot merge {} and {}, because {reason}: salvage them separately",
                    one.storage.display(),
                    other.storage.display()
                );
                return Err(Failure::new(Kind::Refused, "other_history", text));
            }
        }
    }
    Ok(())
}
