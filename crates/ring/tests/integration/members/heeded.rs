//! A claimant that answers pings and does nothing else is replaced, and no other is.

use crate::members::network::{DETECTION_MS, Network, name};
use rkv_ring::cluster::{AdminRequest, Fault};

/// More than the patience with a claimant and the longest wait of the first heir.
const REPLACED_WITHIN_MS: u64 = 7 * DETECTION_MS;

fn weight(weight: f64) -> AdminRequest {
    let node = name("c");
    AdminRequest::Weight { node, weight }
}

fn is_claimant(network: &Network, claimant: &str) -> bool {
    ["b", "c"].map(|node| network.ring(node).claimant.as_str() == claimant) == [true, true]
}

/// Lost without it: one disk that refuses rings keeps the whole cluster from every change, and nobody takes over, for the node
/// seems to be well.
#[test]
fn a_claimant_that_heeds_nothing_is_replaced() {
    let mut network = Network::of_cluster(&["a", "b", "c"], 1, Fault::None);
    assert!(network.answer("b", weight(2.0)).is_ok());
    assert!(is_claimant(&network, "a"));
    network.still.insert(name("a"));
    let asked = network.ask("c", weight(3.0));
    // Who has waited for it replaces it.
    let replaced = network.run_until(REPLACED_WITHIN_MS, |network| is_claimant(network, "c"));
    assert!(replaced, "{:?}", network.ring("b"));
    assert!(
        network.answers[&asked].is_err(),
        "its operator was told in time"
    );
    for (node, to) in [("b", 4.0), ("c", 5.0)] {
        assert!(network.answer(node, weight(to)).is_ok(), "asked at {node}");
    }

    // When its disk takes rings again it follows the others.
    network.still.clear();
    network.run(DETECTION_MS);
    assert!(network.answer("a", weight(6.0)).is_ok());
    assert_eq!(network.ring("a").claimant, name("c"));
    assert_eq!(network.violations, Vec::<String>::new());
}

/// Lost without it: each member that asks much, or has waited for long, takes the office from a claimant that does its work.
#[test]
fn a_claimant_that_answers_keeps_its_office() {
    let mut network = Network::of_cluster(&["a", "b", "c"], 1, Fault::None);
    for round in 0..20 {
        let request = match round % 2 {
            0 => AdminRequest::Plan,
            // Refused: an answer without an epoch.
            _ => AdminRequest::Down { node: name("c") },
        };
        let _ = network.answer("b", request);
        network.run(DETECTION_MS);
        assert!(is_claimant(&network, "a"), "round {round}");
    }
    assert_eq!(network.ring("b").epoch, network.ring("a").epoch);
    assert_eq!(network.violations, Vec::<String>::new());
}
