//! Schedules continuous anti-entropy between a replica and its peers.
//!
//! An owner can silently miss a write, for example if the coordinator crashes between acknowledging
//! it and storing the hint, or if a disk loses data. Each serving replica therefore compares itself
//! with its peers in turn, which costs one message in each direction if they are equal. Differences
//! caused by in-flight writes are skipped (`ExchangeMode::Mend`). `rkv cluster repair` starts
//! exchanges with all peers immediately.

use std::collections::{BTreeMap, BTreeSet};

use rkv_ring::NodeName;

use crate::actor::Actor;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::phase::Phase;
use crate::repair::anti_entropy::{Exchange, ExchangeMode};
use crate::transfer::permits::{TransferClass, TransferPermit};

/// The delay after an aborted exchange.
const PAUSE_MS: u64 = 500;

/// How long to defer to an exchange that a peer has started with this replica.
const DEFER_MS: u64 = 1_000;

/// The anti-entropy state of a serving replica.
#[derive(Debug, Default)]
pub(crate) struct Repair {
    /// The exchange in progress.
    pub(crate) exchange: Option<Exchange>,
    /// Held while the exchange runs.
    pub(crate) permit: Option<TransferPermit>,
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
    pub(crate) requested: BTreeSet<NodeName>,
    /// The Unix time in milliseconds of the last completed exchange with each peer. Not persisted:
    /// a restart recounts the replica and soon compares it anyway.
    pub(crate) ended_ms: BTreeMap<NodeName, u64>,
    /// The reason why the last exchange was aborted, if it was.
    pub(crate) trouble: Option<String>,
}

impl Repair {
    pub(crate) fn is_in_progress(&self) -> bool {
        self.exchange.is_some() || !self.requested.is_empty()
    }

    pub(crate) fn comparison_mut(&mut self) -> Option<&mut Exchange> {
        self.exchange.as_mut()
    }

    pub(crate) fn forget(&mut self) {
        *self = Repair::default();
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

    /// Returns the kind of permit that the current exchange needs.
    pub(crate) fn permit_kind(&self) -> TransferClass {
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

impl Actor {
    /// Starts the next exchange if one is due.
    pub(crate) fn run_repair(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if !self.may_be_repaired(cx)
            || self.repair.exchange.is_some()
            || !self.replica.is_counted()
            || cx.is_paused()
            || cx.now_ms < self.repair.not_before_ms
        {
            return;
        }
        let others = cx.view.others_of(self.id);
        self.repair.ended_ms.retain(|node, _| others.contains(node));
        let up: Vec<NodeName> = others.into_iter().filter(|n| cx.view.is_up(n)).collect();
        self.repair.requested.retain(|node| up.contains(node));
        let interval_ms = cx.settings.anti_entropy_ms;
        if let Some(with) = self.repair.next_peer(cx.now_ms, interval_ms, &up) {
            let aim = ExchangeMode::Mend(self.repair.turn);
            let exchange = Exchange::new(self.id, with, aim, &self.replica);
            self.repair.exchange = Some(exchange);
            self.repair.began_ms = cx.now_ms;
            self.pump_comparisons(cx, effects);
        }
    }

    fn may_be_repaired(&self, cx: &Cx<'_>) -> bool {
        self.phase == Phase::Serving && cx.has_entries && cx.view.owns(self.id.partition)
    }

    /// Schedules an exchange with every reachable peer. Does nothing unless this is a serving
    /// owner.
    pub(crate) fn request_repair(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if self.may_be_repaired(cx) {
            self.repair.requested = cx.view.others_of(self.id).into_iter().collect();
            self.run_repair(cx, effects);
        }
    }

    /// Finishes a completed exchange. The entries are now equal, so hashes that still differ are
    /// wrong and trigger a recount.
    pub(crate) fn end_repair(&mut self, cx: &Cx<'_>) {
        let Some(finished) = self.repair.exchange.take_if(|c| c.is_done()) else {
            return;
        };
        self.repair.permit = None;
        if finished.shows_miscount() {
            self.replica.doubt(cx.store, &*self.vnode);
        }
        if finished.is_certain() {
            self.reaping.compared(&finished.with, self.repair.began_ms);
        }
        self.repair.trouble = None;
        self.repair.requested.remove(&finished.with);
        self.repair.deferred_to.remove(&finished.with);
        self.repair.ended_ms.insert(finished.with, cx.wall_ms);
    }

    /// Aborts the exchange if the peer is down, is no longer an owner, or has rejected it.
    pub(crate) fn abort_stale_repair(&mut self, cx: &Cx<'_>) {
        let owns = |node: &NodeName| cx.view.ring().owns(node, self.id.partition);
        let serves = self.phase == Phase::Serving;
        let aborted = self
            .repair
            .exchange
            .take_if(|c| !serves || !cx.view.is_up(&c.with) || !owns(&c.with) || c.is_refused());
        if let Some(aborted) = aborted {
            self.repair.permit = None;
            self.repair.not_before_ms = cx.now_ms + PAUSE_MS;
            let gone = || format!("{} is not reachable", aborted.with);
            self.repair.trouble = Some(aborted.trouble.clone().unwrap_or_else(gone));
        }
    }
}
