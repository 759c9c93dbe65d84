//! Interleaves writes, flushes, counts and sweeps at random, and compares the totals with a count.

use rkv_messages::message::Command;
use rkv_ring::Keyspaces;
use rkv_storage::Space;

use super::*;
use crate::fixtures::{Fixture, ID};
use crate::gc::sweep::Sweep;
use crate::replica_store::Write;
use crate::service::{Context, Decision, EntryMeta, FlushFilter, Merged};

const KEYSPACES: u64 = 3;

/// An entry lists the times of its versions, so a flush can remove a part of it.
struct Versions;

impl Vnode for Versions {
    fn handle_command(&mut self, _: &Context<'_>, _: Command, _: Bytes) -> Decision {
        unreachable!("the test writes directly")
    }

    fn merge(&self, _: Option<&Bytes>, _: &Bytes) -> Merged {
        unreachable!("the test writes directly")
    }

    fn nature(&self, entry: &[u8]) -> EntryMeta {
        EntryMeta {
            digest: self.digest(entry),
            newest: entry.iter().copied().max().map_or(0, u64::from),
            // A flush can thus turn a tombstone into a value.
            is_value: entry.len() % 2 == 1,
            ends_ms: None,
            trace_ms: None,
            buries: 0,
            needs_parts: false,
        }
    }

    fn cut(&self) -> FlushFilter {
        |entry, watermark| {
            let left = entry.iter().filter(|time| u64::from(**time) > watermark);
            Some(Bytes::from_iter(left.copied())).filter(|left| !left.is_empty())
        }
    }
}

struct Trial {
    node: Fixture,
    replica: ReplicaStore,
    keyspaces: Keyspaces,
    sweep: Sweep,
    random: u64,
    time: u8,
}

impl Trial {
    fn new(seed: u64) -> Trial {
        let node = Fixture::new(&["a"]);
        let mut replica = ReplicaStore::new(ID, node.view.ring().partitions, Versions.cut());
        replica.sizes.page_entries = 2;
        let mut keyspaces = Keyspaces::default();
        (keyspaces.0).extend((0..KEYSPACES as u32).map(|it| (it, Default::default())));
        Trial {
            node,
            replica,
            keyspaces,
            sweep: Sweep::default(),
            random: seed,
            time: 1,
        }
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random = xxhash_rust::xxh3::xxh3_64(&self.random.to_le_bytes());
        self.random % limit
    }

    fn apply(&mut self, writes: Vec<Write>) {
        self.node.apply_as(&Versions, &mut self.replica, writes);
    }

    fn write(&mut self) {
        let (slot, keyspace) = (self.below(6) as u16, self.below(KEYSPACES) as u32);
        let name = [self.below(3) as u8];
        let mut key = StoreKey::entry(Space::Data, ID.service.0, slot, keyspace, &name);
        if self.below(4) == 0 {
            key = StoreKey::part(&key, 1, b"element");
        }
        let stored = self.replica.get(&self.node.store, &key).unwrap();
        let entry = Bytes::from_iter(stored.into_iter().flatten().chain([self.time]));
        let is_put = self.below(6) > 0;
        self.apply(vec![Write::new(key, is_put.then_some(entry))]);
    }

    /// Half of the flushes spare the latest writes.
    fn flush(&mut self) {
        let watermark = u64::from(self.time).saturating_sub(self.below(2));
        let keyspace = self.below(KEYSPACES) as u32;
        self.keyspaces.raise(keyspace, watermark);
        self.replica
            .apply_flush_watermarks(&self.keyspaces.floors());
        self.time += 1;
    }

    fn count(&mut self) {
        (self.replica.count_step(&self.node.store, &Versions)).unwrap();
    }

    fn sweep(&mut self) {
        self.node.now_ms += 1_000;
        let writes = (self.sweep).run(&self.node.cx(), &mut self.replica, &Versions, None);
        self.apply(writes.unwrap());
    }

    /// Fails if the replica claims to know something that differs from a new count.
    fn check(&self, seed: u64) {
        let mut counted = ReplicaStore::new(ID, self.replica.partitions, Versions.cut());
        counted.rename_floors(self.replica.floors());
        counted.count(&self.node.store, &Versions).unwrap();
        let replica = &self.replica;
        if replica.are_keys_counted() {
            let keys = |it: &ReplicaStore| {
                BTreeMap::from_iter(it.elsewhere().iter().map(|it| (it.keyspace, it.live)))
            };
            assert_eq!(replica.live(), counted.live(), "seed {seed}");
            assert_eq!(keys(replica), keys(&counted), "seed {seed}");
        }
        if replica.is_counted() {
            assert_eq!(replica.totals(), counted.totals(), "seed {seed}");
            assert_eq!(replica.sum(replica.span()), counted.sum(counted.span()));
            assert_eq!(replica.parts(), counted.parts(), "seed {seed}");
        }
        assert!(replica.is_masked() || !counted.is_masked(), "seed {seed}");
    }
}

#[test]
fn totals_are_exact_whenever_the_replica_says_so() {
    for seed in 0..40 {
        let mut trial = Trial::new(seed);
        for _ in 0..300 {
            match trial.below(100) {
                0 => trial.replica.request_recount(),
                1..6 => trial.flush(),
                6..50 => trial.write(),
                50..85 => trial.count(),
                _ => trial.sweep(),
            }
            trial.check(seed);
        }
        for _ in 0..300 {
            trial.count();
            trial.sweep();
        }
        assert!(trial.replica.is_exact() && !trial.replica.is_masked());
        trial.check(seed);
    }
}
