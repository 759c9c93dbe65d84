//! Scenario tests of the switch to data format 2.

use crate::members::network::{Network, name};
use rkv_ring::cluster::{AdminRequest, Fault};
use rkv_ring::ring::WITH_SAFE_DEFAULTS;
use rkv_ring::{
    AdminError, DatabaseMapping, Placement, WITH_CHANGE_LOG, WITH_FORMAT_2, WITH_LASTING_TTLS,
    WITH_QUORUM_LOG, WITH_SERVICE_CONTROL, WITH_TIMESTAMP_ORDER, WITH_ZONE_PLACEMENT,
};

const NODES: [&str; 3] = ["a", "b", "c"];

fn started() -> Network {
    let mut network = Network::of_cluster(&NODES, 1, Fault::None);
    network.run(2_000);
    network
}

#[test]
fn upgrade_needs_support_from_all_members_and_is_idempotent() {
    let mut network = started();
    network.old.insert(name("b"));
    network.run(2_000);
    for node in ["a", "c"] {
        let rejected = network.answer(node, AdminRequest::Upgrade);
        assert_eq!(rejected, Err(AdminError::TooOld { node: name("b") }));
    }
    assert_eq!(network.ring("a").version(), 1);
    network.old.clear();
    network.run(2_000);
    let upgraded = network.answer("c", AdminRequest::Upgrade);
    network.run(2_000);
    for node in NODES {
        assert_eq!(network.ring(node).version(), WITH_TIMESTAMP_ORDER);
        assert_eq!(network.ring(node).placement, Placement::Balanced);
    }
    assert_eq!(network.answer("b", AdminRequest::Upgrade), upgraded);
}

#[test]
fn upgrade_is_rejected_while_a_member_is_down() {
    let mut network = started();
    network.crash(&name("c"));
    network.run(5_000);
    let rejected = network.answer("a", AdminRequest::Upgrade);
    assert_eq!(rejected, Err(AdminError::NotReachable { node: name("c") }));
    assert!(!network.ring("a").format_2);
}

#[test]
fn zone_placement_and_lasting_ttls_wait_for_all_members_and_an_operator() {
    for (request, version) in [
        (
            AdminRequest::Placement(Placement::Zones),
            WITH_ZONE_PLACEMENT,
        ),
        (AdminRequest::Upgrade, WITH_TIMESTAMP_ORDER),
    ] {
        let mut network = started();
        (network.old, network.old_version) = ([name("b")].into(), WITH_CHANGE_LOG);
        network.run(2_000);
        network.answer("a", AdminRequest::Upgrade).unwrap();
        let rejected = network.answer("a", request.clone());
        assert_eq!(rejected, Err(AdminError::TooOld { node: name("b") }));
        network.old.clear();
        network.run(2_000);
        assert_eq!(network.ring("c").version(), WITH_FORMAT_2);
        network.answer("c", request).unwrap();
        assert_eq!(network.ring("c").version(), version);
    }
}

#[test]
fn timestamp_order_waits_for_all_members_and_an_operator() {
    let mut network = started();
    (network.old, network.old_version) = ([name("b")].into(), WITH_QUORUM_LOG);
    network.run(2_000);
    network.answer("a", AdminRequest::Upgrade).unwrap();
    assert_eq!(network.ring("a").version(), WITH_LASTING_TTLS);
    let rejected = network.answer("a", AdminRequest::Upgrade);
    assert_eq!(rejected, Err(AdminError::TooOld { node: name("b") }));
    network.old.clear();
    network.run(2_000);
    assert!(!network.ring("c").writes_in_timestamp_order());
    network.answer("c", AdminRequest::Upgrade).unwrap();
    assert!(network.ring("c").writes_in_timestamp_order());
}

#[test]
fn paused_service_needs_the_support_of_all_members_until_it_is_resumed() {
    let request = |is_paused| AdminRequest::PauseService {
        name: "bank".to_owned(),
        is_paused,
    };
    let mut network = started();
    (network.old, network.old_version) = ([name("b")].into(), WITH_TIMESTAMP_ORDER);
    network.run(2_000);
    let rejected = network.answer("c", request(true));
    assert_eq!(rejected, Err(AdminError::TooOld { node: name("b") }));
    network.old.clear();
    network.run(2_000);
    network.crash(&name("b"));
    network.run(5_000);
    network.answer("c", request(true)).unwrap();
    assert_eq!(network.ring("c").version(), WITH_SERVICE_CONTROL);
    network.answer("c", request(false)).unwrap();
    assert_eq!(network.ring("c").version(), 1);
}

#[test]
fn databases_change_only_in_format_2_and_with_all_members() {
    let request = || AdminRequest::Databases(DatabaseMapping::RaftFirst);
    let mut network = started();
    assert_eq!(
        network.answer("c", request()),
        Err(AdminError::NeedsFormat2)
    );
    network.answer("c", AdminRequest::Upgrade).unwrap();
    (network.old, network.old_version) = ([name("b")].into(), WITH_SERVICE_CONTROL);
    network.run(2_000);
    let rejected = network.answer("c", request());
    assert_eq!(rejected, Err(AdminError::TooOld { node: name("b") }));
    network.old.clear();
    network.run(2_000);
    network.answer("c", request()).unwrap();
    assert_eq!(network.ring("c").version(), WITH_SAFE_DEFAULTS);

    network.crash(&name("b"));
    network.run(5_000);
    let rejected = network.answer("c", AdminRequest::Databases(DatabaseMapping::QuorumFirst));
    assert_eq!(rejected, Err(AdminError::NotReachable { node: name("b") }));
}
