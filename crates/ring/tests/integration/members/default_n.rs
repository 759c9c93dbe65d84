//! Scenario tests of how the claimant records the configuration key `default.n`.

use rkv_ring::change_log::{StandbyChange, StandbyRecord};
use rkv_ring::cluster::{AdminRequest, Fault};
use rkv_ring::keyspace::{Keyspace, Settings};
use rkv_ring::{ChangeLogChange, KeyspaceChange, WITH_TIMESTAMP_ORDER};

use crate::members::network::{Network, name};

/// Returns a cluster of ring version 15 in which `c` supports no later one.
fn mixed_cluster() -> Network {
    let mut network = Network::of_cluster(&["a", "b", "c"], 1, Fault::None);
    (network.old, network.old_version) = ([name("c")].into(), WITH_TIMESTAMP_ORDER);
    network.run(2_000);
    network.answer("a", AdminRequest::Upgrade).unwrap();
    network
}

fn configure(network: &mut Network, default_n: Option<u8>) {
    for node in network.nodes.values_mut() {
        node.machine.as_mut().unwrap().set_default_n(default_n);
    }
    network.run(10_000);
}

fn upgrade_last_node(network: &mut Network) {
    network.old.clear();
    network.run(10_000);
}

fn keyspace(network: &Network, name: &str) -> Keyspace {
    network.ring("b").keyspaces.named(name).unwrap().1.clone()
}

fn change(network: &mut Network, change: KeyspaceChange) {
    network.answer("b", AdminRequest::Keyspace(change)).unwrap();
}

fn set_n(value: &str) -> KeyspaceChange {
    let (name, settings) = ("default".to_owned(), Settings::of(&[("n", value)]));
    KeyspaceChange::Set { name, settings }
}

fn complete_change_of_n(network: &mut Network) {
    while let Some(stage) = keyspace(network, "default").replica_change {
        let name = "default".to_owned();
        change(
            network,
            KeyspaceChange::EndStage {
                name,
                change: stage,
            },
        );
    }
}

#[test]
fn low_value_is_recorded_in_the_old_format_and_outlives_the_setting() {
    let mut network = mixed_cluster();
    configure(&mut network, Some(1));
    let default = keyspace(&network, "default");
    assert_eq!(default.properties.n, Some(1));
    assert_eq!(
        default.active_properties().n,
        None,
        "the value is new, so the keys are copied"
    );

    upgrade_last_node(&mut network);
    configure(&mut network, None);
    assert!(!network.ring("b").ignores_default_n(), "reads still use it");
    complete_change_of_n(&mut network);
    network.run(10_000);
    assert!(network.ring("b").ignores_default_n());
    assert_eq!(keyspace(&network, "default").properties.n, Some(1));
    assert_eq!(network.ring("b").version(), WITH_TIMESTAMP_ORDER);
}

#[test]
fn ring_ignores_the_key_once_every_member_can() {
    let mut network = mixed_cluster();
    network.run(10_000);
    assert!(!network.ring("b").ignores_default_n());
    upgrade_last_node(&mut network);
    configure(&mut network, Some(1));
    let ring = network.ring("b");
    assert_eq!(ring.fallback_n(Some(1)), None);
    assert!(ring.keyspaces.is_default() && !ring.keeps_order());
}

#[test]
fn key_applies_to_a_new_keyspace_and_to_a_reset() {
    let mut network = mixed_cluster();
    upgrade_last_node(&mut network);
    configure(&mut network, Some(2));
    let (name, settings) = ("orders".to_owned(), Settings::of(&[("r", "3")]));
    change(&mut network, KeyspaceChange::Create { name, settings });
    let orders = keyspace(&network, "orders");
    assert_eq!(
        (orders.properties.n, orders.properties.r),
        (Some(2), Some(2))
    );
    assert_eq!(orders.replica_change, None);

    change(&mut network, set_n("default"));
    let default = keyspace(&network, "default");
    assert!(default.properties.n == Some(2) && default.is_copying());
}

#[test]
fn standby_copies_its_keys_before_it_uses_the_n_of_its_primary() {
    let mut network = mixed_cluster();
    upgrade_last_node(&mut network);
    let standby = StandbyChange {
        record: StandbyRecord {
            version: 1,
            read_only: true,
            state: Vec::new(),
        },
        keyspaces: vec![set_n("1")],
        ..StandbyChange::default()
    };
    let request = ChangeLogChange::Standby(Box::new(standby));
    network
        .answer("b", AdminRequest::ChangeLog(request))
        .unwrap();
    assert!(keyspace(&network, "default").is_copying());
}
