//! Draws the faults of a simulated run.

use std::ops::Range;
use std::sync::atomic::Ordering;

use rand::RngExt;

use super::boot::MAX_DRIFT_MS;
use super::{Happening, World};
use crate::disk::Crash;
use crate::links::Port;
use crate::node::SimNode;

/// How far a clock is off at most while its drift is within bounds, and after a jump.
const DRIFT_MS: i64 = 400;
const JUMP_MS: i64 = 3_000;
/// The same in lives in which somebody sets a clock by a wrong time zone.
const HOUR_MS: i64 = 3_600_000;
/// For how long a clock is off where nothing else goes wrong, and how long all are right after that.
const OFF_FOR_MS: Range<u64> = 2_000..5_000;
const RIGHT_FOR_MS: Range<u64> = 300..1_000;
/// From when on, and for how long, a node is away where lives have a long absence.
const ABSENT_FROM_MS: u64 = 6_000;
const ABSENT_MS: u64 = 18_000;
/// The bandwidth of a throttled link: from less than the cluster needs to just enough.
const THROTTLED_BYTES_PER_S: Range<u64> = 1_500..20_000;

impl World {
    /// Something new goes wrong, or something is mended.
    pub(super) fn nemesis(&mut self) {
        if self.healed {
            return;
        }
        let node = self.rng.random_range(0..self.nodes.len());
        if self.options.lone_clock {
            return self.set_lone_clock(node);
        }
        if self.options.long_absence && self.absence.is_none() && self.now() >= ABSENT_FROM_MS {
            self.leave_alone(node);
        }
        let other = self.rng.random_range(0..self.nodes.len());
        match self.rng.random_range(0..12) {
            0..=3 => self.crash_one(node),
            4 | 5 if node != other => self.cut_link(node, other),
            6 => self.mend_links(),
            7 => self.set_clock(node, DRIFT_MS),
            8 if self.options.wrong_hours => self.set_clock(node, HOUR_MS),
            8 => self.set_clock(node, JUMP_MS),
            9 if node != other => self.slander(node, other, 800),
            10 if self.all_run() => {
                let for_ms = self.rng.random_range(1_000..3_000);
                self.count("pause");
                self.pause(node, for_ms);
            }
            11 if node != other => self.throttle_link(node, other),
            _ => {}
        }
        let after = self.rng.random_range(100..2_500);
        self.push(after, Happening::Nemesis);
    }

    /// The clock that is off is set right; if none is, that of `node` goes wrong.
    fn set_lone_clock(&mut self, node: usize) {
        let is_off = |node: &SimNode| node.offset_ms().abs() > DRIFT_MS;
        let for_ms = match self.nodes.iter().position(is_off) {
            Some(off) => {
                self.set_clock(off, DRIFT_MS);
                RIGHT_FOR_MS
            }
            None => {
                self.set_clock(node, HOUR_MS);
                OFF_FOR_MS
            }
        };
        let after = self.rng.random_range(for_ms);
        self.push(after, Happening::Nemesis);
    }

    /// A node is away for so long that what is deleted meanwhile could be let go of.
    fn leave_alone(&mut self, node: usize) {
        if self.all_run() && self.may_crash() {
            self.absence = Some((self.now(), self.now() + ABSENT_MS));
            self.count("long absence");
            self.crash(node, Crash::Kill);
            self.push(ABSENT_MS, Happening::Start { node });
        }
    }

    /// In a storm somebody is taken for dead all the time, or goes deaf or dumb.
    pub(super) fn rumour(&mut self) {
        let Some(every_ms) = self.options.council.rumour_ms.filter(|_| !self.healed) else {
            return;
        };
        let one = self.rng.random_range(0..self.nodes.len());
        let other = self.rng.random_range(0..self.nodes.len());
        if self.is_troubled() {
            match self.rng.random_range(0..8) {
                0 => self.isolate(one, true),
                1 => self.isolate(one, false),
                2 | 3 => self.mend_links(),
                _ if one != other => {
                    let for_ms = self.rng.random_range(200..1_500);
                    self.slander(one, other, for_ms);
                }
                _ => {}
            }
        }
        let after = self.rng.random_range(every_ms / 10..every_ms);
        self.push(after, Happening::Rumour);
    }

