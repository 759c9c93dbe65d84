//! Schedules continuous anti-entropy between a replica and its peers.
//!
//! An owner can silently miss a write, for example if the coordinator crashes between acknowledging
//! it and storing the hint, or if a disk loses data. Each serving replica therefore compares itself
//! with its peers in turn, which costs one message in each direction if they are equal. Differences
//! caused by in-flight writes are skipped (`ExchangeMode::Mend`). `rkv cluster repair` starts
//! exchanges with all peers immediately.

use std::collections::{BTreeMap, BTreeSet};

use rkv_messages::message::VnodeId;
use rkv_ring::{NodeName, Partition};

use crate::cx::Cx;
use crate::repair::anti_entropy::{Exchange, ExchangeMode, with_permit};
use crate::replica_store::ReplicaStore;
use crate::transfer::permits::{TransferClass, TransferPermit};

/// The delay after an aborted exchange.
const PAUSE_MS: u64 = 500;

/// How long to defer to an exchange that a peer has started with this replica.
const DEFER_MS: u64 = 1_000;

/// The anti-entropy state of a serving replica.
#[derive(Debug, Default)]
pub(crate) struct RepairSchedule {
    /// The exchange in progress.
    exchange: Option<Exchange>,
    /// Held while the exchange runs.
    permit: Option<TransferPermit>,
    /// The time of the next routine exchange. 0 before the first tick.
    due_ms: u64,
    /// The start time of the exchange in progress.
    began_ms: u64,
    turn: usize,
    /// Peers that this replica has deferred to since its last exchange with them. It defers only
    /// once, or its own exchange could starve.
    deferred_to: BTreeSet<NodeName>,
    /// The earliest start of the next exchange after an aborted one.
    not_before_ms: u64,
    /// Peers with which an operator has requested an exchange.
    requested: BTreeSet<NodeName>,
    /// The Unix time in milliseconds of the last completed exchange with each peer. Not persisted:
    /// a restart recounts the replica and soon compares it anyway.
    exchanged_ms: BTreeMap<NodeName, u64>,
    /// The reason why the last exchange was aborted, if it was.
    last_error: Option<String>,
}

impl RepairSchedule {
    pub(crate) fn is_in_progress(&self) -> bool {
        self.exchange.is_some() || !self.requested.is_empty()
    }

    /// Returns the exchange in progress.
    pub(crate) fn exchange(&self) -> Option<&Exchange> {
        self.exchange.as_ref()
    }

    pub(crate) fn exchange_mut(&mut self) -> Option<&mut Exchange> {
        self.exchange.as_mut()
    }

    /// Returns the peers with which an operator has requested an exchange.
    pub(crate) fn requested(&self) -> &BTreeSet<NodeName> {
        &self.requested
    }

    /// Returns the Unix time in milliseconds of the last completed exchange with `peer`.
    pub(crate) fn exchanged_ms(&self, peer: &NodeName) -> Option<u64> {
        self.exchanged_ms.get(peer).copied()
    }

    /// Returns the reason why the last exchange was aborted, if it was.
    pub(crate) fn last_error(&self) -> Option<String> {
        self.last_error.clone()
    }

    /// Schedules an exchange with each of `peers`.
    pub(crate) fn request(&mut self, peers: Vec<NodeName>) {
        self.requested = peers.into_iter().collect();
    }

    /// Starts the next exchange if one is due. Returns whether it did.
    pub(crate) fn start_if_due(
        &mut self,
        cx: &Cx<'_>,
        vnode_id: VnodeId,
        replica: &ReplicaStore,
    ) -> bool {
        let is_blocked = self.exchange.is_some() || !replica.is_counted() || cx.is_paused();
        if is_blocked || cx.now_ms < self.not_before_ms {
            return false;
        }
        let mut peers = cx.view.others_of(vnode_id);
        self.exchanged_ms.retain(|node, _| peers.contains(node));
        peers.retain(|node| cx.view.is_up(node));
        self.requested.retain(|node| peers.contains(node));
        let Some(peer) = self.next_peer(cx.now_ms, cx.settings.anti_entropy_ms, &peers) else {
            return false;
        };
        let mode = ExchangeMode::Mend(self.turn);
        self.exchange = Some(Exchange::new(vnode_id, peer, mode, replica));
        self.began_ms = cx.now_ms;
        true
    }

    /// Returns the exchange if transfers are not paused and it has a permit.
    pub(crate) fn runnable(&mut self, cx: &Cx<'_>) -> Option<&mut Exchange> {
        let class = self.permit_class();
        let exchange = self.exchange.as_mut().filter(|_| !cx.is_paused());
        with_permit(exchange, &mut self.permit, cx, class)
    }

