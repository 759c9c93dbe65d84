//! Forced recovery after a majority was permanently lost.
//!
//! On an operator's command, one survivor writes a ring without the lost members. This starts a new
//! lineage, which outranks all epochs of the old one, and a node that adopts it no longer votes in
//! the old one. The listed survivors adopt it. Dropped members that turn out to be alive hand off
//! their data and exit, unless they have keyspaces or groups that the new lineage has never had.
//!
//! If both sides of a network partition recover, neither lineage outranks the other, and the two
//! clusters stay separate.

use std::collections::BTreeSet;

use super::message::{AdminReply, Body};
use super::{Cluster, Effect, Target};
use crate::claimant;
use crate::error::AdminError;
use crate::keyspace::TABLE_VERSION;
use crate::member::NodeName;
use crate::plan;
use crate::ring::ancestry::Ancestry;
use crate::ring::tenures::Tenures;
use crate::ring::{Epoch, Ring, lineage_after};

impl Cluster {
    /// Handles a request to recover without `lost`. Unless the data loss is `accepted`, only
    /// reports it.
    pub(super) fn recover(
        &mut self,
        now: u64,
        id: u64,
        (lost, accepted, wall_ms): (&[NodeName], bool, u64),
        effects: &mut Vec<Effect>,
    ) {
        let result = match self.recovered(lost, wall_ms) {
            Err(rejection) => Err(rejection),
            Ok((_, losses)) if !accepted => Err(AdminError::DataLoss { losses }),
            Ok((ring, _)) => {
                let digest = ring.digest();
                let before = self.stored.ring.clone();
                self.adopt(now, ring.into(), digest, effects);
                self.announce_recovery(&before, effects);
                let ring = self.stored.ring.id();
                Ok(AdminReply::Done { ring })
            }
        };
        effects.push(Effect::Answer { id, result });
    }

    /// Returns the ring without `lost`, and descriptions of the data that may be lost.
    fn recovered(
        &self,
        lost: &[NodeName],
        wall_ms: u64,
    ) -> Result<(Ring, Vec<String>), AdminError> {
        let ring = &self.stored.ring;
        if !self.is_listed() {
            let node = self.me.name.clone();
            return Err(AdminError::NotMember { node });
        }
        for node in lost {
            if !ring.members.contains_key(node) {
                return Err(AdminError::NotMember { node: node.clone() });
            }
            if !self.is_lost(ring, node) {
                return Err(AdminError::NodeIsUp { node: node.clone() });
            }
        }
        let there = |node: &&NodeName| !self.is_suspected(node);
        let voters: BTreeSet<NodeName> = ring.electorate().filter(there).cloned().collect();
        if claimant::is_majority(ring, &voters) {
            return Err(AdminError::MajorityIsThere);
        }
        let (mut proposed, losses) = plan::without(ring, lost, wall_ms)?;
        proposed.lineage = lineage_after(ring, self.me.incarnation, wall_ms);
        proposed.epoch = Epoch(ring.epoch.0 + 1);
        proposed.parent = self.digest;
        proposed.claimant = self.me.name.clone();
        // The lost members may have chosen rings with keyspace numbers that no survivor knows.
        if self.cannot_read(&proposed, TABLE_VERSION).is_none() {
            proposed.keyspaces.leave_gap();
        }
        proposed.ancestry = Ancestry::of(&proposed, ring);
        proposed.tenures = Tenures::of(&proposed, ring, &self.me.name, self.me.boot);
        let left: BTreeSet<NodeName> = proposed.electorate().filter(there).cloned().collect();
        if !claimant::is_majority(&proposed, &left) {
            let missing = proposed.electorate().find(|node| !left.contains(*node));
            let node = missing.unwrap_or(&self.me.name).clone();
            return Err(AdminError::NotReachable { node });
        }
        match Ring::decode(&proposed.encode()) {
            Ok(_) => Ok((proposed, losses)),
            Err(_) => Err(AdminError::NoMajority),
        }
    }

    fn announce_recovery(&self, before: &Ring, effects: &mut Vec<Effect>) {
        let (ring, digest) = (self.stored.ring.id(), self.digest);
        let others = before.members.keys().filter(|node| **node != self.me.name);
        for node in others {
            let to = Target::Node(node.clone());
            self.send(to, Body::Chosen { ring, digest }, effects);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::Incarnation;
    use crate::ring::{ClusterId, outranks};
    use crate::slot::PartitionCount;

    #[test]
    fn concurrent_recoveries_do_not_outrank_each_other() {
        let identity = super::super::Identity {
            name: "a".into(),
            incarnation: Incarnation(1),
            boot: 1,
            addresses: crate::member::Addresses::default(),
            zone: None,
            weight: 1.0,
        };
        let q = PartitionCount::new(8).unwrap();
        let stored = super::super::Stored::found(&identity, ClusterId(7), "test", q, 3);
        let mut ring = Ring::clone(&stored.ring);
        let (a, b) = (
            lineage_after(&ring, Incarnation(1), 5),
            lineage_after(&ring, Incarnation(2), 5),
        );
        assert!(a != b && outranks(a, 0) && outranks(b, 0));
        assert!(!outranks(a, b) && !outranks(b, a) && !outranks(0, a) && !outranks(a, a));
        ring.lineage = a;
        let later = lineage_after(&ring, Incarnation(1), 5);
        assert!(outranks(later, a) && outranks(later, b) && outranks(later, 0));
    }
}
