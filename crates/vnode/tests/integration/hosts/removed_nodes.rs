//! Tests from which nodes a host accepts entries.

use std::sync::Arc;

use rkv_ring::{Incarnation, Removed};
use rkv_vnode::service::ping::Ping;
use rkv_vnode::test_ring::{SETTINGS, TestRing};
use rkv_vnode::{Service, Settings};

/// Such a node could resurrect keys that were deleted after its removal.
#[test]
fn entries_from_a_long_removed_node_are_rejected() {
    let services = || -> Vec<Arc<dyn Service>> { vec![Arc::new(Ping)] };
    let settings = Settings {
        delete_grace_ms: 10_000,
        ..SETTINGS
    };
    let mut trial = TestRing::found("a", 1, settings, services);
    let (incarnation, unknown) = (Incarnation(9), Incarnation(10));
    let mut ring = (*trial.ring).clone();
    ring.epoch.0 += 1;
    ring.removed.push(Removed {
        node: "x".into(),
        incarnation,
        at_ms: trial.now_ms(),
    });
    trial.adopt(ring);
    let accepts = |trial: &TestRing, node: &str, incarnation| {
        let host = trial.host("a");
        host.takes_entries_of(&node.into(), incarnation)
    };
    assert!(accepts(&trial, "x", incarnation), "recently removed");
    assert!(!accepts(&trial, "x", unknown), "unknown incarnation");
    assert!(
        !accepts(&trial, "y", incarnation.max(unknown)),
        "unknown node"
    );
    trial.pass(4_900);
    assert!(accepts(&trial, "x", incarnation));
    trial.pass(200);
    assert!(!accepts(&trial, "x", incarnation));
    let me = trial.ring.members.values().next().unwrap().incarnation;
    assert!(accepts(&trial, "a", me), "members are always accepted");
}
