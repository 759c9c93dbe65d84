//! Scenario tests of the ring's record of the change log.

use rkv_ring::change_log::{MAX_CONSUMERS, StandbyChange, StandbyRecord};
use rkv_ring::cluster::{AdminRequest, Fault};
use rkv_ring::keyspace::Settings;
use rkv_ring::quorum_log::{Link, Pairing, QuorumChange};
use rkv_ring::{
    AdminError, ChangeLog, ChangeLogChange, KeyspaceChange, WITH_CHANGE_LOG, WITH_QUORUM_LOG,
};

use crate::members::network::{Network, name};

fn started() -> Network {
    let mut network = Network::of_cluster(&["a", "b", "c"], 1, Fault::None);
    network.run(2_000);
    network
}

fn create(rule: &str) -> KeyspaceChange {
    KeyspaceChange::Create {
        name: "orders".to_owned(),
        settings: Settings::of(&[("rule", rule), ("change_retention_s", "600")]),
    }
}

fn drop_orders() -> AdminRequest {
    let name = "orders".to_owned();
    AdminRequest::Keyspace(KeyspaceChange::Drop { name })
}

#[test]
fn change_log_needs_format_2_and_support_from_all_members() {
    for request in [
        AdminRequest::Keyspace(create("strong")),
        AdminRequest::ChangeLog(ChangeLogChange::Enable),
    ] {
        let mut network = started();
        network.old.insert(name("b"));
        network.run(2_000);
        let rejected = network.answer("a", request.clone());
        assert_eq!(rejected, Err(AdminError::TooOld { node: name("b") }));
        network.old.clear();
        network.run(2_000);
        let rejected = network.answer("a", request.clone());
        assert_eq!(rejected, Err(AdminError::NeedsFormat2));
        network.answer("a", AdminRequest::Upgrade).unwrap();
        network.answer("c", request).unwrap();
        assert!(network.ring("c").change_log.has_branches);
        assert!(network.ring("c").change_log.enabled);
        assert!(!network.ring("c").is_read_only());
    }
}

#[test]
fn change_log_of_version_11_gets_branches_only_from_an_upgrade() {
    let mut network = started();
    (network.old, network.old_version) = ([name("b")].into(), WITH_CHANGE_LOG);
    network.run(2_000);
    network.answer("a", AdminRequest::Upgrade).unwrap();
    network
        .answer("a", AdminRequest::ChangeLog(ChangeLogChange::Enable))
        .unwrap();
    let rejected = network.answer("a", AdminRequest::Upgrade);
    assert_eq!(rejected, Err(AdminError::TooOld { node: name("b") }));
    network.old.clear();
    network.run(2_000);
    network
        .answer("c", AdminRequest::Keyspace(create("strong")))
        .unwrap();
    assert_eq!(network.ring("c").version(), WITH_CHANGE_LOG);
    network.answer("c", AdminRequest::Upgrade).unwrap();
    assert!(network.ring("c").change_log.has_branches);
}

#[test]
fn only_the_standby_protocol_redefines_keyspaces_of_a_read_only_cluster() {
    let mut network = started();
    network.answer("a", AdminRequest::Upgrade).unwrap();
    let request = AdminRequest::ChangeLog(ChangeLogChange::Standby(Box::new(StandbyChange {
        record: StandbyRecord {
            version: 1,
            read_only: true,
            state: vec![7],
        },
        keyspaces: vec![create("strong")],
        ..StandbyChange::default()
    })));
    network.answer("b", request.clone()).unwrap();
    assert_eq!(network.answer("c", request), Err(AdminError::RoleChanged));
    assert_eq!(
        network.answer("c", drop_orders()),
        Err(AdminError::ReadOnly)
    );
}

#[test]
fn standby_stages_no_keyspace_beside_a_member_of_version_11() {
    let mut network = started();
    (network.old, network.old_version) = ([name("b")].into(), WITH_CHANGE_LOG);
    network.run(2_000);
    // The claimant would reject the record's version first.
    let change = ChangeLogChange::Standby(Box::new(StandbyChange {
        keyspaces: vec![KeyspaceChange::Stage {
            name: "orders".to_owned(),
            settings: Settings::default(),
        }],
        ..StandbyChange::default()
    }));
    let rejected = network.answer("a", AdminRequest::ChangeLog(change));
    assert_eq!(rejected, Err(AdminError::TooOld { node: name("b") }));
}

#[test]
fn only_an_empty_node_joins_a_paired_cluster() {
    use rkv_ring::{cluster::Event, quorum_log};

    let mut network = started();
    network.answer("a", AdminRequest::Upgrade).unwrap();
    let pair = quorum_log::QuorumChange::Pair {
        expected: None,
        next: Some(quorum_log::Pairing::default()),
        standby: None,
        keyspaces: Vec::new(),
    };
    network
        .answer(
            "a",
            AdminRequest::ChangeLog(ChangeLogChange::Quorum(Box::new(pair))),
        )
        .unwrap();
    network.add_single("d", 16);
    for is_empty in [false, true] {
        network.deliver(&name("d"), Event::DataChecked { is_empty });
        let peer = "a:7379".to_owned();
        let error = network.answer("d", AdminRequest::Join { peer }).err();
        assert_eq!(
            error.map(|it| it.word()),
            (!is_empty).then_some("has_keyspace_data")
        );
        network.run(20_000);
        assert_eq!(network.ring("a").members.contains_key(&name("d")), is_empty);
    }
}

