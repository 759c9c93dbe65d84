//! Keeps the members' addresses in the ring up to date.
//!
//! A restart can change a member's host or port, as is usual with containers. Every member records
//! the addresses that the others advertise, accepting only the listed incarnation and its latest
//! boot. The claimant writes them into the next ring, so that any node redirects clients correctly.

use super::{Cluster, Effect, Target};
use crate::member::{Addresses, Incarnation, NodeName};
use crate::ring::Ring;

/// The addresses that a member advertised most recently.
#[derive(Debug)]
pub(super) struct Advertised {
    incarnation: Incarnation,
    addresses: Addresses,
}

impl Cluster {
    /// Records the addresses advertised by the given incarnation and boot of `node`.
    pub(super) fn on_addresses(
        &mut self,
        now: u64,
        node: NodeName,
        (incarnation, boot): (Incarnation, u64),
        addresses: Addresses,
        effects: &mut Vec<Effect>,
    ) {
        let reply = Target::Address(addresses.peer.clone());
        let start = (incarnation, boot);
        if node != self.me.name && self.is_current(now, &node, start, reply, effects) {
            self.note_addresses(node, incarnation, addresses);
        }
    }

    /// Records the peer address in a member's message. Releases that do not gossip their addresses
    /// reveal only this one.
    pub(super) fn on_peer_address(&mut self, node: &NodeName, peer: &str) {
        let Some(member) = self.stored.ring.members.get(node) else {
            return;
        };
        let heard = self.learner.addresses.get(node);
        let heard = heard.filter(|heard| heard.incarnation == member.incarnation);
        let current = heard.map_or(&member.addresses, |heard| &heard.addresses);
        if peer.is_empty() || current.peer == peer {
            return;
        }
        let addresses = Addresses {
            peer: peer.to_owned(),
            ..current.clone()
        };
        self.note_addresses(node.clone(), member.incarnation, addresses);
    }

    fn note_addresses(&mut self, node: NodeName, incarnation: Incarnation, addresses: Addresses) {
        let entry = self.stored.ring.members.get(&node);
        if entry.is_some_and(|member| member.addresses != addresses) {
            self.backlog.mark_dirty();
        }
        let heard = Advertised {
            incarnation,
            addresses,
        };
        self.learner.addresses.insert(node, heard);
    }

    /// Writes the current addresses of all members, including this node, into `ring`.
    pub(super) fn list_addresses(&self, ring: &mut Ring) {
        for (node, member) in &mut ring.members {
            let mine = (self.me.incarnation, &self.me.addresses);
            let heard = self.learner.addresses.get(node);
            let (incarnation, addresses) = match heard {
                _ if *node == self.me.name => mine,
                Some(heard) => (heard.incarnation, &heard.addresses),
                None => continue,
            };
            if member.incarnation == incarnation && member.addresses != *addresses {
                member.addresses = addresses.clone();
            }
        }
    }
}
