//! Polls peers for the hints that they hold for a replica that is catching up.
//!
//! The replica counts towards read quorums again only after all reachable peers have reported that
//! they hold no hints for it.

use std::collections::{BTreeMap, BTreeSet};

use rkv_messages::message::{Message, RequestId, VnodeId};
use rkv_ring::NodeName;

use super::Host;
use crate::actor::Actor;
use crate::cx::HintHolders;
use crate::phase::Phase;
use crate::view::View;

/// The interval between polls.
const POLL_INTERVAL_MS: u64 = 200;
/// The time after which the reply to a poll is no longer expected.
const POLL_TIMEOUT_MS: u64 = 10_000;

/// The peers' reports of the counted hints that they hold.
#[derive(Default)]
pub(super) struct PeerHints {
    polled_ms: u64,
    /// The unanswered polls, each with its peer and its time.
    polled: BTreeMap<RequestId, (NodeName, u64)>,
    /// For each peer that replied: when it was polled, and the replicas for which it holds hints.
    reports: BTreeMap<NodeName, (u64, BTreeSet<VnodeId>)>,
}

impl PeerHints {
    pub(super) fn forget(&mut self, node: &NodeName) {
        self.reports.remove(node);
        self.polled.retain(|_, (peer, _)| peer != node);
    }
}

impl Host {
    /// Returns the replicas for which this node holds hints as a fallback, as reported to `peer`.
    /// Hints that remain only for other owners that are down do not count, because `peer` would
    /// never receive them.
    pub(super) fn counted_hints(&self, peer: &NodeName) -> Vec<VnodeId> {
        let view = self.view.load();
        let vnode_ids = self.active_replicas();
        let is_reachable = |node: &NodeName| node == peer || !view.is_down(node);
        let has_deliverable_hints = |actor: &Actor| {
            let (replica, owners) = (actor.replica(), view.owners_of(actor.id()));
            replica.may_have_hints()
                && (!replica.is_exact()
                    || !owners.contains(peer)
                    || replica
                        .hint_counts()
                        .can_leave(view.id(), &owners, is_reachable))
        };
        let holds = |vnode_id: &VnodeId| {
            let mailbox = self.mailbox(*vnode_id);
            mailbox.is_some_and(|mailbox| self.look(mailbox, has_deliverable_hints))
        };
        let not_owned = vnode_ids.into_iter().filter(|c| !view.owns(c.partition));
        not_owned.filter(holds).collect()
    }

    /// Polls the peers if a replica is catching up and the interval has passed.
    pub(super) fn poll_hints(&self) {
        // The replies also carry the evidence that ends a quarantine.
        let catching_up = self.is_quarantined() || self.catches_up();
        let now_ms = self.env.now_ms();
        let mut hints = self.hints.lock();
        if !catching_up || now_ms.saturating_sub(hints.polled_ms) < POLL_INTERVAL_MS {
            return;
        }
        hints.polled_ms = now_ms;
        hints
            .polled
            .retain(|_, (_, at_ms)| now_ms < *at_ms + POLL_TIMEOUT_MS);
        let view = self.view.load();
        for node in view.peers_up() {
            let id = self.fresh_id();
            hints.polled.insert(id, (node.clone(), now_ms));
            self.env.send(node, Message::AskHints { id });
        }
    }

    /// Returns whether any local replica is catching up and therefore excluded from read quorums.
    pub fn catches_up(&self) -> bool {
        let vnode_ids = self.active_replicas();
        vnode_ids.into_iter().any(|vnode_id| {
            let mailbox = self.mailbox(vnode_id);
            let catches_up = |actor: &Actor| matches!(actor.phase(), Phase::CatchingUp { .. });
            mailbox.is_some_and(|mailbox| self.look(mailbox, catches_up))
        })
    }

    /// Returns whether every replica that the ring assigns to this node has caught up. Unlike
    /// [`Host::catches_up`] it inspects all replicas, also those that have not seen the ring yet.
    /// A service that waits for an operator does not count, so that its deployment can continue.
    pub fn is_caught_up(&self) -> bool {
        let view = self.view();
        let is_behind =
            |actor: &Actor| actor.needs_catch_up(&view) && actor.stranding_cause(&view).is_none();
        !self.is_quarantined()
            && self
                .mailboxes()
                .all(|mailbox| !self.look(mailbox, is_behind))
    }

    pub(super) fn record_peer_hints(&self, from: &NodeName, id: RequestId, counted: Vec<VnodeId>) {
        let mut hints = self.hints.lock();
        if let Some(&(_, polled_ms)) = hints.polled.get(&id).filter(|(peer, _)| peer == from) {
            // The reply to an earlier poll must not replace this one.
            hints
                .polled
                .retain(|_, (peer, at_ms)| peer != from || *at_ms > polled_ms);
            let counted = counted.into_iter().collect();
            hints.reports.insert(from.clone(), (polled_ms, counted));
        }
    }

    /// Returns the reachable peers that hold hints for `vnode_id`. `None` if one has not replied.
    pub(super) fn hint_holders(
        &self,
        view: &View,
        vnode_id: VnodeId,
        now_ms: u64,
    ) -> Option<HintHolders> {
        let hints = self.hints.lock();
        let mut holders = HintHolders {
            nodes: Vec::new(),
            polled_ms: now_ms,
        };
        for node in view.peers_up() {
            let (polled_ms, counted) = hints.reports.get(node)?;
            if counted.contains(&vnode_id) {
                holders.nodes.push(node.clone());
            }
            holders.polled_ms = holders.polled_ms.min(*polled_ms);
        }
        Some(holders)
    }

    pub(super) fn fresh_id(&self) -> RequestId {
        let mut next = self.next_id.lock();
        *next = next.wrapping_add(1);
        RequestId(*next & (u64::MAX >> 1))
    }
}
