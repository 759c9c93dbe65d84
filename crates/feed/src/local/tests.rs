//! Tests marks and the horizon on vnodes with simulated time.

use futures::FutureExt;
use rkv_kv::KvService;
use rkv_messages::message::{Answer, Command};
use rkv_quorum::clock::Timestamp;
use rkv_quorum::object::{Collection, CollectionVersion, Expiry, Object};
use rkv_quorum::put::WriteOp;
use rkv_ring::Ring;
use rkv_ring::keyspace::{Keyspace, Rule};
use rkv_ring::quorum_log::Pairing;
use rkv_storage::DiskFault;
use rkv_storage::fetch::ColdStore;
use rkv_vnode::Settings;
use rkv_vnode::test_ring::{SETTINGS, TestRing};

use super::*;

const LOG: u32 = 1;
/// Long enough for an expiry scan and a reaping proof.
const GC_MS: u64 = 12_000;

/// Returns a cluster whose keyspace 0 is logged. Its clocks start at 100 s.
fn cluster(others: &[&str]) -> TestRing {
    cluster_with_grace(others, 1_000)
}

fn cluster_with_grace(others: &[&str], delete_grace_ms: u64) -> TestRing {
    let settings = Settings {
        delete_grace_ms,
        void_after_ms: 1_000,
        ..SETTINGS
    };
    let mut ring = TestRing::found("a", 2, settings, || vec![Arc::new(KvService)]);
    ring.set_clocks(100_000);
    others.iter().for_each(|name| ring.join(name));
    for name in others.iter().chain(&["a"]) {
        ring.host(name).set_clock_agreement(true);
    }
    edit(&mut ring, |it| {
        let log = Keyspace {
            name: "default:log-0-1".to_owned(),
            rule: Rule::Strong,
            ..Keyspace::default()
        };
        it.keyspaces.raise(0, 1);
        it.keyspaces.0.insert(LOG, log);
        it.change_log.quorum.enabled = true;
    });
    ring.pass(100);
    ring
}

fn edit(ring: &mut TestRing, change: impl FnOnce(&mut Ring)) {
    let mut next = Ring::clone(&ring.ring);
    change(&mut next);
    next.epoch.0 += 1;
    ring.adopt(next);
}

fn on(ring: &TestRing, name: &str) -> LocalReplicas {
    LocalReplicas(ring.host(name).clone(), Mutex::default())
}

fn key(name: &str) -> Bytes {
    StoreKey::entry(Space::Data, KV.0, 0, 0, name.as_bytes())
}

fn at(ms: u64) -> Timestamp {
    Timestamp {
        time: ms << 16,
        boot: 1,
        seq: 0,
    }
}

fn value(ms: u64) -> Object {
    Object::value(at(ms), "v".into())
}

fn ready<T>(pending: Pending<'_, T>) -> Result<T, Error> {
    pending.now_or_never().expect("a memory store never waits")
}

fn merge(ring: &TestRing, name: &str, entries: impl IntoIterator<Item = (Bytes, Object)>) {
    let entries = entries.into_iter().map(|it| (it.0, it.1.encode().into()));
    let failed = ready(on(ring, name).merge(ring.ring.id(), entries.collect(), Vec::new()));
    assert_eq!(failed.unwrap(), []);
}

fn export(ring: &TestRing, name: &str) -> Export {
    let ages = vec![0; ring.ring.partitions.get().into()];
    ready(on(ring, name).export(0, ages, 1 << 20)).unwrap()
}

/// Exports and clears the marks of `a`, and returns the number of entries.
fn drain(ring: &TestRing) -> usize {
    let export = export(ring, "a");
    on(ring, "a").clear(export.ticket);
    export.entries.len()
}

fn stored(ring: &TestRing, name: &str, key: &Bytes) -> Option<Bytes> {
    let (mut entries, failed) =
        ready(on(ring, name).read(ring.ring.id(), vec![key.clone()])).unwrap();
    assert_eq!(failed, []);
    entries.pop().map(|it| it.1)
}

