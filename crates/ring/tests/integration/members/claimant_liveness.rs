//! Tests that a claimant is replaced if it is reachable but unresponsive, and only then.

use crate::members::network::{DETECTION_MS, Network, name};
use rkv_ring::cluster::{AdminRequest, Fault};

/// An upper bound on the claimant timeout plus the first successor's takeover delay.
const REPLACED_WITHIN_MS: u64 = 7 * DETECTION_MS;

fn weight(weight: f64) -> AdminRequest {
    let node = name("c");
    AdminRequest::Weight { node, weight }
}

fn is_claimant(network: &Network, claimant: &str) -> bool {
    ["b", "c"].map(|node| network.ring(node).claimant.as_str() == claimant) == [true, true]
}

#[test]
fn unresponsive_claimant_is_replaced() {
    let mut network = Network::of_cluster(&["a", "b", "c"], 1, Fault::None);
    assert!(network.answer("b", weight(2.0)).is_ok());
    assert!(is_claimant(&network, "a"));
    network.stalled.insert(name("a"));
    let asked = network.ask("c", weight(3.0));
    // The member that was waiting for the claimant takes over.
    let replaced = network.run_until(REPLACED_WITHIN_MS, |network| is_claimant(network, "c"));
    assert!(replaced, "{:?}", network.ring("b"));
    assert!(network.answers[&asked].is_err(), "the request timed out");
    for (node, to) in [("b", 4.0), ("c", 5.0)] {
        assert!(network.answer(node, weight(to)).is_ok(), "asked at {node}");
    }

    // Once its disk works again, it catches up with the others.
    network.stalled.clear();
    network.run(DETECTION_MS);
    assert!(network.answer("a", weight(6.0)).is_ok());
    assert_eq!(network.ring("a").claimant, name("c"));
    assert_eq!(network.violations, Vec::<String>::new());
}

#[test]
fn responsive_claimant_is_not_replaced() {
    let mut network = Network::of_cluster(&["a", "b", "c"], 1, Fault::None);
    for round in 0..20 {
        let request = match round % 2 {
            0 => AdminRequest::Plan,
            // This is rejected, which yields a reply without an epoch.
            _ => AdminRequest::Down { node: name("c") },
        };
        let _ = network.answer("b", request);
        network.run(DETECTION_MS);
        assert!(is_claimant(&network, "a"), "round {round}");
    }
    assert_eq!(network.ring("b").epoch, network.ring("a").epoch);
    assert_eq!(network.violations, Vec::<String>::new());
}
