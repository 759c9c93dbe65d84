//! Ring changes on both sides of a rollback or a forced recovery.

use rkv_ring::Ring;
use rkv_ring::cluster::{AdminRequest, Fault};
use rkv_ring::keyspace::{KeyspaceChange, Settings};
use rkv_ring::ring::ancestry::{Ancestry, Branch};

use crate::members::network::{DETECTION_MS, Network, name};

fn three(seed: u64) -> Network {
    let mut network = Network::of_cluster(&["a", "b", "c"], seed, Fault::None);
    network.run(DETECTION_MS);
    network
}

fn create(network: &mut Network, node: &str, keyspace: &str) {
    let (name, settings) = (keyspace.to_owned(), Settings::default());
    let request = AdminRequest::Keyspace(KeyspaceChange::Create { name, settings });
    network.answer(node, request).unwrap();
}

fn switch(network: &mut Network, crashed: &[&str], started: &[&str]) {
    network.run(500);
    crashed.iter().for_each(|it| network.crash(&name(it)));
    network.run(500);
    started.iter().for_each(|it| network.start(&name(it)));
    network.run(4 * DETECTION_MS);
}

fn conflict(a: &Ring, b: &Ring) -> bool {
    let [a, b] = [a, b].map(|ring| Branch::of(ring, ring.digest()));
    assert_eq!(a.conflicts_with(&b), b.conflicts_with(&a));
    a.conflicts_with(&b)
}

#[test]
fn no_node_loses_a_keyspace_to_the_other_side_of_a_rollback() {
    for seed in 0..16 {
        let (before, after) = (seed / 4, seed % 4);
        let mut network = three(seed);
        create(&mut network, "a", "common");
        switch(&mut network, &["b"], &[]);
        let copy = network.nodes[&name("a")].disk.clone();
        (0..before).for_each(|n| create(&mut network, "a", &format!("old{n}")));
        switch(&mut network, &["a", "c"], &[]);
        network.nodes.get_mut(&name("a")).unwrap().disk = copy;
        switch(&mut network, &[], &["a", "b"]);
        (0..after).for_each(|n| create(&mut network, "a", &format!("new{n}")));
        switch(&mut network, &[], &["c"]);

        let (a, c) = (network.ring("a"), network.ring("c"));
        assert_eq!(c.keyspaces.named("old0").is_some(), before > 0, "{seed}");
        assert_eq!(a.keyspaces.named("new0").is_some(), after > 0, "{seed}");
        let has_forked = before > 0 && after > 0;
        assert_eq!((conflict(a, c), a != c), (has_forked, has_forked), "{seed}");
    }
}

/// Returns a cluster in which `a` and `b` have made the `later` changes, after a rollback that has
/// left the `earlier` ones only on `c`.
fn forked(earlier: impl Fn(&mut Network), later: impl Fn(&mut Network)) -> Network {
    let mut network = three(1);
    switch(&mut network, &["b"], &[]);
    let copy = network.nodes[&name("a")].disk.clone();
    earlier(&mut network);
    switch(&mut network, &["a", "c"], &[]);
    network.nodes.get_mut(&name("a")).unwrap().disk = copy;
    switch(&mut network, &[], &["a", "b"]);
    later(&mut network);
    switch(&mut network, &[], &["c"]);
    network
}

fn flush(network: &mut Network, floor: u64) {
    let request = AdminRequest::Flush { keyspace: 0, floor };
    network.answer("a", request).unwrap();
}

#[test]
fn later_branch_does_not_undo_a_flush() {
    let later = |network: &mut Network| (0..4).for_each(|n| create(network, "a", &format!("k{n}")));
    let network = forked(|network| flush(network, 9), later);
    assert!(conflict(network.ring("a"), network.ring("c")));
}

#[test]
fn fork_is_detected_although_both_branches_create_the_same_keyspace() {
    let earlier = |network: &mut Network| {
        flush(network, 9);
        create(network, "a", "same");
    };
    let later = |network: &mut Network| {
        create(network, "a", "same");
        (1..5).for_each(|floor| flush(network, floor));
    };
    let network = forked(earlier, later);
    assert!(conflict(network.ring("a"), network.ring("c")));
}

#[test]
fn fork_is_detected_beyond_the_recorded_catalogs() {
    let later = |network: &mut Network| {
        for _ in 0..130 {
            create(network, "a", "new");
            let name = "new".to_owned();
            let request = AdminRequest::Keyspace(KeyspaceChange::Drop { name });
            network.answer("a", request).unwrap();
        }
    };
    let network = forked(|network| create(network, "a", "old"), later);
    assert!(conflict(network.ring("a"), network.ring("c")));
}

#[test]
fn lost_member_follows_a_recovery_unless_it_would_lose_a_keyspace() {
    for has_keyspace in [false, true] {
        let mut network = three(1);
        switch(&mut network, &["a"], &[]);
        if has_keyspace {
            create(&mut network, "b", "payroll");
        }
        switch(&mut network, &["b", "c"], &["a"]);
        let recover = AdminRequest::Recover {
            without: vec![name("b"), name("c")],
            accepted: true,
            wall_ms: 5,
        };
        network.answer("a", recover).unwrap();
        create(&mut network, "a", "public");
        switch(&mut network, &[], &["b"]);
        let (a, b) = (network.ring("a"), &network.nodes[&name("b")].disk.ring);
        assert_eq!((conflict(a, b), a != b), (has_keyspace, has_keyspace));
        assert!(a.keyspaces.floors().is_dropped(1), "a number was reused");
    }
}

#[test]
fn older_release_that_drops_the_ancestry_causes_no_conflict() {
    let mut network = three(1);
    create(&mut network, "a", "first");
    switch(&mut network, &["c"], &[]);
    create(&mut network, "a", "second");
    switch(&mut network, &["a"], &[]);
    let ring = std::sync::Arc::make_mut(&mut network.nodes.get_mut(&name("a")).unwrap().disk.ring);
    ring.ancestry = Ancestry::default();
    ring.tenures = Default::default();
    switch(&mut network, &[], &["a", "c"]);
    assert!(!conflict(network.ring("a"), network.ring("b")));
    create(&mut network, "a", "third");
    for (_, earlier) in network.chosen.values() {
        assert!(!conflict(earlier, network.ring("a")));
    }
    assert_eq!(network.violations, [""; 0]);
}
