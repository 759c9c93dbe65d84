//! Injects the random faults of a simulated run.

use std::ops::Range;

use rand::RngExt;

use super::clocks::{DRIFT_MS, HOUR_MS, JUMP_MS};
use super::{SimEvent, World};
use crate::disk::Crash;
use crate::links::Port;

/// The earliest start and the duration of a long absence.
const ABSENT_FROM_MS: u64 = 6_000;
const ABSENT_MS: u64 = 18_000;
/// The time without new faults in which a consolidation takes a step or two.
const CALM_MS: u64 = 6_000;
/// How long a node is down after a graceful shutdown.
const RESTART_AFTER_MS: u64 = 500;
/// The bandwidth of a throttled link: from less than the cluster needs to just enough.
const THROTTLED_BYTES_PER_S: Range<u64> = 1_500..20_000;

impl World {
    /// Injects or heals one random fault, and schedules the next step.
    pub(super) fn nemesis(&mut self) {
        if self.healed {
            return;
        }
        let node = self.rng.random_range(0..self.nodes.len());
        if self.options.lone_clock {
            return self.change_clocks(node);
        }
        if self.options.long_absence && self.absence.is_none() && self.now() >= ABSENT_FROM_MS {
            self.begin_long_absence(node);
        }
        if self.options.consolidations && self.rng.random_ratio(1, 3) {
            self.restore_links();
            return self.push(CALM_MS, SimEvent::Nemesis);
        }
        let other = self.rng.random_range(0..self.nodes.len());
        match self.rng.random_range(0..12) {
            0 | 1 | 4 | 7 if self.options.mass_faults => self.inject_mass_fault(),
            0..=3 => self.crash_one(node),
            4 | 5 if node != other => self.cut_link(node, other),
            6 => self.restore_links(),
            7 => self.set_clock(node, DRIFT_MS),
            8 if self.options.wrong_hours => self.jump_clock(node, HOUR_MS),
            8 => self.jump_clock(node, JUMP_MS),
            9 if node != other => self.suspect_falsely(node, other, 800),
            10 if self.all_run() => {
                let for_ms = self.rng.random_range(1_000..3_000);
                self.count("pause");
                self.pause(node, for_ms);
            }
            11 if node != other => self.throttle_link(node, other),
            11 => self.slow_down(node),
            _ => {}
        }
        let after = self.rng.random_range(100..2_500);
        self.push(after, SimEvent::Nemesis);
    }

    /// Stops a node for so long that tombstones written meanwhile could be reaped.
    fn begin_long_absence(&mut self, node: usize) {
        if self.all_run() && self.may_crash() {
            self.absence = Some((self.now(), self.now() + ABSENT_MS));
            self.count("long absence");
            self.crash(node, Crash::Kill);
            self.push(ABSENT_MS, SimEvent::Start { node });
        }
    }

    /// In a storm, continually injects false suspicions and one-way isolation of nodes.
    pub(super) fn storm(&mut self) {
        let Some(every_ms) = self.options.council.rumour_ms.filter(|_| !self.healed) else {
            return;
        };
        let one = self.rng.random_range(0..self.nodes.len());
        let other = self.rng.random_range(0..self.nodes.len());
        if self.faults_are_active() {
            match self.rng.random_range(0..8) {
                0 => self.isolate(one, true),
                1 => self.isolate(one, false),
                2 | 3 => self.restore_links(),
                _ if one != other => {
                    let for_ms = self.rng.random_range(200..1_500);
                    self.suspect_falsely(one, other, for_ms);
                }
                _ => {}
            }
        }
        let after = self.rng.random_range(every_ms / 10..every_ms);
        self.push(after, SimEvent::Storm);
    }