fn has_stored_marks(ring: &TestRing) -> bool {
    let (start, end) = StoreKey::range(Space::Foreign, KV.0, 0..=SLOTS - 1);
    !ring.host("a").store().is_empty(&start, &end).unwrap()
}

fn pair(ring: &mut TestRing) {
    edit(ring, |it| {
        it.change_log.quorum.pairing = Some(Pairing::default())
    });
}

fn set_horizon(ring: &TestRing, horizon_ms: u64) {
    on(ring, "a").set_limits(
        [(
            LOG,
            LogLimits {
                horizon_ms,
                ..LogLimits::default()
            },
        )]
        .into(),
    );
    ring.pass(GC_MS);
}

#[test]
fn mark_survives_an_older_ticket_and_a_restart() {
    let mut ring = cluster(&[]);
    let put = Command::Put {
        key: key("k"),
        hint_for: Vec::new(),
    };
    let (answer, _) = ring.ask("a", (KV, Slot(0)), put, value(1).encode().into());
    assert_eq!(answer, Answer::Stored);
    ring.pass(500);
    let first = export(&ring, "a");
    assert_eq!(on(&ring, "a").ticket_for(&first.digests).marks.len(), 1);
    merge(&ring, "a", [(key("k"), value(2))]);
    assert_eq!(on(&ring, "a").ticket_for(&first.digests).marks, []);
    on(&ring, "a").clear(first.ticket);
    assert_eq!(on(&ring, "a").backlog(0).oldest_age_ms, Some(0));
    ring.restart("a");
    ring.pass(200);
    assert_eq!(on(&ring, "a").backlog(0).oldest_age_ms, Some(u64::MAX));
    assert_eq!(drain(&ring), 1);
    merge(&ring, "a", [(key("k"), value(2))]);
    assert_eq!(on(&ring, "a").backlog(0), Backlog::default());
    assert!(!has_stored_marks(&ring));
}

#[test]
fn marks_beyond_the_index_are_exported() {
    let ring = cluster(&[]);
    let long = "k".repeat(60_000);
    merge(
        &ring,
        "a",
        (0..200).map(|n| (key(&format!("{n}{long}")), value(1))),
    );
    let round = |_| {
        ring.pass(50);
        drain(&ring)
    };
    assert_eq!((0..40).map(round).sum::<usize>(), 200);
    assert_eq!(on(&ring, "a").backlog(0), Backlog::default());
}

#[test]
fn mark_is_stored_after_a_failed_write_and_goes_with_its_log() {
    let mut ring = cluster(&[]);
    ring.faults("a").set(Some(DiskFault::Error));
    let entries = vec![(key("k"), value(1).encode().into())];
    assert!(ready(on(&ring, "a").merge(ring.ring.id(), entries, Vec::new())).is_err());
    ring.faults("a").set(None);
    merge(&ring, "a", [(key("k"), value(1))]);
    assert!(has_stored_marks(&ring));
    edit(&mut ring, |it| {
        it.keyspaces.0.get_mut(&LOG).unwrap().dropped = true
    });
    ring.pass(200);
    merge(&ring, "a", [(key("k"), value(2))]);
    assert!(!has_stored_marks(&ring));
}

#[test]
fn handoff_marks_only_entries_that_may_be_unexported() {
    let mut ring = cluster(&[]);
    merge(&ring, "a", [(key("old"), value(1)), (key("new"), value(9))]);
    ring.start("b");
    on(&ring, "b").set_limits(
        [(
            LOG,
            LogLimits {
                exported_ms: 5,
                ..LogLimits::default()
            },
        )]
        .into(),
    );
    ring.adopt(ring.joined("b"));
    for _ in 0..20 {
        ring.pass(500);
        ring.complete_ready();
    }
    assert!(stored(&ring, "b", &key("old")).is_some());
    assert_eq!(
        export(&ring, "b").digests,
        [(key("new"), value(9).digest())]
    );
}

