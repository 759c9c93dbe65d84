//! Tests that the reads of expiry and reaping, and the traffic of repair, follow what has changed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use rkv_kv::KvService;
use rkv_kv::replica::KV;
use rkv_messages::message::{Answer, Command};
use rkv_quorum::clock::Timestamp;
use rkv_quorum::object::{Collection, CollectionVersion, Expiry, Object};
use rkv_ring::Slot;
use rkv_storage::engines::memory::Memory;
use rkv_storage::{Backend, Batch, Error, Scan, Space, Stats, StoreKey};
use rkv_vnode::Settings;
use rkv_vnode::test_ring::{SETTINGS, TestRing};

const BOTH: &[&str] = &["a", "b"];
/// Long enough for two rounds of reaping.
const REAPING_MS: u64 = 30_000;

/// An in-memory engine that counts the entries that range reads return.
#[derive(Default)]
struct CountingEngine {
    memory: Memory,
    reads: Arc<AtomicU64>,
}

impl Backend for CountingEngine {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        self.memory.get(key)
    }

    fn apply(&self, batch: &Batch) -> Result<(), Error> {
        self.memory.apply(batch)
    }

    fn push(&self) -> Result<(), Error> {
        Ok(())
    }

    fn sync(&self) -> Result<(), Error> {
        Ok(())
    }

    fn scan(&self, start: &[u8], end: &[u8]) -> Scan {
        let reads = self.reads.clone();
        Box::new(self.memory.scan(start, end).inspect(move |_| {
            reads.fetch_add(1, Relaxed);
        }))
    }

    fn stats(&self) -> Stats {
        self.memory.stats()
    }

    fn is_volatile(&self) -> bool {
        true
    }
}

fn key(slot: u16, name: &str) -> Bytes {
    StoreKey::entry(Space::Data, KV.0, slot, 0, name.as_bytes())
}

/// Two owners, `a` and `b`. The counts are those of `b`.
struct Pair {
    ring: TestRing,
    reads: Arc<AtomicU64>,
}

impl Pair {
    fn new(delete_grace_ms: u64) -> Pair {
        let settings = Settings {
            delete_grace_ms,
            void_after_ms: 1_000,
            ..SETTINGS
        };
        let mut ring = TestRing::found("a", 2, settings, || vec![Arc::new(KvService)]);
        let engine = CountingEngine::default();
        let reads = engine.reads.clone();
        ring.join_on("b", Arc::new(engine));
        BOTH.iter()
            .for_each(|it| ring.host(it).set_clock_agreement(true));
        ring.pass(6_000);
        Pair { ring, reads }
    }

    fn now(&self) -> Timestamp {
        Timestamp {
            time: self.ring.now_ms() << 16,
            boot: 1,
            seq: 0,
        }
    }

    fn put(&mut self, nodes: &[&str], key: &Bytes, object: &Object) {
        let slot = Slot(StoreKey::slot_of(key).unwrap());
        for node in nodes {
            let (key, hint_for) = (key.clone(), Vec::new());
            let command = Command::Put { key, hint_for };
            let reply = self
                .ring
                .ask(node, (KV, slot), command, object.encode().into());
            assert_eq!(reply.0, Answer::Stored);
        }
    }

    fn value(&self, ttl_ms: Option<u64>) -> Object {
        let stamp = self.now();
        let mut value = Object::value(stamp, "value".into());
        if let Some(ttl_ms) = ttl_ms {
            let (at_ms, of) = (Some(stamp.wall_ms() + ttl_ms), stamp);
            value.merge(&Object::deadline(Expiry { at_ms, stamp, of }));
        }
        value
    }

    /// Writes 30 keys to each of the first `slots` slots. A store of 500,000 keys is as dense.
    fn fill(&mut self, slots: u16) {
        for number in 0..30 * slots {
            self.put(
                BOTH,
                &key(number % slots, &number.to_string()),
                &self.value(None),
            );
        }
    }

