//! Removes exiting members that have failed.
//!
//! An exiting member owns nothing but votes until an epoch removes it, so each one that fails
//! brings the cluster closer to losing its majority. The claimant therefore removes it once it has
//! been suspected for [`Config::exit_lost_ms`](super::Config). That epoch has the usual voters.
//!
//! **This loses no data.** The member may have failed before its old replicas and hints reached
//! their owners, so its incarnation is recorded in `removed`, as after a forced removal. If it is
//! still alive or restarts within the grace period, it hands off its data and exits.

use std::collections::BTreeMap;

use super::Cluster;
use crate::change::Removed;
use crate::member::{Incarnation, NodeName, Status};
use crate::plan;
use crate::ring::{Ring, RingDigest};

/// Tracks exiting members that are suspected.
#[derive(Debug, Default)]
pub(super) struct Exits {
    /// The exiting members of the ring with this digest, cached to avoid a scan on every event.
    exiting: (RingDigest, Vec<(NodeName, Incarnation)>),
    /// The time since which each of them has been suspected.
    lost: BTreeMap<(NodeName, Incarnation), u64>,
}

impl Cluster {
    /// Updates the suspected exiting members, and signals work once one has timed out.
    pub(super) fn drive_exits(&mut self, now: u64) {
        if self.exits.exiting.0 != self.digest {
            let members = self.stored.ring.members.iter();
            let exiting = members.filter(|(_, member)| member.status == Status::Exiting);
            let incarnations = exiting.map(|(node, member)| (node.clone(), member.incarnation));
            self.exits.exiting = (self.digest, incarnations.collect());
        }
        let exiting = self.exits.exiting.1.iter();
        let lost = exiting.filter(|(node, _)| self.is_suspected(node));
        let since = |id: &(NodeName, Incarnation)| self.exits.lost.get(id).copied().unwrap_or(now);
        self.exits.lost = lost.map(|id| (id.clone(), since(id))).collect();
        if self.is_claimant() && self.exits_due(now).next().is_some() {
            self.backlog.mark_dirty();
        }
    }

    fn exits_due(&self, now: u64) -> impl Iterator<Item = &(NodeName, Incarnation)> {
        let timeout = self.config.exit_lost_ms;
        let lost = self.exits.lost.iter();
        lost.filter(move |(_, since)| now >= **since + timeout)
            .map(|(id, _)| id)
    }

    /// Removes from `ring` the exiting members that have timed out and own nothing.
    pub(super) fn remove_failed_exits(&self, now: u64, ring: &mut Ring) {
        let wall_ms = self.config.wall_at_zero_ms.saturating_add(now);
        for (node, incarnation) in self.exits_due(now) {
            let is_exiting = ring.members.get(node).is_some_and(|member| {
                member.incarnation == *incarnation && member.status == Status::Exiting
            });
            if !is_exiting || !plan::remove_if_empty(ring, node) {
                continue;
            }
            plan::remember(
                ring,
                Removed {
                    node: node.clone(),
                    incarnation: *incarnation,
                    at_ms: wall_ms,
                },
            );
        }
    }
}
