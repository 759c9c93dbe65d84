//! Tests collections on one node: writes, paged reads, deletion and expiry.

use std::collections::BTreeMap;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use rkv_quorum::object::Collection;
use rkv_quorum::policy::PutOptions;
use rkv_ring::Ring;
use rkv_storage::{BackendKind, Durability, Faults};

use super::{Change, Changed, ElementSelection, KeyRead, KeyType};
use crate::node_core::NodeCore;
use crate::test_node::await_result;
use crate::{ExpiryChange, ExpiryCondition, KvError, Write, test_node};

/// Returns a node with collections enabled in the keyspace `default`.
fn node_core() -> Arc<NodeCore> {
    test_node::node_core(&ring())
}

fn ring() -> Ring {
    test_node::ring_with("collections", "true").with_current_features()
}

fn named(node_core: &Arc<NodeCore>, key: &str, of: Collection, names: &[&str]) -> KeyRead {
    let names = names.iter().map(|it| Bytes::copy_from_slice(it.as_bytes()));
    let keyspace = node_core.catalog().default_keyspace();
    await_result(|done| {
        node_core.collection_reader().read_named(
            keyspace,
            key.as_bytes(),
            (of, names.collect()),
            done,
        )
    })
}

fn change(
    node_core: &Arc<NodeCore>,
    key: &str,
    of: Collection,
    parts: &[(&str, Option<&str>)],
) -> Changed {
    let names: Vec<&str> = parts.iter().map(|(name, _)| *name).collect();
    let held = named(node_core, key, of, &names);
    let bytes = |text: &str| Bytes::copy_from_slice(text.as_bytes());
    let parts = parts.iter();
    let parts = parts.map(|(name, value)| (bytes(name), value.map(bytes)));
    let change = Change {
        of,
        parts: parts.collect(),
    };
    let (keyspace, options) = (
        node_core.catalog().default_keyspace(),
        PutOptions::default(),
    );
    await_result(|done| {
        node_core.collection_writer().apply(
            keyspace,
            key.as_bytes(),
            (change, held),
            &options,
            done,
        )
    })
}

fn all(node_core: &Arc<NodeCore>, key: &str) -> (KeyType, BTreeMap<Bytes, Bytes>) {
    let keyspace = node_core.catalog().default_keyspace();
    let held = await_result(|done| {
        node_core
            .collection_reader()
            .read(keyspace, key.as_bytes(), ElementSelection::All, done)
    });
    (held.what, held.parts.into_iter().collect())
}

fn delete(node_core: &Arc<NodeCore>, key: &str) {
    let (keyspace, options) = (
        node_core.catalog().default_keyspace(),
        PutOptions::default(),
    );
    await_result(|done| {
        node_core
            .keys()
            .put(keyspace, key.as_bytes(), Write::Delete, &options, done)
    });
}

const HASH: Collection = Collection::Hash;

#[test]
fn deleted_or_emptied_hash_is_recreated_without_old_fields_or_type() {
    let node_core = node_core();
    change(&node_core, "h", HASH, &[("a", Some("1")), ("b", Some("2"))]);
    assert!(matches!(
        change(&node_core, "h", HASH, &[("b", Some("3"))]),
        Changed::Written { .. }
    ));
    let expected = [("a", "1"), ("b", "3")].map(|(name, value)| (name.into(), value.into()));
    assert_eq!(
        all(&node_core, "h"),
        (KeyType::Collection(HASH), expected.into())
    );
    assert_eq!(
        change(&node_core, "h", Collection::Set, &[("m", Some(""))]),
        Changed::OtherType
    );
    delete(&node_core, "h");
    assert_eq!(all(&node_core, "h"), (KeyType::Nothing, BTreeMap::new()));
    change(&node_core, "h", HASH, &[("c", Some("4"))]);
    assert_eq!(all(&node_core, "h").1.len(), 1);
    change(&node_core, "h", HASH, &[("c", None)]);
    assert_eq!(all(&node_core, "h").0, KeyType::Nothing);
    // An emptied hash can become a set, and SET replaces the set with a string.
    assert!(matches!(
        change(&node_core, "h", Collection::Set, &[("m", Some(""))]),
        Changed::Written { .. }
    ));
    assert_eq!(all(&node_core, "h").0, KeyType::Collection(Collection::Set));
    let (keyspace, options) = (
        node_core.catalog().default_keyspace(),
        PutOptions::default(),
    );
    let (body, at_ms) = (Bytes::from("v"), None);
    let write = Write::Value { body, at_ms };
    await_result(|done| node_core.keys().put(keyspace, b"h", write, &options, done));
    assert_eq!(all(&node_core, "h"), (KeyType::String, BTreeMap::new()));
    assert_eq!(
        change(&node_core, "h", HASH, &[("a", Some("1"))]),
        Changed::OtherType
    );
}

