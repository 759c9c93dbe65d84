//! Ownership handoffs ("moves"), which transfer a replica position from one node to another.
//!
//! The ring records each partition's current replica set (`rows`), its target (`next`) and the
//! handoff in progress (`moves`). The functions here edit a draft of the next ring; nothing takes
//! effect until that ring is chosen.
//!
//! ```text
//! rows: a b c   --c>d-->   a b d   --b>e-->   a e d   --reorder-->   next: d e a
//! ```
//!
//! A handoff goes from a current owner to a node that should hold more positions than it does.
//! Nodes without a replica come first. After that, an existing owner may take over another's
//! position. It keeps its replica and receives all of the source's data, because the source may
//! have acknowledged writes that it lacks.
//!
//! The order of a replica set is normally free. If a keyspace uses only the first positions
//! ([`Ring::keeps_order`]), the last step is a series of *swaps* instead: handoffs after which the
//! target has the source's position, and the source a later one of the target's.
//!
//! ```text
//! a e d   --a>d-->   d e a
//! ```
//!
//! **Guarantee:** Each partition has at most one handoff in progress, and positions change owner
//! only through a completed handoff. Completing handoffs in any order leads to the target. The ring
//! alone shows that a handoff was dropped or restarted: its entry is gone, or has a higher attempt
//! number than any earlier one in that partition.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::member::{NodeName, Status};
use crate::ring::{Move, ReplicaSet, Ring};
use crate::slot::Partition;

/// A replica transfer that is running or waiting.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// The partition.
    pub partition: Partition,
    /// The node that gives up the position.
    pub from: NodeName,
    /// The node that receives it.
    pub to: NodeName,
}

/// Whether the owners of a partition may change positions without a handoff.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    /// Requests use all positions, so the order does not affect quorums.
    Free,
    /// For every k, a node enters the first k positions only with the data of the node that it
    /// displaces.
    Kept,
}

impl Order {
    fn of(ring: &Ring) -> Order {
        match ring.keeps_order() {
            true => Order::Kept,
            false => Order::Free,
        }
    }
}

/// Replaces the ring's target with `target`, which has one replica set per partition.
///
/// A replica set that only needs reordering is updated immediately, unless the ring keeps its
/// order. A handoff in progress is kept if the new target still requires it.
pub fn set_target(ring: &mut Ring, target: Vec<ReplicaSet>) {
    assert_eq!(
        target.len(),
        ring.rows.len(),
        "a target has a row for each partition"
    );
    ring.next.clear();
    let order = Order::of(ring);
    for (partition, target) in ring.partitions.partitions().zip(target) {
        let row = ring.row(partition);
        let Some((position, to)) = next_step(ring, order, row, &target) else {
            ring.rows[partition.index()] = target;
            ring.moves.remove(&partition);
            continue;
        };
        if let Some(in_progress) = ring.moves.get(&partition) {
            let is_next = usize::from(in_progress.place) == position && in_progress.to == to;
            let is_wanted = lacks(row, &target, &in_progress.to) > 0
                && lacks(&target, row, &in_progress.from) > 0;
            if !is_next && !is_wanted {
                ring.moves.remove(&partition);
            }
        }
        ring.next.insert(partition, target);
    }
}

/// Immediately reassigns the positions of nodes that are no longer members: to their replacements
/// in `heirs`, or else to nodes in `target`. A new owner can tell from [`Ring::completed`] that it
/// got its position without a handoff.
pub fn evict(ring: &mut Ring, target: &[ReplicaSet], heirs: &BTreeMap<NodeName, NodeName>) {
    for (partition, target) in ring.partitions.partitions().zip(target) {
        let in_progress = ring.moves.get(&partition);
        let is_gone = |node: &NodeName| !ring.members.contains_key(node);
        if in_progress.is_some_and(|m| is_gone(&m.from) || is_gone(&m.to)) {
            ring.moves.remove(&partition);
        }
        let half_made = ring.moves.get(&partition).map(|m| m.to.clone());
        for position in 0..ring.row(partition).len() {
            let row = ring.row(partition);
            if ring.members.contains_key(&row[position]) {
                continue;
            }
            let heir = heirs
                .get(&row[position])
                .filter(|heir| target.contains(heir));
            let is_lacking = |node: &&NodeName| lacks(row, target, node) > 0;
            let free = |node: &&NodeName| !row.contains(node) && half_made.as_ref() != Some(node);
            let next = heir
                .filter(is_lacking)
                .or_else(|| {
                    let candidates = target.iter().filter(is_lacking).filter(free);
                    candidates.min_by_key(|node| zone_surplus(ring, row, target, node))
                })
                .or_else(|| target.iter().find(is_lacking))
                .or(target.first());
            if let Some(next) = next {
                ring.rows[partition.index()][position] = next.clone();
            }
        }
    }
}

