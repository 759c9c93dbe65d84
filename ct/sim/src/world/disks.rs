//! Makes disks fill, refuse and stall for seconds.
//!
//! A full disk refuses every write before it is applied, those of the ring's files too, until there is space again. One that
//! stalls answers nothing: what was begun lands when it goes on, and so long the keeper of the ring, which waits for its disk,
//! does nothing else. A full store has a reserve, so only writes of values fail.

use std::collections::BTreeMap;

use rand::RngExt;
use rkv_storage::Error;

use super::{Happening, World};

/// How soon after one trouble of a disk the next may come, at most.
const PAUSE_MS: u64 = 3_000;
/// How long one lasts at most.
const LASTS_MS: u64 = 6_000;

/// Until when the disks stand still that do, by node.
#[derive(Default)]
pub(super) struct Stalls(BTreeMap<usize, u64>);

impl World {
    /// A disk begins to fail, in lives where they do.
    pub(super) fn trouble_disk(&mut self) {
        if self.healed {
            return;
        }
        let node = self.rng.random_range(0..self.nodes.len());
        let lasts = self.rng.random_range(300..LASTS_MS);
        let kind = self.rng.random_range(0..4);
        let may_fail = self.is_troubled() && !self.nodes[node].left;
        if may_fail && kind == 3 {
            self.count("one store full");
            self.fill_store(node);
            self.push(lasts, Happening::DiskWorks { node });
        } else if may_fail {
            self.disturb();
            let error = match kind {
                0 => Some(("disk full", Error::Full)),
                1 => Some(("disk refuses", Error::Broken("it refuses".to_owned()))),
                _ => None,
            };
            self.struck.strike(node);
            let what = error.as_ref().map_or("disk stalls", |(what, _)| *what);
            self.count(what);
            self.tell(|| format!("{}: {what} for {lasts} ms", self.nodes[node].name));
            match error {
                Some((_, error)) => self.nodes[node].disk.refuse(Some(error)),
                None => {
                    self.stalls.0.insert(node, self.now() + lasts);
                }
            }
            self.note_space(node);
            self.push(lasts, Happening::DiskWorks { node });
        }
        let after = self.rng.random_range(100..PAUSE_MS);
        self.push(lasts + after, Happening::DiskFails);
    }

    /// Leaves the store of `node` with nothing but its reserve.
    pub(super) fn fill_store(&mut self, node: usize) {
        self.tell(|| format!("the store of {} is full", self.nodes[node].name));
        self.struck.strike(node);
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

    /// The disk of `node` works again.
    pub(super) fn mend_disk(&mut self, node: usize) {
        self.tell(|| format!("the disk of {} works", self.nodes[node].name));
        if self.stalls.0.remove(&node).is_some() || self.nodes[node].disk.refusal().is_some() {
            self.disturb();
        }
        self.nodes[node].disk.set_full(false);
        self.nodes[node].disk.refuse(None);
        self.note_space(node);
    }

    /// After how long something that needs the disk of `node` may happen, if that stands still.
    pub(super) fn stalled_for(&self, node: usize) -> Option<u64> {
        let until = self.stalls.0.get(&node)?;
        Some(until.saturating_sub(self.now()).max(1))
    }
}
