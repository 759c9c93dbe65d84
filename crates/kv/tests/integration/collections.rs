//! Tests how a replica purges the fields of a hash that was deleted, emptied or has expired.

use std::sync::Arc;

use bytes::Bytes;
use rkv_kv::KvService;
use rkv_kv::replica::KV;
use rkv_messages::message::{Answer, Command};
use rkv_quorum::clock::Timestamp;
use rkv_quorum::object::{Collection, CollectionVersion, Expiry, Object};
use rkv_ring::{DEFAULT_KEYSPACE, Slot};
use rkv_storage::{Space, StoreKey};
use rkv_vnode::Service;
use rkv_vnode::test_ring::{SETTINGS, TestRing};

const SLOT: Slot = Slot(0);
const HASH: Collection = Collection::Hash;

/// A single node that reaps tombstones after one second.
struct SingleNode {
    trial: TestRing,
    whole: Bytes,
}

impl SingleNode {
    fn new() -> SingleNode {
        let services = || -> Vec<Arc<dyn Service>> { vec![Arc::new(KvService)] };
        let settings = rkv_vnode::Settings {
            delete_grace_ms: 1_000,
            void_after_ms: 1_000,
            ..SETTINGS
        };
        let trial = TestRing::found("a", 1, settings, services);
        trial.host("a").set_clock_agreement(true);
        let whole = StoreKey::entry(Space::Data, KV.0, SLOT.0, DEFAULT_KEYSPACE, b"h");
        SingleNode { trial, whole }
    }

    /// Advances the clock and returns a fresh timestamp.
    fn now(&mut self) -> Timestamp {
        self.trial.pass(1);
        Timestamp {
            time: self.trial.now_ms() << 16,
            boot: 1,
            seq: 0,
        }
    }

    fn put(&mut self, key: Bytes, object: &Object) -> Answer {
        let hint_for = Vec::new();
        let body = Bytes::from(object.encode());
        let command = Command::Put { key, hint_for };
        self.trial.ask("a", (KV, SLOT), command, body).0
    }

    fn begin(&mut self) -> CollectionVersion {
        let (whole, stamp) = (self.whole.clone(), self.now());
        assert_eq!(
            self.put(whole, &Object::birth(HASH, stamp, None)),
            Answer::Stored
        );
        let time = stamp.time;
        CollectionVersion { time, of: HASH }
    }

    fn field(&mut self, birth: CollectionVersion, name: &str, value: Option<&str>) -> Answer {
        let stamp = self.now();
        let value = value.map(|value| Bytes::copy_from_slice(value.as_bytes()));
        let key = StoreKey::part(&self.whole, HASH as u8, name.as_bytes());
        self.put(key, &Object::part(birth, stamp, value))
    }

    /// Returns the number of stored entries and their size in bytes.
    fn holds(&self) -> (u64, u64) {
        let report = self.trial.host("a").report();
        let copies = report.copies.iter();
        copies.fold((0, 0), |(entries, bytes), copy| {
            (entries + copy.totals.entries, bytes + copy.totals.bytes)
        })
    }

    fn is_empty_within(&self, ms: u64) -> bool {
        let until_ms = self.trial.now_ms() + ms;
        while self.trial.now_ms() < until_ms && self.holds().0 > 0 {
            self.trial.pass(500);
        }
        self.holds().0 == 0
    }
}

/// Also verifies that late writes cannot resurrect fields, even after the key's tombstone is
/// reaped.
#[test]
fn deleted_hash_drops_field_values_first_and_entries_later() {
    let mut one = SingleNode::new();
    let birth = one.begin();
    for number in 0..2_000 {
        let stored = one.field(birth, &format!("f{number}"), Some(&"x".repeat(100)));
        assert_eq!(stored, Answer::Stored);
    }
    let (entries, bytes) = one.holds();
    assert_eq!(entries, 2_001);
    let (whole, stamp) = (one.whole.clone(), one.now());
    assert_eq!(one.put(whole, &Object::tombstone(stamp)), Answer::Stored);
    assert_eq!(
        one.field(birth, "f0", Some("late")),
        Answer::NotFound,
        "the hash is deleted"
    );
    one.trial.pass(600);
    let (left, small) = one.holds();
    assert!(
        left == 2_001 && small + 150_000 < bytes,
        "{left} of {small} bytes"
    );
    assert!(one.is_empty_within(120_000), "{:?}", one.holds());
    assert_eq!(
        one.field(birth, "f0", Some("late")),
        Answer::NotFound,
        "the hash must stay deleted after reaping"
    );
}

#[test]
fn expired_or_emptied_hash_is_purged() {
    let mut one = SingleNode::new();
    let birth = one.begin();
    one.field(birth, "a", Some("1"));
    one.field(birth, "a", None);
    assert!(one.is_empty_within(120_000), "{:?}", one.holds());

    let birth = one.begin();
    one.field(birth, "b", Some("1"));
    let (whole, stamp) = (one.whole.clone(), one.now());
    let deadline = Expiry {
        at_ms: Some(stamp.wall_ms() + 1_000),
        stamp,
        of: birth.as_stamp(),
    };
    assert_eq!(one.put(whole, &Object::deadline(deadline)), Answer::Stored);
    assert!(one.is_empty_within(120_000), "{:?}", one.holds());
}
