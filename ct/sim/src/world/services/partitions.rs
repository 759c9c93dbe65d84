//! Cuts one or two nodes off. The nemesis cuts single links, which rarely leaves an executor without
//! its majority, or a key without any owner. Other runs have one cut link as their only fault.

use std::ops::Range;

use rand::RngExt;
use rand::seq::SliceRandom;
use rkv_ring::Ring;

use super::ServiceEvent;
use crate::check::converges;
use crate::links::Port;
use crate::world::{SimEvent, World};

const DURATION_MS: Range<u64> = 500..4_000;
const INTERVAL_MS: Range<u64> = 2_000..8_000;

impl World {
    pub(super) fn begin_partition(&mut self) {
        if self.healed {
            return;
        }
        self.count("network partition");
        let nodes = 0..self.nodes.len();
        let side = [(); 2].map(|()| self.rng.random_range(nodes.clone()));
        for outside in nodes.filter(|node| !side.contains(node)) {
            for inside in side {
                self.cut_one_way(inside, outside, Port::ALL);
                self.cut_one_way(outside, inside, Port::ALL);
            }
        }
        let after = self.rng.random_range(DURATION_MS);
        self.push(after, SimEvent::Service(ServiceEvent::PartitionEnds));
    }

    /// Once the joins are complete, cuts the link between two members until the run heals.
    pub(super) fn cut_one_link(&mut self, ring: &Ring) {
        let is_cut = self.links.cuts().next().is_some();
        if self.healed
            || is_cut
            || !ring.moves.is_empty()
            || converges::settled(&self.nodes).is_err()
        {
            return;
        }
        let mut members = self.serving_members();
        members.shuffle(&mut self.rng);
        let [one, other, ..] = members[..] else {
            return;
        };
        self.count("single link cut");
        // With its gossip intact, the link is merely silent.
        let ports = if self.rng.random_bool(0.5) {
            Port::ALL
        } else {
            &[Port::Peer]
        };
        self.cut_one_way(one, other, ports);
        self.cut_one_way(other, one, ports);
    }

    pub(super) fn end_partition(&mut self) {
        self.restore_links();
        let after = self.rng.random_range(INTERVAL_MS);
        self.push(after, SimEvent::Service(ServiceEvent::PartitionBegins));
    }
}