#[test]
fn marked_tombstone_is_not_reaped() {
    let ring = cluster(&[]);
    merge(&ring, "a", [(key("k"), Object::tombstone(at(5)))]);
    ring.pass(GC_MS);
    assert_eq!(drain(&ring), 1);
    ring.pass(GC_MS);
    assert_eq!(stored(&ring, "a", &key("k")), None);
}

#[test]
fn paired_site_reaps_only_up_to_its_horizon() {
    let mut ring = cluster(&[]);
    pair(&mut ring);
    let deleted = [(key("old"), 5), (key("new"), 9)];
    merge(
        &ring,
        "a",
        deleted
            .clone()
            .map(|it| (it.0, Object::tombstone(at(it.1)))),
    );
    drain(&ring);
    let kept = || {
        deleted
            .each_ref()
            .map(|it| stored(&ring, "a", &it.0).is_some())
    };
    ring.pass(GC_MS);
    assert_eq!(kept(), [true, true]);
    assert!(
        ring.host("a")
            .report()
            .reaping_waits_for
            .unwrap()
            .contains("other site")
    );
    set_horizon(&ring, 7);
    assert_eq!(kept(), [false, true]);
}

#[test]
fn expired_collection_keeps_its_elements_until_the_horizon() {
    let mut ring = cluster_with_grace(&[], 86_400_000);
    pair(&mut ring);
    let mut head = Object::birth(Collection::Hash, at(1), None);
    let of = head.version().ending().unwrap();
    head.merge(&Object::deadline(Expiry {
        at_ms: Some(9),
        stamp: at(3),
        of,
    }));
    merge(&ring, "a", [(key("h"), head)]);
    drain(&ring);
    let field = StoreKey::part(&key("h"), Collection::Hash as u8, b"f");
    let element = Object::part(
        CollectionVersion::new(at(1).time, Collection::Hash),
        at(2),
        Some("v".into()),
    );
    let intact = Some(element.encode().into());
    merge(&ring, "a", [(field.clone(), element)]);
    assert_eq!(drain(&ring), 2, "an element has its metadata record");
    set_horizon(&ring, 8);
    assert_eq!(stored(&ring, "a", &field), intact);
    assert_eq!(drain(&ring), 1, "the expiry is a change");
    set_horizon(&ring, 9);
    assert_ne!(stored(&ring, "a", &field), intact);
    assert_eq!(
        drain(&ring),
        1,
        "the other site learns that the expiry is final"
    );
}

#[test]
fn paired_site_deletes_an_expired_base_value_before_it_forgets_it() {
    let mut ring = cluster(&[]);
    pair(&mut ring);
    edit(&mut ring, |it| {
        it.keyspaces.0.get_mut(&0).unwrap().properties.counters = true
    });
    let base = Object::value_until(at(1), "7".into(), 5);
    let renewal = WriteOp::Renew {
        above: None,
        at_ms: None,
    }
    .stamped(at(8));
    let keys = [key("plain"), key("renewed")];
    merge(&ring, "a", keys.clone().map(|it| (it, base.clone())));
    ring.pass(GC_MS);
    merge(&ring, "a", [(key("renewed"), renewal.clone())]);
    drain(&ring);
    set_horizon(&ring, 9);
    for key in &keys {
        let mut backup = Object::decode(stored(&ring, "a", key).unwrap()).unwrap();
        backup.merge(&base);
        backup.merge(&renewal);
        assert!(!backup.version().has_value_beneath());
    }
    assert_eq!(drain(&ring), 2);
    ring.pass(GC_MS);
    assert!(
        stored(&ring, "a", &keys[0]).is_some(),
        "the deletion is beyond the horizon"
    );
    set_horizon(&ring, ring.host("a").wall_ms());
    assert_eq!(keys.map(|it| stored(&ring, "a", &it)), [None, None]);
}

