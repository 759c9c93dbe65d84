//! Relays client requests through a third node when the direct link to a leader does not work.
//!
//! A node that leaves a request unanswered is addressed through a relay from then on, and through
//! the next one after each further timeout. A hello is sent over the direct link once a second, and
//! its reply ends the detour. Replies return by the path of the latest request. Raft messages are
//! never relayed: the group keeps its majority, and the replica catches up when the link returns.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::groups::GroupMessage;
use rkv_messages::items::{one_item, read_items};
use rkv_raft::Fault;
use rkv_ring::NodeName;

use super::Groups;
use crate::coordinator::ATTEMPT_TIMEOUT_MS;
use crate::event::Effect;

/// The detours in use.
#[derive(Debug, Default)]
pub(super) struct Relays {
    /// The relay for requests to each node, and when it was chosen.
    requests: BTreeMap<NodeName, (NodeName, u64)>,
    /// The relay for replies to each node.
    replies: BTreeMap<NodeName, NodeName>,
    /// When the last detour to each node ended.
    ended_at: BTreeMap<NodeName, u64>,
}

impl Relays {
    /// Sends requests to `node` directly again.
    pub(super) fn link_works(&mut self, now: u64, node: &NodeName) {
        if self.requests.remove(node).is_some() {
            self.ended_at.insert(node.clone(), now);
        }
    }

    /// Returns whether a request to `node` that times out at `now` has taken the current path. One
    /// that was lost on an earlier detour must not start the next.
    fn has_tried_path(&self, now: u64, node: &NodeName) -> bool {
        let detour_since = self.requests.get(node).map(|(_, chosen_at)| chosen_at);
        let since = detour_since.or(self.ended_at.get(node));
        since.is_none_or(|since| now >= since + ATTEMPT_TIMEOUT_MS)
    }

    /// Returns whether requests to `node` go through a relay.
    pub(super) fn has_detour(&self, node: &NodeName) -> bool {
        self.requests.contains_key(node)
    }

    /// Records the relay through which `node` sent its latest request; `None` if it came directly.
    pub(super) fn request_came(&mut self, node: &NodeName, via: Option<NodeName>) {
        match via {
            Some(via) => self.replies.insert(node.clone(), via),
            None => self.replies.remove(node),
        };
    }

    /// Drops the detours to and through a node that went down or left.
    pub(super) fn forget(&mut self, node: &NodeName) {
        self.requests
            .retain(|to, (via, _)| to != node && via != node);
        self.replies.retain(|to, via| to != node && via != node);
        self.ended_at.remove(node);
    }

    /// Rewrites the messages among `effects` that need a detour.
    pub(super) fn reroute(&self, me: &NodeName, effects: &mut [Effect]) {
        if self.requests.is_empty() && self.replies.is_empty() {
            return;
        }
        for effect in effects {
            let Effect::Send { to, message, body } = effect else {
                continue;
            };
            let via = match &*message {
                message if is_from_coordinator(message) => {
                    self.requests.get(to).map(|(via, _)| via)
                }
                message if is_for_coordinator(message) => self.replies.get(to),
                _ => None,
            };
            if let Some(via) = via {
                let head = rmp_serde::to_vec_named(message).expect("a plain structure");
                *body = one_item(&head, body);
                let (from, to) = (me.clone(), std::mem::replace(to, via.clone()));
                *message = GroupMessage::Relayed { from, to };
            }
        }
    }
}

fn is_from_coordinator(message: &GroupMessage) -> bool {
    use GroupMessage::{Ask, Claim, Forget};
    matches!(message, Ask { .. } | Claim { .. } | Forget { .. })
}

fn is_for_coordinator(message: &GroupMessage) -> bool {
    use GroupMessage::{Answer, Wake};
    matches!(message, Answer { .. } | Wake { .. })
}

/// Returns the message inside a [`GroupMessage::Relayed`]; `None` if it is not one that is relayed.
fn unwrap(body: Bytes) -> Option<(GroupMessage, Bytes)> {
    let (head, body) = read_items(body).ok()?.pop()?;
    let message = rkv_ring::msgpack::from_slice(&head).ok()?;
    let is_relayed = is_from_coordinator(&message) || is_for_coordinator(&message);
    is_relayed.then_some((message, body))
}

impl Groups {
    fn can_relay(&self, node: &NodeName) -> bool {
        self.hellos.get(node).is_some_and(|hello| hello.relays)
    }

    /// Chooses the next relay for a node that left a request unanswered.
    pub(super) fn choose_relay(&mut self, now: u64, node: NodeName) {
        let current = self.relays.requests.get(&node);
        let is_untried = !self.relays.has_tried_path(now, &node);
        if is_untried || node == self.me.node || self.options.fault.active() == Fault::NoRelay {
            return;
        }
        let is_usable = |it: &&NodeName| {
            **it != node && self.can_relay(it) && !self.relays.requests.contains_key(*it)
        };
        let mut usable = self.hellos.keys().filter(is_usable);
        let is_next = |it: &&NodeName| current.is_some_and(|(via, _)| *it > via);
        match usable.clone().find(is_next).or_else(|| usable.next()) {
            Some(via) => self.relays.requests.insert(node, (via.clone(), now)),
            None => self.relays.requests.remove(&node),
        };
    }

    /// Tests the direct link to each node that is addressed through a relay.
    pub(super) fn test_direct_links(&mut self) {
        let Some(view) = &self.view else {
            return;
        };
        let requests = &mut self.relays.requests;
        requests.retain(|node, _| view.others.contains_key(node));
        for node in self.relays.requests.keys() {
            if view.others.get(node) == Some(&true) {
                let hello = self.hello(view, true);
                self.out.send(node.clone(), hello, Bytes::new());
            }
        }
    }

    /// Handles a relayed message that `sender` delivered, or passes it on.
    pub(super) fn receive_relayed(
        &mut self,
        now: u64,
        sender: NodeName,
        (from, to): (NodeName, NodeName),
        body: Bytes,
    ) {
        if to != self.me.node {
            if sender == from && self.can_relay(&to) {
                let message = GroupMessage::Relayed {
                    from,
                    to: to.clone(),
                };
                self.out.send(to, message, body);
            }
        } else if let Some((message, body)) = unwrap(body) {
            self.receive_via(now, (from, Some(sender)), message, body);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_lost_on_a_detour_does_not_discredit_the_restored_link() {
        let (mut relays, leader) = (Relays::default(), NodeName::from("leader"));
        relays.requests.insert(leader.clone(), ("relay".into(), 0));
        relays.link_works(5_000, &leader);
        assert!(!relays.has_tried_path(5_001, &leader));
        assert!(relays.has_tried_path(5_000 + ATTEMPT_TIMEOUT_MS, &leader));
    }
}
