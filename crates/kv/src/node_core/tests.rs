//! Tests a request that races with the adoption of a ring.

use std::sync::Arc;
use std::sync::mpsc::{self, TryRecvError};

use rkv_quorum::Get;
use rkv_quorum::policy::{GetOptions, GetPolicy};
use rkv_ring::Epoch;
use rkv_ring::driver::RingIo as _;

use crate::coordinate::{KeyLocation, RequestTiming};
use crate::test_node::{node_core, ring};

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
