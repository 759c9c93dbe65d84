//! Sets the nodes' wall clocks, and derives the skew that the check of TTLs allows.

use std::ops::Range;
use std::sync::atomic::Ordering;

use rand::RngExt;
use rkv_groups::{Event, Groups};
use rkv_raft::Entry;

use super::boot::MAX_DRIFT_MS;
use super::{SimEvent, World};
use crate::disk::Crash;
use crate::node::{SimNode, WALL_START_MS};

/// The maximum clock offset for tolerated drift, and for a clock jump.
pub(super) const DRIFT_MS: i64 = 400;
pub(super) const JUMP_MS: i64 = 3_000;
/// The maximum clock jump in runs that simulate a wrong time zone.
pub(super) const HOUR_MS: i64 = 3_600_000;
/// A clock that is further off cannot pass for a correct one, even with hybrid time's lead.
const PLAINLY_WRONG_MS: i64 = 2_000;
/// How far a log may be ahead of true time. Slightly wrong clocks can cause this much.
const MAX_LOG_LEAD_MS: u64 = 5_000;
/// The maximum offset of a correct clock in runs with only clock faults.
pub(super) const ACCURATE_MS: i64 = 5;
/// In those runs: how long a clock is wrong, and how long all are correct afterwards.
const OFF_FOR_MS: Range<u64> = 2_000..5_000;
const RIGHT_FOR_MS: Range<u64> = 300..1_000;
/// How long a node is down before it boots with a wrong clock.
const DOWN_FOR_MS: Range<u64> = 100..600;
/// The time from that boot until the node is asked to lead.
const ELECTED_AFTER_MS: Range<u64> = 300..1_500;
/// The time until which a second clock may go wrong: the faults of a default run last that long.
const SEVERAL_WRONG_UNTIL_MS: u64 = 14_000;

impl World {
    /// Makes the clock of `node` wrong by up to `max_ms`. Wrong clocks accumulate, and two waive the
    /// check of TTLs. So that long runs are not waived more often, only those with
    /// `late_clock_jumps` have a late jump of a second clock.
    pub(super) fn jump_clock(&mut self, node: usize, max_ms: i64) {
        let mut others = (0..self.nodes.len()).filter(|other| *other != node);
        let is_second = others.any(|other| self.nodes[other].offset_ms().abs() > DRIFT_MS);
        let would_waive = is_second && self.options.strong && !self.had_several_wrong_clocks;
        if !would_waive || self.allows_second_wrong_clock() {
            self.set_clock(node, max_ms);
        } else if self.options.late_clock_jumps {
            self.count("late jump of a second clock");
            self.set_clock(node, max_ms);
        }
    }

    fn allows_second_wrong_clock(&self) -> bool {
        // The bank gives Raft groups to all runs instead of half, which would double the waivers.
        let has_one_at_most =
            self.options.raft_services && self.options.draws().one_in("one clock", 2);
        !has_one_at_most && self.now() <= SEVERAL_WRONG_UNTIL_MS
    }

    /// In runs with only clock faults: corrects the wrong clocks or, if there are none, steps the
    /// clock of `node` or of all nodes, or reboots `node` with a wrong clock.
    pub(super) fn change_clocks(&mut self, node: usize) {
        let all = 0..self.nodes.len();
        let is_off = |node: &usize| self.nodes[*node].offset_ms().abs() > DRIFT_MS;
        let wrong = Vec::from_iter(all.clone().filter(is_off));
        let for_ms = if wrong.is_empty() {
            OFF_FOR_MS
        } else {
            RIGHT_FOR_MS
        };
        let after = self.rng.random_range(for_ms);
        self.push(after, SimEvent::Nemesis);
        if !wrong.is_empty() {
            self.count("clock corrected");
            return (wrong.into_iter()).for_each(|node| self.set_clock(node, ACCURATE_MS));
        }
        match self.rng.random_range(0..5) {
            // A cluster of one has to trust its clock at boot, and storage faults restart nodes too.
            _ if self.options.storage_faults && !self.is_joined(0) => {}
            0..3 if self.options.strong && node == 0 && self.is_sole_member(0) => {}
            0..3 if self.options.strong && self.all_run() && self.may_crash() => {
                self.crash(node, Crash::Kill);
                self.set_clock(node, HOUR_MS);
                let down_ms = self.rng.random_range(DOWN_FOR_MS);
                self.push(down_ms, SimEvent::Start { node });
                let after = down_ms + self.rng.random_range(ELECTED_AFTER_MS);
                self.elect_later(node, after);
            }
            3 if self.options.strong && self.all_run() => {
                // Every replica sees this step, so it excuses no early expiry.
                self.count("all clocks stepped");
                self.observer.allow_paused_purging();
                let offset_ms = self.rng.random_range(PLAINLY_WRONG_MS..HOUR_MS);
                let offset_ms = offset_ms * [-1, 1][self.rng.random_range(0..2)];
                all.for_each(|node| self.store_clock(node, offset_ms));
                let after = self.rng.random_range(ELECTED_AFTER_MS);
                self.elect_later(node, after);
            }
            _ => {
                self.set_clock(node, HOUR_MS);
                // These reads come before the node's next tick.
                self.read_all_keys(node);
            }
        }
    }

    /// Returns whether no other node has been admitted to the cluster of `node`.
    fn is_sole_member(&self, node: usize) -> bool {
        let stored = self.nodes[node].ring_file.lock();
        stored.as_ref().is_none_or(|it| it.ring.has_sole_member())
    }

    /// Sets all clocks back before the nodes boot, so that healing is a forward step.
    pub(super) fn set_all_clocks_behind(&mut self) {
        self.observer.allow_paused_purging();
        for node in 0..self.nodes.len() {
            self.store_clock(node, -HOUR_MS);
        }
    }

