//! Runs each slice of background work as an event of its own, after a delay that stands for the
//! node's requests and its share.

use std::sync::Arc;

use parking_lot::Mutex;
use rand::RngExt;
use rkv_vnode::Host;
use rkv_vnode::background::NextSlice;

use super::{SimEvent, World};
use crate::check::bounded_steps::SMALL_PAGE_ENTRIES;
use crate::node::NodeEffect;

/// During the faults, one slice in this many waits for up to `MAX_DELAY_MS`, as at the lowest share.
const DELAYED_ONE_IN: u32 = 30;
const MAX_DELAY_MS: u64 = 80;

impl World {
    /// Prepares a node that boots, whose effects go to `effects`.
    pub(super) fn drive_slices(
        &self,
        node: usize,
        host: &Host,
        effects: &Arc<Mutex<Vec<NodeEffect>>>,
    ) {
        // A simulated replica would fit one page of the production size.
        if self.options.large_stores || self.options.draws().below("pages", 3) == 0 {
            host.limit_pages(SMALL_PAGE_ENTRIES);
            self.nodes[node].disk.bounded_steps.expect_small_pages();
        }
        let effects = effects.clone();
        host.set_slice_waker(Box::new(move || effects.lock().push(NodeEffect::Slice)));
    }

    pub(super) fn schedule_slice(&mut self, node: usize, boot: u64) {
        let is_delayed = self.faults_are_active() && self.rng.random_ratio(1, DELAYED_ONE_IN);
        let max_ms = if is_delayed { MAX_DELAY_MS } else { 1 };
        let after_ms = self.rng.random_range(0..=max_ms);
        self.push(after_ms, SimEvent::Slice { node, boot });
    }

    pub(super) fn run_slice(&mut self, node: usize, boot: u64) {
        let mut next = NextSlice::WhenWoken;
        self.with(node, |node_core| next = node_core.host().run_slice());
        match next {
            NextSlice::Soon => self.schedule_slice(node, boot),
            NextSlice::After(pause) => {
                let after_ms = (pause.as_micros() as u64).div_ceil(1_000);
                self.push(after_ms, SimEvent::Slice { node, boot });
            }
            NextSlice::WhenWoken => {}
        }
    }
}
