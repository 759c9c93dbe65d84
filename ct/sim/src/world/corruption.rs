//! Storage faults that destroy data: corrupt blocks, holes in the WAL, and failed syncs that lose
//! the unsynced bytes.
//!
//! The nodes react with the server's own code. This module stands in for the parts of the storage
//! engine that work on files: it removes a corrupt block once a read or a scrub has found it, and
//! decides at startup whether a damaged store is replaced or rejected.

mod double_faults;

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::RngExt;
use rkv_ring::Ring;
use rkv_ring::slot::SLOTS;
use rkv_storage::{LossExtent, Owner, Space, StoreKey};

use super::{SimEvent, World};
use crate::check::last_copy::LastCopy;
use crate::disk::Crash;
use crate::options::StorageBug;

/// The maximum time between two attempts to inject a fault.
const MAX_INTERVAL_MS: u64 = 1_200;
/// The maximum time until the scrubber finds a corrupt block.
const MAX_SCRUB_MS: u64 = 3_000;
/// The time that an operator takes to salvage a store that does not open.
const SALVAGE_MS: u64 = 400;
/// How long the first node stays alone in some runs. Its Raft group serves after three seconds.
const ALONE_MS: u64 = 4_500;
/// The services whose entries hold quorum keyspaces and Raft states.
const QUORUM_SERVICE: u8 = 1;
const RAFT_SERVICE: u8 = 2;

/// A step of a storage fault.
pub(super) enum StorageEvent {
    Inject,
    Scrub(usize),
    /// The node is killed before or during its repair.
    Interrupt(usize),
    /// The first node's WAL is damaged before any other node has joined it.
    DamageSoleCopy,
    /// The node is killed, and the writes since `before` cannot be read from its WAL.
    TearWal {
        node: usize,
        before: BTreeMap<Bytes, Bytes>,
    },
    /// An operator restores the damaged WAL of a sole copy.
    Salvage(usize),
}

/// The damage that the nodes have not dealt with.
#[derive(Default)]
pub(super) struct Damage {
    /// The entries that remain of each store with a hole in its WAL.
    wal_holes: BTreeMap<usize, BTreeMap<Bytes, Bytes>>,
    /// The node that is about to lose, or has lost, more than Raft states.
    losing: Option<usize>,
    is_tearing: bool,
    last_copy: LastCopy,
}

impl World {
    /// Schedules the storage faults of a run, and returns the delay of the first join.
    pub(super) fn plan_storage_faults(&mut self) -> u64 {
        if !self.options.storage_faults {
            return 0;
        }
        self.push(700, SimEvent::Storage(StorageEvent::Inject));
        if self.options.outages || !self.options.draws().one_in("damaged sole copy", 7) {
            return 0;
        }
        self.push(ALONE_MS, SimEvent::Storage(StorageEvent::DamageSoleCopy));
        ALONE_MS
    }

    pub(super) fn storage_event(&mut self, event: StorageEvent) {
        match event {
            StorageEvent::Inject if self.healed => {}
            StorageEvent::Inject => {
                self.inject_storage_fault();
                // Most attempts meet another fault, and a damaged log is repaired quickly.
                let max_ms = MAX_INTERVAL_MS / if self.has_double_faults() { 10 } else { 1 };
                let after = self.rng.random_range(50..max_ms);
                self.push(after, SimEvent::Storage(StorageEvent::Inject));
            }
            StorageEvent::Scrub(node) => self.remove_bad_blocks(node, true),
            StorageEvent::Interrupt(node) => self.interrupt_repair(node),
            StorageEvent::DamageSoleCopy if self.nodes[0].running.is_none() => {}
            StorageEvent::DamageSoleCopy => {
                let before = self.nodes[0].disk.entries();
                self.storage_event(StorageEvent::TearWal { node: 0, before });
            }
            StorageEvent::TearWal { node, before } => {
                self.damage.is_tearing = false;
                // A voter that has exited since the fault was planned is a lost disk already.
                let has_exit = self.nodes.iter().any(|it| it.left);
                if has_exit && self.options.strong && !self.groups_tolerate_disk_loss() {
                    return;
                }
                self.count("hole in the WAL");
                self.crash(node, Crash::Kill);
                self.damage.wal_holes.insert(node, before);
                let after = self.rng.random_range(10..1_000);
                self.push(after, SimEvent::Start { node });
            }
            StorageEvent::Salvage(node) => {
                self.damage.wal_holes.remove(&node);
                self.start(node);
            }
        }
    }

    /// Returns whether a node has unreadable data or a Raft replica without its state or log.
    fn is_damaged(&self, node: usize) -> bool {
        let sim = &self.nodes[node];
        let has_lost_state = match sim.groups() {
            Some(groups) => groups
                .glances()
                .any(|it| it.has_lost_state || it.has_lost_entries),
            // It cannot be ruled out.
            None => self.options.strong && sim.disk.was_damaged(),
        };
        sim.disk.is_damaged() || has_lost_state || self.damage.wal_holes.contains_key(&node)
    }

