//! Tracks force-removed nodes that still run. Their replicas count as long as they respond.
//!
//! A forced removal does not wait for the node. If it is still running, though, it may hold the
//! latest acknowledged writes of its groups. The groups therefore keep using it and remove it like
//! any other member. It counts as lost once it has been silent for a while.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::groups::{Hello, HostedReplica, RaftEnvelope};
use rkv_raft::{Message, StoreAddress, StoreId};
use rkv_ring::NodeName;

use super::Groups;
use crate::event::View;

/// A removed node that is silent for this long counts as lost.
const SILENT_MS: u64 = 3_000;
/// A replica that has no leader this long after the removal cannot hand off its data.
const LEADERLESS_MS: u64 = 10_000;

/// A removed node.
#[derive(Debug)]
struct RemovedNode {
    since: u64,
    heard_at: u64,
    is_silent: bool,
    /// Its replicas; `None` if it has not reported them since its removal.
    holds: Option<Vec<HostedReplica>>,
    /// The store that it has reported with its replicas.
    store: Option<StoreId>,
}

/// The removed nodes that the ring still records.
#[derive(Debug, Default)]
pub(super) struct RemovedNodes(BTreeMap<NodeName, RemovedNode>);

impl RemovedNodes {
    /// Updates the set from a new view.
    pub(super) fn are(&mut self, now: u64, view: &View, me: &NodeName) {
        self.0.retain(|node, _| view.removed.contains(node));
        for node in view.removed.iter().filter(|node| *node != me) {
            let removed = || RemovedNode {
                since: now,
                heard_at: now,
                is_silent: false,
                holds: None,
                store: None,
            };
            self.0.entry(node.clone()).or_insert_with(removed);
        }
    }

    /// Returns whether no node was removed recently.
    pub(super) fn are_none(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the node of a store was removed and has responded recently. A node of that
    /// name with another store, such as a recreated one, does not count.
    pub(super) fn still_runs(&self, address: &StoreAddress) -> bool {
        let removed = self.0.get(&address.node);
        removed.is_some_and(|it| !it.is_silent && it.store.is_none_or(|id| id == address.store))
    }

    /// Records a message from a node. Returns whether the node had been considered lost.
    pub(super) fn speaks(&mut self, now: u64, node: &NodeName) -> bool {
        let Some(removed) = self.0.get_mut(node) else {
            return false;
        };
        removed.heard_at = now;
        std::mem::take(&mut removed.is_silent)
    }

    /// Records the store and the replicas that a node reports.
    pub(super) fn record_hello(&mut self, node: &NodeName, hello: &Hello) {
        if let Some(removed) = self.0.get_mut(node) {
            removed.holds = Some(hello.holds.clone());
            removed.store = Some(hello.store);
        }
    }

    /// Returns whether every removed node has reported its replicas or is lost.
    pub(super) fn are_known(&self) -> bool {
        let mut all = self.0.values();
        all.all(|removed| removed.is_silent || removed.holds.is_some())
    }

    /// Returns the replicas of responsive nodes whose groups can still remove them safely.
    /// `allowance_ms` is the additional time that their elections may take.
    pub(super) fn hosted(
        &self,
        now: u64,
        allowance_ms: u64,
    ) -> impl Iterator<Item = (HostedReplica, NodeName)> {
        let there = self.0.iter().filter(|(_, removed)| !removed.is_silent);
        there.flat_map(move |(node, removed)| {
            let is_new = now < removed.since + LEADERLESS_MS + allowance_ms;
            let holds = removed.holds.iter().flatten();
            let counted = holds.filter(move |hosted| hosted.is_led || is_new);
            counted.map(|hosted| (*hosted, node.clone()))
        })
    }

    /// Marks and returns the nodes that have newly exceeded the silence timeout.
    fn fall_silent(&mut self, now: u64) -> Vec<NodeName> {
        let falls =
            |removed: &RemovedNode| !removed.is_silent && now >= removed.heard_at + SILENT_MS;
        let silent = self.0.iter_mut().filter(|(_, removed)| falls(removed));
        let silent = silent.map(|(node, removed)| {
            removed.is_silent = true;
            node.clone()
        });
        silent.collect()
    }
}

impl Groups {
    /// Handles an undeliverable message. If a removed node leads the group and adds a replica to this
    /// store, asks it whether the local replica is still a member.
    ///
    /// That replica keeps its successor from being created, the leader waits for the successor, and
    /// ordinary inquiries go only to the ring's members.
    pub(super) fn inquire_of_removed_leader(&mut self, envelope: RaftEnvelope) {
        let is_from_removed_leader = matches!(envelope.message, Message::Append(_))
            && self.removed_nodes.still_runs(&envelope.from.site);
        let local = self.replicas.get(&envelope.group);
        let local = local.filter(|it| is_from_removed_leader && !it.raft.has_left());
        if let Some((local, to)) = local.map(|it| it.raft.id()).zip(envelope.to)
            && to.site == local.site
            && to.number != local.number
        {
            self.out
                .letter(envelope.group, local, envelope.from, Message::Inquire);
        }
    }

    /// Polls the removed nodes and marks unresponsive ones as down.
    pub(super) fn poll_removed_nodes(&mut self, now: u64) {
        for node in self.removed_nodes.fall_silent(now) {
            self.set_liveness(now, &node, false);
        }
        let Some(view) = self
            .view
            .as_ref()
            .filter(|_| !self.removed_nodes.are_none())
        else {
            return;
        };
        let hello = self.hello(view, true);
        for (node, _) in self.removed_nodes.0.iter().filter(|(_, it)| !it.is_silent) {
            self.out.send(node.clone(), hello.clone(), Bytes::new());
        }
    }
}
