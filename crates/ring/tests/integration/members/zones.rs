//! Tests placement by zones: claim, handoffs, fallbacks and warnings.

use std::collections::BTreeSet;

use proptest::prelude::*;
use rkv_ring::claim::claim_with;
use rkv_ring::claim::placement::zone_warnings;
use rkv_ring::{
    Claimable, ClusterId, Member, NodeName, PartitionCount, Placement, ReplicaSet, Ring, Status,
    Walk, claim, moves, plan, preflist,
};

/// Returns the zone of a node, which is the first letter of its name.
fn zone(node: &NodeName) -> &str {
    &node.as_str()[..1]
}

fn member(node: &NodeName, status: Status) -> Member {
    Member {
        zone: Some(zone(node).to_owned()),
        ..Member::for_test(1, status)
    }
}

fn stage_joins(ring: Ring, nodes: &str) -> Ring {
    nodes
        .split(' ')
        .map(NodeName::from)
        .fold(ring, |ring, node| {
            let member = member(&node, Status::Joining);
            plan::stage_join(&ring, node, member, false).unwrap()
        })
}

/// Commits and completes all handoffs. Calls `check` on each replica set on the way.
fn complete(staged: &Ring, check: impl Fn(&ReplicaSet)) -> Ring {
    let mut ring = plan::commit(staged, None, 0).unwrap();
    while let Some(&partition) = ring.moves.keys().next() {
        check(ring.row(partition));
        moves::complete(&mut ring, partition);
    }
    ring.rows.iter().for_each(check);
    Ring::decode(&ring.encode()).unwrap()
}

/// Returns a settled cluster of a1 and `others`.
fn cluster(placement: Placement, others: &str) -> Ring {
    let (q, first) = (PartitionCount::new(64).unwrap(), NodeName::from("a1"));
    let founder = member(&first, Status::Valid);
    let ring = Ring::found(ClusterId(1), "rkv", q, 3, first, founder);
    complete(&stage_joins(Ring { placement, ..ring }, others), |_| ())
}

fn assert_spread(row: &ReplicaSet) {
    assert_eq!(
        row.iter().map(zone).collect::<BTreeSet<_>>().len(),
        3,
        "{row:?}"
    );
}

#[test]
fn balanced_ring_names_its_critical_zones_until_an_operator_changes_the_rule() {
    let balanced = cluster(Placement::Balanced, "a2 b1 b2 c1");
    assert_eq!((balanced.version(), balanced.copies(&"c1".into())), (1, 39));
    let warnings = zone_warnings(&balanced);
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[0].contains("zone a") && warnings[1].contains("placement zones"));

    let staged = plan::stage_placement(&balanced, Placement::Zones);
    assert_eq!(plan::clear(&staged), balanced);
    let plan = plan::plan(&staged).unwrap();
    assert_eq!((plan.transfers.len(), plan.warnings.len()), (25, 1));
    assert!(plan.warnings[0].starts_with("c1 will hold 64 replicas, 1.7 times"));
    let spread = complete(&staged, |_| ());
    spread.rows.iter().for_each(assert_spread);
    assert!(zone_warnings(&spread).is_empty());
}

#[test]
fn warnings_cover_the_majority_of_the_members_but_not_a_single_zone() {
    let warnings = |others| zone_warnings(&cluster(Placement::Zones, others));
    assert!(warnings("a2 a3").is_empty());
    assert!(warnings("a2 b1 b2")[1].ends_with("add a third zone"));
    assert!(warnings("a2 a3 b1 c1")[0].contains("zone a would leave the cluster's members"));
}

#[test]
fn replica_sets_stay_spread_between_handoffs() {
    let ring = cluster(Placement::Zones, "a2 b1 b2 c1");
    for joiners in ["a3 b3 c2", "a3 b3 c2 d1 e1"] {
        let staged = stage_joins(ring.clone(), joiners);
        let fewer = PartitionCount::new(16).unwrap();
        for staged in [
            plan::stage_leave(&staged, &"b1".into()),
            plan::stage_remove(&staged, &"b1".into()),
            plan::stage_resize(&staged, fewer),
        ] {
            complete(&staged.unwrap(), assert_spread);
        }
    }
}

