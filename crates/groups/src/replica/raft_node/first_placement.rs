//! Defers the requests to a new group that has started without a voter on each of its nodes.
//!
//! A group normally starts with all its voters. It lacks those whose stores its bootstrap node did
//! not know, and adds them as learners.
//!
//! **Invariant:** the bootstrap replica serves no request before most of the group's nodes vote.
//! It waits for the others only while they are up and respond.

use rkv_ring::NodeName;

use super::RaftNode;
use crate::replica::context::ReplicaContext;

/// How long requests wait for a node that does not respond.
const SILENCE_TIMEOUT_MS: u64 = 3_000;
/// How long they wait for a learner that responds but does not catch up.
const MAX_WAIT_MS: u64 = 15_000;

/// The time for which a new group defers requests. By default it has ended.
#[derive(Default)]
pub(super) struct PlacementWait {
    since: u64,
    until: u64,
    /// Whether at most half of the group's nodes vote. That wait has no time limit.
    lacks_majority: bool,
}

impl RaftNode {
    /// Returns whether requests should wait, because this new group is about to get more voters.
    pub(in crate::replica) fn awaits_placement(&self, now: u64) -> bool {
        self.placement_wait.lacks_majority || now < self.placement_wait.until
    }

    /// Defers requests until the voters have been compared with the ring's placement.
    pub(in crate::replica) fn start_placement_wait(&mut self, now: u64) {
        self.placement_wait = PlacementWait {
            since: now,
            until: now + SILENCE_TIMEOUT_MS,
            lacks_majority: true,
        };
    }

    /// Ends the wait if the group is placed, and extends it while a learner responds.
    pub(super) fn review_placement(&mut self, env: &ReplicaContext<'_>) {
        if !self.awaits_placement(env.now) {
            return;
        }
        let Some(row) = env.ring_group(self.group_id).map(|listed| &listed.row) else {
            return;
        };
        let is_awaited = |node: &NodeName| {
            env.view
                .is_some_and(|view| view.others.get(node) == Some(&true))
                && env.hellos.get(node).is_none_or(|hello| !hello.is_full)
                && !self.has_voter_on(node)
        };
        let voters = row.iter().filter(|node| self.has_voter_on(node)).count();
        let lacks_majority = !row.is_empty() && 2 * voters <= row.len();
        let is_placed = !lacks_majority && !row.iter().any(is_awaited);
        let is_growing = (self.members().all())
            .any(|id| is_awaited(&id.site.node) && self.answers_loss_probes(id, env.now));
        let wait = &mut self.placement_wait;
        wait.lacks_majority = lacks_majority;
        if is_placed {
            *wait = PlacementWait::default();
        } else if is_growing {
            wait.until = (env.now + SILENCE_TIMEOUT_MS).min(wait.since + MAX_WAIT_MS);
        }
    }
}