    /// Cuts all inbound links of a node, or all outbound ones.
    fn isolate(&mut self, node: usize, inbound: bool) {
        self.count(if inbound {
            "inbound links cut"
        } else {
            "outbound links cut"
        });
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            let (from, to) = if inbound {
                (other, node)
            } else {
                (node, other)
            };
            self.cut_one_way(from, to, Port::ALL);
        }
    }

    pub(super) fn all_run(&self) -> bool {
        let here = self.nodes.iter().filter(|node| !node.left);
        here.into_iter().all(|node| node.running.is_some())
            && self.paused.is_empty()
            && !self.departures.has_shutdown()
    }

    /// Returns whether a node may crash now. Volatile nodes crash one at a time, because a run that
    /// loses more data has no guarantees left to check.
    pub(super) fn may_crash(&self) -> bool {
        !self.options.volatile || self.may_forget()
    }

    /// Returns whether the guarantees tolerate the loss of a disk now.
    pub(super) fn may_forget(&self) -> bool {
        self.observer.may_forget() && self.groups_may_forget() && self.damaged_nodes() == 0
    }

    /// Crashes or shuts down `node`, unless another node is down or paused.
    pub(super) fn crash_one(&mut self, node: usize) {
        if !self.all_run() || self.nodes[node].left || !self.may_crash() {
            return;
        }
        if self.try_shut_down(node, RESTART_AFTER_MS) {
            return;
        }
        let how = match self.rng.random_range(0..3) {
            // The same writes could be lost twice.
            0 if !self.is_losing_entries() => Crash::PowerCut,
            _ => Crash::Kill,
        };
        self.crash(node, how);
        if self.options.wrong_hours && self.rng.random_range(0..4) == 0 {
            self.jump_clock(node, HOUR_MS);
        }
        let after = self.rng.random_range(300..4_000);
        self.push(after, SimEvent::Start { node });
    }

    /// Cuts one port or both, in one direction or both.
    pub(super) fn cut_link(&mut self, from: usize, to: usize) {
        let both = self.rng.random_range(0..2) == 0;
        self.count(if both { "cut both ways" } else { "cut one way" });
        let (ports, what): (&[Port], _) = match self.rng.random_range(0..4) {
            0 => (&[Port::Peer], "cut peer port"),
            1 => (&[Port::Gossip], "cut gossip port"),
            _ => (Port::ALL, "cut both ports"),
        };
        self.count(what);
        self.cut_one_way(from, to, ports);
        if both {
            self.cut_one_way(to, from, ports);
        }
    }

    pub(super) fn cut_one_way(&mut self, from: usize, to: usize, ports: &[Port]) {
        let names = (&self.nodes[from].name, &self.nodes[to].name);
        self.log(|| format!("{} to {} is cut: {ports:?}", names.0, names.1));
        for port in ports {
            self.links.cut((from, to), *port);
        }
        self.fault_counts.record(from);
        self.fault_counts.record(to);
        self.observer.hindered(from, to);
        self.disturb();
        self.observe(to, from);
    }

    /// Limits the bandwidth of one direction of a link.
    pub(super) fn throttle_link(&mut self, from: usize, to: usize) {
        let bytes_per_s = self.rng.random_range(THROTTLED_BYTES_PER_S);
        let names = (&self.nodes[from].name, &self.nodes[to].name);
        self.log(|| format!("{} to {} carries {bytes_per_s} B/s", names.0, names.1));
        self.count("link throttled");
        self.links.throttle((from, to), bytes_per_s);
    }

    pub(super) fn restore_links(&mut self) {
        self.log(|| "all links are restored".to_owned());
        self.split = None;
        self.observer.clocks_disturbed(self.now());
        for (from, to) in self.links.restore() {
            self.disturb();
            self.observe(to, from);
        }
    }

    /// Makes node `at` suspect node `of`, although it is alive.
    fn suspect_falsely(&mut self, at: usize, of: usize, for_ms: u64) {
        let until = self.now() + for_ms;
        self.fault_counts.record(of);
        self.count("false suspicion");
        self.disturb();
        self.false_suspicions.insert((at, of), until);
        self.push(0, SimEvent::GossipArrives { at, of });
        self.push(for_ms, SimEvent::GossipArrives { at, of });
    }

    /// Ends all faults: restores links, disks and clocks, and starts the nodes that are down.
    pub(super) fn heal(&mut self) {
        self.log(|| "all faults are healed".to_owned());
        self.healed = true;
        self.loss_percent = 0;
        self.false_suspicions.clear();
        self.disturb();
        self.restore_links();
        for node in 0..self.nodes.len() {
            self.resume(node);
            self.restore_disk(node);
            self.set_clock(node, DRIFT_MS / 2);
            self.push(1, SimEvent::Start { node });
            self.gossip_round(node);
        }
    }
}
