//! What this node knows about its peers: their identity, their reachability and the alarms that
//! follow from both.
//!
//! Gossip decides whether a member is up, and the routing view holds that verdict. [`PeerTracker`]
//! keeps what gossip cannot tell.
//!
//! - `identity`: whether a message comes from the member that it names.
//! - `untried`: members whose liveness is still unknown.
//! - `newcomers`: recently admitted members.
//! - `round_trips`: probes that measure round-trip times and find the peers that do not reply.
//! - `versions`: the ring versions that the peers support.
//! - `health`: alarms for clock drift, broken links and loss of majority.

mod health;
mod identity;
mod newcomers;
mod round_trips;
mod untried;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use rkv_messages::message::RequestId;
use rkv_ring::{Incarnation, NodeName, Ring};
use rkv_vnode::Fault;

use crate::clock::ClockGuard;
use crate::coordinate::SharedOrder;
use crate::local_node::LocalNode;

pub(crate) use versions::PeerVersions;

use health::{Clocks, HealthMonitor};
use newcomers::Newcomers;
use untried::Untried;

pub use identity::SenderStatus;
pub(crate) use round_trips::{is_probe, probe_reply};

component! {
    /// Tracks the identity and reachability of the other nodes.
    pub struct PeerTracker {
        node: Arc<LocalNode>,
    }
    state {
        /// The latest known incarnation and boot ID of each node.
        boots: RwLock<BTreeMap<NodeName, (Incarnation, u64)>>,
        untried: Mutex<Untried>,
        newcomers: Mutex<Newcomers>,
        /// The time at which the connection to each node was last lost or refused.
        lost_ms: Mutex<BTreeMap<NodeName, u64>>,
        substitutes: Mutex<BTreeMap<NodeName, NodeName>>,
        health: Mutex<HealthMonitor>,
    }
}

impl PeerTracker {
    // ---- membership ----

    /// Returns the members that a recent ring admitted and that have not shown up with it yet. They
    /// may look unreachable although they are about to rebuild their replicas.
    pub fn awaited_newcomers(&self) -> Vec<NodeName> {
        self.newcomers.lock().names()
    }

    /// Starts to await the members that `ring` admits. Call it before the ring is adopted.
    pub(crate) fn await_newcomers(&self, ring: &Ring) {
        let (before, now_ms) = (self.node.view(), self.node.now_ms());
        self.newcomers.lock().adopt(now_ms, before.ring(), ring);
    }

    /// Stops awaiting the newcomers that have shown up or timed out.
    pub(crate) fn review_newcomers(&self, now_ms: u64) {
        self.newcomers.lock().tick(now_ms, &self.node.view());
    }

    /// Advances by one tick. Calls `mark_down` with each member that has never been heard from and
    /// should now count as down.
    pub(crate) fn review_untried(&self, mark_down: impl FnMut(&NodeName)) {
        let mut untried = self.untried.lock();
        untried.tick(&self.node.view()).iter().for_each(mark_down);
    }

    /// Calls `apply` while no review is in progress. Gossip reports a verdict only once, so a
    /// review that began earlier must not overwrite it.
    pub(crate) fn exclude_untried_review(&self, apply: impl FnOnce()) {
        let _untried = self.untried.lock();
        apply();
    }

    // ---- connections ----

    /// Records that a connection to or from `peer` has been established.
    pub(crate) fn connected(&self, peer: &NodeName) {
        self.health.lock().connected(peer);
    }

    /// Records that the connection to the member `peer` was lost or refused.
    pub(crate) fn connection_lost(&self, peer: &NodeName) {
        let now_ms = self.node.now_ms();
        self.lost_ms.lock().insert(peer.clone(), now_ms);
        self.health.lock().failed(peer, now_ms);
    }

    /// Returns the nodes whose connection was lost or refused within the last `within_ms`.
    pub fn recently_lost(&self, within_ms: u64) -> Vec<NodeName> {
        let now_ms = self.node.now_ms();
        let mut lost_ms = self.lost_ms.lock();
        lost_ms.retain(|_, at_ms| now_ms.saturating_sub(*at_ms) < within_ms);
        lost_ms.keys().cloned().collect()
    }

