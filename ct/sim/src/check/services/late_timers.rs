//! The exemption from invariant 53 for a timer that was set by a fast clock.
//!
//! An executor cannot detect that its clock is ahead if it reaches no peer, or if its peers are ahead
//! too. Only the timers that it sets meanwhile may be late, and only by the error of those clocks.

use std::collections::BTreeMap;

use rkv_ring::NodeName;

use crate::node::SimNode;
use crate::services::journal::CallNumber;

/// A timer that is late by less than this runs before the end of the run.
const MIN_LEAD_MS: i64 = 3_000;
/// A command has the time at which it was queued, and its handler may stall for this long.
const MAX_STALL_MS: u64 = 5_000;
/// How far hybrid time can be ahead of every wall clock.
const MAX_HYBRID_LEAD_MS: u64 = 1_000;

/// An error of a node's clock that its peers cannot contradict.
#[derive(Debug, Clone, Copy)]
struct UndetectableLead {
    lead_ms: u64,
    /// The true Unix time until which a command may run with that error.
    until_ms: u64,
}

/// Tracks the timers that may be late.
#[derive(Debug, Default)]
pub(crate) struct LateTimers {
    leads: BTreeMap<NodeName, UndetectableLead>,
    latest_due_ms: BTreeMap<CallNumber, u64>,
}

impl LateTimers {
    /// Examines the clocks at the true Unix time `wall_ms`.
    pub(crate) fn observe(&mut self, nodes: &[SimNode], wall_ms: u64) {
        let fast = nodes.iter().filter(|node| node.offset_ms() > MIN_LEAD_MS);
        let Some(lead_ms) = fast.clone().map(SimNode::offset_ms).max() else {
            return;
        };
        let is_shared = fast.count() > 1;
        for node in nodes {
            if is_shared || node.offset_ms() == lead_ms && is_isolated(node) {
                self.record_lead(&node.name, lead_ms.unsigned_abs(), wall_ms);
            }
        }
    }

    fn record_lead(&mut self, node: &NodeName, lead_ms: u64, wall_ms: u64) {
        let lead = UndetectableLead {
            lead_ms: lead_ms.max(self.lead_ms(node, wall_ms).unwrap_or(0)),
            until_ms: wall_ms + MAX_STALL_MS,
        };
        self.leads.insert(node.clone(), lead);
    }

    fn lead_ms(&self, node: &NodeName, wall_ms: u64) -> Option<u64> {
        let lead = self.leads.get(node)?;
        (wall_ms <= lead.until_ms).then_some(lead.lead_ms)
    }

    /// Records that `node` has set the timer of `call` at the true Unix time `wall_ms`.
    pub(crate) fn record_timer(
        &mut self,
        node: &NodeName,
        call: CallNumber,
        wall_ms: u64,
        delay_ms: u64,
    ) {
        if let Some(lead_ms) = self.lead_ms(node, wall_ms) {
            let latest_ms = wall_ms + delay_ms + lead_ms + MAX_HYBRID_LEAD_MS;
            self.latest_due_ms.insert(call, latest_ms);
        }
    }

    /// Returns whether a fast clock explains that the timer of `call` is due at `due_ms`.
    pub(crate) fn excuses(&self, call: CallNumber, due_ms: u64) -> bool {
        let latest_ms = self.latest_due_ms.get(&call);
        latest_ms.is_some_and(|latest_ms| due_ms <= *latest_ms)
    }
}

fn is_isolated(node: &SimNode) -> bool {
    let running = node.running.as_ref();
    running.is_some_and(|running| running.engine.view().peers_up().next().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_timers_of_the_fast_clock_may_be_late_and_only_by_its_error() {
        let (fast, correct) = (NodeName::from("n1"), NodeName::from("n2"));
        let mut timers = LateTimers::default();
        timers.record_lead(&fast, 144_000, 0);
        timers.record_timer(&fast, CallNumber(0), 0, 500);
        timers.record_timer(&correct, CallNumber(1), 0, 500);
        timers.record_timer(&fast, CallNumber(2), MAX_STALL_MS + 1, 500);
        let excused = [0, 1, 2].map(|call| timers.excuses(CallNumber(call), 144_500));
        assert_eq!(excused, [true, false, false]);
        assert!(!timers.excuses(CallNumber(0), 146_000));
    }
}
