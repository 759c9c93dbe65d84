//! Decides which owners a read queries first, and when it hedges by querying the others.
//!
//! The order is: this node, the peers by round-trip time, and last the nodes that were recently
//! slow. Among peers with similar times, those of this node's zone come first. Equals take turns.
//! The order never changes how many replies a read needs.
//!
//! Each hedged read reports its outcome. If it completed without an overdue owner, that owner is
//! slow. Otherwise the hedge was useless, as under uniform load, and later reads wait longer.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use rkv_quorum::get::HEDGE_MS;
use rkv_ring::{NodeName, Ring};
use smallvec::SmallVec;

/// How long a node counts as slow, and how long a useless hedge delays later ones.
const MEMORY_MS: u64 = 2_000;
/// Round-trip times are similar if they differ by less than this, plus a quarter of the lower one.
const SIMILAR_US: u64 = 1_000;
/// The number of round trips after which an owner's reply is overdue.
const HEDGE_ROUND_TRIPS: u64 = 4;
const MAX_HEDGE_MS: u64 = 1_000;

/// Reads whose durations are comparable.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ReadKind {
    Record,
    Range,
}

/// A node's place in the order. Lower is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Local,
    /// Peers with similar round-trip times share a tier. The nearest is 0.
    Peer {
        tier: usize,
        is_other_zone: bool,
    },
    Unmeasured,
    Slow {
        until_ms: u64,
    },
}

#[derive(Debug, Clone, Copy)]
struct Distance {
    rank: Rank,
    round_trip_us: u64,
}

/// A temporary lower bound on the hedge delay.
#[derive(Debug, Clone, Copy, Default)]
struct Backoff {
    delay_ms: u64,
    until_ms: u64,
}

/// One node's order of the owners.
#[derive(Debug, Clone)]
pub(crate) struct OwnerOrder {
    me: NodeName,
    peers: BTreeMap<NodeName, Distance>,
    slow_until_ms: BTreeMap<NodeName, u64>,
    /// Indexed by [`ReadKind`].
    backoffs: [Backoff; 2],
}

impl OwnerOrder {
    /// Sorts `owners`, best first. `turn` rotates those of equal rank.
    pub(crate) fn sort(&self, owners: &mut [&NodeName], turn: usize, now_ms: u64) {
        let ranked = owners.iter().map(|node| (self.rank(node, now_ms), *node));
        let mut ranked: SmallVec<[_; 4]> = ranked.collect();
        ranked.sort_by_key(|(rank, _)| *rank);
        for equals in ranked.chunk_by_mut(|one, other| one.0 == other.0) {
            equals.rotate_left(turn % equals.len());
        }
        for (owner, (_, node)) in owners.iter_mut().zip(ranked) {
            *owner = node;
        }
    }

    /// Returns the time after which a reply from `node` is overdue.
    pub(crate) fn hedge_ms(&self, kind: ReadKind, node: &NodeName, now_ms: u64) -> u64 {
        let round_trip_us = self.peers.get(node).map_or(0, |it| it.round_trip_us);
        (HEDGE_ROUND_TRIPS * round_trip_us / 1_000)
            .max(self.backoff_ms(kind, now_ms))
            .clamp(HEDGE_MS, MAX_HEDGE_MS)
    }

    /// Returns whether `node` is slow, or farther away than the nearest peers.
    pub(crate) fn is_lagging(&self, node: &NodeName, now_ms: u64) -> bool {
        let rank = self.rank(node, now_ms);
        matches!(rank, Rank::Slow { .. } | Rank::Peer { tier: 1.., .. })
    }

    /// Returns the round-trip time within which this node reaches a majority of the live members.
    pub(super) fn majority_round_trip_us(&self) -> u64 {
        let mut times = Vec::from_iter(self.peers.values().map(|it| it.round_trip_us));
        times.push(0);
        times.sort_unstable();
        times[times.len() / 2]
    }

    fn rank(&self, node: &NodeName, now_ms: u64) -> Rank {
        match self.slow_until_ms.get(node) {
            Some(&until_ms) if now_ms < until_ms => Rank::Slow { until_ms },
            _ if *node == self.me => Rank::Local,
            _ => self.peers.get(node).map_or(Rank::Unmeasured, |it| it.rank),
        }
    }

    fn backoff_ms(&self, kind: ReadKind, now_ms: u64) -> u64 {
        let Backoff { delay_ms, until_ms } = self.backoffs[kind as usize];
        if now_ms < until_ms { delay_ms } else { 0 }
    }
}

/// The current [`OwnerOrder`], which requests read without a lock.
pub(crate) struct SharedOrder(ArcSwap<OwnerOrder>);

impl SharedOrder {
    pub(crate) fn new(me: NodeName) -> SharedOrder {
        SharedOrder(ArcSwap::from_pointee(OwnerOrder {
            me,
            peers: BTreeMap::new(),
            slow_until_ms: BTreeMap::new(),
            backoffs: Default::default(),
        }))
    }

    pub(crate) fn load(&self) -> Guard<Arc<OwnerOrder>> {
        self.0.load()
    }

    /// Replaces the round-trip times of all peers, given in microseconds.
    pub(crate) fn set_round_trips(&self, mut times: Vec<(NodeName, u64)>, ring: &Ring) {
        times.sort_by_key(|(_, us)| *us);
        let zone_of = |node: &NodeName| ring.members.get(node)?.zone.as_ref();
        let own_zone = zone_of(&self.load().me);
        let (mut tier, mut lowest_us) = (0, times.first().map_or(0, |(_, us)| *us));
        let mut peers = BTreeMap::new();
        for (node, round_trip_us) in times {
            if round_trip_us >= lowest_us + lowest_us / 4 + SIMILAR_US {
                (tier, lowest_us) = (tier + 1, round_trip_us);
            }
            let is_other_zone = own_zone.is_some() && zone_of(&node) != own_zone;
            let rank = Rank::Peer {
                tier,
                is_other_zone,
            };
            peers.insert(
                node,
                Distance {
                    rank,
                    round_trip_us,
                },
            );
        }
        self.update(|order| order.peers.clone_from(&peers));
    }

    /// Moves `node` to the end of the order for a while.
    pub(crate) fn mark_slow(&self, node: &NodeName, now_ms: u64) {
        let until_ms = now_ms + MEMORY_MS;
        if self.load().rank(node, now_ms) < (Rank::Slow { until_ms }) {
            self.update(|order| {
                order.slow_until_ms.retain(|_, until_ms| now_ms < *until_ms);
                order.slow_until_ms.insert(node.clone(), until_ms);
            });
        }
    }

    /// Records the success of a hedged read. `stragglers` are the overdue owners that have still
    /// not replied.
    pub(crate) fn record_hedge(
        &self,
        kind: ReadKind,
        stragglers: &[NodeName],
        began_ms: u64,
        now_ms: u64,
    ) {
        for node in stragglers {
            self.mark_slow(node, now_ms);
        }
        let delay_ms = 2 * now_ms.saturating_sub(began_ms);
        if stragglers.is_empty() && delay_ms > self.load().backoff_ms(kind, now_ms) {
            let until_ms = now_ms + MEMORY_MS;
            self.update(|order| order.backoffs[kind as usize] = Backoff { delay_ms, until_ms });
        }
    }

    fn update(&self, change: impl Fn(&mut OwnerOrder)) {
        self.0.rcu(|order| {
            let mut order = OwnerOrder::clone(order);
            change(&mut order);
            order
        });
    }
}

#[cfg(test)]
mod tests;
