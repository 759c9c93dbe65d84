//! Cuts one or two nodes off. The nemesis cuts single links, which rarely leaves an executor without
//! its majority, or a key without any owner.

use std::ops::Range;

use rand::RngExt;

use super::ServiceEvent;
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

    pub(super) fn end_partition(&mut self) {
        self.restore_links();
        let after = self.rng.random_range(INTERVAL_MS);
        self.push(after, SimEvent::Service(ServiceEvent::PartitionBegins));
    }
}
