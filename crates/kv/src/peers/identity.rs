//! Decides whether a message comes from the member that it names.
//!
//! A process with a cloned or restored data directory, or with a duplicate name, must not pass as
//! the member. Its incarnation or its boot ID gives it away.

use rkv_messages::message::Message;
use rkv_messages::packed::Commands;
use rkv_ring::{Incarnation, NodeName, boot};
use rkv_vnode::Fault;

use super::PeerTracker;

/// How to treat a message, given the identity of its sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SenderStatus {
    /// Accept it as coming from the named node.
    Itself,
    /// Accept it, but the sender is a different process with the same name: one that wants to join,
    /// or that must learn that it is outdated. Do not attribute its clock or address to the named
    /// node.
    Stranger,
    /// Discard it.
    Not,
}

impl PeerTracker {
    /// Decides how to treat a message from a sender with the given incarnation and boot ID.
    ///
    /// Stored entries are accepted only from members, and from nodes that were removed so recently
    /// that no tombstone for their data can have been reaped. This node's clock decides that,
    /// because the sender's clock may have been paused along with the sender.
    pub fn classify(
        &self,
        from: &NodeName,
        identity: (Incarnation, u64),
        message: &Message,
    ) -> SenderStatus {
        let is_other_incarnation = self.is_other_incarnation(from, identity.0);
        if !is_other_incarnation && self.is_latest(from, identity) {
            return self.classify_verified(from, identity.0, message);
        }
        match message {
            Message::Cluster(_) => SenderStatus::Stranger,
            // The command waits for its ring, which may list this incarnation.
            Message::Command { ring, .. } | Message::Commands(Commands { ring, .. })
                if is_other_incarnation && ring.supersedes(&self.node.host().view_now().id()) =>
            {
                SenderStatus::Stranger
            }
            _ => SenderStatus::Not,
        }
    }

    /// Like [`PeerTracker::classify`], for a sender that has already passed
    /// [`PeerTracker::verify_identity`].
    pub fn classify_verified(
        &self,
        from: &NodeName,
        incarnation: Incarnation,
        message: &Message,
    ) -> SenderStatus {
        let brings_entries = matches!(
            message,
            Message::Fill { .. } | Message::HandoffItems { .. } | Message::HandoffForward { .. }
        );
        match !brings_entries || self.node.host().takes_entries_of(from, incarnation) {
            true => SenderStatus::Itself,
            false => SenderStatus::Not,
        }
    }

    /// Returns whether a process with this incarnation and boot ID is the legitimate `peer`. It is
    /// not if the ring lists another incarnation, or if a later boot is known, which means that its
    /// disk was restored from an older state.
    pub fn verify_identity(&self, peer: &NodeName, incarnation: Incarnation, boot_id: u64) -> bool {
        !self.is_other_incarnation(peer, incarnation)
            && self.is_latest(peer, (incarnation, boot_id))
    }

    fn is_other_incarnation(&self, peer: &NodeName, incarnation: Incarnation) -> bool {
        let view = self.node.host().view_now();
        let member = view.ring().members.get(peer);
        member.is_some_and(|member| member.incarnation != incarnation)
    }

    /// Returns whether this boot can follow the last known boot of the same incarnation. If so,
    /// records it as the latest.
    fn is_latest(&self, peer: &NodeName, identity: (Incarnation, u64)) -> bool {
        if self.boots.read().get(peer) == Some(&identity) {
            return true;
        }
        let mut boots = self.boots.write();
        let seen = boots
            .get(peer)
            .filter(|(incarnation, _)| *incarnation == identity.0);
        let is_outdated = seen.is_some_and(|(_, seen)| boot::is_outdated(identity.1, *seen));
        if is_outdated && self.node.host().fault() != Fault::DeadIdentityReused {
            return false;
        }
        boots.insert(peer.clone(), identity);
        true
    }
}

#[cfg(test)]
mod tests;
