//! Tests that a keyspace with a low n finds its data in the first positions of every replica set.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use rkv_ring::cluster::{AdminRequest, Fault};
use rkv_ring::keyspace::Settings;
use rkv_ring::member::{Addresses, Incarnation};
use rkv_ring::{
    ClusterId, KeyspaceChange, Member, NodeName, PartitionCount, Placement, Ring, Slot, Status,
    moves, plan, resize,
};

use crate::members::network::{Network, name};

fn node(number: u8) -> NodeName {
    format!("n{number}").into()
}

fn single_node(partitions: u16, replicas: u8) -> Ring {
    let partitions = PartitionCount::new(partitions).unwrap();
    let member = Member::for_test(0, Status::Valid);
    Ring::found(ClusterId(1), "rkv", partitions, replicas, node(0), member)
}

fn with_keyspace(mut ring: Ring, n: u8) -> Ring {
    let create = KeyspaceChange::Create {
        name: "low".to_owned(),
        settings: Settings::of(&[("n", &n.to_string())]),
    };
    ring.keyspaces = ring.keyspaces.after(&create, ring.replicas).unwrap();
    ring
}

fn stage_join(ring: &Ring, number: u8) -> Result<Ring, plan::AdminError> {
    let (incarnation, zone) = (Incarnation(number.into()), format!("z{}", number % 3));
    let member = Member::joining(incarnation, Addresses::default(), Some(zone), 1.0);
    plan::stage_join(ring, node(number), member, false)
}

fn commit(ring: &Ring) -> Ring {
    plan::commit(ring, None, 0).unwrap()
}

fn join(ring: &Ring, numbers: impl Iterator<Item = u8>) -> Ring {
    commit(&numbers.fold(ring.clone(), |ring, it| stage_join(&ring, it).unwrap()))
}

fn settled(mut ring: Ring) -> Ring {
    while let Some(&partition) = ring.moves.keys().next() {
        moves::complete(&mut ring, partition);
    }
    ring
}

#[derive(Debug, Clone)]
enum Step {
    Join(u8),
    Leave(u8),
    Replace(u8, u8),
    Remove(u8),
    Down(u8),
    Weight(u8, u8),
    Placement(Placement),
    Resize(u16),
    Commit,
    Cancel,
    /// Completes every so many of the running handoffs.
    Complete(usize),
}

fn any_step() -> impl Strategy<Value = Step> {
    let number = || 0u8..7;
    prop_oneof![
        5 => number().prop_map(Step::Join),
        2 => number().prop_map(Step::Leave),
        2 => (number(), number()).prop_map(|(old, new)| Step::Replace(old, new)),
        1 => number().prop_map(Step::Remove),
        1 => number().prop_map(Step::Down),
        1 => (number(), 1u8..4).prop_map(|(number, weight)| Step::Weight(number, weight)),
        1 => Just(Step::Placement(Placement::Zones)),
        2 => (3u32..6).prop_map(|bits| Step::Resize(1 << bits)),
        6 => Just(Step::Commit),
        1 => Just(Step::Cancel),
        9 => (1usize..3).prop_map(Step::Complete),
    ]
}

/// Returns the ring after `step`, which changes nothing if it is rejected.
fn after(ring: &Ring, step: &Step) -> Ring {
    let next = match *step {
        Step::Join(number) => stage_join(ring, number),
        Step::Leave(number) => plan::stage_leave(ring, &node(number)),
        Step::Replace(old, new) => stage_join(ring, new)
            .and_then(|ring| plan::stage_replace(&ring, &node(old), &node(new), false)),
        Step::Remove(number) => plan::stage_remove(ring, &node(number)),
        Step::Down(number) => plan::mark_down(ring, &node(number), false),
        Step::Weight(number, weight) => plan::stage_weight(ring, &node(number), weight.into()),
        Step::Placement(placement) => Ok(plan::stage_placement(ring, placement)),
        Step::Resize(count) => plan::stage_resize(ring, PartitionCount::new(count).unwrap()),
        Step::Commit => plan::commit(ring, None, 0),
        Step::Cancel => Ok(plan::cancel(ring)),
        Step::Complete(every) => {
            let mut next = ring.clone();
            resize::join(&mut next);
            for partition in ring.moves.keys().step_by(every) {
                moves::complete(&mut next, *partition);
            }
            Ok(next)
        }
    };
    let mut next = next.unwrap_or_else(|_| ring.clone());
    next.epoch.0 += 1;
    next
}

