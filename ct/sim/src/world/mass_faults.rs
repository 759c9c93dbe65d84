//! The faults of runs with the default settings that strike many nodes at once.
//!
//! Such a run has no exemption for them: every read sees every acknowledged write.

use rand::RngExt;

use super::{SimEvent, World};
use crate::disk::Crash;

/// The longest time for which a host stays off.
const MAX_DOWNTIME_MS: u64 = 3_000;

impl World {
    /// Partitions the network, or cuts the power of several nodes.
    pub(super) fn inject_mass_fault(&mut self) {
        let nodes = 0..self.nodes.len();
        let chosen = Vec::from_iter(nodes.clone().map(|_| self.rng.random_bool(0.5)));
        match self.rng.random_range(0..4) {
            0 => {
                self.count("power failure of all nodes");
                self.cut_power_of(nodes);
            }
            1 => {
                self.count("power failure of some nodes");
                self.cut_power_of(nodes.filter(|node| chosen[*node]));
            }
            _ => {
                self.count("partition into two sides");
                self.restore_links();
                self.separate(chosen.into_iter().map(usize::from).collect());
            }
        }
    }

    fn cut_power_of(&mut self, nodes: impl Iterator<Item = usize>) {
        for node in nodes {
            if self.nodes[node].running.is_some() {
                self.crash(node, Crash::PowerCut);
                let after_ms = self.rng.random_range(1..MAX_DOWNTIME_MS);
                self.push(after_ms, SimEvent::Start { node });
            }
        }
    }
}