    fn add_set(&mut self, key: &Bytes, members: usize) {
        let (stamp, of) = (self.now(), Collection::Set);
        self.put(BOTH, key, &Object::birth(of, stamp, None));
        let time = stamp.time;
        let member = Object::part(CollectionVersion { time, of }, stamp, Some(Bytes::new()));
        for number in 0..members {
            let name = format!("member:{number:012}");
            self.put(
                BOTH,
                &StoreKey::part(key, of as u8, name.as_bytes()),
                &member,
            );
        }
    }

    /// Advances time. Returns the entries read, and the bytes sent in both directions.
    fn pass(&self, ms: u64) -> (u64, usize) {
        let (before, mut bytes) = (self.reads.load(Relaxed), 0);
        for _ in 0..ms / 50 {
            self.ring.tick();
            while let Some(sent) = self.ring.next() {
                bytes += rmp_serde::to_vec_named(&sent.2).unwrap().len();
                bytes += sent.2.body().map_or(0, Bytes::len);
                self.ring.arrive(sent);
            }
        }
        (self.reads.load(Relaxed) - before, bytes)
    }

    fn tombstones(&self) -> u64 {
        self.ring.host("b").report().traces
    }

    fn has(&self, key: &Bytes) -> bool {
        self.ring.host("b").store().get(key).unwrap().is_some()
    }
}

#[test]
fn expiry_reads_only_the_keys_of_due_slots() {
    let mut pair = Pair::new(SETTINGS.delete_grace_ms);
    pair.fill(20);
    for (slot, ttl_ms) in [(3, 100), (3, 8_000), (7, 1 << 30)] {
        pair.put(
            BOTH,
            &key(slot, &format!("ttl{ttl_ms}")),
            &pair.value(Some(ttl_ms)),
        );
    }
    pair.add_set(&key(3, "set"), 300);
    // The slot has become large, so its first scan records the key that expires next.
    for expected in [(33, 1), (0, 2), (0, 2)] {
        assert_eq!((pair.pass(7_000).0, pair.tombstones()), expected);
    }
}

#[test]
fn expiry_in_a_large_slot_scans_nothing_and_follows_changed_ttls() {
    let mut pair = Pair::new(SETTINGS.delete_grace_ms);
    for (keys, ttl_ms) in [
        (500, None),
        (200, Some(2_000)),
        (100, Some(15_000)),
        (50, None),
    ] {
        for number in 0..keys {
            pair.put(BOTH, &key(3, &number.to_string()), &pair.value(ttl_ms));
        }
        pair.pass(50);
    }
    for expected in [(0, 100), (0, 150), (0, 150)] {
        assert_eq!((pair.pass(12_000).0, pair.tombstones()), expected);
    }
}

#[test]
fn reaping_reads_only_due_slots() {
    let mut pair = Pair::new(1_000);
    pair.fill(30);
    let deleted = key(3, "deleted");
    pair.put(BOTH, &deleted, &Object::tombstone(pair.now()));
    let (reads, _) = pair.pass(REAPING_MS);
    assert!(!pair.has(&deleted));
    // Anti-entropy reads the slot too, while only one owner has reaped.
    assert!(reads < 10 * 31, "{reads}");
}

#[test]
#[ignore = "80,000 keys"]
fn scans_keep_to_the_budget_unless_they_free_entries() {
    for expiring in [1, 10_000] {
        let mut pair = Pair::new(SETTINGS.delete_grace_ms);
        for number in 0..80_000 {
            let value = pair.value((number / 8 < expiring).then_some(100));
            pair.put(
                BOTH,
                &key((number % 8) as u16 * 2_048, &number.to_string()),
                &value,
            );
        }
        // The scans start after 1.1 s, and may use one second of savings.
        let (reads, _) = pair.pass(3_600);
        assert_eq!(reads < 75_000, expiring == 1, "{reads}");
        pair.pass(3_000);
        assert_eq!(pair.tombstones(), 8 * expiring);
    }
}

#[test]
fn collection_without_elements_is_reaped_with_a_tombstone_of_another_slot() {
    for restarts in [false, true] {
        let (mut pair, empty) = (Pair::new(1_000), key(5, "empty"));
        pair.add_set(&empty, 0);
        pair.put(BOTH, &key(3, "deleted"), &Object::tombstone(pair.now()));
        for node in BOTH.iter().filter(|_| restarts) {
            pair.ring.restart(node);
            pair.ring.host(node).set_clock_agreement(true);
        }
        pair.pass(REAPING_MS);
        assert!(!pair.has(&empty));
    }
}