    /// Returns the members at whose address a node outside the cluster runs, each with the name of
    /// that node. It is the member's own name if only the data directory was replaced.
    #[doc(hidden)]
    pub fn substitutes(&self) -> BTreeMap<NodeName, NodeName> {
        self.substitutes.lock().clone()
    }

    /// Records the result of [`PeerTracker::substitutes`].
    #[doc(hidden)]
    pub fn set_substitutes(&self, substitutes: BTreeMap<NodeName, NodeName>) {
        *self.substitutes.lock() = substitutes;
    }

    // ---- probes and alarms ----

    /// Returns the members that gossip reports up, but with which no round trip has completed for
    /// some seconds.
    pub fn silent(&self) -> BTreeSet<NodeName> {
        let (mut health, view) = (self.health.lock(), self.node.view());
        let silent = health.round_trips().silent(&view);
        silent.map(|(peer, _)| peer.clone()).collect()
    }

    /// Exchanges clock readings with all live peers now, without waiting for the next probes.
    pub fn probe_all(&self) {
        for peer in self.node.view().peers_up() {
            self.node
                .env()
                .send(peer, round_trips::probe(self.node.env().now_us()));
        }
    }

    /// Sends the probes that are due, and updates `order` with the results of earlier ones.
    pub(crate) fn probe_due(&self, now_ms: u64, order: &SharedOrder) {
        let (mut health, view) = (self.health.lock(), self.node.view());
        let probes = health.round_trips();
        let due = probes.tick(now_ms, &view);
        if let Some(times) = probes.take_times_us() {
            order.set_round_trips(times, view.ring());
        }
        for peer in due.iter().filter(|peer| probes.is_overdue(peer)) {
            order.mark_slow(peer, now_ms);
        }
        drop(health);
        for peer in due {
            self.node
                .env()
                .send(&peer, round_trips::probe(self.node.env().now_us()));
            if self.node.host().fault() == Fault::ReadyByGossip {
                self.health.lock().round_trips().replied(&peer);
            }
        }
    }

    /// Records the reply of `peer` to the probe `id`. Returns the monotonic time in milliseconds at
    /// which that probe was sent, or `None` if it is too old to tell.
    pub(crate) fn probe_replied(&self, peer: &NodeName, id: RequestId) -> Option<u64> {
        let now_us = self.node.env().now_us();
        let age_us = round_trips::age_us(id, now_us);
        let mut health = self.health.lock();
        health.round_trips().replied(peer);
        if let Some(us) = age_us {
            health.round_trips().measured(peer, us);
        }
        Some(now_us.checked_sub(age_us?)? / 1_000)
    }

    /// Runs the health check if it is due, and raises, clears and logs alarms.
    pub(crate) fn check_health(&self, now_ms: u64, clock: &ClockGuard) {
        let mut health = self.health.lock();
        if !health.is_due(now_ms) {
            return;
        }
        let clocks = Clocks {
            ahead_ms: clock.ahead_ms(),
            fits: clock.drift().1,
        };
        let warnings = health.update_alarms(self.node.host(), clocks, now_ms);
        drop(health);
        for warning in warnings {
            self.node.env().warn(warning);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_node::{Foundation, ring_of_three};

    #[test]
    fn lost_connection_is_remembered_for_a_while() {
        let base = Foundation::new(&ring_of_three());
        let peers = PeerTracker::new(&base.node);
        peers.connection_lost(&"b".into());
        base.network.advance(999);
        assert_eq!(peers.recently_lost(1_000), ["b".into()]);
        base.network.advance(1);
        assert_eq!(peers.recently_lost(1_000), []);
    }

    #[test]
    fn live_peer_that_ignores_probes_is_silent() {
        let base = Foundation::new(&ring_of_three());
        let peers = PeerTracker::new(&base.node);
        for peer in ["b", "c"] {
            base.node.host().set_liveness(&peer.into(), true);
        }
        for _ in 0..100 {
            base.network.advance(50);
            peers.probe_due(base.network.now_ms(), base.coordinator.order());
            while let Some((_, to, _)) = base.network.take(|to| to.as_str() == "b") {
                peers.probe_replied(&to, RequestId(u64::MAX));
            }
        }
        assert_eq!(peers.silent(), ["c".into()].into());
        let order = base.coordinator.order().load();
        assert!(order.is_lagging(&"c".into(), base.network.now_ms()));
    }
}
