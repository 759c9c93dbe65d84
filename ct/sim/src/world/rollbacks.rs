//! Restarts one node, or all, on copies of their data directories from the same boot.
//!
//! The rollback of one node is combined with a second fault, and all invariants must hold. That of
//! all nodes loses acknowledged writes, so the cluster only has to converge and serve again.

use std::ops::Range;

use rand::RngExt;

use super::membership_faults::Backup;
use super::{SimEvent, World};
use crate::disk::Crash;
use crate::node::WALL_START_MS;
use crate::options::Rollback;

const POLL_MS: u64 = 100;
/// The age of a copy that can be merged, and of one that predates reaped tombstones.
const RECENT_MS: Range<u64> = 600..1_400;
const OLD_MS: Range<u64> = 16_000..18_000;
/// For how long a lagging node has been down at the rollback.
const LAG_MS: u64 = 500;
/// The time between the copies of two nodes, and the downtime of a restored node.
const PAUSE_MS: Range<u64> = 20..400;
/// The least time for which a clone runs in place of its original.
const CLONE_MS: Range<u64> = 1_000..6_000;

/// A step of a run's rollback.
pub(super) enum RollbackEvent {
    /// The fault is planned, once the cluster has formed.
    Plan,
    /// A data directory is copied, to be restored at `restore_at`.
    Copy {
        node: usize,
        restore_at: u64,
    },
    /// The store is replaced by the copy's, and with `is_whole` the ring and the boot ID too.
    Restore {
        node: usize,
        copy: Box<Backup>,
        is_whole: bool,
    },
    Kill {
        node: usize,
        for_ms: u64,
    },
}

impl World {
    fn schedule_rollback(&mut self, after_ms: u64, event: RollbackEvent) {
        self.rollback_steps += 1;
        self.push(after_ms, SimEvent::Rollback(event));
    }

    pub(super) fn await_rollback(&mut self) {
        self.schedule_rollback(POLL_MS, RollbackEvent::Plan);
    }

    pub(super) fn rollback_event(&mut self, event: RollbackEvent) {
        self.rollback_steps -= 1;
        match event {
            RollbackEvent::Plan if self.healed => {}
            RollbackEvent::Plan if !self.has_formed() => self.await_rollback(),
            RollbackEvent::Plan if self.options.rollback == Some(Rollback::All) => {
                self.plan_rollback_of_all()
            }
            RollbackEvent::Plan => self.plan_rollback_of_one(),
            RollbackEvent::Copy { node, restore_at } => {
                self.plan_restore(node, restore_at - self.now(), true)
            }
            RollbackEvent::Restore {
                node,
                copy,
                is_whole,
            } => self.restore(node, *copy, is_whole),
            RollbackEvent::Kill { node, for_ms } => {
                self.crash(node, Crash::Kill);
                self.push(for_ms, SimEvent::Start { node });
            }
        }
    }

    fn has_formed(&self) -> bool {
        let is_settled = |node: usize| {
            let running = self.nodes[node].running.as_ref();
            self.is_joined(node)
                && running.is_some_and(|it| it.engine.view().ring().moves.is_empty())
        };
        self.faults_are_active() && (0..self.nodes.len()).all(is_settled) && self.may_lose()
    }

    fn plan_restore(&mut self, node: usize, after_ms: u64, is_whole: bool) {
        let copy = Box::new(Backup::of(&self.nodes[node]));
        self.schedule_rollback(
            after_ms,
            RollbackEvent::Restore {
                node,
                copy,
                is_whole,
            },
        );
    }