#[test]
fn elements_of_an_expired_version_are_purged_beside_a_later_version() {
    let ring = cluster(&[]);
    let expiry_ms = ring.host("a").wall_ms() + 2_000;
    let expired = CollectionVersion::new(at(1).time, Collection::Hash);
    let mut head = Object::birth(Collection::Hash, at(expiry_ms), None);
    let (at_ms, stamp, of) = (Some(expiry_ms), at(3), expired.as_lasting_stamp());
    head.merge(&Object::deadline(Expiry { at_ms, stamp, of }));
    let field = StoreKey::part(&key("h"), Collection::Hash as u8, b"f");
    let element = Object::part(expired, at(2), Some("v".into()));
    let intact = Some(element.encode().into());
    merge(&ring, "a", [(field.clone(), element)]);
    merge(&ring, "a", [(key("h"), head)]);
    ring.pass(1_500);
    assert_eq!(stored(&ring, "a", &field), intact);
    ring.pass(GC_MS);
    assert_ne!(stored(&ring, "a", &field), intact);
}

#[test]
fn proof_leaves_earlier_writes_on_all_owners() {
    let ring = cluster(&["b"]);
    merge(&ring, "a", [(key("k"), value(1))]);
    let (id, since_ms) = (ring.ring.id(), ring.now_ms());
    while let Err(cause) = on(&ring, "a").prove(id, since_ms) {
        assert!(ring.now_ms() < since_ms + GC_MS, "{cause}");
        ring.pass(250);
    }
    assert_eq!(export(&ring, "b").entries.len(), 1);
    assert!(on(&ring, "a").prove(id, ring.now_ms()).is_err());
}

#[test]
fn scan_returns_exactly_the_entries_of_its_keyspace() {
    let (ring, mut expected) = (cluster(&[]), Vec::new());
    for slot in [0, 1, SLOTS / 2 - 1, SLOTS / 2, SLOTS - 1] {
        for keyspace in [0, 2, 3] {
            let heads = (0..70).map(|n| StoreKey::entry(Space::Data, KV.0, slot, keyspace, &[n]));
            let keys = heads.flat_map(|it| [StoreKey::part(&it, 1, b"f"), it]);
            expected.extend(keys.clone().filter(|_| keyspace == 2));
            merge(&ring, "a", keys.map(|it| (it, value(1))));
        }
    }
    let (mut found, mut next) = (Vec::new(), Some(Bytes::new()));
    while let Some(from) = next {
        let page = ready(on(&ring, "a").scan(ring.ring.id(), 2, from)).unwrap();
        found.extend(page.entries.into_iter().map(|it| it.0));
        next = page.next;
    }
    expected.sort();
    assert_eq!(found, expected);
}

#[test]
fn backlog_of_one_keyspace_does_not_stall_another() {
    let mut ring = cluster(&[]);
    edit(&mut ring, |it| {
        for (number, name, rule) in [(2, "other", Rule::Lww), (3, "other:log-2-3", Rule::Strong)] {
            let keyspace = Keyspace {
                name: name.to_owned(),
                rule,
                ..Keyspace::default()
            };
            it.keyspaces.0.insert(number, keyspace);
        }
    });
    let long = "k".repeat(60_000);
    let other = |n: u32| {
        let mut key = key(&format!("{n}{long}")).to_vec();
        key[4..8].copy_from_slice(&2_u32.to_be_bytes());
        (Bytes::from(key), value(1))
    };
    merge(&ring, "a", (0..200).map(other));
    ring.pass(500);
    merge(&ring, "a", [(key("k"), value(1))]);
    assert_eq!(drain(&ring), 1);
    assert_eq!(on(&ring, "a").backlog(0), Backlog::default());
    assert!(on(&ring, "a").backlog(2).oldest_age_ms.is_some());
}

#[test]
fn idle_export_resumes_after_a_write() {
    let ring = cluster(&[]);
    let (replicas, ages) = (on(&ring, "a"), vec![0; ring.ring.partitions.get().into()]);
    let entries = || {
        ready(replicas.export(0, ages.clone(), 1 << 20))
            .unwrap()
            .entries
            .len()
    };
    assert_eq!(entries(), 0);
    assert!(replicas.1.lock().contains_key(&0));
    merge(&ring, "a", [(key("k"), value(1))]);
    assert_eq!([entries(), entries()], [1, 1]);
}

