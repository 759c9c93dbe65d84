//! Tests that a commit matches its plan, and that invalid changes are rejected.

use super::*;
use crate::member::{Addresses, Incarnation};
use crate::remedy;
use crate::ring::{ClusterId, Epoch};
use crate::slot::PartitionCount;

fn node(i: u32) -> NodeName {
    format!("node{i}").into()
}

fn member(i: u32) -> Member {
    Member::for_test(u128::from(i), Status::Valid)
}

fn newcomer(i: u32) -> Member {
    Member::joining(Incarnation(u128::from(i)), Addresses::default(), None, 1.0)
}

fn commit_now(ring: &Ring, id: Option<&str>) -> Result<Ring, AdminError> {
    commit(ring, id, 1_000)
}

/// A cluster of node1.
fn founded() -> Ring {
    let q = PartitionCount::new(16).unwrap();
    Ring::found(ClusterId(7), "rkv", q, 3, node(1), member(1))
}

fn joined(mut ring: Ring, nodes: &[u32]) -> Ring {
    for &i in nodes {
        ring = stage_join(&ring, node(i), newcomer(i), false).unwrap();
    }
    ring
}

/// A settled cluster of node1 to node`count`.
fn cluster(count: u32) -> Ring {
    let others: Vec<u32> = (2..=count).collect();
    let ring = joined(founded(), &others);
    finished(if count > 1 {
        commit_now(&ring, None).unwrap()
    } else {
        ring
    })
}

/// Returns `ring` after completing all of its handoffs.
fn finished(mut ring: Ring) -> Ring {
    while let Some(&partition) = ring.moves.keys().next() {
        moves::complete(&mut ring, partition);
    }
    Ring::decode(&ring.encode()).unwrap();
    ring
}

fn statuses(ring: &Ring) -> String {
    let words: Vec<String> = ring
        .members
        .values()
        .map(|m| m.status.to_string())
        .collect();
    words.join(" ")
}

#[test]
fn two_joins_split_16_partitions_into_6_5_and_5() {
    assert_eq!(plan(&founded()), None);
    let staged = joined(founded(), &[3, 2]);
    assert_eq!(statuses(&staged), "valid joining joining");
    assert!(staged.rows == founded().rows && staged.moves.is_empty());

    let plan = plan(&staged).unwrap();
    let shown: Vec<_> = plan
        .members
        .iter()
        .map(|m| {
            (
                m.status,
                m.ring_percent,
                m.pending_percent,
                m.copies,
                m.pending_copies,
            )
        })
        .collect();
    let shown_as = |now, then, copies| (Status::Valid, now, Some(then), copies, Some(16));
    assert_eq!(
        shown,
        [
            shown_as(100.0, 37.5, 16),
            shown_as(0.0, 31.25, 0),
            shown_as(0.0, 31.25, 0)
        ]
    );
    assert_eq!(
        plan.changes,
        [
            Change::Join { node: node(3) },
            Change::Join { node: node(2) }
        ]
    );
    assert_eq!(plan.transfers.len(), 32);
    assert!(plan.transfers.iter().all(|t| t.from == node(1)));
    assert_eq!(plan.warnings, [""; 0]);

    let committed = commit_now(&staged, Some(&plan.id)).unwrap();
    assert_eq!(statuses(&committed), "valid valid valid");
    assert!(committed.staged.is_empty() && committed.moves.len() == 16);
    assert_eq!(moves::transfers(&committed), plan.transfers);
    let settled = finished(committed);
    let shares: Vec<_> = shares(&settled)
        .into_iter()
        .map(|m| (m.ring_percent, m.pending_percent))
        .collect();
    assert_eq!(shares, [(37.5, None), (31.25, None), (31.25, None)]);
}

