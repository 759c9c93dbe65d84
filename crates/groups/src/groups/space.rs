//! Decides what each group does when stores are full.
//!
//! Nodes announce a full store in their hello. As long as a majority of a group's voters is up and
//! has space, the group works normally: a full leader transfers leadership, and a full follower
//! falls behind. Otherwise the leader rejects commands that add data, and full voters write the
//! remaining entries into the store's reserve, so that reads, deletes and expiry keep working.

use rkv_raft::{Fault, GroupId, ReplicaId};
use rkv_ring::NodeName;
use rkv_storage::Error;

use super::Groups;
use crate::store::space::Space;

impl Groups {
    /// Polls the local store and announces a change.
    pub(super) fn watch_space(&mut self, now: u64) {
        let is_blind = self.options.fault.active() == Fault::FullStoreBlocksGroup;
        let is_full = !is_blind && self.store.refusal().is_some();
        if std::mem::replace(&mut self.is_full, is_full) != is_full {
            self.deliver_mail(now);
            self.send_hellos(true);
            self.review_space(now);
        }
    }

    /// Returns whether a node's store is known to be full.
    pub(super) fn is_node_full(&self, node: &NodeName) -> bool {
        match *node == self.me.node {
            true => self.is_full,
            false => self.hellos.get(node).is_some_and(|hello| hello.is_full),
        }
    }

    /// Updates each replica's [`Space`].
    pub(super) fn review_space(&mut self, now: u64) {
        let all = self
            .replicas
            .keys()
            .map(|group_id| (*group_id, self.space_of(*group_id)));
        let changed = all.filter(|(group_id, space)| self.replicas[group_id].space() != space);
        for (group_id, space) in changed.collect::<Vec<_>>() {
            self.with(now, group_id, |replica, _| replica.set_space(space));
        }
    }

    /// Divides the space for change logs anew.
    pub(super) fn review_change_space(&mut self) {
        let is_down = |node| {
            self.view
                .as_ref()
                .is_some_and(|it| it.others.get(node) == Some(&false))
        };
        let logs = self
            .replicas
            .iter()
            .filter(|(_, it)| it.state().shard.retention.is_some());
        let logs = logs.map(|(group_id, replica)| {
            let mut nodes = replica.raft.members().voters.iter().map(|id| &id.site.node);
            let is_full = nodes.any(|node| self.is_node_full(node) && !is_down(node));
            (*group_id, replica.state().change_bytes(*group_id), is_full)
        });
        self.change_space.review(logs.collect());
    }

    pub(super) fn has_space(&self, id: &ReplicaId) -> bool {
        let node = &id.site.node;
        let is_down = |view: &crate::View| view.others.get(node) == Some(&false);
        let store = self.store_on(node);
        // A voter whose node has a new store never returns.
        let exists = store.is_none_or(|store| store == id.site.store);
        exists && !self.is_node_full(node) && !self.view.as_deref().is_some_and(is_down)
    }

    pub(super) fn space_of(&self, group_id: GroupId) -> Space {
        let members = self.replicas[&group_id].raft.members();
        let nodes = members.voters.iter().map(|id| &id.site.node);
        let full: Vec<NodeName> = nodes.filter(|it| self.is_node_full(it)).cloned().collect();
        let is_exhausted = !full.is_empty() && !members.has_majority(|id| self.has_space(id));
        let local_error = self
            .store
            .refusal()
            .filter(|error| matches!(error, Error::Folder { .. }));
        Space {
            local_error: local_error.map(|error| error.to_string()),
            is_local_full: self.is_full,
            exhausted_on: if is_exhausted { full } else { Vec::new() },
        }
    }
}