    /// Removes the exchange if it has completed, and returns it with its start time.
    pub(crate) fn take_completed(&mut self, wall_ms: u64) -> Option<(Exchange, u64)> {
        let completed = self.exchange.take_if(|it| it.is_done())?;
        self.permit = None;
        self.last_error = None;
        self.requested.remove(&completed.with);
        self.deferred_to.remove(&completed.with);
        self.exchanged_ms.insert(completed.with.clone(), wall_ms);
        Some((completed, self.began_ms))
    }

    /// Aborts the exchange if the replica has stopped serving, or if the peer is down, is no longer
    /// an owner, or has rejected it.
    pub(crate) fn abort_if_stale(&mut self, cx: &Cx<'_>, partition: Partition, is_serving: bool) {
        let is_peer = |node| cx.view.is_up(node) && cx.view.ring().owns(node, partition);
        let exchange = self.exchange.as_ref();
        let is_valid =
            exchange.is_some_and(|it| is_serving && is_peer(&it.with) && !it.is_refused());
        if let Some(aborted) = self.exchange.take_if(|_| !is_valid) {
            self.permit = None;
            self.not_before_ms = cx.now_ms + PAUSE_MS;
            let unreachable = || format!("{} is not reachable", aborted.with);
            self.last_error = Some(aborted.trouble.unwrap_or_else(unreachable));
        }
    }

    /// Defers to an exchange that `from` has started. It repairs both replicas, so the node with
    /// the higher name postpones its own.
    pub(crate) fn defer_to(&mut self, me: &NodeName, from: &NodeName, now_ms: u64) {
        let is_duplicate = |local: &mut Exchange| local.with == *from && !local.has_walked();
        let may = from < me && !self.deferred_to.contains(from);
        if may && self.exchange.take_if(is_duplicate).is_some() {
            self.permit = None;
            self.deferred_to.insert(from.clone());
            self.not_before_ms = now_ms + DEFER_MS;
            self.due_ms = self.not_before_ms;
            self.turn = self.turn.wrapping_sub(1);
        }
    }

    /// Returns the number of slots currently known to differ from a peer.
    pub(crate) fn divergence(&self) -> u64 {
        self.exchange.as_ref().map_or(0, Exchange::slots)
    }

    /// Returns the class of permit that the current exchange needs.
    fn permit_class(&self) -> TransferClass {
        let is_routine = |c: &Exchange| !c.has_walked() && !self.requested.contains(&c.with);
        match self.exchange.as_ref().is_some_and(is_routine) {
            true => TransferClass::Look,
            false => TransferClass::Repair,
        }
    }

    /// Returns whether to report the current exchange: it was requested or has found differences.
    pub(crate) fn should_report(&self) -> bool {
        let exchange = self.exchange.as_ref();
        exchange.is_some_and(|exchange| {
            self.requested.contains(&exchange.with) || exchange.has_certain()
        })
    }

    /// Returns the peer in `up` to compare with now: a requested one, or the next in rotation.
    fn next_peer(&mut self, now_ms: u64, interval_ms: u64, up: &[NodeName]) -> Option<NodeName> {
        if let Some(requested) = self.requested.iter().find(|node| up.contains(node)) {
            return Some(requested.clone());
        }
        if now_ms < self.due_ms || up.is_empty() {
            return None;
        }
        let first = self.due_ms == 0;
        self.due_ms = now_ms + interval_ms;
        if first {
            return None;
        }
        self.turn = self.turn.wrapping_add(1);
        up.get(self.turn % up.len()).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{Fixture, ID};

    fn start(schedule: &mut RepairSchedule, node: &Fixture) -> Option<NodeName> {
        schedule.start_if_due(&node.cx(), ID, &node.replica_with(&[]));
        schedule.exchange().map(|exchange| exchange.with.clone())
    }

    #[test]
    fn routine_exchanges_wait_for_the_interval_and_rotate_among_the_peers() {
        let mut node = Fixture::new(&["a", "b", "c"]);
        let mut schedule = RepairSchedule::default();
        for expected in ["c", "b", "c"] {
            assert_eq!(start(&mut schedule, &node), None);
            node.now_ms += node.settings.anti_entropy_ms;
            assert_eq!(start(&mut schedule, &node), Some(expected.into()));
            schedule.abort_if_stale(&node.cx(), ID.partition, false);
        }
    }

    #[test]
    fn requested_exchange_starts_immediately_and_is_aborted_if_the_peer_fails() {
        let mut node = Fixture::new(&["a", "b"]);
        let mut schedule = RepairSchedule::default();
        schedule.request(vec!["b".into()]);
        assert_eq!(start(&mut schedule, &node), Some("b".into()));
        node.set_up("b", false);
        schedule.abort_if_stale(&node.cx(), ID.partition, true);
        assert_eq!(schedule.last_error().unwrap(), "b is not reachable");
    }
}