#[test]
fn plan_id_depends_only_on_changes_and_target() {
    let staged = joined(founded(), &[2, 3]);
    let id = plan(&staged).unwrap().id;
    let mut later = joined(founded(), &[3, 2]);
    later.epoch = Epoch(9);
    later.claimant = node(1);
    assert_eq!(
        plan(&later).unwrap().id,
        id,
        "the same changes, staged in another order, later"
    );
    assert!(commit_now(&later, Some(&id)).is_ok());

    let more = joined(staged, &[4]);
    let now = plan(&more).unwrap().id;
    assert_eq!(
        commit_now(&more, Some(&id)),
        Err(AdminError::PlanChanged {
            seen: id,
            now,
            staged: ["join node2", "join node3", "join node4"]
                .map(str::to_owned)
                .to_vec(),
        })
    );
    assert_eq!(
        commit_now(&clear(&more), None),
        Err(AdminError::NothingPlanned)
    );
}

#[test]
fn plan_id_is_stable_while_transfers_run() {
    let mut ring = commit_now(&joined(cluster(4), &[5]), None).unwrap();
    ring = joined(ring, &[6]);
    let id = plan(&ring).unwrap().id;
    while let Some(&partition) = ring.moves.keys().next() {
        moves::complete(&mut ring, partition);
        assert_eq!(plan(&ring).unwrap().id, id);
    }
}

#[test]
fn undoing_a_join_needs_no_transfers() {
    for count in 3..8 {
        let ring = commit_now(&joined(cluster(count), &[9]), None).unwrap();
        let ring = commit_now(&stage_leave(&ring, &node(9)).unwrap(), None).unwrap();
        assert_eq!(moves::transfers(&ring), [], "{count} nodes");
        assert!(ring.moves.is_empty());
    }
}

#[test]
fn leaving_node_exits_after_handoff_and_gives_up_claimant_role() {
    let before = cluster(5);
    let staged = stage_leave(&before, &node(1)).unwrap();
    assert_eq!(stage_leave(&staged, &node(1)).unwrap(), staged);
    let plan = plan(&staged).unwrap();
    assert_eq!(plan.transfers.len(), before.copies(&node(1)));
    assert!(plan.transfers.iter().all(|t| t.from == node(1)));

    let mut ring = commit_now(&staged, Some(&plan.id)).unwrap();
    assert_eq!(statuses(&ring), "leaving valid valid valid valid");
    assert_eq!(ring.claimant, node(2));
    while let Some(&partition) = ring.moves.keys().next() {
        assert!(!settle(&mut ring));
        moves::complete(&mut ring, partition);
    }
    assert!(settle(&mut ring) && !settle(&mut ring));
    assert_eq!(statuses(&ring), "exiting valid valid valid valid");
}

#[test]
fn cluster_can_shrink_below_n_nodes() {
    let before = cluster(3);
    let staged = stage_leave(&before, &node(2)).unwrap();
    let plan = plan(&staged).unwrap();
    assert_eq!(plan.transfers.len(), before.copies(&node(2)));
    assert!(plan.transfers.iter().all(|t| t.from == node(2)));
    assert_eq!(plan.warnings.len(), 1, "{:?}", plan.warnings);
    assert!(plan.warnings[0].starts_with("3 replicas need 3 nodes, but the cluster will have 2:"));
    let mut ring = commit_now(&staged, None).unwrap();
    while let Some(&partition) = ring.moves.keys().next() {
        assert!(!settle(&mut ring));
        moves::complete(&mut ring, partition);
    }
    assert!(
        ring.rows
            .iter()
            .all(|row| !row.contains(&node(2)) && row[0] == row[2])
    );
    assert_eq!(ring.first_replicas(&node(1)), 8);
    assert!(settle(&mut ring));
}

#[test]
fn plan_warns_of_replicas_that_share_a_zone() {
    let mut ring = joined(founded(), &[2, 3, 4]);
    for (i, zone) in [(1, "a"), (2, "a"), (3, "b"), (4, "b")] {
        ring.members.get_mut(&node(i)).unwrap().zone = Some(zone.to_owned());
    }
    let warnings = plan(&ring).unwrap().warnings;
    assert!(warnings[0].starts_with("16 of 16 partitions will have replicas that share a zone"));
    ring.members.get_mut(&node(4)).unwrap().zone = Some("c".to_owned());
    let warnings = plan(&ring).unwrap().warnings;
    assert!(
        warnings[0].starts_with("8 of 16 partitions"),
        "{warnings:?}"
    );
}