#[test]
fn consumers_are_bounded() {
    let add = |number: usize| ChangeLogChange::AddConsumer(number.to_string());
    let full = (0..MAX_CONSUMERS).fold(ChangeLog::default(), |log, number| {
        log.after(&add(number)).unwrap()
    });
    assert_eq!(full.after(&add(0)).as_ref(), Ok(&full));
    assert!(full.after(&add(MAX_CONSUMERS)).is_err());
    let fewer = full.after(&ChangeLogChange::RemoveConsumer("0".to_owned()));
    assert!(fewer.unwrap().after(&add(MAX_CONSUMERS)).is_ok());
}

fn quorum(change: QuorumChange) -> AdminRequest {
    AdminRequest::ChangeLog(ChangeLogChange::Quorum(Box::new(change)))
}

fn logged(network: &Network) -> Vec<u32> {
    network.ring("a").keyspaces.logs().map(|it| it.0).collect()
}

#[test]
fn quorum_log_needs_version_14_and_ends_with_its_last_user() {
    let consumer = || "backup".to_owned();
    for (start, stop) in [
        (AdminRequest::Keyspace(create("lww")), drop_orders()),
        (
            quorum(QuorumChange::AddConsumer(consumer())),
            AdminRequest::ChangeLog(ChangeLogChange::RemoveConsumer(consumer())),
        ),
    ] {
        let mut network = started();
        (network.old, network.old_version) = ([name("b")].into(), WITH_QUORUM_LOG - 1);
        network.run(2_000);
        network.answer("a", AdminRequest::Upgrade).unwrap();
        let raft_only = ChangeLogChange::AddConsumer(consumer());
        network
            .answer("a", AdminRequest::ChangeLog(raft_only))
            .unwrap();
        assert_eq!(
            network.answer("a", start.clone()),
            Err(AdminError::TooOld { node: name("b") })
        );
        assert!(logged(&network).is_empty());
        network.old.clear();
        network.run(2_000);
        network.answer("a", start).unwrap();
        assert_eq!(logged(&network).len(), 1);
        network.answer("a", stop).unwrap();
        assert!(logged(&network).is_empty());
        assert_eq!(network.ring("a").version(), WITH_QUORUM_LOG);
    }
}

#[test]
fn paired_standby_accepts_flushes_only_for_linked_keyspaces() {
    let mut network = started();
    network.answer("a", AdminRequest::Upgrade).unwrap();
    let pair = |expected, next, version, keyspaces| {
        let record = StandbyRecord {
            version,
            read_only: true,
            state: Vec::new(),
        };
        let standby = Some(Box::new(StandbyChange {
            record,
            ..StandbyChange::default()
        }));
        quorum(QuorumChange::Pair {
            expected,
            next,
            standby,
            keyspaces,
        })
    };
    let link = Link {
        number: 9,
        copied_at: None,
    };
    let linked = || {
        Some(Pairing {
            links: [(0, link)].into(),
            ..Pairing::default()
        })
    };
    let copied_flush = |keyspace| quorum(QuorumChange::Flush { keyspace, floor: 5 });
    let own_flush = || AdminRequest::Flush {
        keyspace: 0,
        floor: 7,
    };
    network
        .answer("a", pair(None, linked(), 1, vec![create("lww")]))
        .unwrap();
    let orders = network.ring("a").keyspaces.named("orders").unwrap().0;
    assert_eq!(logged(&network), [0, orders]);
    for (request, error) in [
        (pair(None, None, 2, Vec::new()), AdminError::RoleChanged),
        (copied_flush(orders), AdminError::RoleChanged),
        (own_flush(), AdminError::ReadOnly),
        (drop_orders(), AdminError::ReadOnly),
    ] {
        assert_eq!(network.answer("a", request), Err(error));
    }
    network.answer("a", copied_flush(0)).unwrap();
    assert_eq!(network.ring("a").keyspaces.floors().of(0), 5);

    let share = KeyspaceChange::Set {
        name: "default".to_owned(),
        settings: Settings::of(&[("sites", "both")]),
    };
    network
        .answer("a", pair(linked(), linked(), 2, vec![share]))
        .unwrap();
    network.answer("a", own_flush()).unwrap();
    network
        .answer("a", pair(linked(), None, 3, Vec::new()))
        .unwrap();
    assert!(!network.ring("a").is_shared(0));
    assert_eq!(logged(&network), [orders]);
}