#[test]
fn expiry_does_not_carry_over_to_recreated_collection() {
    let node_core = node_core();
    let end = |at_ms| {
        let ending = ExpiryChange {
            at_ms,
            when: ExpiryCondition::Always,
        };
        let (keyspace, options) = (
            node_core.catalog().default_keyspace(),
            PutOptions::default(),
        );
        let ended = await_result(|done| {
            node_core
                .expiry()
                .change(keyspace, b"h", ending, &options, done)
        });
        ended.put.is_some()
    };
    let ends_ms = || named(&node_core, "h", HASH, &["a"]).ends_ms();
    assert!(
        !end(Some(node_core.wall_ms() + 60_000)),
        "a missing key cannot get an expiry"
    );
    change(&node_core, "h", HASH, &[("a", Some("1"))]);
    let at_ms = node_core.wall_ms() + 60_000;
    assert!(end(Some(at_ms)));
    change(&node_core, "h", HASH, &[("b", Some("1"))]);
    assert_eq!(ends_ms(), Some(at_ms));
    change(&node_core, "h", HASH, &[("a", None), ("b", None)]);
    change(&node_core, "h", HASH, &[("a", Some("2"))]);
    assert_eq!(ends_ms(), None, "emptying the hash must clear its expiry");
    assert!(end(Some(node_core.wall_ms())));
    assert_eq!(all(&node_core, "h").0, KeyType::Nothing);
    change(&node_core, "h", HASH, &[("c", Some("3"))]);
    assert_eq!((ends_ms(), all(&node_core, "h").1.len()), (None, 1));
}

#[test]
fn paged_read_returns_each_element_once() {
    let node_core = node_core();
    let names: Vec<String> = (0..1_000).map(|number| format!("f{number}")).collect();
    let parts: Vec<_> = names
        .iter()
        .map(|name| (name.as_str(), Some("v")))
        .collect();
    change(&node_core, "h", HASH, &parts);
    let (mut seen, mut from, mut pages) = (BTreeMap::new(), 0, 0);
    loop {
        let (of, most) = (HASH, 10);
        let wanted = ElementSelection::Page { of, from, most };
        let keyspace = node_core.catalog().default_keyspace();
        let held = await_result(|done| {
            node_core
                .collection_reader()
                .read(keyspace, b"h", wanted, done)
        });
        for (name, value) in held.parts {
            assert_eq!(seen.insert(name, value), None, "duplicate field");
        }
        pages += 1;
        match held.next {
            Some(next) => from = next,
            None => break,
        }
    }
    assert_eq!((seen, pages > 50), (all(&node_core, "h").1, true));
}

#[test]
fn scan_lists_neither_fields_nor_empty_collections() {
    let node_core = node_core();
    for number in 0..50 {
        let key = format!("h{number}");
        change(
            &node_core,
            &key,
            HASH,
            &[("a", Some("1")), ("b", Some("1"))],
        );
        match number % 5 {
            0 => delete(&node_core, &key),
            1 => drop(change(&node_core, &key, HASH, &[("a", None), ("b", None)])),
            _ => {}
        }
    }
    let (mut keys, mut position) = (Vec::new(), 0);
    loop {
        let keyspace = node_core.catalog().default_keyspace();
        let page = await_result(|done| node_core.scanner().scan(keyspace, position, 7, done));
        keys.extend(page.keys);
        position = page.next;
        if position == 0 {
            break;
        }
    }
    keys.sort();
    let expected = (0..50).filter(|number| number % 5 > 1);
    let mut expected: Vec<Bytes> = expected.map(|number| format!("h{number}").into()).collect();
    expected.sort();
    assert_eq!(keys, expected);
}

/// An older member would discard the records.
#[test]
fn no_collection_is_written_before_the_ring_enables_them() {
    let node_core = test_node::node_core(&test_node::ring());
    let (keyspace, options) = (
        node_core.catalog().default_keyspace().clone(),
        PutOptions::default(),
    );
    let (tx, rx) = mpsc::channel();
    let parts = vec![(Bytes::from("a"), Some(Bytes::from("1")))];
    let change = Change { of: HASH, parts };
    let done = Box::new(move |changed: Result<Changed, KvError>| tx.send(changed).unwrap());
    node_core.collection_writer().apply(
        &keyspace,
        b"h",
        (change, KeyRead::default()),
        &options,
        done,
    );
    assert!(
        rx.try_recv().is_err(),
        "the write must wait for the claimant, which never replies in this test"
    );
    let report = node_core.host().report();
    assert!(report.copies.iter().all(|copy| copy.totals.entries == 0));
}