#[test]
fn down_node_keeps_its_replicas() {
    let mut ring = cluster(4);
    ring.members.get_mut(&node(3)).unwrap().status = Status::Down;
    let staged = stage_leave(&joined(ring, &[5, 6]), &node(4)).unwrap();
    let plan = plan(&staged).unwrap();
    assert!(
        plan.transfers
            .iter()
            .all(|t| t.from != node(3) && t.to != node(3))
    );
    assert_eq!(plan.members[2].pending_copies, Some(12));
    assert!(plan.warnings[0].starts_with("node3 is down"));
    finished(commit_now(&staged, None).unwrap());
}

#[test]
fn invalid_changes_are_rejected_with_specific_errors() {
    let word =
        |result: Result<Ring, AdminError>| result.map(|_| "done").unwrap_or_else(|r| r.word());
    let alone = founded();
    let three = cluster(3);
    let leaving = commit_now(&stage_leave(&cluster(4), &node(4)).unwrap(), None).unwrap();
    let mut down = three.clone();
    down.members.get_mut(&node(3)).unwrap().status = Status::Down;
    let two_go = stage_leave(&stage_leave(&three, &node(1)).unwrap(), &node(2)).unwrap();

    let two_come = joined(three.clone(), &[7, 8]);
    let replaced = stage_replace(&two_come, &node(1), &node(7), false).unwrap();

    for (result, expected) in [
        (stage_leave(&alone, &node(1)), "only_member"),
        (stage_leave(&joined(alone.clone(), &[2]), &node(1)), "done"),
        (stage_leave(&joined(alone.clone(), &[2]), &node(2)), "done"),
        (stage_leave(&three, &node(9)), "not_member"),
        (stage_leave(&leaving, &node(4)), "already_leaving"),
        (stage_leave(&down, &node(3)), "not_reachable"),
        (stage_leave(&two_go, &node(3)), "only_member"),
        (
            stage_join(&three, node(2), newcomer(8), false),
            "duplicate_name",
        ),
        (
            stage_join(&leaving, node(4), newcomer(4), false),
            "already_leaving",
        ),
        (commit_now(&three, None), "nothing_planned"),
        (stage_remove(&alone, &node(1)), "only_member"),
        (stage_remove(&three, &node(9)), "not_member"),
        (stage_remove(&down, &node(3)), "done"),
        (stage_remove(&leaving, &node(4)), "done"),
        (
            stage_replace(&three, &node(1), &node(9), false),
            "invalid_replacement",
        ),
        (
            stage_replace(&three, &node(1), &node(2), false),
            "invalid_replacement",
        ),
        (
            stage_replace(&two_come, &node(9), &node(7), false),
            "not_member",
        ),
        (stage_replace(&two_come, &node(1), &node(7), false), "done"),
        (
            stage_replace(&replaced, &node(2), &node(7), true),
            "already_replacement",
        ),
        (stage_replace(&replaced, &node(1), &node(7), true), "done"),
        (
            stage_replace(&joined(leaving.clone(), &[7]), &node(4), &node(7), false),
            "already_leaving",
        ),
        (
            stage_replace(&joined(down.clone(), &[7]), &node(3), &node(7), false),
            "not_reachable",
        ),
        (
            stage_replace(&joined(down.clone(), &[7]), &node(3), &node(7), true),
            "done",
        ),
        (stage_weight(&three, &node(9), 2.0), "not_member"),
        (stage_zone(&leaving, &node(4), None), "already_leaving"),
        (mark_down(&three, &node(9), false), "not_member"),
        (mark_down(&alone, &node(1), false), "only_member"),
    ] {
        assert_eq!(word(result), expected);
    }
}

