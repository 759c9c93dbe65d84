//! Invariant 28: a node that cannot complete a round trip with a majority of the members stops
//! reporting that it reaches one, whatever gossip says. Readiness and Sentinel follow that report.

use std::collections::BTreeMap;

/// The time that a node gets to notice.
const NOTICED_WITHIN_MS: u64 = 5_000;

/// Tracks since when each node has been cut off from the majority.
#[derive(Debug, Default)]
pub struct Isolation(BTreeMap<usize, u64>);

impl Isolation {
    /// Records whether a running node is cut off. Fails if it has long been so and still reports
    /// that it reaches a majority.
    pub fn sample(
        &mut self,
        node: usize,
        is_cut_off: bool,
        reports_majority: bool,
        now_ms: u64,
    ) -> Result<(), String> {
        if !is_cut_off {
            self.0.remove(&node);
            return Ok(());
        }
        let since_ms = *self.0.entry(node).or_insert(now_ms);
        match reports_majority && now_ms >= since_ms + NOTICED_WITHIN_MS {
            true => Err(format!(
                "reports a majority that it has not reached since {since_ms} ms"
            )),
            false => Ok(()),
        }
    }
}
