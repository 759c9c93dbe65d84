//! Proves that a ring descends from an earlier ring of its lineage, whatever either has changed.
//!
//! A *tenure* is a run of consecutive rings that one process has proposed. A process never forgets
//! a ring, so a tenure cannot fork: wherever two branches part, at least one of them starts a
//! tenure. Each ring therefore records the first and the last ring of the earlier tenures. That
//! record grows with restarts and changes of the claimant, and not with the number of rings.
//!
//! **Invariant:** a ring is never taken for a fork of its descendant. Two processes can propose the
//! same ring with different records, so a recorded digest overrides the tenures.

use serde::{Deserialize, Serialize};

use crate::member::NodeName;
use crate::ring::{Epoch, Ring, RingDigest};

/// Maximum number of rings in the record: two for each tenure.
const MAX_BOUNDARIES: usize = 512;

/// The start of a [`RingDigest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
struct ShortDigest(u32);

impl From<RingDigest> for ShortDigest {
    fn from(RingDigest([a, b, c, d, ..]): RingDigest) -> ShortDigest {
        ShortDigest(u32::from_le_bytes([a, b, c, d]))
    }
}

/// The tenures of a ring and its ancestors.
///
/// The record has no gaps: an older release drops all of it, and it then starts again.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Tenures {
    /// The boot ID of the process whose tenure is current.
    boot: u64,
    /// The rings at which tenures have ended and started, oldest first.
    boundaries: Vec<(Epoch, ShortDigest)>,
}

impl Tenures {
    /// Returns the record of `child`, which directly follows `parent` and is proposed by this boot
    /// of the node `proposer`.
    pub(crate) fn of(child: &Ring, parent: &Ring, proposer: &NodeName, boot: u64) -> Tenures {
        let mut tenures = parent.tenures.clone();
        if tenures.is_empty() || tenures.boot != boot || parent.claimant != *proposer {
            let boundaries = &mut tenures.boundaries;
            boundaries.push((parent.epoch, child.parent.into()));
            boundaries.push((child.epoch, child.digest().into()));
            boundaries.dedup();
            boundaries.drain(..boundaries.len().saturating_sub(MAX_BOUNDARIES));
            tenures.boot = boot;
        }
        tenures
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.boundaries.is_empty()
    }

    /// Returns whether this record shows that it does not descend from the ring with this epoch,
    /// digest and record. `false` if the records do not suffice.
    pub(super) fn excludes(&self, epoch: Epoch, digest: RingDigest, earlier: &Tenures) -> bool {
        let mut boundaries = self.boundaries.iter();
        match boundaries.rfind(|(boundary_epoch, _)| *boundary_epoch <= epoch) {
            None => false,
            Some((boundary_epoch, recorded)) if *boundary_epoch == epoch => {
                *recorded != digest.into()
            }
            // The epoch lies within a tenure, which must be that of the earlier ring.
            Some(start) => earlier.boundaries.last().is_some_and(|own| own != start),
        }
    }
}