#[test]
fn departure_is_not_committed_after_the_remaining_members_were_marked_down() {
    for stage_departure in [stage_leave, stage_remove] {
        let staged = stage_departure(&cluster(2), &node(1)).unwrap();
        let mut ring = mark_down(&staged, &node(2), false).unwrap();
        let warning = "no other member could take over the data of node1: a commit will fail";
        assert!(plan(&ring).unwrap().warnings.iter().any(|it| it == warning));
        let expected = AdminError::OnlyMember { node: node(1) };
        assert_eq!(commit_now(&ring, None), Err(expected));

        assert!(mark_back(&mut ring, &node(2)));
        assert_eq!(commit_now(&ring, None).unwrap().claimant, node(2));
    }
}

#[test]
fn join_is_idempotent() {
    let once = joined(founded(), &[2]);
    assert_eq!(joined(once.clone(), &[2]), once);
    let addresses = Addresses {
        peer: "10.0.0.2:7379".to_owned(),
        ..Addresses::default()
    };
    let moved = Member::joining(Incarnation(2), addresses, None, f64::NAN);
    let refreshed = stage_join(&once, node(2), moved, false).unwrap();
    assert_eq!(refreshed.staged, once.staged);
    assert_eq!(refreshed.members[&node(2)].addresses.peer, "10.0.0.2:7379");
    assert_eq!(refreshed.members[&node(2)].weight, 1.0);
    let member_now = cluster(3);
    assert_eq!(joined(member_now.clone(), &[2]), member_now);
    assert_eq!(clear(&refreshed), founded());
}

/// Returns the old and new owner of each replica of `partition` that must be rebuilt.
fn refills(plan: &Plan, partition: u16) -> Vec<(NodeName, NodeName)> {
    let of = plan.refills.iter().filter(|t| t.partition.0 == partition);
    of.map(|t| (t.from.clone(), t.to.clone())).collect()
}

#[test]
fn forced_removal_reassigns_positions_without_handoff() {
    let before = cluster(5);
    let staged = stage_remove(&before, &node(3)).unwrap();
    assert_eq!(stage_remove(&staged, &node(3)).unwrap(), staged);
    let plan = plan(&staged).unwrap();
    assert_eq!(plan.refills.len(), before.copies(&node(3)));
    assert!(plan.refills.iter().all(|t| t.from == node(3)));
    assert!(
        plan.transfers
            .iter()
            .all(|t| t.from != node(3) && t.to != node(3))
    );
    let told = format!("its {} replicas are lost", before.copies(&node(3)));
    assert!(plan.warnings[0].contains(&told), "{:?}", plan.warnings);

    let after = commit_now(&staged, Some(&plan.id)).unwrap();
    assert_eq!(statuses(&after), "valid valid valid valid");
    assert!(after.rows.iter().all(|row| !row.contains(&node(3))));
    for partition in before.partitions.partitions() {
        let (was, is) = (before.row(partition), after.row(partition));
        let lost = was.iter().filter(|n| **n == node(3)).count();
        let stay = was.iter().filter(|n| is.contains(n)).count();
        assert_eq!(stay, 3 - lost, "only the lost positions are reassigned");
        let nodes: BTreeSet<_> = is.iter().collect();
        assert_eq!(nodes.len(), 3, "rows stay on distinct nodes");
        assert_eq!(refills(&plan, partition.0).len(), lost);
    }
    assert_eq!(after.removed.len(), 1);
    assert_eq!(after.removed[0].incarnation, Incarnation(3));
    finished(after);
}

#[test]
fn forced_removal_drops_handoffs_of_the_node() {
    for gone in [1, 5] {
        let moving = commit_now(&joined(cluster(4), &[5]), None).unwrap();
        assert!(
            moving
                .moves
                .values()
                .any(|m| m.from == node(gone) || m.to == node(gone))
        );
        let after = commit_now(&stage_remove(&moving, &node(gone)).unwrap(), None).unwrap();
        let named = after.moves.values().flat_map(|m| [&m.from, &m.to]);
        assert!(named.into_iter().all(|n| *n != node(gone)));
        assert!(after.members[&after.claimant].status == Status::Valid);
        finished(after);
    }
}

