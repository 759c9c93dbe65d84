//! The nemesis of runs with long network partitions, which split the cluster into two sides.

use std::ops::Range;

use rand::RngExt;
use rand::seq::SliceRandom;
use rkv_ring::Status;

use super::{SimEvent, World};
use crate::check::writable::Obligation;
use crate::disk::Crash;
use crate::links::Port;

const SPLIT_MS: Range<u64> = 8_000..10_000;
/// The time from the start of a partition until a node is killed, and until it restarts.
const KILL_AFTER_MS: Range<u64> = 3_000..5_000;
const RESTART_AFTER_MS: Range<u64> = 100..600;
/// The time after a disturbance within which all nodes have detected it.
const DETECTED_MS: u64 = 1_500;
/// The time within which a restarted node has caught up. Only a side without fallbacks needs that.
const CAUGHT_UP_MS: u64 = 3_000;
/// The write quorum.
const W: usize = 2;

/// A network partition in progress.
pub(super) struct Split {
    /// The side of each node: 0 or 1.
    pub(super) sides: Vec<usize>,
    pub(super) began_ms: u64,
}

impl World {
    /// Cuts two random nodes off from the others. In half of the cases, a node is killed meanwhile.
    pub(super) fn begin_split(&mut self) {
        let lasts_ms = self.rng.random_range(SPLIT_MS);
        self.push(lasts_ms, SimEvent::OutageEnds);
        if self.options.zones > 0 {
            return self.lose_zone(lasts_ms);
        }
        let count = self.nodes.len();
        let mut sides: Vec<usize> = (0..count).map(|node| usize::from(node < W)).collect();
        sides.shuffle(&mut self.rng);
        self.separate(sides);
        self.count("long partition");
        if self.rng.random_range(0..2) == 0 {
            let after_ms = self.rng.random_range(KILL_AFTER_MS);
            self.push(after_ms, SimEvent::KillInSplit);
        }
    }

    /// Cuts all links between the nodes on side 0 and those on side 1.
    pub(super) fn separate(&mut self, sides: Vec<usize>) {
        for from in 0..sides.len() {
            for to in (0..sides.len()).filter(|to| sides[*to] != sides[from]) {
                self.cut_one_way(from, to, Port::ALL);
            }
        }
        let began_ms = self.now();
        self.split = Some(Split { sides, began_ms });
    }

    /// Kills a random node and restarts it soon.
    pub(super) fn kill_in_split(&mut self) {
        if self.faults_are_active() && self.all_run() {
            let node = self.rng.random_range(0..self.nodes.len());
            self.crash(node, Crash::Kill);
            let after_ms = self.rng.random_range(RESTART_AFTER_MS);
            self.push(after_ms, SimEvent::Start { node });
        }
    }

    /// Returns the obligation of `node` to serve a request for `key` now. `None` unless a detected
    /// partition leaves its side W running members that agree on a ring without handoffs. Without
    /// sloppy quorums, that side must also be all that remains after the loss of a zone.
    pub(super) fn obligation(&mut self, node: usize, key: &str) -> Option<Obligation> {
        let sides = &self.split.as_ref().filter(|_| self.options.splits)?.sides;
        let is_sloppy = self.options.is_sloppy();
        if !is_sloppy && !self.has_lost_only_another_zone(node) {
            return None;
        }
        let engine = &self.nodes[node].running.as_ref()?.engine;
        let (side, view) = (sides[node], engine.view());
        let ring = view.ring();
        let is_stable = ring.members.len() == self.nodes.len()
            && ring.members.values().all(|it| it.status == Status::Valid)
            && ring.moves.is_empty()
            && ring.next.is_empty()
            && self.now() >= self.availability.disturbed_ms() + DETECTED_MS;
        let peers = self.nodes.iter().zip(sides).filter(|(_, of)| **of == side);
        let running = peers.filter_map(|(peer, _)| peer.running.as_ref());
        let rings: Vec<_> = running.map(|peer| peer.engine.view().id()).collect();
        if !is_stable || rings.len() < W || rings.iter().any(|id| *id != view.id()) {
            return None;
        }
        let (_, preflist) = engine.preflist(key.as_bytes());
        let owners = preflist.places.iter().filter(|place| place.up).count();
        let is_caught_up = self.now() >= self.availability.disturbed_ms() + CAUGHT_UP_MS;
        let has_fallback = is_sloppy && !preflist.fallbacks.is_empty();
        if owners == W && !has_fallback && !is_caught_up {
            return None;
        }
        self.count(format!("required request with {owners} owners"));
        let name = self.nodes[node].name.to_string();
        Some(self.writable.lock().begin(side, name))
    }
}