/// Checks that, for every k, a member leaves the first k positions of a slot only for a node to
/// which it has handed off its data.
fn check_step(before: &Ring, after: &Ring) -> Result<(), TestCaseError> {
    prop_assert_eq!(Ring::decode(&after.encode()).err(), None);
    for slot in (0..rkv_ring::slot::SLOTS).step_by(512).map(Slot) {
        let partition = before.partition_of(slot);
        let (old, new) = (before.row(partition), after.row(after.partition_of(slot)));
        let is_completed = after.completed.get(&partition) != before.completed.get(&partition);
        let handoff = before.moves.get(&partition).filter(|_| is_completed);
        let mut change: BTreeMap<&NodeName, i32> = BTreeMap::new();
        for (old_owner, new_owner) in old.iter().zip(new) {
            // The successor of a removed node catches up before it counts.
            if after.members.contains_key(old_owner) {
                *change.entry(old_owner).or_default() -= 1;
                *change.entry(new_owner).or_default() += 1;
            }
            for (node, change) in &change {
                let is_handed_off = match change {
                    0 => true,
                    ..0 => handoff.is_some_and(|it| it.from == **node),
                    _ => handoff.is_some_and(|it| it.to == **node),
                };
                prop_assert!(is_handed_off, "{old:?} became {new:?} by {handoff:?}");
            }
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(rkv_testkit::by_tier(20, 2_000)) })]
    #[test]
    fn node_enters_the_first_positions_only_by_a_handoff_from_the_node_that_it_displaces(
        (replicas, n) in (2u8..6).prop_flat_map(|replicas| (Just(replicas), 1..replicas)),
        before_keyspace in prop::collection::vec(any_step(), 0..12),
        steps in prop::collection::vec(any_step(), 0..30),
    ) {
        let start = single_node(8, replicas);
        let start = before_keyspace.iter().fold(start, |ring, step| after(&ring, step));
        let mut ring = with_keyspace(start, n);
        for step in &steps {
            let next = after(&ring, step);
            check_step(&ring, &next)?;
            ring = next;
        }
        let goal = moves::goal(&ring);
        while !ring.moves.is_empty() {
            let next = after(&ring, &Step::Complete(1));
            check_step(&ring, &next)?;
            let remaining = moves::transfers(&ring).len() - ring.moves.len();
            prop_assert_eq!(moves::transfers(&next).len(), remaining);
            ring = next;
        }
        prop_assert_eq!(&ring.rows, &goal);
        prop_assert!(ring.shrinks_to.is_none() || resize::join(&mut ring));
    }
}

/// Asserts that the first `n` positions are on distinct nodes, and that each is spread evenly.
fn assert_balanced(ring: &Ring, n: usize, nodes: usize) {
    for row in &ring.rows {
        assert_eq!(
            BTreeSet::from_iter(&row[..n]).len(),
            n.min(nodes),
            "{row:?}"
        );
    }
    for position in 0..n {
        let mut counts: BTreeMap<&NodeName, usize> = BTreeMap::new();
        for row in &ring.rows {
            *counts.entry(&row[position]).or_default() += 1;
        }
        let is_even = |count: &usize| count.abs_diff(ring.rows.len() / nodes) <= 1;
        assert_eq!(counts.len(), nodes);
        assert!(counts.values().all(is_even), "{position}: {counts:?}");
    }
}

