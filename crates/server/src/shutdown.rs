//! The phases of a graceful shutdown, and how long each waits.
//!
//! **Invariant:** every phase has a time limit, and a phase that needs peers ends as soon as those
//! are known to be down. `PhaseWait` is the pure state machine that decides this, and
//! [`Phase::run`] drives it.

pub(crate) mod reason;
#[cfg(test)]
mod simulation;

use std::pin::pin;
use std::time::Duration;

use tokio::time::{Instant, timeout};

/// Interval between the observations of a waiting phase.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A part of a graceful shutdown that may wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// A leaving node awaits the ring epoch that removes it, for which its vote may be needed.
    Removal,
    /// The Sentinel master transfers the leadership of database 0.
    Handover,
    /// A node with a volatile store waits for its Raft groups to remove it.
    LeaveGroups,
    /// The node has announced its shutdown, and serves for this long while its clients move away.
    Drain(Duration),
    /// The listeners close, and the requests in flight complete.
    Requests,
}

/// The state of a stopping node. A phase reads only the fields that concern it.
#[derive(Debug, Clone, Copy, Default)]
pub struct Observation {
    /// Whether the node is leaving the cluster, and has not been removed yet.
    pub awaits_removal: bool,
    /// Whether its store is lost when it stops.
    pub is_volatile: bool,
    /// Whether another member is up.
    pub has_live_peer: bool,
    /// Whether the node is the Sentinel master.
    pub is_master: bool,
    /// The replicas of database 0.
    pub replicas: Replicas,
}

/// The number of replicas of a Raft group, including its leader.
#[derive(Debug, Clone, Copy, Default)]
pub struct Replicas {
    /// All replicas.
    pub total: usize,
    /// The replicas on nodes that are up.
    pub up: usize,
}

impl Replicas {
    /// Returns whether a follower is up, together with a majority that can elect it.
    pub fn can_elect_successor(self) -> bool {
        self.up >= 2 && self.up > self.total / 2
    }
}

impl Phase {
    /// Returns all phases in order.
    pub fn sequence(drain_delay: Duration) -> [Phase; 5] {
        [
            Phase::Removal,
            Phase::Handover,
            Phase::LeaveGroups,
            Phase::Drain(drain_delay),
            Phase::Requests,
        ]
    }

    /// Runs `work` until it completes or the phase ends. If the phase is skipped, `work` is never
    /// polled.
    pub async fn run(self, observe: impl Fn() -> Observation, work: impl Future) {
        let (mut wait, mut work, started) = (PhaseWait::new(self), pin!(work), Instant::now());
        loop {
            match wait.step(started.elapsed(), &observe()) {
                Decision::Wait(interval) => {
                    if timeout(interval, &mut work).await.is_ok() {
                        return;
                    }
                }
                Decision::Proceed => return,
                Decision::GiveUp => return self.warn(),
            }
        }
    }

    fn limit(self) -> Duration {
        match self {
            Phase::Removal | Phase::Handover => Duration::from_secs(3),
            Phase::LeaveGroups => Duration::from_secs(10),
            Phase::Drain(delay) => delay,
            Phase::Requests => Duration::from_secs(6),
        }
    }

    fn is_needed(self, node: &Observation) -> bool {
        match self {
            Phase::Removal => node.awaits_removal,
            Phase::Handover => node.is_master,
            Phase::LeaveGroups => node.is_volatile,
            Phase::Drain(_) => node.has_live_peer,
            Phase::Requests => true,
        }
    }

    /// Logs that the work is incomplete, under the target of the module that does the work.
    fn warn(self) {
        match self {
            Phase::Removal => tracing::warn!(
                target: "rkv_node::start",
                "stopping before this node has been removed from the cluster; restart it if it \
                 still had replicas to hand off"
            ),
            Phase::Handover => tracing::warn!(
                target: "rkv_redis::sentinel::failover",
                "failed to hand over database 0 in time; stopping anyway"
            ),
            Phase::LeaveGroups => tracing::warn!(
                target: "rkv_server::node",
                "stopping before the Raft keyspaces have replaced this node's replicas; wait for \
                 `rkv cluster can-stop` before stopping another node"
            ),
            Phase::Drain(_) => {}
            Phase::Requests => tracing::warn!(
                target: "rkv_node::start",
                "requests were still in flight after {:?}",
                self.limit()
            ),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Decision {
    /// Continue the work, and step again after this time unless it completes.
    Wait(Duration),
    /// End the phase.
    Proceed,
    /// End the phase, and warn the operator that its work is incomplete.
    GiveUp,
}

/// Decides when a phase ends whose work has not completed.
struct PhaseWait {
    phase: Phase,
    /// Set by the first step, unless that skips the phase.
    deadline: Option<Duration>,
}

impl PhaseWait {
    fn new(phase: Phase) -> PhaseWait {
        PhaseWait {
            phase,
            deadline: None,
        }
    }

    fn step(&mut self, now: Duration, node: &Observation) -> Decision {
        if self.deadline.is_none() && !self.phase.is_needed(node) {
            return Decision::Proceed;
        }
        let deadline = *self.deadline.get_or_insert(now + self.phase.limit());
        // The peers are checked at every step, because they may be stopping too.
        match self.phase {
            Phase::Removal if !node.has_live_peer => Decision::GiveUp,
            Phase::Handover if !node.replicas.can_elect_successor() => Decision::Proceed,
            Phase::LeaveGroups if !node.has_live_peer => Decision::Proceed,
            _ if now < deadline => Decision::Wait(CHECK_INTERVAL.min(deadline - now)),
            Phase::Drain(_) => Decision::Proceed,
            _ => Decision::GiveUp,
        }
    }
}
