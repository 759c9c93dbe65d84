//! Stores whose blocks a test can corrupt.

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use rand::RngExt as _;
use rkv_groups::Event;
use rkv_storage::backend::covered;
use rkv_storage::engines::memory::Memory;
use rkv_storage::key_encoding::after;
use rkv_storage::store::direct::Direct;
use rkv_storage::{
    Backend, BadBlocks, Batch, Error, Faults, Losses, Owner, Scan, Space, Stats, StoreKey,
};

use super::{MS, World};

#[derive(Default)]
pub(super) struct Disk {
    memory: Memory,
    blocks: BadBlocks,
    losses: Arc<Losses>,
    /// The number of reads up to and including one that fails with an I/O error; 0 if none will.
    reads_until_error: AtomicU32,
}

impl Disk {
    fn check(&self, start: &[u8], end: &[u8]) -> Result<(), Error> {
        let reads = &self.reads_until_error;
        if reads.try_update(Relaxed, Relaxed, |left| left.checked_sub(1)) == Ok(1) {
            return Err(Error::Broken("input/output error".to_owned()));
        }
        self.blocks.check(start, end)?;
        self.losses.check_range(start, end)
    }
}

impl Backend for Disk {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.check(key, &after(key))?;
        self.memory.get(key)
    }

    fn page(
        &self,
        start: &[u8],
        end: &[u8],
        entries: usize,
        bytes: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let page = self.memory.page(start, end, entries, bytes)?;
        self.check(start, &covered(&page, end, entries, bytes))?;
        Ok(page)
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
        match self.check(start, end) {
            Ok(()) => self.memory.scan(start, end),
            Err(error) => Box::new(std::iter::once(Err(error))),
        }
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        self.memory.apply(batch)
    }

    fn drop_range(&self, start: &[u8], end: &[u8]) -> Result<u64, Error> {
        self.memory.drop_range(start, end)
    }

    fn push(&self) -> Result<(), Error> {
        Ok(())
    }

    fn sync(&self) -> Result<(), Error> {
        Ok(())
    }

    fn losses(&self) -> Option<Arc<Losses>> {
        Some(self.losses.clone())
    }

    fn stats(&self) -> Stats {
        self.memory.stats()
    }
}

impl World {
    /// Gives all nodes of a new cluster stores that can be corrupted.
    pub(crate) fn with_bad_disks(mut self) -> World {
        for name in Vec::from_iter(self.nodes.keys().cloned()) {
            self.crash(&name);
            let disk = Arc::<Disk>::default();
            disk.losses.set_repairable(self.nodes.len() > 1);
            let store = Arc::new(Direct::new(disk.clone(), Faults::default()));
            self.nodes.get_mut(&name).unwrap().store = store;
            self.disks.insert(name.clone(), disk);
            self.start(&name);
        }
        self
    }

    /// Corrupts the blocks that hold these slots of all states on a node.
    pub(crate) fn corrupt(&mut self, name: &str, slots: RangeInclusive<u16>) {
        let (start, end) = StoreKey::range(Space::Data, 2, slots);
        self.disks[name].blocks.add(start..end);
    }

    pub(crate) fn corrupt_keys(&mut self, name: &str, keys: Range<Bytes>) {
        self.disks[name].blocks.add(keys);
    }

    /// Returns the stored records in `keys`, whether or not they are damaged.
    pub(crate) fn records(&self, name: &str, keys: &Range<Bytes>) -> Vec<(Bytes, Bytes)> {
        self.disks[name]
            .memory
            .scan(&keys.start, &keys.end)
            .flatten()
            .collect()
    }

    pub(crate) fn losses(&self, name: &str) -> Arc<Losses> {
        self.disks[name].losses.clone()
    }

    /// Makes one read of a node's store fail, after `successes` others.
    pub(crate) fn fail_read(&mut self, name: &str, successes: u32) {
        let reads = &self.disks[name].reads_until_error;
        reads.store(successes + 1, Relaxed);
    }

    /// Corrupts a random third of the slots on a random node.
    pub(crate) fn corrupt_any(&mut self) {
        let name = ["a", "b", "c"][self.rng.random_range(0..3)];
        let first = self.rng.random_range(0..10_000);
        self.corrupt(name, first..=first + 6_000);
    }

    /// Removes all corrupt blocks and records the losses, as a store does after a scrub.
    pub(crate) fn scrub(&mut self) {
        for (name, disk) in self.disks.clone() {
            for keys in disk.blocks.take(true) {
                disk.memory.drop_range(&keys.start, &keys.end).unwrap();
                let cause = BadBlocks::CAUSE.to_owned();
                disk.losses.record(disk.losses.extent_of(keys), cause);
            }
            for loss in disk.losses.pending(Owner::Vnodes) {
                disk.losses.acknowledge(Owner::Vnodes, loss.id);
            }
            if self.nodes[&name].groups.is_some() {
                self.flush(&name);
            }
        }
    }

    /// Returns whether all stores are readable, and all nodes run and have their states.
    pub(crate) fn is_repaired(&self) -> bool {
        let mut disks = self.disks.values();
        let mut groups = self.nodes.values().map(|node| node.groups.as_ref());
        disks.all(|disk| disk.blocks.is_empty() && disk.losses.is_empty())
            && groups.all(|it| it.is_some_and(|it| it.rebuild_status().corrupt.is_empty()))
    }

    /// Runs until [`World::is_repaired`].
    pub(crate) fn await_repair(&mut self) {
        let is_repaired = (0..300).any(|_| {
            self.run(100 * MS);
            self.is_repaired()
        });
        assert!(is_repaired);
    }

    /// Sets whether a node has set its previous store aside.
    pub(crate) fn set_awaits_rebuild(&mut self, name: &str, awaits_rebuild: bool) {
        self.step(name, Event::AwaitsRebuild(awaits_rebuild));
    }
}