#[test]
fn forced_removal_warns_of_data_loss() {
    let q = PartitionCount::new(16).unwrap();
    let mut ring = Ring::found(ClusterId(7), "rkv", q, 1, node(1), member(1));
    ring = finished(commit_now(&joined(ring, &[2]), None).unwrap());
    let plan = plan(&stage_remove(&ring, &node(2)).unwrap()).unwrap();
    assert!(
        plan.warnings[0].contains("8 partitions have NO OTHER"),
        "{:?}",
        plan.warnings
    );
}

#[test]
fn replacement_takes_exactly_the_old_nodes_positions() {
    let before = cluster(4);
    for force in [false, true] {
        let staged =
            stage_replace(&joined(before.clone(), &[9]), &node(2), &node(9), force).unwrap();
        let plan = plan(&staged).unwrap();
        let after = commit_now(&staged, Some(&plan.id)).unwrap();
        let goal = moves::goal(&after);
        for (was, is) in before.rows.iter().zip(&goal) {
            let heir = |n: &NodeName| if *n == node(2) { node(9) } else { n.clone() };
            assert_eq!(was.iter().map(heir).collect::<ReplicaSet>(), *is);
        }
        let (made, filled) = (plan.transfers.len(), plan.refills.len());
        let copies = before.copies(&node(2));
        assert_eq!(
            (made, filled),
            if force { (0, copies) } else { (copies, 0) }
        );
        assert_eq!(after.members.contains_key(&node(2)), !force);
        assert_eq!(after.rows == goal, force);
        finished(after);
    }
}

/// Verifies that a partial replica is not considered complete when its node becomes an owner by
/// force.
#[test]
fn only_completed_handoffs_are_recorded() {
    let mut settled = cluster(4);
    settled.epoch = Epoch(9);
    let moving = commit_now(&joined(settled, &[5]), None).unwrap();
    assert_eq!(moving.completed.len(), 16, "from when the cluster grew");
    let (&partition, under_way) = moving.moves.iter().find(|(_, m)| m.to == node(5)).unwrap();
    let by_force = commit_now(&stage_remove(&moving, &under_way.from).unwrap(), None).unwrap();
    assert_ne!(by_force.completed[&partition], under_way.attempt);
    let mut by_move = moving.clone();
    moves::complete(&mut by_move, partition);
    assert_eq!(by_move.completed[&partition], under_way.attempt);
}

#[test]
fn recreated_joiner_replaces_its_staged_join() {
    let staged = joined(cluster(3), &[7]);
    let again = stage_join(&staged, node(7), newcomer(77), true).unwrap();
    assert_eq!(again.staged, staged.staged);
    assert_eq!(again.members[&node(7)].incarnation, Incarnation(77));
}

#[test]
fn leave_or_remove_of_a_joiner_discards_the_changes_that_need_it() {
    for before in [cluster(1), cluster(3)] {
        let staged = joined(before.clone(), &[7]);
        let staged = stage_weight(&staged, &node(7), 2.0).unwrap();
        let staged = stage_replace(&staged, &node(1), &node(7), false).unwrap();
        assert_eq!(stage_leave(&staged, &node(7)).unwrap(), before);
        assert_eq!(stage_remove(&staged, &node(7)).unwrap(), before);
    }
    let last_leaves = stage_leave(&joined(cluster(1), &[7]), &node(1)).unwrap();
    assert_eq!(stage_remove(&last_leaves, &node(7)).unwrap(), cluster(1));
}

