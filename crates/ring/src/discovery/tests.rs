use super::Action::*;
use super::Seed::{Itself, Unreachable};
use super::*;
use crate::member::{Member, Status};
use crate::slot::PartitionCount;

const LATE: u64 = SEED_TIMEOUT_MS;
/// The number of the local node.
const LOCAL: u128 = 5;

fn name(number: u128) -> NodeName {
    format!("n{number}").into()
}

fn seed(number: u128, has_peers: bool, is_serving: Option<bool>) -> Seed {
    Seed::Node {
        name: name(number),
        incarnation: Incarnation(number),
        state: Some(SeedState {
            cluster: ClusterId(number),
            has_peers,
            is_serving,
        }),
    }
}

fn new(number: u128) -> Seed {
    seed(number, false, Some(false))
}

fn member(number: u128) -> Seed {
    seed(number, true, Some(true))
}

fn undescribed(number: u128) -> Seed {
    Seed::Node {
        name: name(number),
        incarnation: Incarnation(number),
        state: None,
    }
}

/// Returns the local node's ring, with the joins of `joiners` staged.
fn ring(joiners: &[u128]) -> Ring {
    let partitions = PartitionCount::new(8).unwrap();
    let local = Member::for_test(LOCAL, Status::Valid);
    let alone = Ring::found(ClusterId(LOCAL), "test", partitions, 3, name(LOCAL), local);
    joiners.iter().fold(alone, |ring, number| {
        let joiner = Member::for_test(*number, Status::Joining);
        plan::stage_join(&ring, name(*number), joiner, false).unwrap()
    })
}

fn empty(ring: &Ring) -> LocalState<'_> {
    LocalState {
        name: &ring.claimant,
        ring,
        is_joining: false,
        is_serving: false,
        has_conflict: false,
    }
}

fn action(expect: Option<usize>, now_ms: u64, local: LocalState<'_>, seeds: &[Seed]) -> Action {
    Discovery::new(expect, Fault::None, 0).step(now_ms, local, seeds)
}

#[test]
fn empty_node_joins_the_seed_with_the_highest_rank() {
    let (serving, forming) = (seed(2, false, Some(true)), seed(3, true, Some(false)));
    for (seeds, now_ms, expected) in [
        (vec![Itself, new(1), new(2)], 0, AwaitSeeds(vec![1, 2])),
        (vec![new(1), Itself, new(2)], 0, Join(0)),
        (vec![Unreachable, new(1), Itself], 0, AwaitSeeds(vec![0, 1])),
        (vec![Unreachable, new(1), Itself], LATE, Join(1)),
        (vec![Itself, new(1), forming.clone()], 0, Join(2)),
        (vec![Itself, forming, serving.clone()], 0, Join(2)),
        (vec![Unreachable, serving, member(4), Itself], 0, Join(2)),
        (vec![Itself, undescribed(1)], 0, AwaitGossip),
        (vec![Itself, undescribed(1), member(2)], 0, Join(2)),
        (vec![undescribed(1), Itself], LATE, Join(0)),
        // A node that is not a seed joins the first that answers.
        (vec![Unreachable, new(1)], 0, Join(1)),
        (vec![Unreachable], LATE, AwaitSeeds(vec![0])),
        (vec![Itself], 0, Bootstrap),
    ] {
        let actual = action(None, now_ms, empty(&ring(&[])), &seeds);
        assert_eq!(actual, expected, "{seeds:?} at {now_ms}");
    }
}

#[test]
fn empty_node_bootstraps_only_after_every_seed_has_staged_its_join() {
    let (one, both) = (ring(&[1]), ring(&[1, 2]));
    let silent = [Itself, new(1), Unreachable];
    assert_eq!(
        action(None, LATE, empty(&one), &silent),
        AwaitSeeds(vec![2])
    );
    let seeds = [Itself, new(1), new(2)];
    assert_eq!(action(None, LATE, empty(&one), &seeds), AwaitSeeds(vec![2]));
    assert_eq!(action(None, 0, empty(&both), &seeds), Bootstrap);
    let in_conflict = LocalState {
        has_conflict: true,
        ..empty(&both)
    };
    assert_eq!(action(None, 0, in_conflict, &seeds), Idle);
}

#[test]
fn forming_node_gives_way_to_a_cluster_that_returns() {
    let seeds = [Itself, new(1), member(2)];
    assert_eq!(action(Some(3), 0, empty(&ring(&[1])), &seeds), ClearJoins);
    assert_eq!(action(Some(3), 0, empty(&ring(&[])), &seeds), Join(2));
}

#[test]
fn expected_nodes_are_committed_by_the_one_with_the_lowest_name() {
    let alone = ring(&[]);
    let lower = [Itself, new(7), new(1)];
    assert_eq!(action(Some(3), 0, empty(&alone), &lower), Join(2));
    let higher = [new(7), new(8), Itself];
    let waiting = action(Some(3), 0, empty(&alone), &higher);
    assert_eq!(waiting, AwaitSeeds(vec![0, 1]));

    let staged = ring(&[7, 8]);
    let id = plan::plan(&staged).unwrap().id;
    assert_eq!(action(Some(3), 0, empty(&staged), &higher), Commit(id));
    let too_few = action(Some(4), LATE, empty(&staged), &higher);
    assert_eq!(too_few, AwaitSeeds(vec![]));
    let weighted = plan::stage_weight(&staged, &name(7), 2.0).unwrap();
    assert_eq!(action(Some(3), 0, empty(&weighted), &higher), Idle);
    let formed = plan::commit(&staged, None, 0).unwrap();
    assert_eq!(action(Some(3), 0, empty(&formed), &higher), Done);
}

#[test]
fn node_with_data_follows_the_list_order_among_older_versions() {
    let alone = ring(&[]);
    let serving = LocalState {
        is_serving: true,
        ..empty(&alone)
    };
    assert_eq!(action(None, 0, serving, &[new(1), Itself]), Idle);
    let older = seed(1, false, None);
    assert_eq!(action(None, 0, serving, &[older, Itself]), Join(0));
}

#[test]
fn join_is_requested_again_unless_a_serving_cluster_discarded_it() {
    let alone = ring(&[]);
    let joining = LocalState {
        is_joining: true,
        ..empty(&alone)
    };
    for (seed, expected) in [(member(1), JoinDiscarded(0)), (new(1), Join(0))] {
        let (mut discovery, seeds) = (Discovery::new(None, Fault::None, 0), [seed, Itself]);
        assert_eq!(discovery.step(0, empty(&alone), &seeds), Join(0));
        discovery.join_staged();
        assert_eq!(discovery.step(1, joining, &seeds), Idle);
        assert_eq!(discovery.step(2, empty(&alone), &seeds), expected);
    }
}
