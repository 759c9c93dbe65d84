//! Tests that slots change owner only through handoffs while partitions are split and merged.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use crate::member::{Addresses, Incarnation, Member, Status};
use crate::moves;
use crate::plan::{
    cancel, commit, plan, stage_join, stage_leave, stage_remove, stage_resize, stage_weight,
};
use crate::ring::{ClusterId, WITH_RESIZE};
use crate::slot::{SLOTS, Slot};

fn node(i: usize) -> NodeName {
    format!("n{i}").into()
}

fn q(partitions: u16) -> PartitionCount {
    PartitionCount::new(partitions).unwrap()
}

/// A settled cluster.
fn cluster(nodes: usize, partitions: u16, replicas: u8) -> Ring {
    let member = Member::for_test(0, Status::Valid);
    let mut ring = Ring::found(
        ClusterId(1),
        "rkv",
        q(partitions),
        replicas,
        node(0),
        member,
    );
    for i in 1..nodes {
        let newcomer = Member::joining(Incarnation(i as u128), Addresses::default(), None, 1.0);
        ring = stage_join(&ring, node(i), newcomer, false).unwrap();
    }
    if nodes > 1 {
        ring = commit(&ring, None, 0).unwrap();
    }
    moved(ring)
}

/// Returns `ring` after completing all handoffs, before any partitions are merged.
fn moved(mut ring: Ring) -> Ring {
    while let Some(&partition) = ring.moves.keys().next() {
        assert!(!join(&mut ring), "handoffs are in progress");
        moves::complete(&mut ring, partition);
        ring.epoch.0 += 1;
    }
    Ring::decode(&ring.encode()).unwrap()
}

fn resize(ring: &Ring, partitions: u16) -> Ring {
    let staged = stage_resize(ring, q(partitions)).unwrap();
    commit(&staged, None, 0).unwrap()
}

/// Returns the sorted owners of each slot. Their order is irrelevant because it moves no data.
fn owners(ring: &Ring) -> Vec<ReplicaSet> {
    let row = |slot| {
        let mut row = ring.row(ring.partition_of(Slot(slot))).clone();
        row.sort();
        row
    };
    (0..SLOTS).map(row).collect()
}

/// Asserts that each node is within one replica of its share, and that replicas are on distinct
/// nodes.
fn is_balanced(ring: &Ring, nodes: usize) {
    let distinct = nodes.min(usize::from(ring.replicas));
    let all = usize::from(ring.partitions.get()) * distinct;
    for i in 0..nodes {
        let copies = ring.copies(&node(i));
        assert!(copies.abs_diff(all / nodes) <= 1, "{copies} of {all}");
    }
    for row in &ring.rows {
        assert_eq!(row.iter().collect::<BTreeSet<_>>().len(), distinct);
    }
}

#[test]
fn split_keeps_owners_and_then_rebalances() {
    let before = cluster(5, 16, 3);
    let after = resize(&before, 64);
    assert!(owners(&after) == owners(&before));
    assert_eq!((after.partitions, after.version()), (q(64), WITH_RESIZE));
    let after = moved(after);
    assert!(after.next.is_empty());
    is_balanced(&after, 5);
}

#[test]
fn partitions_merge_only_after_all_handoffs() {
    let before = cluster(5, 64, 3);
    let mut ring = resize(&before, 16);
    assert_eq!((ring.partitions, ring.shrinks_to), (q(64), Some(q(16))));
    assert!(owners(&ring) == owners(&before), "only moves change rows");
    assert!(!ring.moves.is_empty());
    ring = moved(ring);
    let aligned = owners(&ring);
    assert!(join(&mut ring) && !join(&mut ring));
    assert_eq!((ring.partitions, ring.shrinks_to), (q(16), None));
    assert!(owners(&ring) == aligned);
    is_balanced(&ring, 5);
    Ring::decode(&ring.encode()).unwrap();
}

#[test]
fn resize_plan_matches_commit() {
    for (from, to) in [(16, 64), (64, 16)] {
        let staged = stage_resize(&cluster(4, from, 3), q(to)).unwrap();
        let shown = plan(&staged).unwrap();
        assert_eq!(shown.changes, [Change::Resize { partitions: q(to) }]);
        let committed = commit(&staged, Some(&shown.id), 0).unwrap();
        assert_eq!(moves::transfers(&committed), shown.transfers);
        assert!(committed.staged.is_empty());
    }
}