    /// In half of the runs with paused purging, restarts a node. It forgets the step and purges
    /// alone, so that the replicas differ.
    pub(super) fn resume_purging_on_one_node(&mut self) {
        if self.options.paused_purging && self.options.draws().one_in("resumes purging", 2) {
            self.crash(0, Crash::Kill);
            self.push(DOWN_FOR_MS.start, SimEvent::Start { node: 0 });
        }
    }

    /// Has the leaders transfer leadership to `candidate` after a while.
    fn elect_later(&mut self, candidate: usize, after_ms: u64) {
        for node in (0..self.nodes.len()).filter(|node| *node != candidate) {
            let replicas = self.nodes[node]
                .groups()
                .into_iter()
                .flat_map(Groups::glances);
            for group in Vec::from_iter(replicas.map(|it| it.group)) {
                let event = Box::new(Event::Elect {
                    to: self.nodes[node].name.clone(),
                    group,
                    candidate: self.nodes[candidate].name.clone(),
                    term: u64::MAX,
                });
                let boot = self.nodes[node].boot;
                self.push(after_ms, SimEvent::Groups { node, boot, event });
            }
        }
    }

    /// Invariant 27: in runs with only clock faults, no wrong clock enters a log.
    pub(super) fn check_log_times(&mut self) {
        // The groups of the bank may be founded while all clocks are wrong.
        if !self.options.lone_clock || self.options.raft_services {
            return;
        }
        for node in 0..self.nodes.len() {
            let latest_ms = self.nodes[node].groups().and_then(latest_log_time_ms);
            let ahead_ms = (latest_ms.unwrap_or(0)).saturating_sub(WALL_START_MS + self.now());
            if ahead_ms > MAX_LOG_LEAD_MS {
                let why = format!("the log time is {ahead_ms} ms ahead");
                self.report_node("27 log time", node, Err(why));
            }
        }
    }

    /// Checks that `node` does not dispute its clock while all clocks have their initial offsets,
    /// which are within the tolerance. Only delayed messages could make it do so.
    pub(super) fn check_clock_agreement(&mut self, node: usize) {
        let Some(running) = &self.nodes[node].running else {
            return;
        };
        let (offset_ms, agrees) = running.engine.clock().drift();
        if !agrees && !self.has_set_clock {
            let why = format!("a delay was taken for an offset of {offset_ms} ms");
            self.report_node("13 clocks", node, Err(why));
        }
    }

    /// Sets the clock of `node` to a random offset of at most `max_ms`.
    pub(super) fn set_clock(&mut self, node: usize, max_ms: i64) {
        let offset_ms = self.rng.random_range(-max_ms..max_ms);
        self.count(match max_ms > DRIFT_MS {
            true if self.nodes[node].running.is_none() => "clock wrong at boot",
            true => "clock jump",
            false => "clock drift",
        });
        self.store_clock(node, offset_ms);
        let is_wrong = |node: &&SimNode| node.offset_ms().abs() > DRIFT_MS;
        let wrong = Vec::from_iter(self.nodes.iter().filter(is_wrong).map(SimNode::offset_ms));
        if offset_ms.abs() <= PLAINLY_WRONG_MS {
            self.note_clock(offset_ms);
        }
        match wrong[..] {
            _ if max_ms <= DRIFT_MS => {}
            // A single wrong clock only pulls the hybrid time of its peers.
            [] | [_] => self.note_clock(MAX_DRIFT_MS as i64 + self.max_correct_ms()),
            _ => {
                // The pause is as long as the step, so a small one ends before the deadline.
                if wrong.iter().any(|ms| ms.abs() > JUMP_MS) {
                    self.observer.allow_paused_purging();
                }
                self.had_several_wrong_clocks = true;
                wrong.into_iter().for_each(|ms| self.note_clock(ms));
            }
        }
    }

    /// Returns whether the check of TTLs tolerates the skew between several wrong clocks.
    pub(super) fn tolerates_wrong_clocks(&self) -> bool {
        self.had_several_wrong_clocks && !self.commands.all.is_empty()
    }

    /// Returns the maximum offset of a correct clock in this run.
    fn max_correct_ms(&self) -> i64 {
        match self.options.lone_clock {
            true => ACCURATE_MS,
            false => DRIFT_MS,
        }
    }

    pub(super) fn store_clock(&mut self, node: usize, offset_ms: i64) {
        let name = &self.nodes[node].name;
        self.log(|| format!("the clock of {name} is off by {offset_ms} ms"));
        let clock = &self.nodes[node].wall_offset_ms;
        clock.store(offset_ms, Ordering::Relaxed);
        self.has_set_clock = true;
        self.observer.clock_stepped(node, self.now());
        if offset_ms.unsigned_abs() > MAX_DRIFT_MS {
            self.fault_counts.record(node);
        }
    }

    /// Widens the clock skew that the check of TTLs allows to include a clock's offset.
    pub(super) fn note_clock(&mut self, offset_ms: i64) {
        let (min_ms, max_ms) = self.clock_offsets_ms.unwrap_or((offset_ms, offset_ms));
        let (min_ms, max_ms) = (min_ms.min(offset_ms), max_ms.max(offset_ms));
        self.clock_offsets_ms = Some((min_ms, max_ms));
        self.commands.skew_ms = max_ms.abs_diff(min_ms);
    }
}

/// Returns the latest time of the entries that a node's replicas have applied last.
fn latest_log_time_ms(groups: &Groups) -> Option<u64> {
    let replicas = groups.glances().filter(|it| it.shown > 0);
    let entries = replicas.filter_map(|it| groups.entry(it.group, it.shown).ok()?);
    let entries = entries.filter_map(|bytes| Entry::decode(&bytes).ok());
    entries.map(|entry| entry.time_ms).max()
}
