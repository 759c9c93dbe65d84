//! Tests what a replica returns, counts and stores when a keyspace's flush watermark rises.

use std::sync::Arc;

use bytes::Bytes;
use rkv_kv::KvService;
use rkv_kv::replica::KV;
use rkv_messages::message::{Answer, Command, ReplicaReport};
use rkv_quorum::clock::Timestamp;
use rkv_quorum::object::{Expiry, Object};
use rkv_ring::{DEFAULT_KEYSPACE, Slot};
use rkv_storage::{Space, StoreKey};
use rkv_vnode::Service;
use rkv_vnode::test_ring::{SETTINGS, TestRing};

fn at(time: u64) -> Timestamp {
    Timestamp {
        time,
        boot: 1,
        seq: 0,
    }
}

/// A single node with all keys in one slot.
struct SingleNode {
    trial: TestRing,
}

const SLOT: Slot = Slot(0);

impl SingleNode {
    fn new() -> SingleNode {
        let services = || -> Vec<Arc<dyn Service>> { vec![Arc::new(KvService)] };
        SingleNode {
            trial: TestRing::found("a", 1, SETTINGS, services),
        }
    }

    fn ask(&mut self, command: Command, body: Bytes) -> (Answer, Bytes) {
        self.trial.ask("a", (KV, SLOT), command, body)
    }

    fn put(&mut self, key: &str, object: &Object) -> Answer {
        let command = Command::Put {
            key: store_key(key),
            hint_for: Vec::new(),
        };
        self.ask(command, Bytes::from(object.encode())).0
    }

    fn repair(&mut self, key: &str, object: &Object) -> Answer {
        let key = store_key(key);
        let command = Command::Repair { key };
        self.ask(command, Bytes::from(object.encode())).0
    }

    fn get(&mut self, key: &str) -> Option<Object> {
        let key = store_key(key);
        match self.ask(Command::Get { key }, Bytes::new()) {
            (Answer::Found, body) => Some(Object::decode(body).unwrap()),
            (Answer::NotFound, _) => None,
            other => panic!("{other:?}"),
        }
    }

    fn raise(&mut self, floor: u64) {
        let mut ring = (**self.trial.host("a").view().ring()).clone();
        ring.keyspaces.raise(DEFAULT_KEYSPACE, floor);
        ring.epoch.0 += 1;
        self.trial.adopt(ring);
    }

    fn copy(&self) -> ReplicaReport {
        let report = self.trial.host("a").report();
        let mut copies = report.copies.into_iter();
        copies.find(|copy| copy.copy.partition.0 == 0).unwrap()
    }

    fn stored(&self) -> usize {
        let (from, to) = StoreKey::range(Space::Data, KV.0, 0..=0);
        let store = self.trial.host("a").store().clone();
        store
            .page(&from, &to, usize::MAX, usize::MAX)
            .unwrap()
            .len()
    }
}

fn store_key(key: &str) -> Bytes {
    StoreKey::entry(Space::Data, KV.0, SLOT.0, DEFAULT_KEYSPACE, key.as_bytes())
}

fn value(time: u64) -> Object {
    Object::value(at(time), Bytes::from("v"))
}

#[test]
fn flushed_keys_are_hidden_immediately_and_deleted_later() {
    for later in [0, 100] {
        let mut one = SingleNode::new();
        for i in 0..10_000 {
            assert_eq!(one.put(&format!("old{i}"), &value(5)), Answer::Stored);
        }
        // With keys above the watermark, the others are subtracted in the background. Without any, the
        // replica is known to be empty.
        for i in 0..later {
            assert_eq!(one.put(&format!("new{i}"), &value(9)), Answer::Stored);
        }
        // Each call then has time for one slice of background work.
        one.trial.steps_take(10_000);
        one.raise(7);
        assert_eq!(one.copy().counting, later > 0);
        while one.copy().counting {
            one.trial.tick();
        }
        assert_eq!(one.copy().live, later);
        assert_eq!(one.copy().totals.entries, later);
        assert_eq!(one.get("old1"), None);
        assert_eq!(one.get("new1").is_some(), later > 0);
        assert!(one.stored() > 5_000, "deletion must be incremental");
        assert_eq!(
            one.put("old1", &value(8)),
            Answer::Stored,
            "writes must not wait for the deletion"
        );
        one.trial.pass(5_000);
        assert_eq!(one.stored() as u64, later + 1);
        assert_eq!(one.copy().live, later + 1);
        assert_eq!(one.get("old1"), Some(value(8)));
    }
}

#[test]
fn writes_and_repairs_below_the_watermark_are_not_stored() {
    let mut one = SingleNode::new();
    one.raise(7);
    assert_eq!(
        one.put("a", &value(7)),
        Answer::Floor(Timestamp::last_of(7))
    );
    assert_eq!(
        one.repair("a", &value(7)),
        Answer::Stored,
        "a no-op success"
    );
    assert_eq!((one.get("a"), one.stored()), (None, 0));
    assert_eq!(one.put("a", &value(8)), Answer::Stored);
    // An expiry for a flushed value is a no-op. One for a missing value must be resent with the
    // value.
    let deadline = |of| {
        Object::deadline(Expiry {
            at_ms: Some(1),
            stamp: at(20),
            of: at(of),
        })
    };
    assert_eq!(one.put("b", &deadline(6)), Answer::Stored);
    assert_eq!(one.get("b"), None);
    assert_eq!(one.put("b", &deadline(9)), Answer::NotFound);
    let mut whole = value(9);
    whole.merge(&deadline(9));
    assert_eq!(one.put("b", &whole), Answer::Stored);
    assert_eq!(one.get("b"), Some(whole));
}