    /// Returns the number of nodes whose damage has not been repaired.
    pub(super) fn damaged_nodes(&self) -> usize {
        let nodes = (0..self.nodes.len()).filter(|_| self.options.storage_faults);
        let members = nodes.filter(|node| !self.nodes[*node].left);
        let is_damaged = |node: &usize| self.damage.losing == Some(*node) || self.is_damaged(*node);
        members.filter(is_damaged).count()
    }

    /// Returns whether a node has lost entries of quorum keyspaces, and they are not rebuilt yet.
    pub(super) fn is_losing_entries(&self) -> bool {
        self.damage.losing.is_some()
            || self
                .nodes
                .iter()
                .any(|it| !it.left && it.disk.current_losses().is_store_lost())
    }

    fn is_replicated(&self, node: usize, ring: &Ring) -> bool {
        rkv_vnode::is_replicated(ring, &self.nodes[node].name, None)
    }

    fn inject_storage_fault(&mut self) {
        let node = self.rng.random_range(0..self.nodes.len());
        let Some(running) = self.nodes[node].running.as_ref().filter(|_| self.all_run()) else {
            return;
        };
        if !self.is_replicated(node, running.engine.view().ring()) {
            return;
        }
        let has_majority = !self.options.strong || self.groups_tolerate_disk_loss();
        if !self.faults_are_active() || !has_majority || self.is_in_membership_fault() {
            return;
        }
        let is_stable = !self.options.leaves && self.options.upheaval.is_none();
        let may_lose_entries = self.may_forget()
            && !self.catches_up()
            && self.observer.is_redundant(&self.nodes[node]);
        // One intact state is enough for a Raft group, unless the others compact the entries that it
        // lacks. The logs of two sites are compacted before a scrub finds the damage.
        let max_other_damaged = usize::from(is_stable && self.site.is_none());
        let kinds = if self.has_double_faults() {
            8..13
        } else {
            0..9
        };
        match self.rng.random_range(kinds) {
            9..12 if self.damaged_nodes() == 0 => self.corrupt_logs(node, is_stable),
            9..12 => {}
            0..3 if self.options.strong && self.damaged_nodes() <= max_other_damaged => {
                self.corrupt(node, Space::Data, RAFT_SERVICE, "corrupt Raft state");
            }
            _ if !may_lose_entries => {}
            0..4 => {
                self.damage.losing = Some(node);
                let is_hint = self.rng.random_ratio(1, 5);
                let space = if is_hint { Space::Hint } else { Space::Data };
                self.corrupt(node, space, QUORUM_SERVICE, "corrupt vnode");
            }
            4..7 => self.lose_unsynced(node),
            7 => self.tear_wal(node),
            // The loss of two stores would end a run of two sites before its checks.
            12 => self.lose_stores(node, is_stable && self.site.is_none()),
            _ => {
                self.damage.losing = Some(node);
                self.corrupt(node, Space::Log, 0, "corrupt metadata");
            }
        }
    }

    /// Corrupts a block with a random range of slots.
    fn corrupt(&mut self, node: usize, space: Space, service: u8, what: &str) {
        let first = self.rng.random_range(0..SLOTS);
        let last = (first + self.rng.random_range(0..SLOTS / 2)).min(SLOTS - 1);
        let (start, end) = match space {
            Space::Log => (vec![space as u8].into(), vec![space as u8 + 1].into()),
            // The change log follows the last slot.
            _ if self.options.changes && service == RAFT_SERVICE && first % 3 == 0 => {
                StoreKey::range(space, service, last..=u16::MAX - 1)
            }
            _ => StoreKey::range(space, service, first..=last),
        };
        self.note_storage_fault(node, what);
        self.log(|| format!("the corrupt slots are {first}..={last}"));
        let disk = &self.nodes[node].disk;
        if self.options.storage_bug == Some(StorageBug::CorruptionReadAsMissing) {
            return disk.erase(&(start..end));
        }
        disk.corrupt(start..end);
        let after = self.rng.random_range(0..MAX_SCRUB_MS);
        self.push(after, SimEvent::Storage(StorageEvent::Scrub(node)));
    }

    fn tear_wal(&mut self, node: usize) {
        self.note_storage_fault(node, "WAL damaged");
        (self.damage.losing, self.damage.is_tearing) = (Some(node), true);
        let before = self.nodes[node].disk.entries();
        let after = self.rng.random_range(50..600);
        let event = StorageEvent::TearWal { node, before };
        self.push(after, SimEvent::Storage(event));
    }

    fn lose_unsynced(&mut self, node: usize) {
        self.note_storage_fault(node, "sync lost writes");
        self.nodes[node].disk.lose_unsynced();
        let history = self.history.lock();
        (self.observer).crashed(&self.nodes, node, Crash::PowerCut, &history);
        self.observer.forget_tombstones(&self.nodes[node].name);
    }