/// Restarts all handoffs from or to `node`, whose incarnation has changed.
pub fn begin_anew(ring: &mut Ring, node: &NodeName) {
    let concerned: Vec<Partition> = ring
        .moves
        .iter()
        .filter(|(_, m)| m.from == *node || m.to == *node)
        .map(|(partition, _)| *partition)
        .collect();
    for partition in concerned {
        cancel(ring, partition);
    }
}

/// Starts the next handoff in each partition that has a target and no handoff in progress. A
/// replica set that needs no handoff takes the target's order. Idempotent.
pub fn start(ring: &mut Ring) {
    let waiting: Vec<Partition> = ring
        .next
        .keys()
        .filter(|p| !ring.moves.contains_key(p))
        .copied()
        .collect();
    let order = Order::of(ring);
    for partition in waiting {
        start_in(ring, order, partition);
    }
}

fn start_in(ring: &mut Ring, order: Order, partition: Partition) {
    let Some(target) = ring.next.get(&partition) else {
        return;
    };
    match next_step(ring, order, ring.row(partition), target) {
        Some((position, to)) => {
            let in_progress = Move {
                place: position as u8,
                from: ring.row(partition)[position].clone(),
                to,
                attempt: fresh_attempt(ring),
                since: fresh_attempt(ring),
            };
            ring.moves.insert(partition, in_progress);
        }
        None => {
            ring.rows[partition.index()] = target.clone();
            ring.next.remove(&partition);
        }
    }
}

/// Completes the handoff in `partition` and starts the next one. Further positions that the target
/// shifts between the same two nodes change owner as well. Returns whether there was a handoff.
pub fn complete(ring: &mut Ring, partition: Partition) -> bool {
    let Some(done) = ring.moves.remove(&partition) else {
        return false;
    };
    ring.completed.insert(partition, done.attempt);
    let order = Order::of(ring);
    let row = &mut ring.rows[partition.index()];
    let position = usize::from(done.place);
    assert_eq!(
        row[position], done.from,
        "a handoff's source must own the position"
    );
    match ring.next.get(&partition) {
        Some(target) => hand_over(order, row, target, position, &done.to),
        None => row[position] = done.to,
    }
    start_in(ring, order, partition);
    true
}

/// Gives `position` to `to`, along with as many of the previous owner's other positions as
/// `target` requires. In a swap, the previous owner gets a later position of `to` in return.
///
/// **Invariant:** In the first k positions, for every k, only the source loses positions and only
/// `to` gains them. Quorums of any n therefore still intersect, because `to` has the source's data.
fn hand_over(
    order: Order,
    row: &mut ReplicaSet,
    target: &ReplicaSet,
    position: usize,
    to: &NodeName,
) {
    let from = row[position].clone();
    let limit = lacks(row, target, to).min(lacks(target, row, &from));
    let swapped = (position + 1..row.len())
        .filter(|&later| row[later] == *to)
        .min_by_key(|&later| (target[later] != from, target[later] == *to));
    row[position] = to.clone();
    let others = row.iter_mut().zip(target).rev();
    let others = others.filter(|(node, _)| **node == from);
    match order {
        Order::Free => others
            .take(limit.saturating_sub(1))
            .for_each(|(node, _)| node.clone_from(to)),
        Order::Kept => others
            .filter(|(_, wanted)| *wanted == to)
            .for_each(|(node, _)| node.clone_from(to)),
    }
    let is_needed = |&later: &usize| {
        lacks(row, target, &from) > 0 || (order == Order::Kept && target[later] == from)
    };
    if let Some(later) = swapped.filter(is_needed) {
        row[later] = from;
    }
}

/// Returns the nodes of `target` in the order that needs no swap: each new owner of `row` has the
/// position of the node whose replica it receives.
pub(crate) fn inherited_order(ring: &Ring, row: &ReplicaSet, target: &ReplicaSet) -> ReplicaSet {
    let mut row = row.clone();
    while let Some((position, to)) = next_step(ring, Order::Free, &row, target) {
        hand_over(Order::Free, &mut row, target, position, &to);
    }
    row
}

/// Abandons the current attempt of the handoff in `partition`, so that it is retried with a higher
/// attempt number. Returns whether there was a handoff.
pub fn cancel(ring: &mut Ring, partition: Partition) -> bool {
    let fresh = fresh_attempt(ring);
    let Some(broken) = ring.moves.get_mut(&partition) else {
        return false;
    };
    broken.attempt = fresh.max(broken.attempt.saturating_add(1));
    true
}

