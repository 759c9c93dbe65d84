//! Tests that at most one ring is chosen per epoch, and that one is eventually chosen.

use crate::members::network::{DETECTION_MS, Network, STORM, name};
use rkv_ring::cluster::{AdminRequest, Fault};
use rkv_ring::{AdminError, Epoch, NodeName};

const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// Returns the nodes that are up and have not left.
fn members(network: &Network) -> Vec<NodeName> {
    let here = network
        .nodes
        .iter()
        .filter(|(_, s)| !s.left && s.machine.is_some());
    here.map(|(node, _)| node.clone()).collect()
}

/// Runs half a minute of heavy faults while operators request changes.
fn storm(seed: u64, fault: Fault) -> Network {
    let size = 1 + seed as usize % NAMES.len();
    let mut network = Network::of_cluster(&NAMES[..size], seed, fault);
    network.shorten_timeouts();
    network.faults = STORM;
    for _ in 0..100 {
        network.run(300);
        network.cut_at_random();
        let node = NAMES[network.random(size)];
        let other = name(NAMES[network.random(size)]);
        let request = match network.random(4) {
            0 => AdminRequest::Commit {
                plan: None,
                wall_ms: 0,
            },
            1 => AdminRequest::Clear,
            _ => AdminRequest::Leave { node: other },
        };
        network.ask(node, request);
    }
    network
}

#[test]
fn faults_never_yield_two_rings_and_progress_resumes() {
    let mut epochs = 0_usize;
    let seeds = rkv_testkit::seeds_by_tier(5, 150);
    let runs = seeds.end - seeds.start;
    for seed in seeds {
        let mut network = storm(seed, Fault::None);
        network.heal();
        network.run(12 * DETECTION_MS);
        assert_eq!(network.violations, Vec::<String>::new(), "seed {seed}");
        epochs += network.chosen.len() - 1;

        let members = members(&network);
        assert!(!members.is_empty(), "seed {seed}: no member is left");
        for node in &members {
            let answer = network.answer(node.as_str(), AdminRequest::Clear);
            let no_majority = matches!(answer, Err(AdminError::NoMajority));
            assert!(
                !no_majority,
                "seed {seed}: {node} gets nothing done: {answer:?}"
            );
        }
        network.run(2 * DETECTION_MS);
        let rings: Vec<_> = members
            .iter()
            .map(|n| network.ring(n.as_str()).digest())
            .collect();
        assert!(
            rings.iter().all(|digest| *digest == rings[0]),
            "seed {seed}: one ring for all"
        );
        assert_eq!(network.violations, Vec::<String>::new(), "seed {seed}");
    }
    assert!(
        epochs as u64 > runs,
        "too few rings were chosen: {epochs} epochs"
    );
}

#[test]
#[ignore = "system tier: slow"]
fn checker_detects_unpersisted_promises() {
    const KNOWN_SEED: u64 = 833;
    let caught = std::iter::once(KNOWN_SEED).chain(0..2_000).find(|&seed| {
        let network = storm(seed, Fault::PromiseNotPersisted);
        !network.violations.is_empty()
    });
    println!("caught by seed {}", caught.expect("no seed noticed it"));
}

#[test]
fn failed_claimant_is_replaced() {
    for seed in 0..20 {
        let mut network = Network::of_cluster(&["a", "b", "c"], seed, Fault::None);
        network.run(1_000);
        network.crash(&name("a"));
        let replaced = network.run_until(4 * DETECTION_MS, |network| {
            let ring = network.ring("c");
            ring.claimant == name("b") && ring.epoch == Epoch(2)
        });
        assert!(replaced, "seed {seed}");
        network.start(&name("a"));
        let learned = network.run_until(DETECTION_MS, |network| {
            network.ring("a").digest() == network.ring("b").digest()
        });
        assert!(learned, "seed {seed}: the old claimant learns it");
        network.run(4 * DETECTION_MS);
        assert_eq!(
            network.ring("a").epoch,
            Epoch(2),
            "seed {seed}: it does not take the role back"
        );
    }
}

