//! Tests which requests take the sole-owner path.

use std::sync::Arc;
use std::sync::mpsc;
use std::time::Duration;

use bytes::Bytes;
use rkv_quorum::policy::{GetOptions, PutOptions};
use rkv_ring::{Member, Ring, Status};
use rkv_storage::{BackendKind, Durability, Faults};

use crate::test_node::{node_core, node_core_with_store, ring};
use crate::{NodeCore, Write};

fn get(node_core: &Arc<NodeCore>, key: &[u8]) -> Option<Bytes> {
    let (tx, rx) = mpsc::channel();
    let done = Box::new(move |got: Result<_, _>| tx.send(got).expect("receiver dropped"));
    let keyspace = node_core.catalog().default_keyspace();
    node_core
        .keys()
        .get(keyspace, key, &GetOptions::default(), done);
    let got: rkv_quorum::outcome::GetOutcome = rx.recv().unwrap().unwrap();
    got.object
        .and_then(|o| o.read(node_core.wall_ms()).cloned())
}

fn get_at_once(node_core: &Arc<NodeCore>, key: &[u8]) -> Option<Option<Bytes>> {
    let space = node_core.catalog().default_keyspace();
    let object = node_core.records().get_inline(space, key, None)?;
    Some(object.and_then(|o| o.read(node_core.wall_ms()).cloned()))
}

fn put_at_once(node_core: &Arc<NodeCore>, key: &[u8], value: &'static str) -> bool {
    let body = Bytes::from_static(value.as_bytes());
    let space = node_core.catalog().default_keyspace();
    node_core
        .records()
        .put_inline(space, key, None, &body, None)
}

#[test]
fn sole_owner_path_and_quorum_path_see_each_others_writes() {
    let node_core = node_core(&ring());
    assert_eq!(get_at_once(&node_core, b"k"), Some(None));
    assert!(put_at_once(&node_core, b"k", "1"));
    assert_eq!(get(&node_core, b"k").as_deref(), Some(&b"1"[..]));
    let (tx, rx) = mpsc::channel();
    let done = Box::new(move |put: Result<_, _>| tx.send(put.is_ok()).expect("receiver dropped"));
    let options = PutOptions::default();
    node_core.keys().put(
        node_core.catalog().default_keyspace(),
        b"k",
        Write::Delete,
        &options,
        done,
    );
    assert_eq!(rx.recv(), Ok(true));
    assert_eq!(get_at_once(&node_core, b"k"), Some(None), "deleted");
    assert!(put_at_once(&node_core, b"k", "2"));
    assert_eq!(get_at_once(&node_core, b"k"), Some(Some("2".into())));
    assert_eq!(node_core.coordinator().in_flight(), 0);
}

#[test]
fn inline_put_overtakes_only_queued_puts_of_other_keys() {
    // One queued put must not disable the sole-owner path for a busy replica, nor overwrite a newer
    // value of its own key.
    let dir = tempfile::tempdir().unwrap();
    let backend = rkv_storage::open(BackendKind::Fjall, dir.path())
        .unwrap()
        .backend;
    let store = rkv_storage::start(
        backend,
        Durability::Always,
        Duration::ZERO,
        Faults::default(),
    )
    .unwrap();
    let node_core = node_core_with_store(&ring(), store.clone());
    let put = |key: &[u8]| {
        let (tx, rx) = mpsc::channel();
        let done = Box::new(move |put: Result<_, _>| tx.send(put.is_ok()).unwrap_or(()));
        let write = Write::Value {
            body: "queued".into(),
            at_ms: None,
        };
        node_core.keys().put(
            node_core.catalog().default_keyspace(),
            key,
            write,
            &PutOptions::default(),
            done,
        );
        rx
    };
    assert_eq!(put(b"{k}first").recv(), Ok(true));
    // The writer thread blocks until `go_on` is dropped.
    let (go_on, held) = mpsc::sync_channel(0);
    store.sync(Box::new(move |_| held.iter().for_each(|()| {})));
    go_on.send(()).unwrap();
    let queued = put(b"{k}a");
    assert!(put_at_once(&node_core, b"{k}b", "at once"));
    assert!(!put_at_once(&node_core, b"{k}a", "at once"));
    drop(go_on);
    assert_eq!(queued.recv(), Ok(true));
    assert_eq!(get(&node_core, b"{k}a"), Some("queued".into()));
    assert_eq!(get(&node_core, b"{k}b"), Some("at once".into()));
}

#[test]
fn inline_get_does_not_return_expired_value() {
    let node_core = node_core(&ring());
    let body = Bytes::from_static(b"v");
    let space = node_core.catalog().default_keyspace();
    assert!(
        node_core
            .records()
            .put_inline(space, b"gone", None, &body, Some(1))
    );
    assert_eq!(get_at_once(&node_core, b"gone"), Some(None));
    let ends_ms = node_core.wall_ms() + 60_000;
    assert!(
        node_core
            .records()
            .put_inline(space, b"there", None, &body, Some(ends_ms))
    );
    assert_eq!(get_at_once(&node_core, b"there"), Some(Some(body)));
}

#[test]
fn sole_owner_path_declines_oversized_keys_and_keys_with_remote_replicas() {
    let node_core_alone = node_core(&ring());
    let long = vec![b'k'; 1 << 20];
    assert!(
        !put_at_once(&node_core_alone, &long, "v")
            && get_at_once(&node_core_alone, &long).is_none()
    );

    let node_core_of_two = node_core(&shared());
    let key = |of_both: bool| {
        let is_of_both = |key: &Vec<u8>| {
            let (_, preflist) = node_core_of_two.preflist(key);
            preflist
                .places
                .iter()
                .any(|place| place.node.as_str() == "b")
                == of_both
        };
        (0..100_u32)
            .map(|n| n.to_string().into_bytes())
            .find(is_of_both)
            .expect("b must be in some replica sets but not in all")
    };
    assert!(!put_at_once(&node_core_of_two, &key(true), "v"));
    assert!(get_at_once(&node_core_of_two, &key(true)).is_none());
    assert!(put_at_once(&node_core_of_two, &key(false), "v"));
}

/// Returns a ring in which `b` is in every other replica set.
fn shared() -> Ring {
    let mut ring = ring();
    let member = Member::for_test(2, Status::Valid);
    ring.members.insert("b".into(), member);
    for partition in ring.partitions.partitions().step_by(2) {
        ring.rows[partition.index()][1] = "b".into();
    }
    ring
}
