//! A node that starts alone listens for a cluster that lists it.

use rkv_ring::ClusterId;
use rkv_ring::cluster::{Cluster, ConflictScope, Event, Fault, Stored};

use crate::members::network::{DETECTION_MS, Network, identity, name};

const LISTEN_MS: u64 = 1_200;

/// Returns a cluster of `a`, `b` and `c`, of which `c` has crashed.
fn without_c(seed: u64) -> Network {
    let mut network = Network::of_cluster(&["a", "b", "c"], seed, Fault::None);
    network.config.conflict_scope = ConflictScope::SameAddress;
    network.crash(&name("c"));
    network.run(2 * DETECTION_MS);
    network
}

fn listen(network: &mut Network, node: &str) {
    let machine = &mut network.nodes.get_mut(&name(node)).unwrap().machine;
    let machine = machine.as_mut().unwrap();
    machine.listen_until(network.now + LISTEN_MS);
}

fn machine<'a>(network: &'a Network, node: &str) -> &'a Cluster {
    network.nodes[&name(node)].machine.as_ref().unwrap()
}

/// Runs until `node` stops listening, and returns whether it must then reject requests.
fn has_conflict_after_listening(network: &mut Network, node: &str) -> bool {
    assert!(network.run_until(60_000, |it| !machine(it, node).is_listening()));
    let conflict = machine(network, node).conflict();
    conflict.is_some_and(|conflict| conflict.rejects_requests)
}

#[test]
fn wiped_member_listens_until_it_finds_the_conflict() {
    for seed in 0..16 {
        let mut network = without_c(seed);
        network.faults.loss = 0.5;
        network.wipe("c");
        listen(&mut network, "c");
        assert!(has_conflict_after_listening(&mut network, "c"), "{seed}");
    }
}

#[test]
fn new_node_has_a_conflict_only_at_the_address_of_a_member() {
    for (address, has_conflict) in [("c:7379", true), ("d:7379", false)] {
        let mut network = without_c(1);
        let mut new = identity("d");
        new.addresses.peer = address.to_owned();
        let partitions = network.ring("a").partitions;
        let disk = Stored::found(&new, ClusterId(99), "test", partitions, 3);
        network.add(new, disk);
        listen(&mut network, "d");
        let found = has_conflict_after_listening(&mut network, "d");
        assert_eq!(found, has_conflict, "{address}");
    }
}

#[test]
fn only_an_operator_ends_the_wait_for_a_ring_that_does_not_arrive() {
    let mut network = without_c(1);
    network.dropped_messages.push("PullRing");
    network.wipe("c");
    listen(&mut network, "c");
    network.run(10 * LISTEN_MS);
    assert!(machine(&network, "c").is_listening());
    network.deliver(&name("c"), Event::DismissConflict);
    assert!(!machine(&network, "c").is_listening());
}

#[test]
fn single_node_listens_for_the_whole_period_and_a_member_not_at_all() {
    let mut network = Network::of_singles(&["a"]);
    listen(&mut network, "a");
    network.run(LISTEN_MS - 1);
    assert!(machine(&network, "a").is_listening());
    assert!(!has_conflict_after_listening(&mut network, "a"));

    let mut network = without_c(1);
    listen(&mut network, "a");
    assert!(!machine(&network, "a").is_listening());
}