    pub(super) fn plan_rollback_of_one(&mut self) {
        let members = Vec::from_iter((0..self.nodes.len()).filter(|it| !self.nodes[*it].left));
        let at = self.rng.random_range(0..members.len());
        let other = members[(at + self.rng.random_range(1..members.len())) % members.len()];
        let node = members[at];
        let is_old = self.options.rollback == Some(Rollback::Old);
        let age_ms = self
            .rng
            .random_range(if is_old { OLD_MS } else { RECENT_MS });
        if is_old {
            // Clients delete some keys for good, which the copy could resurrect.
            self.absence = Some((self.now(), u64::MAX));
        }
        let is_whole = self.rng.random_range(0..2) == 0;
        self.plan_restore(node, age_ms, is_whole);
        let recovering_ms = age_ms + PAUSE_MS.end + self.rng.random_range(0..600);
        let pause_ms = self.rng.random_range(PAUSE_MS);
        let (what, at_ms, node, for_ms) = match self.rng.random_range(0..4) {
            0 => ("a lagging peer", age_ms - LAG_MS, other, LAG_MS + pause_ms),
            1 => ("a crash of a peer", recovering_ms, other, 10 * pause_ms),
            2 if !is_old => {
                self.count("rollback with another rollback");
                return self.plan_restore(node, recovering_ms, false);
            }
            _ => ("another crash", recovering_ms, node, pause_ms),
        };
        self.count(format!("rollback with {what}"));
        self.schedule_rollback(at_ms, RollbackEvent::Kill { node, for_ms });
    }

    fn plan_rollback_of_all(&mut self) {
        self.count("rollback of all nodes");
        let restore_ms = PAUSE_MS.end + self.rng.random_range(RECENT_MS);
        let restore_at = self.now() + restore_ms;
        for node in 0..self.nodes.len() {
            let after_ms = self.rng.random_range(PAUSE_MS);
            self.schedule_rollback(after_ms, RollbackEvent::Copy { node, restore_at });
        }
        let node = self.rng.random_range(0..self.nodes.len());
        let for_ms = self.rng.random_range(PAUSE_MS);
        self.schedule_rollback(
            restore_ms + 2 * PAUSE_MS.end,
            RollbackEvent::Kill { node, for_ms },
        );
    }

    fn restore(&mut self, node: usize, copy: Backup, is_whole: bool) {
        self.log(|| format!("{} is rolled back", self.nodes[node].name));
        self.crash(node, Crash::Kill);
        let sim = &mut self.nodes[node];
        sim.disk.put_back(copy.entries);
        if is_whole {
            *sim.ring_file.lock() = copy.ring;
            sim.folder_boot = copy.boot;
        }
        self.observer
            .rolled_back(&self.nodes, node, &self.history.lock());
        if self.options.rollback == Some(Rollback::All) {
            self.observer.forget_consensus();
        }
        let after_ms = self.rng.random_range(PAUSE_MS);
        self.push(after_ms, SimEvent::Start { node });
    }

    /// Stops a node and starts its `clone` instead. The original returns once the clone is intact.
    pub(super) fn replace_with_clone(&mut self, node: usize, clone: Backup) {
        self.backed_up_ms = WALL_START_MS + self.now();
        self.backup = Some(Backup::of(&self.nodes[node]));
        self.restore(node, clone, true);
        let after_ms = self.rng.random_range(CLONE_MS);
        self.push(after_ms, SimEvent::RestoreBackup { node });
    }

    /// Restarts a node with an empty store if its own is too old to merge, as the server does.
    pub(super) fn replace_obsolete_store(&mut self, node: usize) {
        let running = self.nodes[node].running.as_ref();
        if !running.is_some_and(|it| it.engine.host().is_store_obsolete()) {
            return;
        }
        self.count("obsolete store set aside");
        if self.options.rollback.is_none() {
            self.groups_lose_a_disk();
        }
        self.restore(node, Backup::default(), false);
        self.note_space(node);
        // A new store is opened as one that may lack writes.
        self.nodes[node].power_cut = true;
    }

    /// Returns whether the Raft groups must converge and serve after the last fault.
    pub(super) fn groups_must_recover(&self) -> bool {
        !self.observer.groups_are_excused() || self.options.rollback.is_some()
    }
}
