//! Which nodes are there, judged by gossip and by connections.
//!
//! Gossip is suspicious of whoever is silent for long. That nobody listens at a node's address is known at once: it is taken
//! for gone until it proves to be there, or until gossip has something new to say of it. Of a member that gossip has not
//! spoken of yet, only a refusal says anything.
//!
//! Two processes may speak with one identity: a node, and one on a copy of its folder. The copy looks like a later start of the node. It
//! is held back while the process that was there first is up, unless it speaks from the same address: no two listen there.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use rkv_ring::{Incarnation, NodeName, boot};

/// What is known of each node.
#[derive(Debug, Default)]
pub(crate) struct Presence {
    known: Mutex<BTreeMap<NodeName, Seen>>,
    /// The process that speaks for each incarnation.
    holders: Mutex<BTreeMap<Incarnation, Process>>,
}

/// One start of a node, and where it is reached.
#[derive(Debug)]
struct Process {
    boot: u64,
    address: String,
    /// The start that was held back last, so that it is logged once.
    held_back: Option<u64>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Seen {
    /// Whether it seems to be alive, by gossip; `None`: gossip has not spoken of it.
    heard: Option<bool>,
    /// Whether nobody listened at its address since.
    is_refused: bool,
}

impl Seen {
    fn is_up(self) -> Option<bool> {
        match self.is_refused {
            true => Some(false),
            false => self.heard,
        }
    }
}

impl Presence {
    /// Gossip says so; `tell` hears what it amounts to.
    pub(crate) fn heard(&self, node: &NodeName, up: bool, tell: impl FnOnce(bool)) {
        let seen = Seen {
            heard: Some(up),
            is_refused: false,
        };
        // Told under the lock: of two threads the later one has the last word.
        self.known.lock().insert(node.clone(), seen);
        tell(up);
    }

    /// Nobody listens at its address; `tell` hears of it if that is news.
    pub(crate) fn refused(&self, node: &NodeName, tell: impl FnOnce(bool)) {
        self.change(node, |seen| seen.is_refused = true, tell);
    }

    /// It has just proved to be there.
    pub(crate) fn appeared(&self, node: &NodeName, tell: impl FnOnce(bool)) {
        self.change(node, |seen| seen.is_refused = false, tell);
    }

    fn change(&self, node: &NodeName, change: impl FnOnce(&mut Seen), tell: impl FnOnce(bool)) {
        let mut known = self.known.lock();
        let seen = known.entry(node.clone()).or_default();
        let before = seen.is_up();
        change(seen);
        if let Some(up) = seen.is_up().filter(|_| seen.is_up() != before) {
            tell(up);
        }
    }

    /// Whether the process that speaks as `node` from `address` is to wait, since an earlier one of the same identity is there.
    /// One that is older by its number is not held back: others tell it what it is.
    pub(crate) fn holds_back(
        &self,
        node: &NodeName,
        (incarnation, number): (Incarnation, u64),
        address: &str,
    ) -> bool {
        let mut holders = self.holders.lock();
        if let Some(holder) = holders.get_mut(&incarnation) {
            if holder.boot == number || boot::is_outdated(number, holder.boot) {
                return false;
            }
            let is_there = holder.address != address && self.is_up(node);
            if is_there {
                if holder.held_back.replace(number) != Some(number) {
                    tracing::warn!(
                        %node, at = address, holder = holder.address,
                        "a second process speaks as this node, from a copy of its data folder: it is not heard while the first one is there"
                    );
                }
                return true;
            }
        }
        let process = Process {
            boot: number,
            address: address.to_owned(),
            held_back: None,
        };
        holders.insert(incarnation, process);
        false
    }

    fn is_up(&self, node: &NodeName) -> bool {
        let known = self.known.lock();
        known
            .get(node)
            .is_some_and(|seen| seen.is_up() == Some(true))
    }

    /// Returns whether `node` is suspected or refuses connections; false if nothing is known.
    pub(crate) fn is_down(&self, node: &NodeName) -> bool {
        let known = self.known.lock();
        known.get(node).and_then(|seen| seen.is_up()) == Some(false)
    }

    /// Whether gossip takes it for alive: then it is worth a look whether it is.
    pub(crate) fn is_heard(&self, node: &NodeName) -> bool {
        let known = self.known.lock();
        known.get(node).is_some_and(|seen| seen.heard == Some(true))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: a copy of a node's folder takes the node's place while it runs; or a node that has moved never gets it.
    #[test]
    fn a_copy_waits_until_its_node_is_gone() {
        let presence = Presence::default();
        let (node, life) = (NodeName::from("b"), Incarnation(7));
        let first = boot::next(0, 1);
        let (copy, restart) = (boot::next(first, 2), boot::next(first, 3));
        let waits = |number, address| presence.holds_back(&node, (life, number), address);
        presence.heard(&node, true, |_| ());
        assert!(!waits(first, "here"));
        assert!(waits(copy, "there") && waits(copy, "there"));
        assert!(!waits(first, "here"), "the node goes on");
        assert!(!waits(restart, "here"), "nobody else can listen there");
        assert!(!waits(copy, "there"), "it hears that it is out of date");
        let moved = boot::next(restart, 4);
        assert!(waits(moved, "elsewhere"));
        presence.refused(&node, |_| ());
        assert!(!waits(moved, "elsewhere"), "the former process is gone");
        presence.heard(&node, true, |_| ());
        assert!(!waits(restart, "here"), "it hears that it is out of date");
    }

    /// Lost without it: a node that was killed is asked for a second more, or one that is back is never asked again.
    #[test]
    fn a_refusal_counts_until_there_is_proof_of_life() {
        let presence = Presence::default();
        let node = NodeName::from("b");
        let told = Mutex::new(Vec::new());
        let tell = |up| told.lock().push(up);
        presence.appeared(&node, tell);
        assert!(told.lock().is_empty(), "gossip has not spoken of it");
        presence.refused(&node, tell);
        presence.appeared(&node, tell);
        presence.heard(&node, true, tell);
        presence.refused(&node, tell);
        presence.refused(&node, tell);
        assert!(presence.is_heard(&node));
        presence.appeared(&node, tell);
        presence.appeared(&node, tell);
        presence.refused(&node, tell);
        presence.heard(&node, false, tell);
        presence.appeared(&node, tell);
        assert!(!presence.is_heard(&node), "gossip has the last word");
        presence.heard(&node, true, tell);
        assert_eq!(*told.lock(), [false, true, false, true, false, false, true]);
    }
}