/// Returns all transfers needed to reach the target, in execution order within each partition.
pub fn transfers(ring: &Ring) -> Vec<Transfer> {
    let order = Order::of(ring);
    let mut transfers = Vec::new();
    for (&partition, target) in &ring.next {
        let mut row = ring.row(partition).clone();
        let in_progress = ring.moves.get(&partition);
        let mut step = in_progress.map(|m| (usize::from(m.place), m.to.clone()));
        while let Some((position, to)) = step.or_else(|| next_step(ring, order, &row, target)) {
            let from = row[position].clone();
            hand_over(order, &mut row, target, position, &to);
            transfers.push(Transfer {
                partition,
                from,
                to,
            });
            step = None;
        }
    }
    transfers
}

/// Returns the replica sets as they will be after all transfers.
pub fn goal(ring: &Ring) -> Vec<ReplicaSet> {
    let row = |partition| {
        ring.next
            .get(&partition)
            .unwrap_or(ring.row(partition))
            .clone()
    };
    ring.partitions.partitions().map(row).collect()
}

/// Returns the next position of `row` to hand off and its new owner, or `None` if `row` can
/// become `target` without a handoff.
///
/// Leaving nodes give up their positions first, then other nodes that are not in the target, then
/// nodes with surplus positions. Ties go to the last position, so that the first replica changes as
/// late as possible. Under placement by zones, a source whose zone can spare a replica precedes a
/// leaving one, so that the replica set stays spread between its handoffs.
///
/// If the order is kept, a node prefers its own position in `target`. Once all nodes have a
/// replica, the positions are corrected from first to last, so a swap never demotes its target.
fn next_step(
    ring: &Ring,
    order: Order,
    row: &ReplicaSet,
    target: &ReplicaSet,
) -> Option<(usize, NodeName)> {
    if order == Order::Kept && target.iter().all(|node| row.contains(node)) {
        let position = (0..row.len()).find(|&position| row[position] != target[position])?;
        return Some((position, target[position].clone()));
    }
    let to = next_to(row, target)?;
    let leaving = |node: &NodeName| {
        ring.members
            .get(node)
            .is_some_and(|m| m.status == Status::Leaving)
    };
    let position = (0..row.len())
        .filter(|&position| lacks(target, row, &row[position]) > 0)
        .min_by_key(|&position| {
            let node = &row[position];
            let leaves_zone =
                !ring.placement.is_balanced() && ring.zone_of(node) != ring.zone_of(to);
            let depletes_zone = leaves_zone && zone_surplus(ring, row, target, node) <= 0;
            (
                target.contains(node),
                (depletes_zone, leaves_zone),
                !leaving(node),
                order == Order::Kept && target[position] != *to,
                Reverse(position),
            )
        })
        .expect("rows have equal length, so a missing position implies a surplus one");
    Some((position, to.clone()))
}

/// Returns how many more positions the members in the zone of `node` have in `row` than in
/// `target`. Always 0 under balanced placement.
fn zone_surplus(ring: &Ring, row: &ReplicaSet, target: &ReplicaSet, node: &NodeName) -> isize {
    if ring.placement.is_balanced() {
        return 0;
    }
    let zone = ring.zone_of(node);
    let count = |row: &ReplicaSet| {
        let members = row.iter().filter_map(|other| ring.members.get(other));
        members.filter(|it| it.zone.as_deref() == zone).count() as isize
    };
    count(row) - count(target)
}

/// Returns the next node to receive a position, preferring nodes without a replica.
fn next_to<'a>(row: &ReplicaSet, target: &'a ReplicaSet) -> Option<&'a NodeName> {
    let has_none = target.iter().find(|node| !row.contains(node));
    has_none.or_else(|| target.iter().find(|node| lacks(row, target, node) > 0))
}

/// Returns how many more positions `node` has in `target` than in `row`.
fn lacks(row: &ReplicaSet, target: &ReplicaSet, node: &NodeName) -> usize {
    let places = |row: &ReplicaSet| row.iter().filter(|other| *other == node).count();
    places(target).saturating_sub(places(row))
}