/// Older members never reply to the element query, so HGETALL would wait for them.
#[test]
fn key_type_is_read_without_element_query_when_collections_are_disabled() {
    let node_core = test_node::node_core(&test_node::ring());
    assert_eq!(all(&node_core, "k"), (KeyType::Nothing, BTreeMap::new()));
    let (keyspace, options) = (
        node_core.catalog().default_keyspace(),
        PutOptions::default(),
    );
    let (body, at_ms) = (Bytes::from("v"), None);
    let write = Write::Value { body, at_ms };
    await_result(|done| node_core.keys().put(keyspace, b"k", write, &options, done));
    assert_eq!(all(&node_core, "k"), (KeyType::String, BTreeMap::new()));
    delete(&node_core, "k");
    assert_eq!(all(&node_core, "k"), (KeyType::Nothing, BTreeMap::new()));
}

#[test]
fn change_is_complete_whether_or_not_the_sole_owner_path_takes_all_of_it() {
    for durability in Durability::ALL {
        let dir = tempfile::tempdir().unwrap();
        let opened = rkv_storage::open(BackendKind::Fjall, dir.path()).unwrap();
        let (interval, faults) = (Duration::from_secs(1), Faults::default());
        let store = rkv_storage::start(opened.backend, durability, interval, faults).unwrap();
        let node_core = test_node::node_core_with_store(&ring(), store);
        // The sole-owner path declines the large value after it has written the first element.
        let large = "v".repeat(100_000);
        for value in ["2", &large] {
            let parts = [("a", Some("1")), ("b", Some(value)), ("c", None)];
            let changed = change(&node_core, "h", Collection::Hash, &parts);
            assert!(matches!(changed, Changed::Written { replicas } if !replicas.is_empty()));
            let expected = [("a", "1"), ("b", value)];
            let expected = expected.map(|(name, value)| (name.into(), value.to_owned().into()));
            assert_eq!(all(&node_core, "h").1, BTreeMap::from(expected));
        }
    }
}

#[test]
fn standby_writes_a_shared_keyspace_until_it_is_deposed() {
    use rkv_ring::quorum_log::{Link, Pairing};

    let mut ring = ring();
    let link = Link {
        number: 0,
        copied_at: None,
    };
    ring.change_log.standby.read_only = true;
    ring.change_log.quorum.pairing = Some(Pairing {
        links: [(0, link)].into(),
        ..Pairing::default()
    });
    assert_eq!(
        crate::RoleGate::default().check_write(&ring, 0),
        Err(KvError::ReadOnly)
    );
    ring.keyspaces.0.get_mut(&0).unwrap().properties.both_sites = true;
    let node = test_node::node_core(&ring);
    node.role_gate().set_standby(true);
    assert_eq!(node.check_mirrored(0, "default"), Ok(()));
    assert_eq!(node.check_mirrored(1, "other"), Err(KvError::Copying));
    change(&node, "h", HASH, &[("a", Some("v")), ("b", Some("v"))]);
    assert_eq!(all(&node, "h").1.len(), 2);
    node.role_gate().set_deposed(true);
    assert_eq!(
        node.role_gate().check_write(&ring, 0),
        Err(KvError::ReadOnly)
    );
}

#[test]
fn new_expiry_does_not_restore_the_fields_of_an_expired_version() {
    use rkv_quorum::put::WriteOp;

    let (node, of, options) = (node_core(), Collection::Hash, PutOptions::default());
    let keyspace = node.catalog().default_keyspace();
    let expire = |at_ms| {
        let (at_ms, when) = (Some(at_ms), ExpiryCondition::Always);
        let change = ExpiryChange { at_ms, when };
        await_result(|done| node.expiry().change(keyspace, b"h", change, &options, done));
    };
    change(&node, "h", of, &[("expired", Some("v"))]);
    expire(1);
    // The version of a writer that has not seen the expiry.
    let birth = (
        WriteOp::Birth { of, floor: None },
        node.clock().stamp(&node.view()),
    );
    let policy = node
        .records()
        .put_policy(&node.view(), keyspace, b"h", 0, &options)
        .unwrap();
    await_result(|done| {
        node.records()
            .start_put(keyspace, b"h", birth, policy, done)
    });
    change(&node, "h", of, &[("later", Some("v"))]);
    let at_ms = node.wall_ms() + 60_000;
    expire(at_ms);
    assert_eq!(Vec::from_iter(all(&node, "h").1.into_keys()), ["later"]);
    assert_eq!(named(&node, "h", of, &["later"]).ends_ms(), Some(at_ms));
}
