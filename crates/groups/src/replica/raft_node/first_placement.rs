//! Defers the requests to a new group until it has a voter on each of its nodes that is up.
//!
//! A group starts with one voter. With one or two, it survives no failure.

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
}

impl PlacementWait {
    pub(super) fn starting(now: u64) -> PlacementWait {
        PlacementWait {
            since: now,
            until: now + SILENCE_TIMEOUT_MS,
        }
    }
}

impl RaftNode {
    /// Returns whether requests should wait, because this new group is about to get more voters.
    pub(in crate::replica) fn awaits_placement(&self, now: u64) -> bool {
        now < self.placement_wait.until
    }

    /// Ends the wait if the group is placed, and extends it while a learner responds.
    pub(super) fn review_placement(&mut self, env: &ReplicaContext<'_>) {
        if !self.awaits_placement(env.now) {
            return;
        }
        let is_awaited = |node: &NodeName| {
            env.view
                .is_some_and(|view| view.others.get(node) == Some(&true))
                && env.hellos.get(node).is_none_or(|hello| !hello.is_full)
                && !self.has_voter_on(node)
        };
        let ring_group = env.ring_group(self.group_id);
        let is_placed =
            self.has_other_voter() && !ring_group.is_some_and(|it| it.row.iter().any(is_awaited));
        let is_growing = (self.members().all())
            .any(|id| is_awaited(&id.site.node) && self.answers_loss_probes(id, env.now));
        let wait = &mut self.placement_wait;
        if is_placed {
            *wait = PlacementWait::default();
        } else if is_growing {
            wait.until = (env.now + SILENCE_TIMEOUT_MS).min(wait.since + MAX_WAIT_MS);
        }
    }
}
