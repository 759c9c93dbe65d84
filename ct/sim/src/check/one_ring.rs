//! Invariant 1: one ring is chosen per lineage and epoch, its parent is the ring of the previous
//! epoch, and no node returns to an older ring. A promise is persisted before it is sent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rkv_ring::claimant::{Ballot, is_majority};
use rkv_ring::cluster::{Body, Stored};
use rkv_ring::{ClusterId, NodeName, Ring, RingDigest, RingId};

/// Checks a message against its sender's ring file. A lost promise lets two rings be chosen, but so
/// rarely that a sweep cannot rely on that.
pub(super) fn check_sent(node: &NodeName, stored: &Stored, body: &Body) -> Result<(), String> {
    let Body::Promise { decree, ballot, .. } = body else {
        return Ok(());
    };
    let acceptor = &stored.acceptor;
    let is_decided = stored.ring.digest() != decree.digest;
    let is_persisted = acceptor.decree == *decree && acceptor.promised.as_ref() >= Some(ballot);
    if is_decided || is_persisted {
        return Ok(());
    }
    Err(format!("{node} promised {ballot:?} without persisting it"))
}

/// Tracks every chosen ring. A ring is chosen once a node adopts it, or once a majority has
/// persisted it at one ballot, even if no node knows that yet.
#[derive(Default)]
pub struct OneRing {
    votes: BTreeMap<(RingDigest, Ballot, RingDigest), BTreeSet<NodeName>>,
    chosen: BTreeMap<(ClusterId, u64, u64), (RingDigest, RingDigest)>,
    routes_by: BTreeMap<NodeName, RingId>,
}

impl OneRing {
    /// Records and checks a ring that a node adopted.
    pub fn adopted(&mut self, node: &NodeName, ring: &Arc<Ring>) -> Result<(), String> {
        let id = ring.id();
        if let Some(before) = self.routes_by.insert(node.clone(), id)
            && before.cluster == id.cluster
            && !id.supersedes(&before)
            && id != before
        {
            return Err(format!("{node} went from {before:?} back to {id:?}"));
        }
        self.chosen(ring)
    }

    /// Forgets the current ring of a node after its disk was restored from a backup.
    pub fn put_back(&mut self, node: &NodeName) {
        self.routes_by.remove(node);
    }

    /// Counts a persisted proposal as the node's vote, and checks the ring if that completes a
    /// majority.
    pub fn saved(&mut self, node: &NodeName, stored: &Stored) -> Result<(), String> {
        let Some(accepted) = &stored.acceptor.accepted else {
            return Ok(());
        };
        let parent = stored.acceptor.decree.digest;
        if stored.ring.digest() != parent {
            return Ok(());
        }
        let key = (parent, accepted.ballot.clone(), accepted.ring.digest());
        let votes = self.votes.entry(key).or_default();
        votes.insert(node.clone());
        if is_majority(&stored.ring, votes) {
            return self.chosen(&accepted.ring);
        }
        Ok(())
    }

    fn chosen(&mut self, ring: &Ring) -> Result<(), String> {
        let id = ring.id();
        let digest = ring.digest();
        let key = (id.cluster, id.lineage, id.epoch.0);
        let entry = (digest, ring.parent);
        if *self.chosen.entry(key).or_insert(entry) != entry {
            return Err(format!("two rings were chosen as epoch {}", id.epoch));
        }
        let parent = (id.cluster, id.lineage, id.epoch.0 - 1);
        match self.chosen.get(&parent) {
            Some((parent, _)) if *parent != ring.parent => Err(format!(
                "the parent of epoch {} is not the ring of the previous epoch",
                id.epoch
            )),
            _ => Ok(()),
        }
    }
}
