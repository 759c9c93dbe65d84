//! The nemesis of runs with long outages: one fault at a time, on an otherwise reliable network.
//!
//! The usual nemesis changes something every second, which tests safety. Liveness and readiness
//! can only be checked while a fault lasts longer than failure detection and an election.

use std::ops::Range;

use rand::RngExt;

use super::{SimEvent, World};
use crate::disk::Crash;
use crate::links::Port;

/// The time of the first outage: the nodes have joined and the first group has been placed.
pub(super) const FIRST_OUTAGE_MS: u64 = 8_000;
const OUTAGE_MS: Range<u64> = 7_000..9_000;
/// The time between two outages.
const CALM_MS: Range<u64> = 3_000..5_000;
/// The time from the beginning of an outage until every worker is sent a job.
const JOBS_AFTER_MS: u64 = 1_500;
/// Groups fall asleep sooner than by default in these runs, to keep the runs short.
pub(super) const SLEEP_AFTER_MS: u64 = 1_000;
/// How long the clients are idle before some outages, so that the groups fall asleep.
const IDLE_MS: u64 = 2_500;

/// The nodes that receive new commands for the Raft keyspace, apart from those of workers.
///
/// Any command makes a node look for the leader, which hides a blocked request that would not.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Traffic {
    #[default]
    AllNodes,
    OneNode(usize),
    Idle,
}

impl World {
    /// Schedules an outage, sometimes after an idle period.
    pub(super) fn plan_outage(&mut self, after_ms: u64) {
        if self.rng.random_range(0..3) == 0 {
            self.push(after_ms - IDLE_MS, SimEvent::ClientsIdle);
        }
        self.push(after_ms, SimEvent::OutageBegins);
    }

    /// Returns whether clients send new commands for the Raft keyspace to a node.
    pub(super) fn has_traffic(&self, node: usize) -> bool {
        self.healed || [Traffic::AllNodes, Traffic::OneNode(node)].contains(&self.traffic)
    }

    /// Begins an outage, which usually involves the leader of a group.
    pub(super) fn begin_outage(&mut self) {
        if self.healed {
            return;
        }
        if self.options.splits {
            return self.begin_split();
        }
        if self.options.slow_nodes {
            return self.begin_slow_outage();
        }
        if self.options.power_failures {
            return self.begin_power_failure();
        }
        let lasts_ms = self.rng.random_range(OUTAGE_MS);
        self.push(lasts_ms, SimEvent::OutageEnds);
        let count = self.nodes.len();
        let leads = |node: &usize| !self.led_by(*node).is_empty();
        let leaders: Vec<usize> = (0..count).filter(leads).collect();
        let node = match leaders.is_empty() || self.rng.random_range(0..4) == 0 {
            true => self.rng.random_range(0..count),
            false => leaders[self.rng.random_range(0..leaders.len())],
        };
        let other = (node + self.rng.random_range(1..count)) % count;
        self.push(JOBS_AFTER_MS, SimEvent::Jobs { node: other });
        self.traffic = match self.rng.random_range(0..3) {
            0 => Traffic::OneNode(other),
            _ => Traffic::AllNodes,
        };
        let groups = self.nodes[node].groups();
        if groups.is_some_and(|groups| groups.glances().any(|it| it.status.is_asleep)) {
            self.count("outage of a sleeping group");
        }
        let what = match self.rng.random_range(0..12) {
            0 | 1 if self.is_reachable(node) => {
                self.pause(node, lasts_ms);
                self.traffic = Traffic::OneNode(other);
                "long pause"
            }
            2 if self.all_run() && self.try_shut_down(node, lasts_ms) => "long shutdown",
            2 if self.all_run() && self.may_crash() => {
                self.crash(node, Crash::Kill);
                self.push(lasts_ms, SimEvent::Start { node });
                "long crash"
            }
            3..6 => {
                self.cut_off(node);
                "long isolation"
            }
            6 => {
                self.throttle_link(node, other);
                "long throttle"
            }
            7 => {
                (0..count).for_each(|node| self.fill_store(node));
                "all stores full"
            }
            8 => {
                self.fill_store(node);
                "one store full"
            }
            _ => {
                match self.rng.random_range(0..2) {
                    0 => self.cut_link(node, other),
                    _ => self.cut_link(other, node),
                }
                "long cut of one pair"
            }
        };
        self.count(what);
    }

    /// Ends the outage and schedules the next one.
    pub(super) fn end_outage(&mut self) {
        if self.healed {
            return;
        }
        self.restore_links();
        (0..self.nodes.len()).for_each(|node| self.restore_disk(node));
        self.traffic = Traffic::AllNodes;
        let after_ms = self.rng.random_range(CALM_MS);
        self.plan_outage(after_ms);
    }

    /// Cuts all links of a node, in one direction or both, with or without its gossip.
    fn cut_off(&mut self, node: usize) {
        let ports = match self.rng.random_range(0..2) {
            0 => &[Port::Peer],
            _ => Port::ALL,
        };
        let directions = self.rng.random_range(0..4);
        match (ports, directions) {
            ([_], 0) => self.count("inbound peer port cut"),
            ([_], 1) => self.count("outbound peer port cut"),
            _ => {}
        }
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            if directions != 0 {
                self.cut_one_way(node, other, ports);
            }
            if directions != 1 {
                self.cut_one_way(other, node, ports);
            }
        }
    }
}
