//! Runs in which the nodes behave as if their data exceeded their memory: reads are fetched in any
//! order, due entries are recorded by key, and half of the kills leave summaries behind.
//!
//! Invariant 56: the totals from a summary equal a count of the entries.

use std::sync::Arc;

use parking_lot::Mutex;
use rand::RngExt;
use rkv_vnode::Host;

use super::World;
use crate::node::NodeEffect;

/// A part of the warning with which a node reports a wrong summary.
const WRONG_SUMMARY: &str = "differ from its entries";

impl World {
    /// Prepares a node that boots, whose effects go to `effects`.
    pub(super) fn enlarge_store(
        &self,
        node: usize,
        host: &Host,
        effects: &Arc<Mutex<Vec<NodeEffect>>>,
    ) {
        if !self.options.large_stores {
            return;
        }
        host.treat_replicas_as_large();
        host.verify_summaries();
        let (seed, effects) = (
            self.options.seed ^ host.vnode_settings().boot,
            effects.clone(),
        );
        let wake = Arc::new(move || effects.lock().push(NodeEffect::Fetch));
        self.nodes[node].disk.cold_reads.start(seed, wake);
    }

    /// Returns the duration of a fetch, or of a Raft task, which may wait for one.
    pub(super) fn fetch_ms(&mut self) -> u64 {
        match self.options.large_stores {
            false => 1,
            true if self.rng.random_ratio(1, 20) => self.rng.random_range(5..=60),
            true => self.rng.random_range(0..=3),
        }
    }

    /// Lets a node write its summaries just before half of its crashes, which may lose them.
    pub(super) fn maybe_summarise(&mut self, node: usize) {
        if self.options.large_stores
            && let Some(running) = &self.nodes[node].running
            && self.rng.random()
            && running.engine.host().close().is_ok()
        {
            self.count("summaries written");
        }
    }

    pub(super) fn check_warning(&mut self, text: &str) {
        if text.contains(WRONG_SUMMARY) {
            self.node_violation = Some(format!("56 exact summaries: {text}"));
        }
    }
}
