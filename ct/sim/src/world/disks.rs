//! Disk faults: disks that fill up, reject writes or stall for seconds.
//!
//! A full disk rejects every write before applying it, including the ring's files, until it has
//! space again. A stalled disk completes nothing until it resumes, and blocks the ring driver,
//! which waits for its writes. A full store has a reserve, so only writes of values fail.

use std::collections::BTreeMap;

use rand::RngExt;
use rkv_storage::Error;

use super::{SimEvent, World};

/// The maximum time between two disk faults.
const MAX_INTERVAL_MS: u64 = 3_000;
/// The maximum duration of a disk fault.
const MAX_FAULT_MS: u64 = 6_000;

/// The end time of each disk stall, by node.
#[derive(Default)]
pub(super) struct Stalls(BTreeMap<usize, u64>);

impl World {
    /// Injects a disk fault at a random node and schedules the next one.
    pub(super) fn inject_disk_fault(&mut self) {
        if self.healed {
            return;
        }
        let node = self.rng.random_range(0..self.nodes.len());
        let lasts = self.rng.random_range(300..MAX_FAULT_MS);
        let kind = self.rng.random_range(0..4);
        let may_fail = self.faults_are_active() && !self.nodes[node].left;
        if may_fail && kind == 3 {
            self.count("one store full");
            self.fill_store(node);
            self.push(lasts, SimEvent::DiskWorks { node });
        } else if may_fail {
            self.disturb();
            let error = match kind {
                0 => Some(("disk full", Error::Full)),
                1 => Some((
                    "disk rejects writes",
                    Error::Broken("simulated I/O error".to_owned()),
                )),
                _ => None,
            };
            self.fault_counts.record(node);
            let what = error.as_ref().map_or("disk stalls", |(what, _)| *what);
            self.count(what);
            self.log(|| format!("{}: {what} for {lasts} ms", self.nodes[node].name));
            match error {
                Some((_, error)) => self.nodes[node].disk.refuse(Some(error)),
                None => {
                    self.stalls.0.insert(node, self.now() + lasts);
                }
            }
            self.note_space(node);
            self.push(lasts, SimEvent::DiskWorks { node });
        }
        let after = self.rng.random_range(100..MAX_INTERVAL_MS);
        self.push(lasts + after, SimEvent::DiskFails);
    }

    /// Leaves the store of `node` with nothing but its reserve.
    pub(super) fn fill_store(&mut self, node: usize) {
        self.log(|| format!("the store of {} is full", self.nodes[node].name));
        self.fault_counts.record(node);
        self.nodes[node].disk.set_full(true);
        self.note_space(node);
    }

    /// Tells the checks whether the store of `node` is full now.
    pub(super) fn note_space(&mut self, node: usize) {
        let (is_full, now_ms) = (self.nodes[node].disk.is_full(), self.now());
        self.full_stores.set(node, is_full, now_ms);
        if is_full {
            // Its vnodes reject writes without submitting them.
            self.observer.disk_failed(&self.nodes, node);
        }
    }

    /// Ends all faults of the disk of `node`.
    pub(super) fn restore_disk(&mut self, node: usize) {
        self.log(|| format!("the disk of {} works", self.nodes[node].name));
        if self.stalls.0.remove(&node).is_some() || self.nodes[node].disk.refusal().is_some() {
            self.disturb();
        }
        self.nodes[node].disk.set_full(false);
        self.nodes[node].disk.refuse(None);
        self.note_space(node);
    }

    /// Returns the remaining time of a node's disk stall, or `None` if the disk is not stalled.
    pub(super) fn stalled_for(&self, node: usize) -> Option<u64> {
        let until = self.stalls.0.get(&node)?;
        Some(until.saturating_sub(self.now()).max(1))
    }
}
