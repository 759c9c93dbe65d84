//! Decides when a restarted or rebuilt replica counts towards read quorums again.
//!
//! It counts once no reachable member holds a counted hint for it. If it may have lost acknowledged
//! writes, it must also complete an anti-entropy exchange with at least n - w + 1 other owners
//! (members marked down are excluded). Every write that it acknowledged is on w nodes, including
//! itself, so any n - w + 1 of the other owners include one that has the write. A keyspace with a
//! lower n has fewer copies, so all other owners are needed while one exists. An exchange counts
//! only if the store has accepted all writes up to its end.
//!
//! If a service lets a single owner answer commands, the replica also needs the writes that others
//! acknowledged in its absence. Each of those is on w other owners, so any n - w of the other
//! owners include one that has it.

use rkv_messages::message::VnodeId;
use rkv_ring::{NodeName, Status};

use crate::cx::{Cx, HintHolders};
use crate::repair::anti_entropy::{Exchange, ExchangeMode};
use crate::repair::custody::CustodyCheck;
use crate::replica_store::ReplicaStore;
use crate::view::View;

/// How long to wait for members that are not yet known to be up before ignoring their hints.
const SETTLE_MS: u64 = 2_000;
/// The delay before a rebuild continues after a failed write.
const RETRY_DELAY_MS: u64 = 1_000;

/// The catch-up state of one replica.
#[derive(Debug)]
pub struct CatchUp {
    since_ms: u64,
    lost: bool,
    /// Whether a coordinator reads this replica as part of a quorum.
    is_coordinated: bool,
    exchanged: Vec<NodeName>,
    comparison: Option<Exchange>,
    /// The token of the last write before an exchange completed.
    last_token: u64,
    not_before_ms: u64,
    /// Applies only to a handler's replica that may have lost writes.
    pub(crate) custody: CustodyCheck,
}

impl CatchUp {
    /// Starts catching up at `now_ms`. `lost` is whether acknowledged writes may be missing.
    pub fn new(now_ms: u64, lost: bool, is_coordinated: bool) -> CatchUp {
        CatchUp {
            since_ms: now_ms,
            lost,
            is_coordinated,
            exchanged: Vec::new(),
            comparison: None,
            last_token: 0,
            not_before_ms: 0,
            custody: CustodyCheck::default(),
        }
    }

    /// Returns the start time. Earlier hint reports from peers are ignored.
    pub fn since_ms(&self) -> u64 {
        self.since_ms
    }

    /// Returns the exchange in progress, mutably.
    pub fn comparison_mut(&mut self) -> Option<&mut Exchange> {
        self.comparison.as_mut()
    }

    /// Returns the exchange in progress.
    pub fn comparison(&self) -> Option<&Exchange> {
        self.comparison.as_ref()
    }

    /// Starts the next exchange if one is needed and none is in progress.
    pub fn advance(&mut self, vnode_id: VnodeId, view: &View, replica: &ReplicaStore) {
        if let Some(done) = self.comparison.take_if(|c| c.is_done()) {
            self.exchanged.push(done.with);
            self.last_token = replica.last_token();
        }
        let mut others = view.others_of(vnode_id);
        self.comparison
            .take_if(|c| !view.is_up(&c.with) || !others.contains(&c.with));
        if self.comparison.is_some() || self.has_exchanged(view, vnode_id) || !replica.is_counted()
        {
            return;
        }
        others.retain(|node| view.is_up(node) && !self.exchanged.contains(node));
        if let Some(next) = others.into_iter().next() {
            self.comparison = Some(Exchange::new(vnode_id, next, ExchangeMode::Fill, replica));
        }
    }

    /// Discards the exchanges of a rebuild. Their repetition skips the ranges that are equal.
    pub(crate) fn store_failed(&mut self, now_ms: u64) {
        if self.lost && !self.is_backing_off(now_ms) {
            self.exchanged.clear();
            self.comparison = None;
            self.not_before_ms = now_ms + RETRY_DELAY_MS;
        }
    }

    pub(crate) fn is_backing_off(&self, now_ms: u64) -> bool {
        now_ms < self.not_before_ms
    }

    /// Returns whether the writes of the exchanges have completed, given the oldest one in flight.
    pub(crate) fn is_stored(&self, oldest_token: Option<u64>) -> bool {
        oldest_token.is_none_or(|token| token > self.last_token)
    }

    fn has_exchanged(&self, view: &View, vnode_id: VnodeId) -> bool {
        if !self.lost && self.is_coordinated {
            return true;
        }
        let ring = view.ring();
        let n = usize::from(ring.replicas);
        let w = usize::from(rkv_quorum::policy::majority(ring.replicas));
        let counted = |node: &&NodeName| {
            ring.members
                .get(*node)
                .is_some_and(|m| m.status != Status::Down)
        };
        let others = view.others_of(vnode_id);
        let possible = others.iter().filter(counted).count();
        let exchanged = self.exchanged.iter().filter(|node| others.contains(node));
        let needed = match self.lost {
            true if ring.keeps_order() => others.len(),
            true => n - w + 1,
            false => (others.len() + 1).saturating_sub(w),
        };
        exchanged.count() >= possible.min(needed)
    }

    /// Returns whether all peers are up, or have had enough time to connect.
    pub fn has_waited_for_peers(&self, now_ms: u64, view: &View) -> bool {
        view.peers().all(|node| view.is_up(node))
            || now_ms.saturating_sub(self.since_ms) >= SETTLE_MS
    }

    /// Returns whether no hint is left to wait for, except on the nodes `except`.
    pub(crate) fn has_all_hints(&self, cx: &Cx<'_>, except: &[NodeName]) -> bool {
        let are_excepted = |holders: &HintHolders| {
            holders.polled_ms >= self.since_ms && holders.nodes.iter().all(|it| except.contains(it))
        };
        self.has_waited_for_peers(cx.now_ms, cx.view) && cx.hint_holders.is_some_and(are_excepted)
    }

    /// Returns whether enough exchanges have completed. The caller must check for hints itself.
    pub fn is_done(&self, view: &View, vnode_id: VnodeId) -> bool {
        self.comparison.is_none() && self.has_exchanged(view, vnode_id)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rkv_ring::Ring;

    use super::*;
    use crate::fixtures::{Fixture, ID};

    #[test]
    fn rebuild_needs_all_owners_if_a_keyspace_has_a_low_n() {
        let node = Fixture::new(&["a", "b", "c", "d", "e"]);
        let mut catch_up = CatchUp::new(0, true, true);
        catch_up.exchanged = vec!["c".into(), "d".into(), "e".into()];
        assert!(catch_up.is_done(&node.view, ID));

        let mut ring = Ring::clone(node.view.ring());
        ring.keyspaces.0.get_mut(&0).unwrap().properties.n = Some(3);
        let view = View::new("a".into(), Arc::new(ring));
        assert!(!catch_up.is_done(&view, ID));
        catch_up.exchanged.push("b".into());
        assert!(catch_up.is_done(&view, ID));
    }
}