#[test]
fn errors_about_a_node_advise_commands_that_its_state_allows() {
    use Status::{Down, Exiting, Joining, Leaving, Valid};
    for status in [Joining, Valid, Leaving, Exiting, Down] {
        let mut ring = joined(cluster(3), &[4]);
        if status != Joining {
            ring = commit_now(&ring, None).unwrap();
            ring.members.get_mut(&node(4)).unwrap().status = status;
        }
        let results = [
            stage_join(&ring, node(4), newcomer(44), true),
            stage_join(&ring, node(4), newcomer(44), status == Down),
            stage_leave(&ring, &node(4)),
            mark_down(&ring, &node(4), true),
            // The error of a commit that the node does not answer.
            Err(AdminError::NotReachable { node: node(4) }),
        ];
        for message in results
            .iter()
            .filter_map(|it| Some(it.as_ref().err()?.message()))
        {
            let advised = match () {
                () if message.contains("cluster leave node4") => stage_leave(&ring, &node(4)),
                () if message.contains("cluster remove node4") => stage_remove(&ring, &node(4)),
                () => continue,
            };
            assert!(advised.is_ok(), "{status:?}: {message}: {advised:?}");
        }
    }
}

#[test]
fn lost_node_rejoins_with_new_incarnation() {
    let before = cluster(4);
    let word = stage_join(&before, node(2), newcomer(22), false);
    assert_eq!(word, Err(AdminError::DuplicateName { node: node(2) }));
    let staged = stage_join(&before, node(2), newcomer(22), true).unwrap();
    assert_eq!(staged.members, before.members, "not before a commit");
    assert_eq!(Ring::decode(&staged.encode()).unwrap(), staged);
    let plan = plan(&staged).unwrap();
    assert!(plan.warnings[0].starts_with("node2 rejoins with an empty data directory"));
    assert_eq!(
        (plan.transfers.len(), plan.refills.len()),
        (0, before.copies(&node(2)))
    );
    let after = commit_now(&staged, Some(&plan.id)).unwrap();
    assert_eq!(after.rows, before.rows);
    assert_eq!(after.members[&node(2)].incarnation, Incarnation(22));
    assert_eq!(after.members[&node(2)].status, Status::Valid);
    assert_eq!(after.removed[0].incarnation, Incarnation(2));
    assert_eq!(clear(&staged), before);
}

#[test]
fn weight_and_zone_take_effect_on_commit() {
    let before = cluster(4);
    let staged = stage_weight(&before, &node(1), 2.0).unwrap();
    let staged = stage_zone(&staged, &node(1), Some("a".to_owned())).unwrap();
    let staged = stage_weight(&staged, &node(1), 0.25).unwrap();
    assert_eq!(
        staged.staged.len(),
        2,
        "the later weight stands: {:?}",
        staged.staged
    );
    assert_eq!(staged.members, before.members);
    let after = finished(commit_now(&staged, None).unwrap());
    assert_eq!(after.members[&node(1)].weight, 0.25);
    assert_eq!(after.members[&node(1)].zone.as_deref(), Some("a"));
    assert!(after.copies(&node(1)) < before.copies(&node(1)));
}

#[test]
fn marking_down_and_back_restores_previous_status() {
    let before = cluster(4);
    let up = mark_down(&before, &node(2), true);
    assert_eq!(up, Err(AdminError::NodeIsUp { node: node(2) }));
    let mut down = mark_down(&before, &node(2), false).unwrap();
    assert_eq!(mark_down(&down, &node(2), false).unwrap(), down);
    assert_eq!(statuses(&down), "valid down valid valid");
    assert_eq!(down.rows, before.rows);
    assert!(mark_back(&mut down, &node(2)) && !mark_back(&mut down, &node(2)));
    assert_eq!(down, before);

    let leaving = commit_now(&stage_leave(&before, &node(2)).unwrap(), None).unwrap();
    let mut down = mark_down(&leaving, &node(2), false).unwrap();
    mark_back(&mut down, &node(2));
    assert_eq!(down, leaving);
}

#[test]
fn cancel_drops_transfers_and_keeps_current_owners() {
    let mut moving = commit_now(&joined(cluster(4), &[5]), None).unwrap();
    moving = commit_now(&stage_leave(&moving, &node(2)).unwrap(), None).unwrap();
    let &partition = moving.moves.keys().next().unwrap();
    moves::complete(&mut moving, partition);
    let stopped = cancel(&moving);
    assert_eq!(stopped.rows, moving.rows);
    assert!(stopped.next.is_empty() && stopped.moves.is_empty());
    assert_eq!(statuses(&stopped), "valid valid valid valid valid");
    assert_eq!(cancel(&stopped), stopped);
    Ring::decode(&stopped.encode()).unwrap();
}

