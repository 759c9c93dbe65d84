//! Tests gets that read from only r owners.

use std::time::{Duration, Instant};

use rkv_quorum::Get;
use rkv_quorum::get::{Effects, Event};
use rkv_quorum::policy::{GetOptions, GetPolicy};

use super::SLOW_MS;
use crate::test_node::{node_core, ring_of_three};

#[test]
fn busy_node_reads_from_r_owners_and_avoids_slow_ones() {
    // Otherwise a paused owner would delay half of all gets until it is suspected.
    let node_core = node_core(&ring_of_three());
    node_core.suspect(&"b".into(), true);
    node_core.suspect(&"c".into(), true);
    let most = node_core.bounds().sparing_from;
    let coordinator = node_core.coordinator();
    let defaults = &node_core.catalog().default_keyspace().defaults;
    let policy = GetPolicy::new(&GetOptions::default(), defaults, 3).unwrap();
    let (_, preflist) = node_core.preflist(b"k");
    let asked = |now_ms| {
        let mut get = Get::new(policy, &preflist);
        coordinator.spare(&mut get, most, now_ms);
        let mut effects = Effects::new();
        get.step(now_ms, Event::Begin, &mut effects);
        effects.len()
    };
    let get = || {
        let done = Box::new(|_: Result<_, _>| {});
        let options = GetOptions::default();
        node_core
            .keys()
            .get(node_core.catalog().default_keyspace(), b"k", &options, done);
    };
    for _ in 0..most {
        assert_eq!(
            asked(node_core.now_ms()),
            3,
            "under low load a get must query all owners"
        );
        get();
    }
    assert_eq!(
        (
            node_core.coordinator().in_flight(),
            asked(node_core.now_ms())
        ),
        (most, 2)
    );
    // Consecutive gets alternate between b and c, and wait for that owner.
    let ends = Instant::now() + Duration::from_secs(10);
    while asked(node_core.now_ms()) == 2 {
        assert!(Instant::now() < ends, "no owner was marked as slow");
        get();
        node_core.tick();
        std::thread::yield_now();
    }
    assert_eq!(
        asked(node_core.now_ms()),
        3,
        "both owners must count as slow"
    );
    assert!(
        node_core.coordinator().counters().read().hedged_gets >= 2,
        "the hedges must be counted"
    );
    assert_eq!(
        asked(node_core.now_ms() + SLOW_MS),
        2,
        "the slow marks must expire"
    );
}
