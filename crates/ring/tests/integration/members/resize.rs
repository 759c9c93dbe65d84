//! Scenario tests of changing the number of partitions.

use crate::members::network::{Faults, Network, STORM, name};
use rkv_ring::cluster::{AdminRequest, Fault};
use rkv_ring::keyspace::{KeyspaceChange, Settings};
use rkv_ring::{AdminError, PartitionCount, Ring, WITH_RESIZE, WITH_STRICT_QUORUMS};

const NODES: [&str; 3] = ["a", "b", "c"];
const COMMIT: AdminRequest = AdminRequest::Commit {
    plan: None,
    wall_ms: 0,
};

fn resize(partitions: u16) -> AdminRequest {
    let partitions = PartitionCount::new(partitions).unwrap();
    AdminRequest::Resize { partitions }
}

fn is_settled(ring: &Ring) -> bool {
    ring.moves.is_empty() && ring.next.is_empty() && ring.shrinks_to.is_none()
}

#[test]
fn ring_grows_and_shrinks_under_faults() {
    for (seed, faults) in [(1, Faults::default()), (2, STORM), (3, STORM), (4, STORM)] {
        let mut network = Network::of_cluster(&NODES, seed, Fault::None);
        let born = network.ring("a").partitions.get();
        for partitions in [4 * born, born, 2 * born] {
            network.faults = faults;
            network.run(2_000);
            network.heal();
            let at = NODES[network.random(3)];
            assert_eq!(network.answer(at, resize(partitions)).err(), None);
            network.faults = faults;
            network.ask(at, COMMIT);
            network.run(3_000);
            network.heal();
            let is_done = |network: &Network| {
                let mut rings = NODES.iter().map(|node| network.ring(node));
                rings.all(|ring| is_settled(ring) && ring.partitions.get() == partitions)
            };
            if !network.run_until(20_000, is_done) {
                // The commit was lost to a fault.
                network.ask("b", COMMIT);
                assert!(
                    network.run_until(60_000, is_done),
                    "{:?}",
                    network.ring("a")
                );
            }
        }
        assert_eq!(network.violations, Vec::<String>::new());
    }
}

#[test]
fn resize_is_rejected_while_a_member_is_too_old() {
    let mut network = Network::of_cluster(&NODES, 1, Fault::None);
    network.old.insert(name("b"));
    network.run(2_000);
    let (before, born) = (
        network.ring("a").digest(),
        network.ring("a").partitions.get(),
    );
    for node in ["a", "c"] {
        let refused = network.answer(node, resize(2 * born));
        assert_eq!(refused, Err(AdminError::TooOld { node: name("b") }));
    }
    assert_eq!(network.ring("a").digest(), before);
    network.old.clear();
    network.run(2_000);
    assert!(network.answer("c", resize(2 * born)).is_ok());
    assert_eq!(network.ring("c").version(), WITH_RESIZE);
    assert!(network.answer("c", AdminRequest::Clear).is_ok());
    assert!(
        network.ring("c").version() < WITH_RESIZE,
        "clearing restores the version"
    );
}

#[test]
fn strict_quorums_need_all_members_upgraded_even_in_a_resized_ring() {
    let mut network = Network::of_cluster(&NODES, 1, Fault::None);
    network.run(2_000);
    let partitions = network.ring("a").partitions.get();
    assert!(network.answer("a", resize(2 * partitions)).is_ok());
    let strict = || {
        AdminRequest::Keyspace(KeyspaceChange::Set {
            name: "default".to_owned(),
            settings: Settings::of(&[("quorum", "strict")]),
        })
    };
    network.old.insert(name("b"));
    network.run(2_000);
    for node in ["a", "c"] {
        let rejected = network.answer(node, strict());
        assert_eq!(rejected, Err(AdminError::TooOld { node: name("b") }));
    }
    network.old.clear();
    network.run(2_000);
    assert!(network.answer("c", strict()).is_ok());
    assert_eq!(network.ring("c").version(), WITH_STRICT_QUORUMS);
}