#[test]
fn fallbacks_come_from_the_zones_of_absent_owners_unless_the_ring_is_balanced() {
    for placement in [Placement::Zones, Placement::Balanced] {
        let ring = cluster(placement, "a2 b1 b2 c1 c2");
        let walk = Walk::of(&ring);
        for partition in ring.partitions.partitions() {
            let row = ring.row(partition);
            let list = preflist(&ring, &walk, partition, |node| !row[1..].contains(node));
            let expected: Vec<&NodeName> = match placement {
                Placement::Zones => vec![&row[1], &row[2], &row[0]],
                Placement::Balanced => walk
                    .from(partition)
                    .filter(|it| !row.contains(it))
                    .collect(),
            };
            assert!(
                list.fallbacks
                    .iter()
                    .map(zone)
                    .eq(expected.into_iter().map(zone))
            );
        }
    }
}

fn nodes() -> impl Strategy<Value = Vec<Claimable>> {
    let node = |(at, (zone, weight)): (usize, (u8, u8))| Claimable {
        name: format!("{at}").into(),
        zone: (zone > 0).then(|| zone.to_string()),
        weight: f64::from(weight * weight) / 3.0,
        fixed: false,
    };
    prop::collection::vec((0..5u8, 1..6u8), 1..10)
        .prop_map(move |nodes| nodes.into_iter().enumerate().map(node).collect())
}

proptest! {
    #[test]
    fn zones_differ_by_one_replica_at_most_unless_one_is_full(
        before in nodes(), nodes in nodes(), n in 1..6u8,
    ) {
        let q = PartitionCount::new(16).unwrap();
        let rows = claim_with(Placement::Zones, q, n, &nodes, &claim(q, n, &before, &[]));
        for row in &rows {
            let (owners, others): (Vec<_>, Vec<_>) =
                nodes.iter().partition(|it| row.contains(&it.name));
            let in_zone = |of: &&Claimable| owners.iter().filter(|it| it.zone == of.zone).count();
            let most = owners.iter().map(in_zone).max().unwrap();
            prop_assert_eq!(owners.len(), nodes.len().min(n.into()));
            prop_assert!(others.iter().all(|it| in_zone(it) + 1 >= most), "{row:?}");
        }
        prop_assert_eq!(&claim_with(Placement::Zones, q, n, &nodes, &rows), &rows);
    }

    #[test]
    fn members_that_are_down_keep_their_replicas_and_cost_no_partition_one(
        before in nodes(), mut nodes in nodes(), down in 1..5usize,
    ) {
        let q = PartitionCount::new(16).unwrap();
        let current = claim(q, 3, &before, &[]);
        nodes.iter_mut().skip(3).take(down).for_each(|it| it.fixed = true);
        let rows = claim_with(Placement::Zones, q, 3, &nodes, &current);
        for (row, old) in rows.iter().zip(&current) {
            prop_assert_eq!(BTreeSet::from_iter(row).len(), nodes.len().min(3));
            for node in nodes.iter().filter(|it| it.fixed) {
                prop_assert_eq!(row.contains(&node.name), old.contains(&node.name));
            }
        }
    }

    #[test]
    fn both_rules_agree_without_zones(before in nodes(), mut nodes in nodes(), n in 1..6u8) {
        let q = PartitionCount::new(16).unwrap();
        let current = claim(q, n, &before, &[]);
        nodes.iter_mut().for_each(|it| it.zone = None);
        let rows = claim_with(Placement::Zones, q, n, &nodes, &current);
        prop_assert_eq!(rows, claim(q, n, &nodes, &current));
    }
}
