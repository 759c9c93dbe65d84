//! Observes whether nodes serve the Raft keyspace when they can, for the checks `available`,
//! `unblocked` and `full`.

use std::collections::BTreeSet;

use bytes::Bytes;
use rkv_groups::{Failure, ReplicaStatus};
use rkv_raft::{GroupId, ReplicaId};
use rkv_ring::Status;

use super::client::AFTERWARDS_MS;
use super::{SimEvent, World};
use crate::check::available::{RECOVERY_MS, Sample};
use crate::check::unblocked;
use crate::commands::{CommandOp, is_out_of_memory};
use crate::strong::groups_view;

/// The interval at which connectivity, readiness and blocked requests are sampled.
const SAMPLE_MS: u64 = 200;
/// A command with a shorter timeout may fail in a healthy cluster, whose disks are slow at times.
const MIN_CHECKED_TIMEOUT_MS: u64 = 4_000;
/// The time within which an XREAD reaches the leader of a stable cluster.
const ARRIVAL_MS: u64 = 1_500;

/// A command that its client still waits for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pending {
    pub(super) node: usize,
    pub(super) boot: u64,
    /// The request timeout, beyond the time for which the command blocks or waits for a group to
    /// wake up.
    pub(super) timeout_ms: u64,
}

impl World {
    /// Suspends the liveness checks until the cluster has had time to recover.
    pub(super) fn disturb(&mut self) {
        let now_ms = self.now();
        self.availability.disturb(now_ms);
        self.writable.lock().disturb();
    }

    /// Returns the additional time that a request needs if it has to wake a group: a sleeping group
    /// begins to detect a silent cut only then.
    pub(super) fn wake_up_ms(&self) -> u64 {
        let recovered_ms = self.asleep_ms.map_or(0, |at| at + SAMPLE_MS + RECOVERY_MS);
        recovered_ms.saturating_sub(self.now())
    }

    /// Samples all nodes, checks the blocked requests and resumes idle workers.
    pub(super) fn sample_service(&mut self) {
        if self.reading_back.is_some() || self.read_once {
            return;
        }
        self.push(SAMPLE_MS, SimEvent::Sample);
        let now_ms = self.now();
        self.commands.now_ms = now_ms;
        self.sample_isolation();
        self.check_log_times();
        let replicas = self.working_replicas();
        if replicas.iter().any(|(_, it)| it.status.is_asleep) {
            self.asleep_ms = Some(now_ms);
        }
        let mut sleepers = replicas
            .iter()
            .filter(|(_, it)| it.status.is_asleep && it.status.is_leader);
        if sleepers.any(|(at, it)| !self.reaches_majority(*at, it.group, &replicas)) {
            self.availability.cut_leader_sleeps(now_ms);
        }
        for node in 0..self.nodes.len() {
            let sample = self.sample(node, &replicas);
            if sample.majority_exists && !sample.is_ready {
                self.count("node not ready");
            }
            let checked = self.availability.sample(node, sample, now_ms);
            self.report_node("22 available", node, checked);
        }
        for (number, pending) in self.pending.clone() {
            if !self.runs(pending.node, pending.boot) {
                self.pending.remove(&number);
            } else if let Some(connected_ms) = self.availability.connected_since(pending.node) {
                self.check_blocked(number, pending.node, connected_ms);
            }
        }
        if now_ms < self.options.trouble_ms + AFTERWARDS_MS {
            (0..self.nodes.len()).for_each(|node| self.resume_worker(node));
        }
    }

    fn check_blocked(&mut self, number: usize, node: usize, connected_ms: u64) {
        let command = &self.commands.all[number];
        let checked = unblocked::check(&self.commands, command, connected_ms);
        let arrived_ms = command.began_ms.max(connected_ms + RECOVERY_MS) + ARRIVAL_MS;
        if matches!(command.deed, CommandOp::Follow { after: None, .. }) && self.now() >= arrived_ms
        {
            self.commands.mark_resolved(number);
        }
        self.report_node("23 unblocked", node, checked);
    }

    /// Fails while a blocked request has an element waiting, so that the run does not end before
    /// the request has been served or has timed out in `unblocked`.
    pub(super) fn blocked_are_served(&self) -> Result<(), String> {
        let mut pending = self.pending.keys().map(|it| &self.commands.all[*it]);
        match pending.find(|it| unblocked::has_element(&self.commands, it, self.now())) {
            Some(blocked) => Err(format!("{blocked:?} is not served")),
            None => Ok(()),
        }
    }