#[test]
fn large_siblings_are_exported_in_several_records_before_their_removals() {
    let ring = cluster(&[]);
    let version = CollectionVersion::new(at(5).time, Collection::Text);
    let sibling = |number: u8, body: Option<Bytes>| {
        let key = StoreKey::part(&key("k"), Collection::Text as u8, &[number]);
        (key, Object::part(version, at(6), body))
    };
    let large = Bytes::from(vec![0; 1 << 20]);
    let head = (key("k"), Object::birth(Collection::Text, at(5), None));
    let values = (0..3).map(|it| sibling(it, Some(large.clone())));
    let removals = (3..11).map(|it| sibling(it, None));
    merge(&ring, "a", values.chain(removals).chain([head]));
    let records = [(); 3].map(|()| {
        let export = export(&ring, "a");
        on(&ring, "a").clear(export.ticket);
        let elements = export.entries.iter().filter(|it| StoreKey::is_part(&it.0));
        let (values, removals): (Vec<_>, Vec<_>) = elements.partition(|it| it.1.len() > 1 << 20);
        (values.len(), removals.len(), export.has_more)
    });
    assert_eq!(records, [(1, 0, true), (1, 0, true), (1, 8, false)]);
}

#[test]
fn export_takes_a_bounded_number_of_the_oldest_marks_from_a_replica() {
    let ring = cluster(&[]);
    let entries = (0..MAX_EXPORTED_MARKS).map(|it| (key(&it.to_string()), value(100_000)));
    merge(&ring, "a", entries);
    ring.pass(100);
    merge(&ring, "a", [(key("late"), value(100_000))]);
    let first = export(&ring, "a");
    assert!(first.has_more && first.entries.iter().all(|it| it.0 != key("late")));
    assert_eq!([drain(&ring), drain(&ring)], [MAX_EXPORTED_MARKS, 1]);
}

#[test]
fn replicas_on_a_slow_disk_read_only_fetched_entries() {
    use rkv_kv::test_node::{TestNetwork, open_host};

    let (ring, store) = (cluster(&[]).ring.clone(), ColdStore::new());
    let env = Arc::new(TestNetwork::with_virtual_time().attach("a".into()));
    let open = |boot, kind| {
        let host = open_host(
            ("a".into(), boot),
            ring.clone(),
            store.clone(),
            env.clone(),
            kind,
        );
        store.evict_all();
        (0..10).for_each(|_| host.tick());
        assert_eq!(store.take_cold_reads(), 0, "the load of the marks");
        LocalReplicas(host, Mutex::default())
    };
    let assert_fetched = |operation: &str| {
        assert_eq!(store.take_cold_reads(), 0, "{operation}");
        store.evict_all();
    };
    let keys = Vec::from_iter((0..100).map(|it| key(&it.to_string())));
    let entry = |key: &Bytes| (key.clone(), value(1_000_000).encode().into());
    let entries = Vec::from_iter(keys.iter().map(entry));

    let replicas = open(1, rkv_vnode::BootKind::Founded);
    ready(replicas.prepare_merge(&entries, false)).unwrap();
    ready(replicas.merge(ring.id(), entries, Vec::new())).unwrap();
    assert_fetched("merge");

    let replicas = open(2, rkv_vnode::BootKind::Intact);
    let export = ready(replicas.export(0, vec![0; 2], 1 << 20)).unwrap();
    assert_eq!(export.entries.len(), keys.len());
    assert_fetched("export");
    replicas.ticket_for(&export.digests);
    assert_fetched("ticket");
    let page = ready(replicas.scan(ring.id(), 0, Bytes::new())).unwrap();
    assert_eq!(page.entries, export.entries);
    assert_fetched("scan");
    let (entries, _) = ready(replicas.read(ring.id(), keys)).unwrap();
    assert_eq!(entries.len(), page.entries.len());
    assert_fetched("read");
}
