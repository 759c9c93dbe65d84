//! Schedules each step of a handler, and each poll of a future, as an event of its own.

use std::ops::Range;
use std::task::{Context, Waker};

use rand::RngExt;

use crate::node::Spawned;
use crate::world::{SimEvent, World};

/// The usual delay of a step.
const STEP_MS: Range<u64> = 0..3;
/// One in this many steps is slow.
const SLOW_ONE_IN: u32 = 40;
const SLOW_MS: Range<u64> = 10..150;
/// One in this many steps stalls for longer than most timeouts.
const STALL_ONE_IN: u32 = 1_000;
const STALL_MS: Range<u64> = 1_000..5_000;

impl World {
    /// Schedules the next step of `work`. Only runs with services delay it.
    pub(in crate::world) fn schedule_spawned(&mut self, node: usize, boot: u64, work: Spawned) {
        if self.options.services.is_none() {
            return self.push(0, SimEvent::Spawned { node, boot, work });
        }
        let delay_ms = if !self.healed && self.rng.random_ratio(1, STALL_ONE_IN) {
            self.count("handler stalled");
            self.log(|| format!("{work:?} stalls at {}", self.nodes[node].name));
            STALL_MS
        } else if !self.healed && self.rng.random_ratio(1, SLOW_ONE_IN) {
            SLOW_MS
        } else {
            STEP_MS
        };
        let after = self.rng.random_range(delay_ms);
        if !self.healed {
            self.services.stalled_until_ms = self.services.stalled_until_ms.max(self.now() + after);
        }
        self.push(after, SimEvent::Spawned { node, boot, work });
    }

    /// Runs one step of `work`, and schedules the next unless it has ended.
    pub(in crate::world) fn step_spawned(&mut self, node: usize, boot: u64, work: Spawned) {
        if let Spawned::Task(task) = &work
            && let Some(probe) = &self.services.stall_probe
            && probe.stalled == task.vnode_id()
        {
            return self.push(STALL_MS.end, SimEvent::Spawned { node, boot, work });
        }
        self.note(8, node);
        let now_ms = self.now();
        let mut remainder = None;
        self.with(node, |_| remainder = step(work, now_ms));
        if let Some(work) = remainder {
            self.schedule_spawned(node, boot, work);
        }
    }
}

/// Runs one step, and returns the remaining work. A future is dropped at its deadline.
fn step(work: Spawned, now_ms: u64) -> Option<Spawned> {
    match work {
        Spawned::Task(task) => task.step().map(Spawned::Task),
        Spawned::Future { until_ms, .. } if now_ms > until_ms => None,
        Spawned::Future {
            mut future,
            until_ms,
        } => {
            let poll = future
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()));
            poll.is_pending()
                .then_some(Spawned::Future { future, until_ms })
        }
    }
}
