//! Lazily computed wire encodings of a ring that is sent to many nodes.

use std::sync::{Arc, OnceLock};

use super::Cluster;
use super::message::EncodedRing;
use crate::member::{Incarnation, NodeName};
use crate::ring::{Epoch, Ring, RingDigest, WITH_DELTAS};

/// A ring and its digest.
type Known = (Arc<Ring>, RingDigest);

/// The cached encodings of one ring.
#[derive(Debug)]
pub(super) struct Encodings {
    ring: Known,
    before: Option<Known>,
    /// The full encoding, which every release can read.
    plain: OnceLock<EncodedRing>,
    /// The delta from the previous ring.
    after: OnceLock<EncodedRing>,
    /// The compact encoding without a base ring.
    alone: OnceLock<EncodedRing>,
}

impl Encodings {
    pub(super) fn of(ring: Known, before: Option<Known>) -> Encodings {
        Encodings {
            ring,
            before,
            plain: OnceLock::new(),
            after: OnceLock::new(),
            alone: OnceLock::new(),
        }
    }

    /// Returns the lineage and epoch of the base ring that a receiver of the delta must have.
    pub(super) fn before(&self) -> Option<(u64, Epoch)> {
        let before = self.before.as_ref();
        before.map(|(before, _)| (before.lineage, before.epoch))
    }

    /// Returns the encoding for one receiver. `reads` is whether it supports deltas, and
    /// `has_before` whether it has the base ring.
    pub(super) fn for_one(&self, reads: bool, has_before: bool) -> EncodedRing {
        let (ring, digest) = (&*self.ring.0, self.ring.1);
        let before = self.before.as_ref().filter(|_| has_before);
        let form = match (reads, before) {
            (false, _) => self.plain.get_or_init(|| EncodedRing::of(ring)),
            (true, Some((before, of_it))) => self
                .after
                .get_or_init(|| EncodedRing::delta((ring, digest), Some((before, *of_it)))),
            (true, None) => {
                let make = || EncodedRing::delta((ring, digest), None);
                self.alone.get_or_init(make)
            }
        };
        form.clone()
    }
}

impl Cluster {
    /// Returns whether this incarnation of `node`, a member or joiner, is known to support deltas.
    pub(super) fn supports_deltas(&self, node: &NodeName, incarnation: Incarnation) -> bool {
        let readable = self.learner.reads.get(node);
        readable.is_some_and(|(readable, reads)| *readable == incarnation && *reads >= WITH_DELTAS)
    }
}
