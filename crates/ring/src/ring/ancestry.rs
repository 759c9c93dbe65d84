//! Recognises rings on different branches of one cluster's history.
//!
//! A forced recovery or a rollback can forget chosen rings, and with them the numbers that they
//! gave to keyspaces and Raft groups. The other branch reuses those numbers, or takes them for
//! dropped. Each ring therefore records the *catalogs* of its ancestors: digests of everything that
//! gives stored data its meaning.
//!
//! **Invariant:** a ring replaces another only if it has had the other's catalog, as far as its
//! record reaches back. Whatever it lacks of that catalog was then dropped on purpose.
//!
//! A forced recovery may undo other changes, since an operator has accepted that loss. Within one
//! lineage, a ring must also descend from the one that it replaces, which its [`Tenures`] show.

use serde::{Deserialize, Serialize};

use crate::ring::tenures::Tenures;
use crate::ring::{Epoch, Ring, RingDigest, RingId, outranks};

/// Maximum number of catalogs that a ring records.
const MAX_CATALOGS: usize = 256;

/// A digest of a ring's keyspaces, groups and data formats. All releases must compute it alike.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
struct Catalog(u32);

impl Catalog {
    fn of(ring: &Ring) -> Catalog {
        let keyspaces = ring.keyspaces.0.iter();
        let keyspaces: Vec<_> = keyspaces
            .map(|(number, it)| {
                (
                    number,
                    &it.name,
                    it.rule,
                    &it.machine,
                    &it.group,
                    &it.shards,
                )
            })
            .collect();
        let bytes = rmp_serde::to_vec_named(&(keyspaces, ring.format_2, ring.change_log.enabled))
            .expect("a ring is serializable");
        Catalog(xxhash_rust::xxh3::xxh3_64(&bytes) as u32)
    }
}

/// The catalogs of a ring and its ancestors, oldest first, each with its first known epoch.
///
/// The record has no gaps: an older release drops all of it, and it then starts again.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Ancestry(Vec<(Epoch, Catalog)>);

impl Ancestry {
    /// Returns the ancestry of `child`, which directly follows `parent`.
    pub(crate) fn of(child: &Ring, parent: &Ring) -> Ancestry {
        let mut catalogs = parent.ancestry.0.clone();
        catalogs.extend([parent, child].map(|ring| (ring.epoch, Catalog::of(ring))));
        catalogs.dedup_by_key(|(_, catalog)| *catalog);
        catalogs.drain(..catalogs.len().saturating_sub(MAX_CATALOGS));
        Ancestry(catalogs)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the record reaches back to `epoch`, and yet lacks `catalog`.
    fn lacks(&self, epoch: Epoch, catalog: Catalog) -> bool {
        self.0.first().is_some_and(|(first, _)| *first <= epoch)
            && self.0.iter().all(|(_, earlier)| *earlier != catalog)
    }
}

/// The position of a ring in its cluster's history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Branch {
    /// The ring's ID.
    pub id: RingId,
    digest: RingDigest,
    parent: RingDigest,
    catalog: Catalog,
    ancestry: Ancestry,
    #[serde(default)]
    tenures: Tenures,
}

impl Branch {
    /// Returns the position of `ring`, which has this digest.
    pub fn of(ring: &Ring, digest: RingDigest) -> Branch {
        Branch {
            id: ring.id(),
            digest,
            parent: ring.parent,
            catalog: Catalog::of(ring),
            ancestry: ring.ancestry.clone(),
            tenures: ring.tenures.clone(),
        }
    }

    /// Returns whether these are different rings of one cluster, and neither may replace the other.
    pub fn conflicts_with(&self, other: &Branch) -> bool {
        if self.id.cluster != other.id.cluster || self.digest == other.digest {
            return false;
        }
        let (earlier, later) = match self.id.supersedes(&other.id) {
            true => (other, self),
            false => (self, other),
        };
        let may_follow = match later.id.lineage == earlier.id.lineage {
            true => match later.id.epoch.0 - earlier.id.epoch.0 {
                0 => false,
                1 => later.parent == earlier.digest,
                _ => !(later.tenures).excludes(earlier.id.epoch, earlier.digest, &earlier.tenures),
            },
            false => outranks(later.id.lineage, earlier.id.lineage),
        };
        !may_follow || later.ancestry.lacks(earlier.id.epoch, earlier.catalog)
    }
}