/// Stages one of the commands that [`remedy::resume`] returns.
fn stage_command(ring: &Ring, command: &str) -> Ring {
    let staged = match Vec::from_iter(command.split(' '))[1..] {
        ["leave", node] => stage_leave(ring, &node.into()),
        ["weight", node, weight] => stage_weight(ring, &node.into(), weight.parse().unwrap()),
        ["resize", count] => {
            stage_resize(ring, PartitionCount::new(count.parse().unwrap()).unwrap())
        }
        _ => panic!("unknown command: {command}"),
    };
    staged.unwrap()
}

#[test]
fn every_cancelled_change_is_resumed_by_its_remedy() {
    let (four, with_joiner) = (cluster(4), joined(cluster(4), &[5]));
    let changes = [
        with_joiner.clone(),
        stage_replace(&with_joiner, &node(2), &node(5), false).unwrap(),
        stage_command(&with_joiner, "cluster resize 64"),
        stage_command(&four, "cluster leave node2"),
        stage_command(&four, "cluster weight node2 0.25"),
        stage_command(&four, "cluster resize 8"),
    ];
    let outcome = |ring: Ring| {
        let ring = finished(ring);
        let mut copies = Vec::from_iter(shares(&ring).iter().map(|share| share.copies));
        copies.sort_unstable();
        (statuses(&ring), ring.shrinks_to, copies)
    };
    for staged in changes {
        let committed = commit_now(&staged, None).unwrap();
        let commands = remedy::resume(&committed);
        let stage = |ring: Ring, command: &String| stage_command(&ring, command);
        let restaged = commands.iter().fold(cancel(&committed), stage);
        let resumed = commit_now(&restaged, None).unwrap();
        assert_eq!(outcome(resumed), outcome(committed), "{:?}", staged.staged);
    }
    assert_eq!(remedy::resume(&four), [""; 0]);
}

#[test]
fn member_without_its_share_is_reported_unless_that_is_intended() {
    let committed = commit_now(&joined(cluster(3), &[4]), None).unwrap();
    let warning = remedy::imbalance_warning(&cancel(&committed)).unwrap();
    assert!(warning.starts_with("node4 holds 0 replicas instead of 12"));
    assert!(warning.contains("`rkv cluster weight node4 1`"));
    assert_eq!(remedy::imbalance_warning(&committed), None);
    assert_eq!(remedy::imbalance_warning(&finished(committed)), None);

    // Ten nodes share one of three zones.
    let mut zoned = stage_placement(&cluster(12), crate::Placement::Zones);
    for number in 1..=2 {
        zoned = stage_zone(&zoned, &node(number), Some(number.to_string())).unwrap();
    }
    let zoned = finished(commit_now(&zoned, None).unwrap());
    assert_eq!(remedy::imbalance_warning(&zoned), None);
}

#[test]
fn lost_members_are_removed_if_the_claimant_breaks_the_tie() {
    let give_up = |lost: &[u32]| {
        let lost = lost.iter().copied().map(node).collect();
        remedy::give_up(&cluster(4), &lost)
    };
    assert_eq!(give_up(&[1]), "rkv cluster remove node1");
    assert_eq!(
        give_up(&[3, 4]),
        "rkv cluster remove NODE, for each of node3, node4"
    );
    assert_eq!(
        give_up(&[1, 4]),
        "rkv cluster recover --without node1 node4"
    );
}

#[test]
fn preview_of_a_recovery_proposes_no_change_that_needs_a_majority() {
    let (_, losses) = without(&cluster(3), &[node(2), node(3)], 0).unwrap();
    assert!(!losses.concat().contains("cluster leave"), "{losses:?}");
}
