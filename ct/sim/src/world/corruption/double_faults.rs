//! Damage that strikes two nodes at once, and a crash during its repair.

use bytes::{BufMut, Bytes};
use rand::RngExt;
use rkv_raft::{Content, Entry, GroupId};
use rkv_storage::key_encoding::after;
use rkv_storage::{LossExtent, Space};

use super::StorageEvent;
use crate::disk::Crash;
use crate::world::{SimEvent, World};

/// The maximum time until one scrub finds the damage on both nodes.
const MAX_SCRUB_MS: u64 = 300;

fn entry_key(group_id: GroupId, index: u64) -> Bytes {
    let mut key = vec![Space::Log as u8];
    key.put_u128(group_id.cluster.0);
    key.put_u64(group_id.number);
    key.put_u32(group_id.generation);
    key.put_u8(4);
    key.put_u64(index);
    key.into()
}

impl World {
    /// Returns whether this run has these faults instead of the other storage faults.
    pub(super) fn has_double_faults(&self) -> bool {
        self.options.strong && self.options.draws().ratio("double faults", 2, 5)
    }

    /// Returns another running member, if there is one.
    fn second_victim(&mut self, node: usize) -> Option<usize> {
        let mut others = (1..self.nodes.len()).map(|step| (node + step) % self.nodes.len());
        let other = others.find(|at| {
            let running = self.nodes[*at].running.as_ref();
            running.is_some_and(|it| self.is_replicated(*at, it.engine.view().ring()))
        })?;
        self.count("damage on two nodes");
        Some(other)
    }

    /// Corrupts log entries on two nodes. Only the first may lose live ones, because a write is
    /// acknowledged with two copies.
    pub(super) fn corrupt_logs(&mut self, node: usize, may_lose_live: bool) {
        if self.observer.committed() == 0 {
            return;
        }
        let scrub_ms = self.rng.random_range(0..MAX_SCRUB_MS);
        for victim in [node].into_iter().chain(self.second_victim(node)) {
            self.corrupt_entries(victim, may_lose_live && victim == node);
            self.push(scrub_ms, SimEvent::Storage(StorageEvent::Scrub(victim)));
            let crash_ms = match self.rng.random_range(0..4) {
                0 => 0,
                1 => scrub_ms + self.rng.random_range(0..20),
                _ => continue,
            };
            self.push(crash_ms, SimEvent::Storage(StorageEvent::Interrupt(victim)));
        }
    }

    fn corrupt_entries(&mut self, node: usize, may_lose_live: bool) {
        let replicas = Vec::from_iter(self.nodes[node].groups().iter().flat_map(|it| it.glances()));
        let Some(replica) = replicas.get(self.rng.random_range(0..replicas.len().max(1))) else {
            return;
        };
        let (disk, key) = (self.nodes[node].disk.clone(), |index| {
            entry_key(replica.group, index)
        });
        let applied = replica.shown.saturating_sub(self.rng.random_range(0..3));
        let entry = disk
            .entry(&key(applied))
            .and_then(|it| Entry::decode(&it).ok());
        // The loss of a configuration costs as much as that of a live entry.
        let is_harmless = entry.is_some_and(|it| !matches!(it.content, Content::Members(_)));
        let (what, first, last) = match self.rng.random_range(0..4) {
            0..2 if may_lose_live && replica.status.members.voters.len() > 2 => {
                ("corrupt live entry", applied, replica.status.last + 1)
            }
            0..3 if is_harmless => ("corrupt applied entry", applied, applied),
            // A log's base is at least 1.
            _ => ("corrupt dead entry", 0, 1),
        };
        self.note_storage_fault(node, what);
        disk.flush();
        disk.corrupt(key(first)..after(&key(last)));
    }

    /// Makes the store of `node`, and possibly another, readable but beyond repair.
    pub(super) fn lose_stores(&mut self, node: usize, is_double: bool) {
        self.damage.losing = Some(node);
        let second = is_double.then(|| self.second_victim(node)).flatten();
        for victim in [node].into_iter().chain(second) {
            self.note_storage_fault(victim, "store beyond repair");
            self.nodes[victim]
                .disk
                .current_losses()
                .record(LossExtent::Store, "simulated damage".to_owned());
            let crash_ms = self.rng.random_range(0..4_000);
            self.push(crash_ms, SimEvent::Storage(StorageEvent::Interrupt(victim)));
        }
    }

    pub(super) fn interrupt_repair(&mut self, node: usize) {
        if !self.healed && self.all_run() && self.may_crash() && self.nodes[node].running.is_some()
        {
            self.count("crash during a repair");
            self.crash(node, Crash::Kill);
            let after = self.rng.random_range(10..500);
            self.push(after, SimEvent::Start { node });
        }
    }
}
