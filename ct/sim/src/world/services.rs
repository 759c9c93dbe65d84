//! Runs with user-defined services, which have their own clients, operator and checks.
//!
//! - `clients`: calls and their retries; `traffic`: calls and batches on the network
//! - `tasks`: the steps of handlers, their stalls, and their futures
//! - `planned_changes`: joins, leaves and resizes; `restarts`: graceful restarts
//! - `partitions`: network partitions, in runs with faults
//! - `aborts`: a timer that aborts its node, in some runs with faults
//! - `verdict`: the checks after each step and at the end

mod aborts;
mod clients;
mod partitions;
mod planned_changes;
mod restarts;
mod tasks;
mod traffic;
mod verdict;

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::RngExt;
use rkv_ring::{ClusterId, NodeName, Ring};

use super::{FAULTS_FROM_MS, SimEvent, World};
use crate::check::services::late_timers::LateTimers;
use crate::check::services::output_gate::OutputGate;
use crate::services::journal::{CallNumber, SharedJournal};

/// The longest time that a node's distance adds to each of its messages.
const MAX_LATENCY_MS: u64 = 25;

/// An event of a run with services.
pub(super) enum ServiceEvent {
    Call,
    /// A client repeats a call unless it has succeeded.
    Retry(CallNumber),
    Operator,
    /// The graceful restart in progress advances.
    Restart,
    PartitionBegins,
    PartitionEnds,
}

/// The state of a run with services.
#[derive(Default)]
pub(super) struct ServiceRun {
    pub(super) journal: SharedJournal,
    pub(super) output_gate: OutputGate,
    /// The change that the operator is staging and committing.
    change: Option<planned_changes::Change>,
    restart: Option<restarts::Restart>,
    /// The handler that is stalled on all nodes at the end of the run.
    stall_probe: Option<verdict::StallProbe>,
    /// The end time of the last random stall of a handler.
    stalled_until_ms: u64,
    pub(super) aborts: aborts::Aborts,
    /// The node that has last set each call's timer, and the time at which that is due.
    due_times: BTreeMap<CallNumber, (NodeName, u64)>,
    late_timers: LateTimers,
    /// Whether one of those timers has outlasted the run.
    pub(super) has_late_timer: bool,
}

impl World {
    /// Schedules the first events.
    pub(super) fn begin_service_run(&mut self) {
        self.plan_first_joins();
        // Latency keeps batches in flight while the role of executor moves.
        if self.rng.random_bool(0.5) {
            for node in 0..self.nodes.len() {
                let latency_ms = self.rng.random_range(0..MAX_LATENCY_MS);
                self.links.slow_down(node, latency_ms);
            }
        }
        self.push(300, SimEvent::Service(ServiceEvent::Operator));
        self.push(500, SimEvent::Service(ServiceEvent::Call));
        if !self.options.is_planned_only() {
            self.begin_usual_faults();
            self.push(
                FAULTS_FROM_MS,
                SimEvent::Service(ServiceEvent::PartitionBegins),
            );
        }
        if self.options.disks_fail {
            self.push(FAULTS_FROM_MS, SimEvent::DiskFails);
        }
    }

    pub(super) fn service_event(&mut self, event: ServiceEvent) {
        match event {
            ServiceEvent::Call => self.call_services(),
            ServiceEvent::Retry(number) => self.attempt_call(number),
            ServiceEvent::Operator => self.advance_planned_change(),
            ServiceEvent::Restart => self.advance_restart(),
            ServiceEvent::PartitionBegins => self.begin_partition(),
            ServiceEvent::PartitionEnds => self.end_partition(),
        }
    }

    /// Returns the first node's cluster, which the other nodes join.
    fn cluster_id(&self) -> ClusterId {
        super::boot::cluster_of(&self.identity(0))
    }

    /// Returns the ring of a node that has joined and not left, even while it is down.
    fn member_ring(&self, node: usize) -> Option<Arc<Ring>> {
        let node = &self.nodes[node];
        let ring = match &node.running {
            Some(running) => running.engine.view().ring().clone(),
            None => node.ring_file.lock().as_ref()?.ring.clone(),
        };
        (!node.left && ring.cluster == self.cluster_id()).then_some(ring)
    }

    fn member_rings(&self) -> impl Iterator<Item = Arc<Ring>> {
        (0..self.nodes.len()).filter_map(|node| self.member_ring(node))
    }

    fn newest_member_ring(&self) -> Arc<Ring> {
        let newest = self.member_rings().max_by_key(|ring| ring.epoch);
        newest.expect("the last member never leaves")
    }

    /// Returns the members that accept requests.
    fn serving_members(&self) -> Vec<usize> {
        let serves = |node: &usize| {
            let running = self.nodes[*node].running.as_ref();
            running.is_some_and(|running| running.engine.view().serves())
                && self.is_reachable(*node)
                && !self.has_said_goodbye(*node)
                && self.member_ring(*node).is_some()
        };
        (0..self.nodes.len()).filter(serves).collect()
    }
}
