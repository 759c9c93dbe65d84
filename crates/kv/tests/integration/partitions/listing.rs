//! Tests that listings agree with a read of each key, and pass tombstones in bounded steps.

use rkv_kv::collections::KeyType;
use rkv_kv::listing::scan::Page;
use rkv_quorum::clock::Timestamp;
use rkv_quorum::object::{CollectionVersion, Expiry, Object};
use rkv_ring::Slot;
use rkv_storage::{Batch, StoreKey};

use super::*;

const COLLECTIONS: &[(&str, &str)] = &[("collections", "true")];
/// The time at which the stored set was created.
const CREATED: u64 = 1 << 16;
/// More than fit in one reply.
const TOMBSTONES: usize = 5_000;
const LISTED: [&[u8]; 1] = [KEY];

fn record() -> Object {
    Object::birth(Collection::Set, Timestamp::last_of(CREATED), None)
}

fn member(name: impl ToString, is_present: bool) -> (String, Object) {
    let version = CollectionVersion::new(CREATED, Collection::Set);
    let stamp = Timestamp::last_of(CREATED + if is_present { 1 } else { 2 });
    let object = Object::part(version, stamp, is_present.then(Bytes::new));
    (name.to_string(), object)
}

fn tombstones() -> Vec<(String, Object)> {
    (0..TOMBSTONES).map(|it| member(it, false)).collect()
}

fn cursor() -> u64 {
    u64::from(Slot::of(KEY).0) << 38
}

impl Cluster {
    /// Stores a set under [`KEY`] on one replica.
    fn store_set(&self, node: usize, record: &Object, members: &[(String, Object)]) {
        let keyspace = self.node(node).catalog().keyspace(Some("test")).unwrap();
        let (key, mut batch) = (keyspace.locate(KEY).1, Batch::default());
        for (name, object) in members {
            let element = StoreKey::part(&key, Collection::Set as u8, name.as_bytes());
            batch.put(element, object.encode().into());
        }
        batch.put(key, record.encode().into());
        self.node(node).host().store().apply(&batch).unwrap();
    }

    fn submit_scan(&self) -> std::sync::mpsc::Receiver<Result<Page, KvError>> {
        self.submit(3, |core, space, done| {
            core.scanner().scan(space, cursor(), 10, done);
        })
    }

    /// Asserts that a read of the key, a scan and a listing of its slot have the same result.
    #[track_caller]
    fn assert_exists(&mut self, exists: bool) {
        let expected = &LISTED[..usize::from(exists)];
        let scan = self.submit_scan();
        self.deliver();
        assert_eq!(scan.try_recv().unwrap().unwrap().keys, expected, "scan");
        let in_slot = self.run(3, |core, space, done| {
            core.scanner().keys_in_slot(space, Slot::of(KEY), 0, done);
        });
        assert_eq!(in_slot.unwrap().0, u64::from(exists), "keys in the slot");
        let read = self.run(3, |core, space, done| {
            core.collection_reader()
                .read(space, KEY, ElementSelection::Any, done);
        });
        assert_eq!(read.unwrap().what != KeyType::Nothing, exists, "read");
    }
}

/// Returns a cluster in which only the owners 0 and 1 are reachable.
fn two_owners() -> Cluster {
    let mut cluster = Cluster::start(COLLECTIONS);
    cluster.isolate(&[2]);
    cluster
}

#[test]
fn replicas_leave_a_set_with_many_tombstones_to_the_coordinator() {
    let mut cluster = two_owners();
    let messages = |cluster: &Cluster| {
        let _scan = cluster.submit_scan();
        std::iter::from_fn(|| cluster.deliver_one().then_some(())).count()
    };
    cluster.deliver();
    let of_one_page = messages(&cluster);
    for node in [0, 1] {
        cluster.store_set(node, &record(), &tombstones());
    }
    assert!(messages(&cluster) > of_one_page);
    cluster.assert_exists(false);
    for node in [0, 1] {
        cluster.store_set(node, &record(), &[member("last", true)]);
    }
    cluster.assert_exists(true);
}