/// Returns the attempt number for a handoff that starts in the ring being drafted. This is that
/// ring's epoch, so it exceeds all earlier attempts without any need to remember them.
fn fresh_attempt(ring: &Ring) -> u32 {
    u32::try_from(ring.epoch.0.saturating_add(1)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::member::Member;
    use crate::ring::{ClusterId, Epoch};
    use crate::slot::PartitionCount;

    fn name(i: usize) -> NodeName {
        format!("n{i}").into()
    }

    fn row(nodes: &[usize]) -> ReplicaSet {
        nodes.iter().map(|&i| name(i)).collect()
    }

    fn ring(members: usize, replicas: u8) -> Ring {
        let member = |i: usize| Member::for_test(i as u128, Status::Valid);
        let q = PartitionCount::new(8).unwrap();
        let mut ring = Ring::found(ClusterId(1), "rkv", q, replicas, name(0), member(0));
        for i in 1..members {
            ring.members.insert(name(i), member(i));
        }
        ring
    }

    /// Returns a ring in which every partition is moving from the replica set `from` to `to`.
    fn going(from: &[usize], to: &[usize]) -> Ring {
        let mut ring = ring(6, from.len() as u8);
        ring.rows.fill(row(from));
        set_target(&mut ring, vec![row(to); 8]);
        start(&mut ring);
        ring
    }

    const P: Partition = Partition(3);

    /// Completes one partition's handoffs and renders them as `position:from>to`.
    fn script(ring: &mut Ring) -> String {
        let mut script = Vec::new();
        while let Some(m) = ring.moves.get(&P) {
            script.push(format!("{}:{}>{}", m.place, m.from, m.to));
            assert!(complete(ring, P));
        }
        assert!(!complete(ring, P));
        assert!(!ring.next.contains_key(&P));
        script.join(" ")
    }

    #[test]
    fn positions_are_handed_off_in_order() {
        for (from, to, moves) in [
            (&[0, 0, 0], &[0, 1, 2], "2:n0>n1 1:n0>n2"),
            (&[0, 1, 2], &[3, 1, 2], "0:n0>n3"),
            (&[0, 1, 2], &[3, 4, 5], "2:n2>n3 1:n1>n4 0:n0>n5"),
            (&[0, 1, 0], &[2, 0, 1], "2:n0>n2"),
            (&[0, 1, 2], &[2, 0, 1], ""),
            (&[0, 1, 2], &[1, 0, 1], "2:n2>n1"),
            (&[0, 1, 2], &[3, 0, 3], "2:n2>n3 1:n1>n3"),
            (&[0, 0, 0], &[1, 0, 1], "2:n0>n1"),
            (&[0, 0, 1], &[1, 0, 1], "1:n0>n1"),
        ] {
            let mut ring = going(from, to);
            assert_eq!(script(&mut ring), moves, "{from:?} to {to:?}");
            assert_eq!(*ring.row(P), row(to));
        }
    }

    #[test]
    fn order_is_kept_by_swaps_if_a_keyspace_has_a_low_n() {
        for (from, to, moves) in [
            (&[0, 0, 0], &[1, 2, 0], "0:n0>n1 1:n0>n2"),
            (&[0, 0, 0], &[1, 0, 1], "2:n0>n1"),
            (&[0, 1, 2], &[0, 3, 2], "1:n1>n3"),
            (&[0, 1, 2], &[3, 1, 0], "2:n2>n3 0:n0>n3"),
            (&[0, 1, 2], &[2, 0, 1], "0:n0>n2 1:n1>n0"),
            (&[0, 2, 1], &[0, 1, 0], "1:n2>n1 2:n1>n0"),
            (&[0, 1, 0], &[1, 0, 1], "0:n0>n1"),
        ] {
            let mut ring = ring(6, 3);
            ring.keyspaces.0.get_mut(&0).unwrap().properties.n = Some(1);
            ring.rows.fill(row(from));
            set_target(&mut ring, vec![row(to); 8]);
            start(&mut ring);
            assert_eq!(script(&mut ring), moves, "{from:?} to {to:?}");
            assert_eq!(*ring.row(P), row(to));
        }
    }

    #[test]
    fn leaving_nodes_hand_off_first() {
        let mut ring = ring(6, 3);
        ring.rows.fill(row(&[0, 1, 2]));
        ring.members.get_mut(&name(0)).unwrap().status = Status::Leaving;
        set_target(&mut ring, vec![row(&[3, 4, 2]); 8]);
        start(&mut ring);
        assert_eq!(transfers(&ring).len(), 16);
        assert_eq!(script(&mut ring), "0:n0>n3 1:n1>n4");
    }

    #[test]
    fn attempt_numbers_strictly_increase() {
        let mut ring = going(&[0, 1, 2], &[3, 1, 2]);
        let mut seen = vec![ring.moves[&P].attempt];
        for cancelled in [true, true, false, true, false] {
            ring.epoch = Epoch(ring.epoch.0 + 1);
            if cancelled {
                assert!(cancel(&mut ring, P));
            } else {
                set_target(&mut ring, vec![row(&[0, 1, 2]); 8]);
                assert!(!cancel(&mut ring, P));
                ring.epoch = Epoch(ring.epoch.0 + 1);
                set_target(&mut ring, vec![row(&[3, 1, 2]); 8]);
                start(&mut ring);
            }
            seen.push(ring.moves[&P].attempt);
        }
        assert!(seen.is_sorted_by(|a, b| a < b), "{seen:?}");
    }

    #[test]
    fn new_target_keeps_only_handoffs_it_still_needs() {
        let before = going(&[0, 1, 2], &[3, 1, 2]);
        for (target, stays) in [
            (&[3, 1, 4], true),
            (&[4, 3, 1], true),
            (&[4, 1, 2], false),
            // Includes n3, but no longer in place of n0.
            (&[0, 3, 2], false),
            (&[0, 1, 2], false),
        ] {
            let mut ring = before.clone();
            ring.epoch = Epoch(9);
            set_target(&mut ring, vec![row(target); 8]);
            start(&mut ring);
            assert_eq!(
                ring.moves.get(&P) == before.moves.get(&P),
                stays,
                "{target:?}"
            );
            script(&mut ring);
            assert_eq!(*ring.row(P), row(target));
        }
    }

    fn any_row() -> impl Strategy<Value = ReplicaSet> {
        prop::collection::vec(0usize..6, 3).prop_map(|nodes| row(&nodes))
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(rkv_testkit::by_tier(30, 500)) })]
        #[test]
        fn any_history_converges_to_the_target(
            rows in prop::collection::vec(any_row(), 8),
            targets in prop::collection::vec(prop::collection::vec(any_row(), 8), 1..4),
            picks in prop::collection::vec((0usize..8, 0u8..10), 0..60),
            n in 2u8..=3,
        ) {
            let mut ring = ring(6, 3);
            ring.keyspaces.0.get_mut(&0).unwrap().properties.n = Some(n);
            ring.rows = rows;
            let mut targets = targets.into_iter();
            let mut target = targets.next().unwrap();
            set_target(&mut ring, target.clone());
            start(&mut ring);
            for (which, what) in picks {
                let before = ring.clone();
                ring.epoch = Epoch(ring.epoch.0 + 1);
                let moving: Vec<Partition> = ring.moves.keys().copied().collect();
                let new_target = if what == 0 { targets.next() } else { None };
                match (new_target, moving.get(which)) {
                    (Some(new), _) => {
                        target = new;
                        set_target(&mut ring, target.clone());
                        start(&mut ring);
                    }
                    (None, Some(&p)) if what == 1 => prop_assert!(cancel(&mut ring, p)),
                    (None, Some(&p)) => prop_assert!(complete(&mut ring, p)),
                    (None, None) => {}
                }
                check_step(&before, &ring)?;
            }
            let mut left = transfers(&ring).len();
            while let Some(p) = ring.moves.keys().next().copied() {
                let before = ring.clone();
                complete(&mut ring, p);
                check_step(&before, &ring)?;
                left -= 1;
                prop_assert_eq!(transfers(&ring).len(), left, "each handoff removes one transfer");
            }
            prop_assert_eq!(&ring.rows, &target);
            prop_assert!(ring.next.is_empty() && goal(&ring) == target);
        }
    }

    /// Checks the invariants between two consecutive rings.
    fn check_step(before: &Ring, after: &Ring) -> Result<(), TestCaseError> {
        prop_assert!(Ring::decode(&after.encode()).is_ok());
        prop_assert!(
            after.next.keys().eq(after.moves.keys()),
            "every partition with a target has a handoff"
        );
        for p in after.partitions.partitions() {
            let has = |node: &NodeName| after.row(p).contains(node);
            let moved = before.moves.get(&p);
            for node in after
                .row(p)
                .iter()
                .filter(|node| !before.row(p).contains(node))
            {
                prop_assert_eq!(
                    Some(node),
                    moved.map(|m| &m.to),
                    "new owner without a handoff"
                );
            }
            for node in before.row(p) {
                let gives = lacks(after.row(p), before.row(p), node) > 0;
                let handed_on = moved.is_some_and(|m| m.from == *node && has(&m.to));
                prop_assert!(
                    handed_on || !gives,
                    "a position was given up without a handoff"
                );
            }
        }
        Ok(())
    }
}
