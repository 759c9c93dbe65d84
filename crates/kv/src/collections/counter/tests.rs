//! Tests counters on one node: they read as strings, and SET and DEL replace them.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use rkv_quorum::policy::{GetOptions, PutOptions};

use super::IncrementResult;
use super::IncrementResult::{NoNumber, Number, OtherType, Overflow};
use crate::node_core::NodeCore;
use crate::test_node::{await_reply, await_result};
use crate::{ExpiryChange, ExpiryCondition, KvError, Write, test_node};

/// Returns a node with counters enabled in the keyspace `default`.
fn node_core() -> Arc<NodeCore> {
    test_node::node_core(&test_node::ring_with("counters", "true"))
}

fn add(node_core: &Arc<NodeCore>, by: i64) -> IncrementResult {
    let keyspace = node_core.catalog().keyspace(None).unwrap();
    await_result(|done| node_core.counters().add(&keyspace, b"k", by, done))
}

fn write(node_core: &Arc<NodeCore>, write: Write) {
    let keyspace = node_core.catalog().keyspace(None).unwrap();
    await_result(|done| {
        node_core
            .keys()
            .put(&keyspace, b"k", write, &PutOptions::default(), done)
    });
}

fn set(node_core: &Arc<NodeCore>, text: &str, at_ms: Option<u64>) {
    let body = Bytes::copy_from_slice(text.as_bytes());
    write(node_core, Write::Value { body, at_ms });
}

/// Returns the value and its expiry time.
fn get(node_core: &Arc<NodeCore>) -> (Option<String>, Option<u64>) {
    let keyspace = node_core.catalog().keyspace(None).unwrap();
    let got = await_result(|done| {
        node_core
            .keys()
            .get(&keyspace, b"k", &GetOptions::default(), done)
    });
    let Some(object) = got.object else {
        return (None, None);
    };
    let value = object.read(node_core.wall_ms());
    let value = value.map(|value| String::from_utf8(value.to_vec()).unwrap());
    (value, object.version().ends_ms())
}

#[test]
fn counter_interoperates_with_set_get_and_delete() {
    let node_core = node_core();
    assert_eq!(get(&node_core), (None, None));
    assert_eq!(
        [add(&node_core, 1), add(&node_core, 41), add(&node_core, -2)],
        [Number(1), Number(42), Number(40)]
    );
    assert_eq!(get(&node_core).0.as_deref(), Some("40"));
    set(&node_core, "7", None);
    assert_eq!(
        (get(&node_core).0.as_deref(), add(&node_core, 1)),
        (Some("7"), Number(8))
    );
    write(&node_core, Write::Delete);
    assert_eq!((get(&node_core).0, add(&node_core, 5)), (None, Number(5)));
    for text in ["x", "", "01", "1.5", "9223372036854775808"] {
        set(&node_core, text, None);
        assert_eq!(add(&node_core, 1), NoNumber, "{text:?}");
        assert_eq!(get(&node_core).0.as_deref(), Some(text));
    }
    set(&node_core, "9223372036854775807", None);
    assert_eq!(
        [
            add(&node_core, 1),
            add(&node_core, -1),
            add(&node_core, 1),
            add(&node_core, 1)
        ],
        [Overflow, Number(i64::MAX - 1), Number(i64::MAX), Overflow]
    );
}

#[test]
fn increment_preserves_expiry() {
    let node_core = node_core();
    let at_ms = node_core.wall_ms() + 60_000;
    set(&node_core, "1", Some(at_ms));
    assert_eq!(
        (add(&node_core, 1), get(&node_core)),
        (Number(2), (Some("2".into()), Some(at_ms)))
    );
    let end = |at_ms| {
        let when = ExpiryCondition::Always;
        let (keyspace, options) = (
            node_core.catalog().keyspace(None).unwrap(),
            PutOptions::default(),
        );
        let ending = ExpiryChange { at_ms, when };
        await_result(|done| {
            node_core
                .expiry()
                .change(&keyspace, b"k", ending, &options, done)
        })
        .put
        .is_some()
    };
    assert!(end(None));
    assert_eq!(get(&node_core), (Some("2".into()), None));
    assert!(end(Some(at_ms)));
    let body = Bytes::from("5");
    write(&node_core, Write::ValueKeepingDeadline { body });
    assert_eq!(
        (add(&node_core, 1), get(&node_core)),
        (Number(6), (Some("6".into()), Some(at_ms)))
    );
    assert!(end(Some(node_core.wall_ms())));
    assert_eq!((get(&node_core).0, add(&node_core, 3)), (None, Number(3)));
    assert_eq!(get(&node_core), (Some("3".into()), None));
}

#[test]
fn concurrent_increments_are_all_counted() {
    let node_core = node_core();
    let keyspace = node_core.catalog().keyspace(None).unwrap();
    let (tx, rx) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..200 {
                    let tx = tx.clone();
                    let done = Box::new(move |added| tx.send(added).unwrap());
                    node_core.counters().add(&keyspace, b"k", 1, done);
                }
            });
        }
    });
    let mut seen: Vec<i64> = Vec::new();
    for _ in 0..800 {
        match rx.recv_timeout(Duration::from_secs(30)).unwrap() {
            Ok(Number(number)) => seen.push(number),
            other => panic!("{other:?}"),
        }
    }
    seen.sort_unstable();
    assert!(seen.into_iter().eq(1..=800));
}

#[test]
fn increment_is_rejected_on_hash_and_without_counters_enabled() {
    let counts = node_core();
    let keyspace = counts.catalog().keyspace(None).unwrap();
    let of = rkv_quorum::object::Collection::Hash;
    let parts = vec![(Bytes::from("a"), Some(Bytes::from("1")))];
    let change = (
        crate::collections::Change { of, parts },
        crate::collections::KeyRead::default(),
    );
    let options = PutOptions::default();
    await_result(|done| {
        counts
            .collection_writer()
            .apply(&keyspace, b"k", change, &options, done)
    });
    assert_eq!(add(&counts, 1), OtherType);
    let plain = test_node::node_core(&test_node::ring());
    let keyspace = plain.catalog().keyspace(None).unwrap();
    let refused = await_reply(|done| plain.counters().add(&keyspace, b"k", 1, done)).unwrap_err();
    assert_eq!(refused, KvError::NotCounted("default".to_owned()));
}
