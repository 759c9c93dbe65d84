//! Tests join requests from a node that has the same name as a member.

use crate::members::network::{DETECTION_MS, Network, name};
use rkv_ring::cluster::{AdminRequest, Fault};
use rkv_ring::{AdminError, Ring};

const COMMIT: AdminRequest = AdminRequest::Commit {
    plan: None,
    wall_ms: 0,
};

#[test]
fn staged_rejoin_is_dropped_when_original_member_returns() {
    let mut network = Network::of_cluster(&["a", "b", "c"], 1, Fault::None);
    network.run(1_000);
    let b = name("b");
    let (identity, disk) = {
        let first = &network.nodes[&b];
        (first.identity.clone(), first.disk.clone())
    };
    network.wipe("b");
    network.run(2 * DETECTION_MS);
    let peer = "a:7379".to_owned();
    assert!(network.answer("b", AdminRequest::Join { peer }).is_ok());
    assert_eq!(network.ring("a").staged.len(), 1, "a rejoin needs a commit");

    let second = network.nodes.get_mut(&b).unwrap();
    (second.identity, second.disk) = (identity.clone(), disk);
    network.start(&b);
    let is_settled = |ring: &Ring| ring.staged.is_empty();
    let withdrawn = network.run_until(5_000, |network| is_settled(network.ring("a")));
    assert!(withdrawn, "{:?}", network.ring("a").staged);
    assert_eq!(network.answer("a", COMMIT), Err(AdminError::NothingPlanned));
    let listed = &network.ring("c").members[&b];
    assert_eq!(listed.incarnation, identity.incarnation);
    assert_eq!(network.violations, Vec::<String>::new());
}
