//! Tests gets that read from only r owners.

use rkv_quorum::Get;
use rkv_quorum::get::{Effects, Event};
use rkv_quorum::policy::{GetOptions, GetPolicy};

use crate::test_node::{node_core, ring_of_three};

#[test]
fn only_a_busy_node_reads_from_r_owners() {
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
}