/// Returns the traffic of the seconds in which one key beside a set is repaired.
fn repair_bytes(members: usize) -> usize {
    let (mut pair, missed) = (Pair::new(SETTINGS.delete_grace_ms), key(3, "missed"));
    pair.add_set(&key(3, "set"), members);
    pair.put(&["a"], &missed, &pair.value(None));
    let (_, bytes) = pair.pass(4_000);
    assert!(pair.has(&missed));
    println!("{bytes} bytes beside {members} members");
    bytes
}

#[test]
fn repair_beside_a_large_set_sends_few_digests() {
    assert!(repair_bytes(3_000) < 70_000);
}

#[test]
#[ignore = "full size"]
fn repair_beside_60_000_members_sends_under_200_kb() {
    assert!(repair_bytes(60_000) < 200_000);
}

#[test]
fn elements_count_as_tombstones_only_once_deleted() {
    let (mut pair, set) = (Pair::new(SETTINGS.delete_grace_ms), key(3, "set"));
    pair.add_set(&set, 500);
    pair.pass(50);
    assert_eq!(pair.tombstones(), 0);
    pair.put(BOTH, &set, &Object::tombstone(pair.now()));
    pair.pass(1_000);
    assert_eq!(pair.tombstones(), 501);
}

#[test]
fn replica_whose_purging_is_paused_does_not_resend_deleted_elements() {
    let (mut pair, set) = (Pair::new(1_000), key(3, "set"));
    pair.ring.host("a").set_clock_agreement(false);
    pair.add_set(&set, 5);
    pair.pass(50);
    pair.put(BOTH, &set, &Object::tombstone(pair.now()));
    pair.pass(REAPING_MS);
    assert_eq!(pair.ring.host("b").repairs(), 0);
    assert!(!pair.has(&set));
}

#[test]
fn keys_purged_by_a_clock_that_was_ahead_are_restored_after_its_correction() {
    const HOUR_MS: u64 = 3_600_000;
    for restarts in [false, true] {
        let mut pair = Pair::new(SETTINGS.delete_grace_ms);
        let (string, set) = (key(3, "string"), key(5, "set"));
        pair.put(BOTH, &string, &pair.value(Some(HOUR_MS)));
        pair.add_set(&set, 1);
        let (stamp, of) = (pair.now(), Collection::Set);
        let expiry = Expiry {
            at_ms: Some(stamp.wall_ms() + HOUR_MS),
            stamp,
            of: CollectionVersion::new(stamp.time, of).as_lasting_stamp(),
        };
        pair.put(BOTH, &set, &Object::deadline(expiry));
        let member = StoreKey::part(&set, of as u8, b"member:000000000000");
        let entries = |pair: &Pair| {
            [&string, &set, &member].map(|key| pair.ring.host("b").store().get(key).unwrap())
        };
        let intact = entries(&pair);

        pair.ring.host("a").set_clock_agreement(false);
        pair.ring.set_clocks(2 * HOUR_MS);
        pair.pass(7_000);
        assert_eq!(pair.tombstones(), 3);
        pair.ring.set_clocks(0);
        if restarts {
            pair.ring.restart("b");
        }
        BOTH.iter()
            .for_each(|it| pair.ring.host(it).set_clock_agreement(true));
        pair.pass(10_000);
        assert_eq!(entries(&pair), intact);
    }
}

#[test]
fn markers_of_past_expiries_and_deletions_from_a_fast_clock_cause_no_scan() {
    let mut pair = Pair::new(SETTINGS.delete_grace_ms);
    pair.put(BOTH, &key(3, "expired"), &pair.value(Some(100)));
    pair.pass(7_000);
    let ahead = Timestamp::last_of((pair.ring.now_ms() + 60_000) << 16);
    pair.put(BOTH, &key(3, "deleted"), &Object::tombstone(ahead));
    assert_eq!((pair.pass(3_000).0, pair.tombstones()), (0, 2));
}