    fn note_storage_fault(&mut self, node: usize, what: &str) {
        self.log(|| format!("{}: {what}", self.nodes[node].name));
        self.count(what);
        self.disturb();
        self.fault_counts.record(node);
        self.observer.disk_failed(&self.nodes, node);
    }

    /// Removes the corrupt blocks that reads have found, or all of them.
    fn remove_bad_blocks(&mut self, node: usize, is_scrub: bool) {
        for range in self.nodes[node].disk.remove_bad_blocks(is_scrub) {
            self.disturb();
            self.count(match is_scrub {
                true => "corruption found by a scrub",
                false => "corruption found by a read",
            });
            self.log(|| format!("{} removes a corrupt block", self.nodes[node].name));
            if range.start[0] == Space::Log as u8 {
                if self.options.storage_bug == Some(StorageBug::LogDamageLosesStore) {
                    self.nodes[node]
                        .disk
                        .current_losses()
                        .record(LossExtent::Store, "a Raft log".to_owned());
                }
            } else if range.start[1] == QUORUM_SERVICE {
                self.note_lost_entries(node);
            }
        }
    }

    fn note_lost_entries(&mut self, node: usize) {
        let history = self.history.lock();
        (self.observer).crashed(&self.nodes, node, Crash::Wiped, &history);
        self.observer.forget_tombstones(&self.nodes[node].name);
    }

    /// Does the periodic work of a running node's store and supervisor.
    pub(super) fn watch_store(&mut self, node: usize) {
        let running = self.nodes[node].running.as_ref();
        let Some(running) = running.filter(|_| self.options.storage_faults) else {
            return;
        };
        let losses = self.nodes[node].disk.current_losses();
        let is_recorded = |losing: usize| {
            let sim = &self.nodes[losing];
            let has_hole = self.damage.is_tearing || self.damage.wal_holes.contains_key(&losing);
            sim.left || !has_hole && !sim.disk.is_damaged()
        };
        if self.damage.losing.is_some_and(is_recorded) && self.observer.may_forget() {
            self.damage.losing = None;
        }
        losses.set_repairable(self.is_replicated(node, running.engine.view().ring()));
        if losses.is_rebuilding() {
            losses.set_rebuilding(running.engine.host().rebuilding() > 0);
        }
        if !self.options.strong {
            for loss in losses.pending(Owner::Groups) {
                losses.acknowledge(Owner::Groups, loss.id);
            }
        }
        if self.nodes[node].disk.is_damaged() {
            // Also after a restart, the node may replace its own replica with a fallback.
            self.observer.disk_failed(&self.nodes, node);
        }
        if self.is_damaged(node) {
            // A majority is not enough for availability if none of its replicas has a state.
            self.disturb();
        }
        self.remove_bad_blocks(node, false);
        let skips_consent = matches!(
            self.options.storage_bug,
            Some(StorageBug::LogDamageLosesStore | StorageBug::StoreReplacedAtOnce)
        );
        if skips_consent || !self.options.strong {
            losses.set_spared(true);
        }
        if let Some(loss) = losses.needs_restart() {
            if loss.extent == LossExtent::Store {
                self.damage.losing = Some(node);
                let checked = self.damage.last_copy.discards(&self.nodes, node);
                self.observer.report_groups("last good copy", checked);
            }
            self.count("restart after a storage fault");
            self.crash(node, Crash::Kill);
            self.push(20, SimEvent::Start { node });
        }
    }

    /// Opens a store that may be damaged. Returns `None` if the node refuses to start, and otherwise
    /// whether the store has lost synced writes.
    pub(super) fn open_store(&mut self, node: usize) -> Option<bool> {
        let disk = self.nodes[node].disk.clone();
        let saved = self.nodes[node].ring_file.lock().clone();
        let is_replicated = saved.is_some_and(|it| self.is_replicated(node, &it.ring));
        let has_hole = self.damage.wal_holes.contains_key(&node);
        let has_lost = has_hole || disk.must_be_replaced();
        let bug = self.options.storage_bug;
        if has_hole && !is_replicated && bug != Some(StorageBug::SoleCopyDiscarded) {
            self.damage.losing = None;
            self.count("sole copy refused to start");
            self.push(SALVAGE_MS, SimEvent::Storage(StorageEvent::Salvage(node)));
            return None;
        }
        if has_lost {
            self.log(|| format!("{} sets its store aside", self.nodes[node].name));
            disk.put_back(self.damage.wal_holes.remove(&node).unwrap_or_default());
            self.note_space(node);
            if is_replicated {
                self.note_lost_entries(node);
            }
        }
        self.nodes[node].power_cut |= disk.reopen() || has_lost;
        let losses = disk.current_losses();
        losses.set_repairable(is_replicated);
        losses.set_rebuilding(true);
        if bug != Some(StorageBug::FailedSyncIgnored) {
            losses.restart_on_unsynced();
        }
        Some(has_lost)
    }
}
