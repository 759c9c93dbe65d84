//! Invariant 22: while a majority can serve the Raft keyspace, every node that reports ready
//! serves it, and every node that reaches a majority serves it and reports ready.
//!
//! Failure detection and elections take time, so the invariant applies once the cluster has been
//! stable for a while. Stable does not mean healthy: a lasting fault is a stable condition.

use std::collections::BTreeMap;

use crate::commands::Command;

/// The time allowed for failure detection and an election.
pub const RECOVERY_MS: u64 = 2_500;
/// The time allowed for a node that reaches a majority to report ready.
const READY_WITHIN_MS: u64 = 6_000;
/// The time within which failed probes wake a sleeping leader that is cut off.
const WOKEN_WITHIN_MS: u64 = 4_000;

/// The conditions at one node at one time.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sample {
    /// Whether every group has a majority of working replicas that reach each other.
    pub majority_exists: bool,
    /// Whether the node also exchanges messages with a majority of every group.
    pub reaches_majority: bool,
    /// Whether the node reports ready.
    pub is_ready: bool,
}

/// The time since which each condition of a [`Sample`] has held, if it holds.
#[derive(Debug, Clone, Copy, Default)]
struct Since {
    majority_exists: Option<u64>,
    reaches_majority: Option<u64>,
    is_ready: Option<u64>,
}

/// Tracks which nodes have to serve requests.
#[derive(Debug, Default)]
pub struct Availability {
    disturbed_ms: u64,
    /// When a leader last slept although it was cut off from its majority.
    slept_ms: u64,
    nodes: BTreeMap<usize, Since>,
}

impl Availability {
    /// Records that a fault began or ended, or that a single message was lost or delayed.
    pub fn disturb(&mut self, now_ms: u64) {
        self.disturbed_ms = now_ms;
    }

    /// Returns the time of the last disturbance.
    pub fn disturbed_ms(&self) -> u64 {
        self.disturbed_ms
    }

    /// Records that a leader sleeps although it is cut off. Its failover begins once it wakes.
    pub fn cut_leader_sleeps(&mut self, now_ms: u64) {
        self.slept_ms = now_ms;
    }

    /// Records the conditions at a node. Fails if it should have reported ready by now.
    pub fn sample(&mut self, node: usize, sample: Sample, now_ms: u64) -> Result<(), String> {
        let since = self.nodes.entry(node).or_default();
        let update = |since: &mut Option<u64>, holds: bool| {
            *since = holds.then(|| since.unwrap_or(now_ms));
        };
        update(&mut since.majority_exists, sample.majority_exists);
        update(&mut since.reaches_majority, sample.reaches_majority);
        update(&mut since.is_ready, sample.is_ready);
        let deadline_ms = |since_ms: u64| {
            self.slept_ms.clamp(since_ms, since_ms + WOKEN_WITHIN_MS) + READY_WITHIN_MS
        };
        match self.connected_since(node) {
            Some(since_ms) if !sample.is_ready && now_ms >= deadline_ms(since_ms) => Err(format!(
                "has reached a majority since {since_ms} ms and is not ready"
            )),
            _ => Ok(()),
        }
    }

    /// Returns the time since which a node has reached a majority of a stable cluster.
    pub fn connected_since(&self, node: usize) -> Option<u64> {
        let since_ms = self.nodes.get(&node)?.reaches_majority?;
        Some(since_ms.max(self.disturbed_ms))
    }

    /// Fails if a node had to serve a command that it has just failed.
    pub fn failed(&self, node: usize, command: &Command) -> Result<(), String> {
        let since = self.nodes.get(&node).copied().unwrap_or_default();
        let had_recovered = |since_ms: Option<u64>| {
            since_ms.is_some_and(|it| it.max(self.disturbed_ms) + RECOVERY_MS <= command.began_ms)
        };
        let was_ready = since.is_ready.is_some_and(|it| it <= command.began_ms);
        if was_ready && had_recovered(since.majority_exists) {
            Err(format!("reports ready and fails {command:?}"))
        } else if had_recovered(since.reaches_majority) {
            Err(format!("reaches a majority and fails {command:?}"))
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::CommandOp;
    use crate::commands::testing::{NEVER, assert_caught, history};

    fn sample(majority_exists: bool, reaches_majority: bool, is_ready: bool) -> Sample {
        Sample {
            majority_exists,
            reaches_majority,
            is_ready,
        }
    }

    /// Checks the failure of a command that began at 5 s.
    fn failure(sample: Sample, disturbed_ms: u64) -> Result<(), String> {
        let mut availability = Availability::default();
        availability.sample(0, sample, 1_000)?;
        availability.disturb(disturbed_ms);
        availability.failed(0, &history(&[(CommandOp::Get, 5_000, NEVER, &[])]).all[0])
    }

    #[test]
    fn ready_node_that_fails_a_command_is_caught() {
        assert_caught(failure(sample(true, false, true), 0), "reports ready");
        assert_eq!(failure(sample(true, false, false), 0), Ok(()));
        assert_eq!(failure(sample(false, false, true), 0), Ok(()));
        assert_eq!(failure(sample(true, false, true), 4_000), Ok(()));
    }

    #[test]
    fn connected_node_that_fails_a_command_is_caught() {
        assert_caught(failure(sample(true, true, false), 0), "reaches a majority");
        assert_eq!(failure(sample(true, true, false), 6_000), Ok(()));
    }

    #[test]
    fn connected_node_that_never_reports_ready_is_caught() {
        let (mut availability, unready) = (Availability::default(), sample(true, true, false));
        assert_eq!(availability.sample(0, unready, 1_000), Ok(()));
        assert_eq!(availability.sample(0, unready, 6_000), Ok(()));
        assert_caught(availability.sample(0, unready, 7_000), "is not ready");
    }

    #[test]
    fn sleeping_leader_delays_readiness_only_until_probes_must_have_woken_it() {
        for (slept_ms, deadline_ms) in [(2_000, 8_000), (9_000, 11_000)] {
            let (mut availability, unready) = (Availability::default(), sample(true, true, false));
            assert_eq!(availability.sample(0, unready, 1_000), Ok(()));
            availability.cut_leader_sleeps(slept_ms);
            assert_eq!(availability.sample(0, unready, deadline_ms - 1), Ok(()));
            assert_caught(availability.sample(0, unready, deadline_ms), "is not ready");
        }
    }
}
