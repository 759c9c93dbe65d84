//! Applies the checks of services after each step, and ends the run.
//!
//! Once the final state is correct, one partition's handler stalls on all nodes. Calls of the other
//! partitions and of the other service must still succeed, and so must a message that follows one to
//! the stalled partition (invariant 55).

use rkv_messages::message::VnodeId;
use rkv_ring::Slot;

use super::clients::{KEYS, MAX_TIMER_MS};
use crate::check::converges;
use crate::check::services::{
    at_least_once, exactly_once, executors, fresh_reads, indexes, replicas,
};
use crate::node::WALL_START_MS;
use crate::services::counters;
use crate::services::journal::{CallNumber, ExecutionId, Journal, Observation, Operation};
use crate::world::World;

/// The time within which a call must succeed beside a stalled handler.
const PROBE_TIMEOUT_MS: u64 = 1_000;

/// A stalled handler, and the calls that must not wait for it.
pub(super) struct StallProbe {
    pub(super) stalled: VnodeId,
    calls: Vec<CallNumber>,
    /// The call whose message must be received.
    sender: Option<CallNumber>,
    until_ms: u64,
}

impl World {
    /// Checks the executions and outputs of the last step.
    pub(in crate::world) fn check_service_step(&mut self) -> Result<(), String> {
        self.observer.track_disks(&self.nodes, self.now());
        let wall_ms = WALL_START_MS + self.now();
        self.services.late_timers.observe(&self.nodes, wall_ms);
        let journal = self.services.journal.clone();
        let mut journal = journal.lock();
        let mut aborts = Vec::new();
        for observation in std::mem::take(&mut journal.unchecked) {
            match observation {
                Observation::Abort(node, content) => aborts.push((node, content)),
                Observation::Violation(why) => return Err(why),
                Observation::Executed(id) => self.check_execution(&journal, id)?,
                Observation::Output(_) if self.observer.is_excused() => {}
                Observation::Output(id) => {
                    self.log(|| format!("output of {}", journal.describe(id)));
                    let rings = Vec::from_iter(self.member_rings());
                    self.services
                        .output_gate
                        .check(&self.nodes, &rings, &journal, id)?;
                    fresh_reads::check(&journal, id)?;
                }
            }
        }
        drop(journal);
        for (node, content) in aborts {
            self.abort(&node, content)?;
        }
        self.observer.broken().map_or(Ok(()), Err)
    }

    fn check_execution(&mut self, journal: &Journal, id: ExecutionId) -> Result<(), String> {
        let execution = &journal.executions[id.0];
        let operation = &execution.command.operation;
        self.log(|| format!("{}: {:?}", journal.describe(id), execution.access));
        self.count(format!("executed {}", operation.name()));
        if let Operation::Schedule { after_ms, .. } = operation {
            let (call, wall_ms) = (execution.command.call, WALL_START_MS + self.now());
            let late_timers = &mut self.services.late_timers;
            late_timers.record_timer(&execution.node, call, wall_ms, *after_ms);
            let due = (execution.node.clone(), self.now() + after_ms);
            self.services.due_times.insert(call, due);
        }
        if !self.options.is_planned_only() {
            return Ok(());
        }
        // Another node's clock may be ahead, and healing steps all clocks.
        if let (Operation::Fire { .. }, Some((node, due_ms))) = (
            operation,
            self.services.due_times.get(&execution.command.call),
        ) && *node == execution.node
            && !self.healed
            && self.now() < *due_ms
        {
            let early_ms = due_ms - self.now();
            return Err(format!(
                "60 timers: {} is {early_ms} ms early",
                journal.describe(id)
            ));
        }
        executors::at_most_one(
            &self.nodes,
            self.cluster_id(),
            operation.service(),
            &execution.key,
        )
    }

    /// After the last fault, returns whether all final checks have passed. Timers and messages may
    /// still be pending, so a wrong state fails the run only at its time limit.
    pub(in crate::world) fn service_run_has_ended(&mut self) -> Result<bool, String> {
        if let Some(probe) = &self.services.stall_probe {
            return self.check_stall_probe(probe);
        }
        if self.now()
            < self
                .services
                .stalled_until_ms
                .max(self.options.trouble_ms + MAX_TIMER_MS)
        {
            return Ok(false);
        }
        let is_overdue = self.now() >= self.options.trouble_ms + self.options.settle_within_ms;
        match self.check_final_state() {
            Ok(()) => self.begin_stall_probe(),
            Err(why) if is_overdue => return Err(why),
            Err(_) => {}
        }
        Ok(false)
    }

