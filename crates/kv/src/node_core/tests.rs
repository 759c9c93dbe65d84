//! Tests requests that race with the adoption of a ring.

use std::sync::Arc;
use std::sync::mpsc::{self, TryRecvError};

use bytes::Bytes;
use rkv_messages::message::{Answer, Command};
use rkv_quorum::Get;
use rkv_quorum::policy::{GetOptions, GetPolicy};
use rkv_ring::Epoch;
use rkv_ring::driver::RingIo as _;

use crate::coordinate::{KeyLocation, RequestTiming, VnodeCommand};
use crate::error::KvError;
use crate::replica::KV;
use crate::test_node::{await_reply, node_core, ring, with_default_replaced};

#[test]
fn request_started_with_stale_ring_is_rerouted_on_tick() {
    // Otherwise a request could time out after a ring change, such as a claimant failover, although
    // all of its replicas are up.
    let mut ring = ring();
    let node_core = node_core(&ring);
    let (slot, key) = node_core.catalog().default_keyspace().locate(b"k");
    let before = node_core.view();
    ring.epoch = Epoch(2);
    node_core.adopt(Arc::new(ring));

    let preflist = before.preflist(before.ring().partition_of(slot));
    let defaults = &node_core.catalog().default_keyspace().defaults;
    let policy = GetPolicy::new(&GetOptions::default(), defaults, 3).unwrap();
    let times = RequestTiming {
        now: node_core.coordinator().now(),
        until_ms: node_core.now_ms() + 60_000,
    };
    let (tx, rx) = mpsc::channel();
    let done = Box::new(move |got: Result<_, _>| {
        tx.send(got.is_ok()).expect("receiver dropped");
    });
    let get = Get::new(policy, preflist);
    let place = KeyLocation { slot, key };
    node_core
        .coordinator()
        .get(get, policy.r, place, times, done);
    assert_eq!(
        rx.try_recv(),
        Err(TryRecvError::Empty),
        "the stale ring must be rejected"
    );
    node_core.tick();
    assert_eq!(rx.try_recv(), Ok(true));
}

#[test]
fn requests_for_a_replaced_keyspace_are_retryable() {
    let node = node_core(&ring());
    let (old, options) = (node.catalog().default_keyspace(), GetOptions::default());
    node.adopt(Arc::new(with_default_replaced(ring())));
    (0..10).for_each(|_| node.tick());
    let (slot, _) = old.locate(b"k");
    let errors = [
        await_reply(|done| node.keys().get(old, b"k", &options, done)).err(),
        await_reply(|done| node.scanner().scan(old, 0, 10, done)).err(),
        await_reply(|done| node.scanner().keys_in_slot(old, slot, 0, done)).err(),
        await_reply(|done| node.scanner().random_key(old, done)).err(),
        await_reply(|done| node.key_counter().count(old, done)).err(),
        await_reply(|done| node.flusher().flush(old, done)).err(),
    ];
    assert_eq!(errors.to_vec(), vec![Some(KvError::Replaced); 6]);
    assert!(KvError::Replaced.redis_text().starts_with("TRYAGAIN "));
}

#[test]
fn replica_rejects_reads_of_a_replaced_keyspace() {
    let node = node_core(&ring());
    let (slot, key) = node.catalog().default_keyspace().locate(b"k");
    node.adopt(Arc::new(with_default_replaced(ring())));
    let (from, to) = rkv_storage::StoreKey::parts_of(&key);
    let commands = [
        Command::Get { key: key.clone() },
        Command::Keys {
            from: key.clone(),
            to: to.clone(),
            most: 1,
        },
        Command::Parts {
            whole: key,
            from: Box::new(from),
            to: Box::new(to),
            most: 1,
            bare: false,
        },
    ];
    for command in commands {
        let call = VnodeCommand {
            service: KV,
            slot,
            ring: node.view().id(),
            command,
            body: Bytes::new(),
            timeout_ms: 60_000,
        };
        let now = node.coordinator().now();
        let reply = await_reply(|done| node.coordinator().call_owner(node.me(), call, now, done));
        let answer = reply.unwrap().answer;
        assert!(matches!(answer, Answer::Failed { .. }), "{answer:?}");
    }
}