#[test]
fn local_pages_yield_without_waiting_for_a_tick() {
    let cluster = Cluster::start(&[("collections", "true"), ("n", "1")]);
    cluster.store_set(0, &record(), &tombstones());
    let read = cluster.in_one_turn(|| {
        let read = cluster.submit(0, |core, space, done| {
            core.collection_reader()
                .read(space, KEY, ElementSelection::Any, done);
        });
        assert!(read.try_recv().is_err(), "all pages were read in one turn");
        read
    });
    assert_eq!(read.try_recv().unwrap().unwrap().what, KeyType::Nothing);
}

#[test]
fn set_is_not_listed_if_each_replica_lacks_one_removal() {
    let mut cluster = two_owners();
    cluster.store_set(0, &record(), &[member("a", true), member("b", false)]);
    cluster.store_set(1, &record(), &[member("a", false), member("b", true)]);
    cluster.assert_exists(false);
}

#[test]
fn set_is_listed_if_one_replica_lacks_its_member_and_the_other_a_persist() {
    let mut cluster = two_owners();
    let with_expiry = |at_ms, written| {
        let expiry = Expiry {
            at_ms,
            stamp: Timestamp::last_of(CREATED + written),
            of: record().version().ending().unwrap(),
        };
        let mut record = record();
        record.merge(&Object::deadline(expiry));
        record
    };
    cluster.store_set(0, &with_expiry(Some(5), 3), &[member("a", true)]);
    cluster.store_set(1, &with_expiry(None, 4), &[]);
    cluster.assert_exists(true);
}

#[test]
fn scan_fails_if_a_key_cannot_be_confirmed() {
    let mut cluster = two_owners();
    cluster.store_set(0, &record(), &[member("a", true)]);
    cluster.store_set(1, &record(), &[member("a", false)]);
    cluster.deliver();
    let scan = cluster.submit_scan();
    // The two queries, and their replies.
    (0..4).for_each(|_| assert!(cluster.deliver_one()));
    cluster.isolate(&[0, 1, 2]);
    cluster.pass(6_000);
    let result = scan.try_recv().unwrap();
    assert!(
        matches!(result, Err(KvError::NotListed { .. })),
        "{result:?}"
    );
}

#[test]
fn random_key_passes_over_emptied_sets() {
    let mut cluster = Cluster::start(COLLECTIONS);
    let random_key = |cluster: &mut Cluster| {
        let key = cluster.run(3, |core, space, done| {
            core.scanner().random_key(space, done)
        });
        key.unwrap()
    };
    cluster.change(0, Collection::Set, "a", true);
    cluster.change(0, Collection::Set, "a", false);
    assert_eq!(random_key(&mut cluster), None);
    let partition = |key: &[u8]| cluster.node(0).preflist(key).1.partition;
    let mut names = (0..).map(|it: u32| it.to_string());
    let other = names.find(|it| partition(it.as_bytes()) != partition(KEY));
    let (other, body) = (Bytes::from(other.unwrap()), Bytes::new());
    let put = cluster.run(0, |core, space, done| {
        let (write, options) = (Write::Value { body, at_ms: None }, PutOptions::default());
        core.keys().put(space, &other, write, &options, done);
    });
    put.unwrap();
    for _ in 0..16 {
        assert_eq!(random_key(&mut cluster).as_ref(), Some(&other));
    }
}

#[test]
fn count_fails_if_no_owner_of_a_partition_is_reachable() {
    for (n, down) in [("3", &[0, 1, 2][..]), ("1", &[0])] {
        let mut cluster = Cluster::start(&[("n", n)]);
        cluster.set(0, "1", None);
        cluster.isolate(down);
        let count = cluster.run(3, |core, space, done| core.key_counter().count(space, done));
        assert!(matches!(count, Err(KvError::NotListed { .. })), "{count:?}");
    }
}
