//! Tests counters on one node: they read as strings, and SET and DEL replace them.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use rkv_quorum::policy::{GetOptions, PutOptions};
use rkv_ring::KeyspaceChange;
use rkv_ring::keyspace::Settings;

use super::IncrementResult;
use super::IncrementResult::{NoNumber, Number, OtherType, Overflow};
use crate::node_core::NodeCore;
use crate::test_node::await_result;
use crate::{ExpiryChange, ExpiryCondition, KvError, Write, test_node};

/// Returns a node with counters enabled in the keyspace `default`.
fn engine() -> Arc<NodeCore> {
    let mut ring = test_node::ring();
    let change = KeyspaceChange::Set {
        name: "default".to_owned(),
        settings: Settings::of(&[("counters", "true")]),
    };
    ring.keyspaces = ring.keyspaces.after(&change, 3).unwrap();
    test_node::engine(&ring)
}

fn add(engine: &Arc<NodeCore>, by: i64) -> IncrementResult {
    let keyspace = engine.keyspace(None).unwrap();
    await_result(|done| engine.add(&keyspace, b"k", by, done))
}

fn write(engine: &Arc<NodeCore>, write: Write) {
    let keyspace = engine.keyspace(None).unwrap();
    await_result(|done| engine.put(&keyspace, b"k", write, &PutOptions::default(), done));
}

fn set(engine: &Arc<NodeCore>, text: &str, at_ms: Option<u64>) {
    let body = Bytes::copy_from_slice(text.as_bytes());
    write(engine, Write::Value { body, at_ms });
}

/// Returns the value and its expiry time.
fn get(engine: &Arc<NodeCore>) -> (Option<String>, Option<u64>) {
    let keyspace = engine.keyspace(None).unwrap();
    let got = await_result(|done| engine.get(&keyspace, b"k", &GetOptions::default(), done));
    let Some(object) = got.object else {
        return (None, None);
    };
    let value = object.read(engine.wall_ms());
    let value = value.map(|value| String::from_utf8(value.to_vec()).unwrap());
    (value, object.version().ends_ms())
}

#[test]
fn counter_interoperates_with_set_get_and_delete() {
    let engine = engine();
    assert_eq!(get(&engine), (None, None));
    assert_eq!(
        [add(&engine, 1), add(&engine, 41), add(&engine, -2)],
        [Number(1), Number(42), Number(40)]
    );
    assert_eq!(get(&engine).0.as_deref(), Some("40"));
    set(&engine, "7", None);
    assert_eq!(
        (get(&engine).0.as_deref(), add(&engine, 1)),
        (Some("7"), Number(8))
    );
    write(&engine, Write::Delete);
    assert_eq!((get(&engine).0, add(&engine, 5)), (None, Number(5)));
    for text in ["x", "", "01", "1.5", "9223372036854775808"] {
        set(&engine, text, None);
        assert_eq!(add(&engine, 1), NoNumber, "{text:?}");
        assert_eq!(get(&engine).0.as_deref(), Some(text));
    }
    set(&engine, "9223372036854775807", None);
    assert_eq!(
        [
            add(&engine, 1),
            add(&engine, -1),
            add(&engine, 1),
            add(&engine, 1)
        ],
        [Overflow, Number(i64::MAX - 1), Number(i64::MAX), Overflow]
    );
}

#[test]
fn increment_preserves_expiry() {
    let engine = engine();
    let at_ms = engine.wall_ms() + 60_000;
    set(&engine, "1", Some(at_ms));
    assert_eq!(
        (add(&engine, 1), get(&engine)),
        (Number(2), (Some("2".into()), Some(at_ms)))
    );
    let end = |at_ms| {
        let when = ExpiryCondition::Always;
        let (keyspace, options) = (engine.keyspace(None).unwrap(), PutOptions::default());
        let ending = ExpiryChange { at_ms, when };
        await_result(|done| engine.end(&keyspace, b"k", ending, &options, done))
            .put
            .is_some()
    };
    assert!(end(None));
    assert_eq!(get(&engine), (Some("2".into()), None));
    assert!(end(Some(at_ms)));
    let body = Bytes::from("5");
    write(&engine, Write::ValueKeepingDeadline { body });
    assert_eq!(
        (add(&engine, 1), get(&engine)),
        (Number(6), (Some("6".into()), Some(at_ms)))
    );
    assert!(end(Some(engine.wall_ms())));
    assert_eq!((get(&engine).0, add(&engine, 3)), (None, Number(3)));
    assert_eq!(get(&engine), (Some("3".into()), None));
}

#[test]
fn concurrent_increments_are_all_counted() {
    let engine = engine();
    let keyspace = engine.keyspace(None).unwrap();
    let (tx, rx) = mpsc::channel();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..200 {
                    let tx = tx.clone();
                    let done = Box::new(move |added| tx.send(added).unwrap());
                    engine.add(&keyspace, b"k", 1, done);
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
    let counts = engine();
    let keyspace = counts.keyspace(None).unwrap();
    let of = rkv_quorum::object::Collection::Hash;
    let parts = vec![(Bytes::from("a"), Some(Bytes::from("1")))];
    let change = (
        crate::collections::Change { of, parts },
        crate::collections::KeyRead::default(),
    );
    let options = PutOptions::default();
    await_result(|done| counts.change_parts(&keyspace, b"k", change, &options, done));
    assert_eq!(add(&counts, 1), OtherType);
    let plain = test_node::engine(&test_node::ring());
    let (tx, rx) = mpsc::channel();
    let keyspace = plain.keyspace(None).unwrap();
    plain.add(
        &keyspace,
        b"k",
        1,
        Box::new(move |added| tx.send(added).unwrap()),
    );
    let refused = rx
        .recv_timeout(Duration::from_secs(30))
        .unwrap()
        .unwrap_err();
    assert_eq!(refused, KvError::NotCounted("default".to_owned()));
}
