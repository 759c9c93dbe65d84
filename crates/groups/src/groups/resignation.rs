//! Transfers leadership away from a node that should not lead.
//!
//! A node resigns before it shuts down, and while its store is full or lost. It announces that in
//! its hello, so that no peer transfers leadership to it. A transfer takes one round trip, whereas
//! an election after the leader's exit depends on how soon each voter learns of that exit.

use rkv_raft::GroupId;
use rkv_ring::NodeName;

use super::Groups;

/// What this node has announced about its shutdown.
#[derive(Default)]
pub(super) struct Shutdown {
    /// Whether it is about to stop and lose its store.
    pub(super) leaves: bool,
    /// Whether it is about to stop, and passes on its leaderships.
    pub(super) resigns: bool,
}

impl Groups {
    /// Handles [`Event::Resign`](crate::Event::Resign).
    pub(super) fn resign(&mut self, now: u64) {
        self.shutdown.resigns = true;
        self.send_hellos(true);
        self.step_down_if_unfit(now);
    }

    /// Returns whether this node has received [`Event::Resign`](crate::Event::Resign), and leads
    /// only groups that no other voter can take over.
    #[doc(hidden)]
    pub fn has_resigned(&self) -> bool {
        self.shutdown.resigns && self.successors().next().is_none()
    }

    /// Returns whether a node should not lead: it is stopping, or its store is full or may fail to
    /// send a snapshot.
    pub(super) fn shuns_leadership(&self, node: &NodeName) -> bool {
        self.is_stopping(node) || self.is_node_full(node) || self.is_store_lost_on(node)
    }

    fn is_stopping(&self, node: &NodeName) -> bool {
        match *node == self.me.node {
            true => self.shutdown.resigns,
            false => self.hellos.get(node).is_some_and(|hello| hello.resigns),
        }
    }

    /// Transfers leadership away from this node while it should not lead, in the groups that can go
    /// on without it.
    pub(super) fn step_down_if_unfit(&mut self, now: u64) {
        if !self.shuns_leadership(&self.me.node) {
            return;
        }
        for (group_id, to) in Vec::from_iter(self.successors()) {
            self.with(now, group_id, |it, _| it.raft.transfer_leadership(now, &to));
        }
    }

    /// Returns the groups that this node leads and another voter can lead, each with that voter.
    fn successors(&self) -> impl Iterator<Item = (GroupId, NodeName)> {
        let replicas = self.replicas.iter();
        let led =
            replicas.filter(|(_, replica)| replica.leads() && !replica.space().is_exhausted());
        led.filter_map(|(group_id, replica)| {
            let voters = replica.raft.members().voters.iter();
            let mut fit = voters.filter(|id| !self.shuns_leadership(&id.site.node));
            let to = fit.find(|id| self.has_space(id) && replica.raft.has_caught_up(id))?;
            Some((*group_id, to.site.node.clone()))
        })
    }
}