    /// Records and checks the result of a command, unless its client has disconnected.
    pub(super) fn answered(&mut self, number: usize, result: &Result<Bytes, Failure>) {
        self.log(|| format!("command {number} ends {result:?}"));
        let Some(pending) = self.pending.remove(&number) else {
            return;
        };
        self.commands.now_ms = self.now();
        self.commands.ends(number, result);
        if self.ended_by_shutdown(pending.node, number) {
            return;
        }
        let command = &self.commands.all[number];
        let (what, invariant, checked) = match result {
            _ if is_out_of_memory(result) => {
                let disturbed_ms = self.availability.disturbed_ms();
                let checked = self.full_stores.rejected(command, disturbed_ms);
                ("command out of memory", "24 full", checked)
            }
            Ok(_) => {
                let checked = self.full_stores.succeeded(command, self.nodes.len());
                let what = match (command.deed, command.reply()) {
                    (deed, Some([])) if deed.timeout_ms().is_some() => "blocking command timed out",
                    (CommandOp::Dequeue { .. }, Some([_])) => "element popped",
                    (CommandOp::Follow { .. }, _) if command.resolved_by.is_some() => {
                        "xread $ woken"
                    }
                    (CommandOp::Acquire { .. }, Some([])) => "lease acquired",
                    _ => "command done",
                };
                (what, "24 full", checked)
            }
            Err(failure) => {
                let checked = match pending.timeout_ms >= MIN_CHECKED_TIMEOUT_MS {
                    true => self.availability.failed(pending.node, command),
                    false => Ok(()),
                };
                let what = match failure {
                    Failure::Unknown => "command unknown",
                    _ => "command without leader",
                };
                (what, "22 available", checked)
            }
        };
        self.count(what);
        self.report_node(invariant, pending.node, checked);
        self.read_from_deposed_leader(number);
    }

    pub(super) fn report_node(
        &mut self,
        invariant: &str,
        node: usize,
        checked: Result<(), String>,
    ) {
        let checked = checked.map_err(|why| format!("at {}: {why}", self.nodes[node].name));
        self.observer.report_groups(invariant, checked);
    }

    /// Returns whether a node runs with a disk that responds. A full store counts as working.
    fn works(&self, node: usize) -> bool {
        self.is_reachable(node)
            && self.nodes[node].disk.refusal().is_none()
            && self.stalled_for(node).is_none()
    }

    /// Returns the replicas of the working nodes, each with its node.
    fn working_replicas(&self) -> Vec<(usize, ReplicaStatus)> {
        let nodes = (0..self.nodes.len()).filter(|node| self.works(*node));
        let groups = nodes.filter_map(|node| Some((node, self.nodes[node].groups()?)));
        let replicas = groups.flat_map(|(node, groups)| groups.glances().map(move |it| (node, it)));
        replicas.collect()
    }

    fn sample(&self, node: usize, replicas: &[(usize, ReplicaStatus)]) -> Sample {
        let running = self.nodes[node].running.as_ref();
        let Some(running) = running.filter(|_| self.works(node)) else {
            return Sample::default();
        };
        let view = running.engine.view();
        let member = view.ring().members.get(view.me());
        let listed = groups_view(&view).groups;
        let listed = listed.iter().filter(|it| !it.is_expected);
        let groups: BTreeSet<GroupId> = listed.map(|it| it.group).collect();
        let serves = member.is_some_and(|member| member.status == Status::Valid);
        let has_candidate = |group: &GroupId| {
            let mut voters = replicas.iter().filter(|(_, it)| it.group == *group);
            voters.any(|(at, it)| {
                it.status.members.is_voter(&it.id) && self.reaches_majority(*at, *group, replicas)
            })
        };
        let majority_exists = serves && !groups.is_empty() && groups.iter().all(has_candidate);
        let reaches = |group: &GroupId| self.reaches_majority(node, *group, replicas);
        let own = self.nodes[node].groups();
        Sample {
            majority_exists,
            reaches_majority: majority_exists && groups.iter().all(reaches),
            is_ready: own.is_some_and(|groups| groups.unserved().is_empty()),
        }
    }

    /// Returns whether a node exchanges peer traffic with a majority of a group's voters, in every
    /// configuration that a working replica has.
    fn reaches_majority(
        &self,
        node: usize,
        group: GroupId,
        replicas: &[(usize, ReplicaStatus)],
    ) -> bool {
        let of_group = || replicas.iter().filter(|(_, it)| it.group == group);
        let is_reached = |id: &ReplicaId| {
            of_group().any(|(at, it)| it.id == *id && self.links.connect(node, *at))
        };
        let mut configurations = of_group().map(|(_, it)| &it.status.members);
        configurations.all(|members| members.voters.is_empty() || members.has_majority(is_reached))
    }
}