#[test]
fn pending_shrink_can_be_cancelled() {
    let mut ring = resize(&cluster(5, 64, 3), 16);
    let first = *ring.moves.keys().next().unwrap();
    moves::complete(&mut ring, first);
    let mut given_up = cancel(&ring);
    assert!(!join(&mut given_up));
    assert_eq!((given_up.partitions, given_up.shrinks_to), (q(64), None));
    assert!(given_up.next.is_empty() && given_up.moves.is_empty());
    is_balanced(&moved(resize(&given_up, 128)), 5);
}

#[test]
fn invalid_resize_is_rejected() {
    let ring = cluster(3, 16, 3);
    let word = |ring: &Ring, partitions| {
        let staged = stage_resize(ring, q(partitions));
        staged.map_err(|refusal| refusal.word())
    };
    assert_eq!(word(&ring, 16), Err("same_ring_size"));
    let mut down = ring.clone();
    down.members.get_mut(&node(2)).unwrap().status = Status::Down;
    assert_eq!(word(&down, 8), Err("not_reachable"));
    assert!(word(&down, 32).is_ok(), "growing needs no handoff");
}

/// An operator action or a batch of completed handoffs.
#[derive(Debug, Clone)]
enum Act {
    Resize(u16),
    Join,
    Leave(usize),
    Remove(usize),
    Weight(usize, u8),
    Cancel,
    /// Completes this number of handoffs.
    Move(usize),
}

fn act() -> impl Strategy<Value = Act> {
    prop_oneof![
        3 => (3u32..7).prop_map(|bits| Act::Resize(1 << bits)),
        1 => Just(Act::Join),
        1 => (0usize..5).prop_map(Act::Leave),
        1 => (0usize..5).prop_map(Act::Remove),
        1 => (0usize..5, 1u8..4).prop_map(|(node, weight)| Act::Weight(node, weight)),
        1 => Just(Act::Cancel),
        6 => (1usize..60).prop_map(Act::Move),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(rkv_testkit::by_tier(6, 64)))]

    #[test]
    fn any_change_sequence_reaches_the_requested_partition_count(acts in prop::collection::vec(act(), 1..24)) {
        let mut ring = cluster(4, 16, 3);
        let mut joined = 4;
        for act in acts {
            // Every proposal starts with this step.
            let before = owners(&ring);
            if join(&mut ring) {
                prop_assert!(owners(&ring) == before);
            }
            let staged = match act {
                Act::Resize(partitions) => stage_resize(&ring, q(partitions)),
                Act::Join => {
                    joined += 1;
                    let life = Incarnation(joined as u128);
                    let newcomer = Member::joining(life, Addresses::default(), None, 1.0);
                    stage_join(&ring, node(joined), newcomer, false)
                }
                Act::Leave(i) => stage_leave(&ring, &node(i)),
                Act::Remove(i) => stage_remove(&ring, &node(i)),
                Act::Weight(i, weight) => stage_weight(&ring, &node(i), weight.into()),
                Act::Cancel => {
                    ring = cancel(&ring);
                    continue;
                }
                Act::Move(count) => {
                    for _ in 0..count {
                        let Some(&partition) = ring.moves.keys().next() else {
                            break;
                        };
                        moves::complete(&mut ring, partition);
                    }
                    ring.epoch.0 += 1;
                    continue;
                }
            };
            if let Ok(staged) = staged {
                let is_forced = staged.staged.iter().any(|change| change.lost().is_some());
                ring = commit(&staged, None, 0).unwrap();
                ring.epoch.0 += 1;
                Ring::decode(&ring.encode()).unwrap();
                if !is_forced {
                    prop_assert!(owners(&ring) == before);
                }
            }
        }
        let wanted = ring.shrinks_to.unwrap_or(ring.partitions);
        ring = moved(ring);
        join(&mut ring);
        prop_assert_eq!((ring.partitions, ring.shrinks_to), (wanted, None));
        Ring::decode(&ring.encode()).unwrap();
    }
}
