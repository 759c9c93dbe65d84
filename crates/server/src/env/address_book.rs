//! Maps node names to peer addresses, as learned from the ring, gossip and connections.
//!
//! Addresses are reused. A node that the ring does not list is forgotten as soon as another node
//! appears at its address. A member keeps its entry, so two names can share an address while a
//! dead member is being replaced.

use std::collections::BTreeMap;

use rkv_ring::NodeName;
use rkv_wire::transport::Peer;

#[derive(Debug, Clone, Default)]
pub(crate) struct AddressBook {
    peers: BTreeMap<NodeName, Peer>,
    /// The addresses in the current ring. A member that has moved announces a newer one itself.
    ring_addresses: BTreeMap<NodeName, String>,
}

impl AddressBook {
    pub(crate) fn get(&self, node: &NodeName) -> Option<&Peer> {
        self.peers.get(node)
    }

    /// Returns the nodes that are known at `address`.
    pub(crate) fn at(&self, address: &str) -> impl Iterator<Item = &Peer> {
        let peers = self.peers.values();
        peers.filter(move |peer| peer.address == address)
    }

    /// Returns the node at `address`; `None` if none or several are known there.
    pub(crate) fn only_at(&self, address: &str) -> Option<&Peer> {
        let mut peers = self.at(address);
        peers.next().filter(|_| peers.next().is_none())
    }

    /// Returns whether [`insert`](AddressBook::insert) would change anything.
    pub(crate) fn is_new(&self, node: &NodeName, address: &str) -> bool {
        !address.is_empty() && self.get(node).is_none_or(|peer| peer.address != address)
    }

    pub(crate) fn insert(&mut self, node: &NodeName, address: &str) {
        if !self.is_new(node, address) {
            return;
        }
        self.peers
            .retain(|name, peer| peer.address != address || self.ring_addresses.contains_key(name));
        let peer = Peer {
            name: node.clone(),
            address: address.to_owned(),
        };
        self.peers.insert(node.clone(), peer);
    }

    pub(crate) fn ring_addresses(&self) -> &BTreeMap<NodeName, String> {
        &self.ring_addresses
    }

    /// Replaces the ring's addresses. Only those that differ from the previous ring's override
    /// what the nodes announced themselves.
    pub(crate) fn set_ring_addresses(&mut self, ring_addresses: BTreeMap<NodeName, String>) {
        let before = std::mem::replace(&mut self.ring_addresses, ring_addresses.clone());
        for (node, address) in &ring_addresses {
            if before.get(node) != Some(address) {
                self.insert(node, address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(book: &mut AddressBook, members: &[(&str, &str)]) {
        let owned = |(name, address): &(&str, &str)| ((*name).into(), (*address).to_owned());
        book.set_ring_addresses(members.iter().map(owned).collect());
    }

    fn only_at<'a>(book: &'a AddressBook, address: &str) -> Option<&'a str> {
        book.only_at(address).map(|peer| peer.name.as_str())
    }

    #[test]
    fn former_member_is_forgotten_when_its_address_is_reused() {
        let mut book = AddressBook::default();
        list(&mut book, &[("n4", "host:4")]);
        list(&mut book, &[]);
        assert_eq!(only_at(&book, "host:4"), Some("n4"));
        book.insert(&"z4".into(), "host:4");
        assert_eq!(only_at(&book, "host:4"), Some("z4"));
        list(&mut book, &[("n4", "host:4")]);
        assert_eq!(only_at(&book, "host:4"), Some("n4"));
    }

    #[test]
    fn address_shared_with_a_member_is_ambiguous() {
        let mut book = AddressBook::default();
        list(&mut book, &[("n4", "host:4")]);
        book.insert(&"z4".into(), "host:4");
        assert_eq!(only_at(&book, "host:4"), None);
        assert!(book.get(&"n4".into()).is_some());
    }

    #[test]
    fn unchanged_ring_entry_does_not_override_an_announced_address() {
        let mut book = AddressBook::default();
        list(&mut book, &[("n4", "host:4")]);
        book.insert(&"n4".into(), "moved:4");
        list(&mut book, &[("n4", "host:4"), ("n5", "host:5")]);
        assert_eq!(only_at(&book, "moved:4"), Some("n4"));
    }
}