    /// A node hears nobody, or is heard by nobody.
    fn isolate(&mut self, node: usize, deaf: bool) {
        self.count(if deaf { "deaf" } else { "dumb" });
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            let (from, to) = if deaf { (other, node) } else { (node, other) };
            self.cut_one_way(from, to, Port::ALL);
        }
    }

    pub(super) fn all_run(&self) -> bool {
        let here = self.nodes.iter().filter(|node| !node.left);
        here.into_iter().all(|node| node.running.is_some()) && self.paused.is_empty()
    }

    /// Disks that forget do so one after another: of a life that loses more nothing is promised, and nothing learned.
    pub(super) fn may_crash(&self) -> bool {
        !self.options.volatile || self.may_forget()
    }

    /// Whether the promises allow that a disk is lost now.
    pub(super) fn may_forget(&self) -> bool {
        self.observer.may_forget() && self.groups_may_forget()
    }

    /// One node at a time.
    fn crash_one(&mut self, node: usize) {
        if !self.all_run() || self.nodes[node].left || !self.may_crash() {
            return;
        }
        let how = match self.rng.random_range(0..3) {
            0 => Crash::PowerCut,
            _ => Crash::Kill,
        };
        self.crash(node, how);
        let after = self.rng.random_range(300..4_000);
        self.push(after, Happening::Start { node });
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
        self.tell(|| format!("{} to {} is cut: {ports:?}", names.0, names.1));
        for port in ports {
            self.links.cut((from, to), *port);
        }
        self.struck.strike(from);
        self.struck.strike(to);
        self.observer.hindered(from, to);
        self.disturb();
        self.observe(to, from);
    }

    /// Limits the bandwidth of one direction of a link.
    pub(super) fn throttle_link(&mut self, from: usize, to: usize) {
        let bytes_per_s = self.rng.random_range(THROTTLED_BYTES_PER_S);
        let names = (&self.nodes[from].name, &self.nodes[to].name);
        self.tell(|| format!("{} to {} carries {bytes_per_s} B/s", names.0, names.1));
        self.count("link throttled");
        self.links.throttle((from, to), bytes_per_s);
    }

    pub(super) fn mend_links(&mut self) {
        self.tell(|| "all links are mended".to_owned());
        self.observer.clocks_disturbed(self.now());
        for (from, to) in self.links.restore() {
            self.disturb();
            self.observe(to, from);
        }
    }

    /// Widens the clock skew that the check of TTLs allows to include a clock's offset.
    pub(super) fn note_clock(&mut self, offset_ms: i64) {
        let (min_ms, max_ms) = self.clock_offsets_ms.unwrap_or((offset_ms, offset_ms));
        let (min_ms, max_ms) = (min_ms.min(offset_ms), max_ms.max(offset_ms));
        self.clock_offsets_ms = Some((min_ms, max_ms));
        self.commands.skew_ms = max_ms.abs_diff(min_ms);
    }

    fn set_clock(&mut self, node: usize, most_ms: i64) {
        let offset = self.rng.random_range(-most_ms..most_ms);
        self.count(if most_ms > DRIFT_MS {
            "clock jump"
        } else {
            "clock drift"
        });
        self.tell(|| {
            format!(
                "the clock of {} is off by {offset} ms",
                self.nodes[node].name
            )
        });
        let clock = &self.nodes[node].wall_offset_ms;
        clock.store(offset, Ordering::Relaxed);
        self.note_clock(offset);
        self.observer.clocks_disturbed(self.now());
        if offset.unsigned_abs() > MAX_DRIFT_MS {
            self.struck.strike(node);
        }
    }

    /// `at` takes `of` for dead, though it lives.
    fn slander(&mut self, at: usize, of: usize, for_ms: u64) {
        let until = self.now() + for_ms;
        self.struck.strike(of);
        self.count("false suspicion");
        self.disturb();
        self.rumours.insert((at, of), until);
        self.push(0, Happening::Look { at, of });
        self.push(for_ms, Happening::Look { at, of });
    }

    /// The last fault is over: all links are whole, and whoever is down starts.
    pub(super) fn heal(&mut self) {
        self.tell(|| "everything heals".to_owned());
        self.healed = true;
        self.loss_percent = 0;
        self.rumours.clear();
        self.disturb();
        self.mend_links();
        for node in 0..self.nodes.len() {
            self.resume(node);
            self.mend_disk(node);
            self.set_clock(node, DRIFT_MS / 2);
            self.push(1, Happening::Start { node });
            self.gossip_round(node);
        }
    }
}