#[test]
fn accepted_ring_is_completed_by_another_member() {
    let mut network = Network::of_cluster(&["a", "b", "c"], 1, Fault::None);
    network.dropped_messages.push("Chosen");
    network.crash(&name("a"));
    assert!(network.run_until(8 * DETECTION_MS, |n| n.ring("b").epoch == Epoch(2)));
    network.crash(&name("b"));
    assert_eq!(
        network.ring("c").epoch,
        Epoch(1),
        "it has accepted, and knows no more"
    );
    network.dropped_messages.clear();
    network.start(&name("a"));
    let finished = network.run_until(8 * DETECTION_MS, |n| {
        n.chosen.len() > 1 && n.ring("a").epoch >= Epoch(2) && n.ring("c").epoch >= Epoch(2)
    });
    assert!(finished);
    assert_eq!(network.violations, Vec::<String>::new());
}

#[test]
fn minority_cannot_choose_a_ring() {
    let mut network = Network::of_cluster(&["a", "b", "c"], 1, Fault::None);
    for other in ["b", "c"] {
        network.cut.insert((name("a"), name(other)));
        network.cut.insert((name(other), name("a")));
    }
    let answer = network.answer("a", AdminRequest::Leave { node: name("c") });
    assert_eq!(answer, Err(AdminError::NoMajority));
    assert_eq!(network.ring("a").epoch, Epoch(1));
    network.run(4 * DETECTION_MS);
    assert_eq!(network.ring("b").claimant, name("b"));
    network.heal();
    network.run(2 * DETECTION_MS);
    assert_eq!(network.ring("a").claimant, name("b"));
    assert_eq!(network.violations, Vec::<String>::new());
}

#[test]
fn only_the_claimant_of_two_nodes_can_proceed_alone() {
    let mut network = Network::of_cluster(&["a", "b"], 1, Fault::None);
    network.crash(&name("b"));
    network.run(2 * DETECTION_MS);
    let answer = network.answer("a", AdminRequest::Leave { node: name("b") });
    assert!(answer.is_ok(), "{answer:?}");

    let mut network = Network::of_cluster(&["a", "b"], 1, Fault::None);
    network.crash(&name("a"));
    network.run(4 * DETECTION_MS);
    assert_eq!(network.ring("b").epoch, Epoch(1), "the other one does not");
}

#[test]
fn stall_factor_lets_requests_outlast_a_stall_but_not_a_failure() {
    for (factor, has_failed) in [(1, false), (10, false), (10, true)] {
        let mut network = Network::of_cluster(&["a", "b", "c"], 1, Fault::None);
        network.add_single("d", 16);
        for node in network.nodes.values_mut() {
            node.machine.as_mut().unwrap().set_stall_factor(factor);
        }
        network.stalled = [name("b"), name("c")].into();
        if has_failed {
            network.crash(&name("b"));
        }
        let peer = "a:7379".to_owned();
        let join = network.ask("d", AdminRequest::Join { peer });
        network.run(500);
        let leave = network.ask("a", AdminRequest::Leave { node: name("c") });
        network.run(8_000);
        network.stalled.clear();
        network.run(8_000);
        let timed_out = |id| network.answers[&id] == Err(AdminError::NoMajority);
        assert_eq!(timed_out(join), factor == 1);
        assert_eq!(timed_out(leave), factor == 1 || has_failed);
    }
}

#[test]
fn claimant_on_an_older_copy_does_not_replace_a_chosen_ring() {
    let weight = |weight| AdminRequest::Weight {
        node: name("c"),
        weight,
    };
    for has_c_voted in [true, false] {
        let mut network = Network::of_cluster(&["a", "b", "c"], 1, Fault::None);
        let copy = network.nodes[&name("a")].disk.clone();
        network.dropped_messages = vec!["Accepted"];
        network.stalled.extend((!has_c_voted).then(|| name("c")));
        network.ask("a", weight(2.0));
        network.run(300);
        assert_eq!(network.chosen.len(), 2);

        network.nodes.get_mut(&name("a")).unwrap().disk = copy;
        network.start(&name("a"));
        network.dropped_messages.clear();
        // The witness replies later than the member that may know nothing.
        network.stalled = [name("b")].into();
        let request = network.ask("a", weight(3.0));
        network.run(DETECTION_MS / 4);
        network.stalled.clear();
        network.run(5_000);
        assert_eq!(network.violations, Vec::<String>::new());
        assert!(network.answers[&request].is_ok());
    }
}
