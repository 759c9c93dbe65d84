//! Tests that the ring tracks members that restart with different addresses.

use crate::members::network::{Network, STORM, name};
use rkv_ring::cluster::{Event, Fault};
use rkv_ring::{Addresses, boot};

fn elsewhere(node: &str, round: u32) -> Addresses {
    Addresses {
        peer: format!("{node}:{}", 17_000 + round),
        redis: format!("{node}:{}", 16_000 + round),
        http: format!("{node}:{}", 18_000 + round),
    }
}

fn restart_elsewhere(network: &mut Network, node: &str, round: u32) {
    network.crash(&name(node));
    let state = network.nodes.get_mut(&name(node)).unwrap();
    state.identity.addresses = elsewhere(node, round);
    network.start(&name(node));
}

fn lists(network: &Network, node: &str, addresses: &Addresses) -> bool {
    let up = network.nodes.values().filter(|node| node.machine.is_some());
    let mut rings = up.filter_map(|node| node.machine.as_ref().map(|machine| machine.ring()));
    rings.all(|ring| ring.members[&name(node)].addresses == *addresses)
}

#[test]
fn restarted_member_is_listed_with_its_new_addresses() {
    let mut network = Network::of_cluster(&["a", "b", "c"], 1, Fault::None);
    network.run(1_000);
    for node in ["b", "a", "c"] {
        restart_elsewhere(&mut network, node, 1);
        let there = elsewhere(node, 1);
        let done = network.run_until(5_000, |network| lists(network, node, &there));
        assert!(done, "{node} is not listed at {there:?}");
    }
    let epoch = network.ring("a").epoch;
    network.run(10_000);
    assert_eq!(network.ring("a").epoch, epoch, "nothing else has changed");
    assert!(network.violations.is_empty(), "{:?}", network.violations);
}

#[test]
fn single_node_updates_its_own_addresses() {
    let mut network = Network::of_singles(&["a"]);
    restart_elsewhere(&mut network, "a", 1);
    let there = elsewhere("a", 1);
    assert!(network.run_until(2_000, |network| lists(network, "a", &there)));
}

#[test]
fn addresses_from_old_boots_and_other_incarnations_are_ignored() {
    let mut network = Network::of_cluster(&["a", "b", "c"], 1, Fault::None);
    network.run(1_000);
    restart_elsewhere(&mut network, "b", 1);
    let there = elsewhere("b", 1);
    assert!(network.run_until(5_000, |network| lists(network, "b", &there)));
    let identity = network.nodes[&name("b")].identity.clone();
    let mut other_incarnation = identity.incarnation;
    other_incarnation.0 += 1;
    let earlier = boot::next(0, 0);
    assert!(boot::is_outdated(earlier, identity.boot));
    for start in [
        (identity.incarnation, earlier),
        (other_incarnation, identity.boot),
    ] {
        for node in ["a", "c"] {
            let told = Event::Addresses {
                node: name("b"),
                start,
                addresses: elsewhere("b", 9),
            };
            network.deliver(&name(node), told);
        }
        network.run(3_000);
        assert!(lists(&network, "b", &there), "{start:?} was believed");
    }
}

#[test]
fn addresses_converge_under_faults() {
    for seed in 0..20 {
        let mut network = Network::of_cluster(&["a", "b", "c", "d", "e"], seed, Fault::None);
        network.faults = STORM;
        for round in 1..=10 {
            let node = ["a", "b", "c", "d", "e"][network.random(5)];
            restart_elsewhere(&mut network, node, round);
            network.run(1_000);
        }
        network.heal();
        let done = network.run_until(60_000, |network| {
            let all = network.nodes.values();
            let mut identities = all.map(|node| &node.identity);
            identities.all(|it| lists(network, it.name.as_str(), &it.addresses))
        });
        assert!(done, "seed {seed}");
        assert!(network.violations.is_empty(), "{:?}", network.violations);
    }
}