    fn check_final_state(&mut self) -> Result<(), String> {
        let ring = self.newest_member_ring();
        let entries = self
            .check_idle()
            .and_then(|()| replicas::converged(&self.nodes, &ring));
        let entries = entries.map_err(|why| format!("10 converges: {why}"))?;
        executors::exactly_one(&self.nodes, &ring)?;
        indexes::check(&self.nodes, &entries)?;
        let journal = self.services.journal.lock();
        if !self.observer.is_excused() {
            let due_by_ms =
                WALL_START_MS + self.options.trouble_ms + self.options.settle_within_ms / 2;
            let late_timers = &self.services.late_timers;
            self.services.has_late_timer =
                at_least_once::check(&journal, &entries, late_timers, due_by_ms)?;
        }
        if self.options.is_planned_only() {
            exactly_once::check(&journal, &entries)?;
        }
        Ok(())
    }

    /// Fails while a planned change, a transfer or a retried call is incomplete.
    fn check_idle(&self) -> Result<(), String> {
        if let Some(change) = &self.services.change {
            return Err(format!("{change:?} never ended"));
        }
        if self.services.restart.is_some() {
            return Err("a restart never ended".to_owned());
        }
        converges::settled(&self.nodes)?;
        let journal = self.services.journal.lock();
        let mut retried = journal
            .calls
            .iter()
            .filter(|call| call.operation.is_retried());
        match retried.find(|call| !call.is_acknowledged()) {
            Some(call) => Err(format!("{call:?} never succeeded")),
            None => Ok(()),
        }
    }

    fn begin_stall_probe(&mut self) {
        let ring = self.newest_member_ring();
        let partition_of = |key: &str| ring.partition_of(Slot::of(key.as_bytes()));
        let stalled = VnodeId {
            service: counters::ID,
            partition: partition_of(KEYS[0]),
        };
        self.log(|| format!("{stalled:?} stalls on all nodes"));
        self.begin_call(KEYS[0], Operation::Increment);
        let mut calls = vec![self.begin_call(KEYS[0], Operation::AddMember)];
        for key in KEYS {
            if partition_of(key) != stalled.partition {
                calls.push(self.begin_call(key, Operation::Increment));
            }
        }
        let healthy = KEYS
            .into_iter()
            .find(|key| partition_of(key) != stalled.partition);
        let sender = healthy.map(|key| {
            let [blocked, healthy] = [KEYS[0], key].map(|to| Operation::Send { to: to.to_owned() });
            self.begin_call(key, blocked);
            self.begin_call(key, healthy)
        });
        let until_ms = self.now() + PROBE_TIMEOUT_MS;
        self.services.stall_probe = Some(StallProbe {
            stalled,
            calls,
            sender,
            until_ms,
        });
    }

    fn check_stall_probe(&self, probe: &StallProbe) -> Result<bool, String> {
        let journal = self.services.journal.lock();
        let mut calls = probe.calls.iter().map(|number| &journal.calls[number.0]);
        let is_received = |sender: &CallNumber| {
            let mut commands = journal
                .executions
                .iter()
                .rev()
                .map(|execution| &execution.command);
            commands
                .any(|it| it.call == *sender && matches!(it.operation, Operation::Receive { .. }))
        };
        let unreceived = || probe.sender.filter(|sender| !is_received(sender));
        let pending = calls.find(|call| !call.is_acknowledged());
        match pending.or_else(|| unreceived().map(|sender| &journal.calls[sender.0])) {
            Some(call) if self.now() > probe.until_ms => Err(format!(
                "55 isolation: {call:?} does not succeed beside a stalled handler"
            )),
            pending => Ok(pending.is_none()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Options;

    fn world_after_healing() -> World {
        let mut world = World::new(Options {
            trouble_ms: 2_000,
            ..Options::of_seed(0).with_services()
        });
        assert_eq!(world.run_events(), None);
        world
    }

    #[test]
    fn final_check_rejects_a_partition_with_two_executors_or_none() {
        let mut world = world_after_healing();
        let ring = world.newest_member_ring();
        assert_eq!(executors::exactly_one(&world.nodes, &ring), Ok(()));

        // The same seed elects the same executors, so the nodes of both runs have two of each.
        world.nodes.extend(world_after_healing().nodes);
        let why = executors::exactly_one(&world.nodes, &ring).unwrap_err();
        assert!(why.starts_with("51 one executor"), "{why}");

        for node in &mut world.nodes {
            node.running = None;
        }
        let why = executors::exactly_one(&world.nodes, &ring).unwrap_err();
        assert!(why.ends_with("is left with []"), "{why}");
    }
}