#[test]
fn watermark_can_rise_during_a_sweep_and_never_falls() {
    let mut one = SingleNode::new();
    for i in 0..10_000 {
        assert_eq!(
            one.put(&format!("k{i}"), &value(i % 10 + 1)),
            Answer::Stored
        );
    }
    one.raise(3);
    one.trial.pass(50);
    assert_eq!(one.copy().live, 7_000);
    one.raise(6);
    one.raise(2);
    assert_eq!(one.copy().live, 4_000);
    one.trial.pass(5_000);
    assert_eq!((one.stored(), one.copy().live), (4_000, 4_000));
}

#[test]
fn live_keys_are_listed_in_pages() {
    let mut one = SingleNode::new();
    for i in 0..5_000 {
        one.put(&format!("k{i}"), &value(5));
    }
    one.put("k7", &Object::tombstone(at(6)));
    one.put("k8", &Object::value_until(at(6), Bytes::from("v"), 1));
    let (from, to) = StoreKey::range(Space::Data, KV.0, 0..=0);
    let keys = |from| Command::Keys {
        from,
        to: to.clone(),
        most: 3,
    };
    let (mut next, mut counted, mut pages) = (Some(from), 0, 0);
    while let Some(from) = next {
        let (answer, body) = one.ask(keys(from), Bytes::new());
        let Answer::Keys {
            live,
            next: further,
        } = answer
        else {
            panic!("{answer:?}");
        };
        let named = rkv_messages::items::read_items(body).unwrap().len();
        assert_eq!(named, live.min(3) as usize);
        (next, counted, pages) = (further, counted + live, pages + 1);
    }
    assert_eq!(counted, 4_998);
    assert!(pages > 1, "the listing must take several pages");
}

#[test]
fn reap_watermark_is_handed_off_to_the_next_owner() {
    let services = || -> Vec<Arc<dyn Service>> { vec![Arc::new(KvService)] };
    let settings = rkv_vnode::Settings {
        delete_grace_ms: 1_000,
        void_after_ms: 1_000,
        ..SETTINGS
    };
    let mut trial = TestRing::found("a", 1, settings, services);
    trial.host("a").set_clock_agreement(true);
    let moving = *trial.joined("b").moves.keys().next().unwrap();
    let slot = Slot(*trial.ring.partitions.slots(moving).start());
    let key = StoreKey::entry(Space::Data, KV.0, slot.0, DEFAULT_KEYSPACE, b"k");
    let deleted_ms = trial.now_ms();
    let of_ms = |ms: u64| at(ms << 16);
    let put = |trial: &mut TestRing, node: &str, object: &Object| {
        let command = Command::Put {
            key: key.clone(),
            hint_for: Vec::new(),
        };
        let body = Bytes::from(object.encode());
        trial.ask(node, (KV, slot), command, body).0
    };
    let tombstone = Object::tombstone(of_ms(deleted_ms));
    assert_eq!(put(&mut trial, "a", &tombstone), Answer::Stored);
    while trial.host("a").figures().reaped == 0 {
        trial.pass(1_000);
        assert!(
            trial.now_ms() < deleted_ms + 60_000,
            "the tombstone was never reaped"
        );
    }
    let older = Object::value(of_ms(deleted_ms - 1), Bytes::from("v"));
    let floor = Answer::Floor(Timestamp::last_of(deleted_ms << 16));
    assert_eq!(put(&mut trial, "a", &older), floor);

    trial.join("b");
    let newer = Object::value(of_ms(deleted_ms + 1), Bytes::from("v"));
    assert_eq!(put(&mut trial, "b", &older), floor);
    assert_eq!(put(&mut trial, "b", &newer), Answer::Stored);
}

/// A clock that was briefly ahead must not cause later tombstones to be reaped while older writes
/// can still arrive.
#[test]
fn tombstone_written_after_clock_correction_gets_full_grace_period() {
    const GRACE_MS: u64 = 60_000;
    let (right_ms, wrong_ms) = (2 * GRACE_MS, 9 * GRACE_MS);
    let services = || -> Vec<Arc<dyn Service>> { vec![Arc::new(KvService)] };
    let settings = rkv_vnode::Settings {
        delete_grace_ms: GRACE_MS,
        ..SETTINGS
    };
    let trial = TestRing::found("a", 1, settings, services);
    let mut one = SingleNode { trial };
    one.trial.host("a").set_clock_agreement(true);
    one.trial.set_clocks(wrong_ms);
    let long_gone = Object::tombstone(at(0));
    assert_eq!(one.put("long gone", &long_gone), Answer::Stored);
    one.trial.pass(3_000);

    one.trial.set_clocks(right_ms);
    let now_ms = one.trial.now_ms() + right_ms;
    let deleted = Object::tombstone(at(now_ms << 16));
    assert_eq!(one.put("k", &deleted), Answer::Stored);
    one.trial.pass(GRACE_MS / 2);
    assert_eq!(one.get("k"), Some(deleted));
    assert_eq!(
        one.get("the old tombstone must be reaped"),
        None,
        "this one may go"
    );
}