#[test]
fn first_positions_stay_balanced_at_a_bounded_cost_while_a_cluster_grows_and_shrinks() {
    for n in [1, 2] {
        let mut ring = with_keyspace(single_node(64, 3), n);
        let joins = (1..8).map(|number| (Step::Join(number), number + 1));
        let leaves = (1..8).rev().map(|number| (Step::Leave(number), number));
        let (mut transfers, mut usual) = (0, 0);
        for (step, nodes) in joins.chain(leaves) {
            let mut staged = after(&ring, &step);
            ring = commit(&staged);
            transfers += moves::transfers(&ring).len();
            staged.keyspaces = Default::default();
            usual += moves::transfers(&commit(&staged)).len();
            ring = settled(ring);
            assert_balanced(&ring, n.into(), nodes.into());
        }
        println!("n = {n}: {transfers} transfers instead of {usual}");
        assert!(2 * transfers <= 3 * usual, "{transfers} for {usual}");
    }
}

#[test]
fn cluster_that_grows_from_one_node_needs_no_further_transfer() {
    let usual = join(&single_node(64, 3), 1..5);
    let ring = join(&with_keyspace(single_node(64, 3), 2), 1..5);
    assert_eq!(
        moves::transfers(&ring).len(),
        moves::transfers(&usual).len()
    );
    assert_balanced(&settled(ring), 2, 5);
}

#[test]
fn no_transfer_waits_for_a_member_that_is_down() {
    let ring = with_keyspace(settled(join(&single_node(64, 3), 1..4)), 2);
    let ring = join(&after(&ring, &Step::Down(1)), 4..6);
    let transfers = moves::transfers(&ring);
    assert!(!transfers.is_empty());
    let involves_it = |it: &&moves::Transfer| it.from == node(1) || it.to == node(1);
    assert_eq!(transfers.iter().find(involves_it), None);
}

#[test]
fn plan_id_does_not_depend_on_the_keyspaces() {
    let staged = stage_join(&settled(join(&single_node(64, 3), 1..3)), 3).unwrap();
    let id = plan::plan(&staged).unwrap().id;
    assert!(plan::commit(&with_keyspace(staged, 2), Some(&id), 0).is_ok());
}

const NODES: [&str; 4] = ["a", "b", "c", "d"];

fn commit_request() -> AdminRequest {
    let (plan, wall_ms) = (None, 0);
    AdminRequest::Commit { plan, wall_ms }
}

#[test]
fn only_a_forced_removal_is_committed_while_a_member_cannot_keep_the_order() {
    let mut network = Network::of_cluster(&NODES, 1, Fault::None);
    (network.old, network.old_version) = ([name("b")].into(), rkv_ring::WITH_QUORUM_LOG);
    network.run(2_000);
    let create = KeyspaceChange::Create {
        name: "low".to_owned(),
        settings: Settings::of(&[("n", "1")]),
    };
    network.answer("a", AdminRequest::Keyspace(create)).unwrap();
    let leave = AdminRequest::Leave { node: name("d") };
    network.answer("a", leave).unwrap();
    for node in ["a", "c"] {
        let rejection = plan::AdminError::TooOld { node: name("b") };
        assert_eq!(network.answer(node, commit_request()), Err(rejection));
    }
    let remove = AdminRequest::Remove { node: name("b") };
    network.answer("a", remove).unwrap();
    network.answer("a", commit_request()).unwrap();
}

#[test]
fn claimant_records_a_low_default_n_once_the_ring_is_upgraded() {
    let mut network = Network::of_cluster(&NODES, 1, Fault::None);
    network.run(2_000);
    for node in network.nodes.values_mut() {
        node.machine.as_mut().unwrap().set_default_n(Some(1));
    }
    let leave = |node| AdminRequest::Leave { node: name(node) };
    network.answer("b", leave("d")).unwrap();
    assert!(!network.ring("b").keeps_order());
    network.answer("b", AdminRequest::Upgrade).unwrap();
    network.answer("b", leave("c")).unwrap();
    assert!(network.ring("b").keeps_order());
}
