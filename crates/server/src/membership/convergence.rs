//! Decides from the members' reports whether the cluster has settled.
//!
//! These are pure functions. `rkv cluster wait` and embedded nodes use them.

use std::collections::{BTreeMap, BTreeSet};

use rkv_kv::NodeCore;
use rkv_messages::alarm::AlarmKind;
use rkv_messages::groups::{GroupReport, LeaderReport};
use rkv_messages::message::{HintReport, Report, TransferKind, TransferReport};
use rkv_ring::keyspace::Keyspace;
use rkv_ring::{NodeName, Status};
use rkv_vnode::View;
use rkv_vnode::service::ping::PING;

use crate::raft::control::placement;

pub use crate::raft::shard_quorum::{Reports, is_replacing_a_voter, rebuilding_nodes, shard_name};

/// Returns one sentence for each reason why the cluster has not settled. It has settled when:
///
/// - every reachable member has the same ring
/// - no transfer is pending or active
/// - no hint is held for a reachable member
/// - no keyspace's n is changing
/// - every leaving member is out of the ring
/// - the replicas of Raft keyspaces are where the ring places them, and have their state
/// - every reachable member reaches their leaders
pub fn obstacles(view: &View, reports: &Reports) -> Vec<String> {
    let ring = view.ring();
    let mut reasons = Vec::new();
    if !rings_agree(view, reports) {
        reasons.push("not every reachable member has reported this node's ring".to_owned());
    }
    if !ring.next.is_empty() || !ring.moves.is_empty() || ring.shrinks_to.is_some() {
        reasons.push("the ring has pending handoffs".to_owned());
    }
    for (node, member) in &ring.members {
        if matches!(member.status, Status::Leaving | Status::Exiting) {
            reasons.push(format!("{node} is leaving"));
        }
    }
    for (node, report) in reports {
        let mut transfers = report.transfers.iter().filter(|it| it.copy.service != PING);
        if transfers.any(|transfer| !is_transfer_settled(view, report, transfer)) {
            reasons.push(format!("{node} has pending transfers"));
        }
        if report.hints.iter().any(|hint| can_drain(view, hint)) {
            reasons.push(format!("{node} has hints to deliver"));
        }
    }
    reasons.extend(replica_changes(view));
    reasons.extend(shard_obstacles(view, reports));
    reasons.extend(unreached_leaders(reports));
    reasons
}

/// Returns one sentence for each member with the alarm `no_leader`. That outlasts an election until
/// the member's next probe.
pub fn unreached_leaders(reports: &Reports) -> Vec<String> {
    let unreached = reports.iter().filter_map(|(node, report)| {
        let mut alarms = report.troubles.iter();
        let alarm = alarms.find(|alarm| alarm.cause == AlarmKind::NoLeader)?;
        Some(format!("{node}: {}", alarm.what))
    });
    unreached.collect()
}

/// Returns one sentence for each keyspace whose n is changing.
pub fn replica_changes(view: &View) -> Vec<String> {
    let keyspaces = view.ring().keyspaces.all().map(|(_, keyspace)| keyspace);
    let changing = keyspaces.filter(|keyspace| keyspace.replica_change.is_some());
    let describe = |keyspace: &Keyspace| {
        let cause = match view.peers().find(|node| !view.is_up(node)) {
            Some(node) => format!("it needs {node}, which is not reachable"),
            None if keyspace.is_copying() => "its keys are being copied".to_owned(),
            None => "the members are switching to the new value".to_owned(),
        };
        format!("the n of keyspace {} is changing: {cause}", keyspace.name)
    };
    changing.map(describe).collect()
}

/// Returns the reasons to wait that the members' reports do not show.
pub fn pending_joins(node_core: &NodeCore) -> Vec<String> {
    let newcomers = node_core.peers().awaited_newcomers().into_iter();
    let mut waits: Vec<String> = newcomers
        .map(|node| format!("{node} was admitted and has not reported its replicas yet"))
        .collect();
    let me = node_core.me();
    if node_core.join_gate().contact().is_some() {
        waits.push(format!(
            "the join of {me} is not committed yet: see `rkv cluster plan`"
        ));
    } else if node_core.join_gate().awaits_join() {
        waits.push(format!(
            "{me} awaits a join, a commit or a bootstrap: see `rkv status`"
        ));
    }
    // During the switch, the view and the reports still show the ring from before the commit.
    if node_core.host().renumbers() {
        waits.push(format!("{} is resizing its replicas", node_core.me()));
    }
    waits
}

/// Returns whether every reachable member has reported the ring of `view`.
pub fn rings_agree(view: &View, reports: &Reports) -> bool {
    let (id, digest) = (view.id(), view.ring().digest().to_string());
    let mut reachable = view.peers_up().chain([view.me()]);
    reachable.all(|node| {
        let report = reports.get(node);
        report.is_some_and(|report| report.ring == Some(id) && report.digest == digest)
    })
}

/// Returns whether these hints have a reachable recipient.
pub fn can_drain(view: &View, hint: &HintReport) -> bool {
    let absent = &hint.waiting_for;
    hint.keys > 0 && (absent.is_empty() || absent.iter().any(|node| view.is_up(node)))
}

/// Returns whether the cluster counts as settled despite this transfer of `report`, as for an old
/// replica in its grace period or hints for a down node.
pub fn is_transfer_settled(view: &View, report: &Report, transfer: &TransferReport) -> bool {
    let hint = report.hints.iter().find(|hint| hint.copy == transfer.copy);
    // An active hinted handoff must have a reachable recipient.
    let waits_for_absent = transfer.kind == TransferKind::Hinted
        && !transfer.active
        && !hint.is_some_and(|hint| can_drain(view, hint));
    transfer.settled || waits_for_absent
}

fn shard_obstacles(view: &View, reports: &Reports) -> Vec<String> {
    let ring = view.ring();
    let mut by_group: BTreeMap<_, Vec<(&NodeName, &GroupReport)>> = BTreeMap::new();
    for (node, report) in reports {
        for replica in &report.groups {
            let id = (replica.group.number, replica.group.generation);
            by_group.entry(id).or_default().push((node, replica));
        }
    }
    let mut reasons = Vec::new();
    for (number, keyspace) in ring.keyspaces.all() {
        for shard in keyspace.shards(number).iter().filter(|it| !it.is_expected) {
            let replicas = by_group.get(&(shard.number, shard.generation));
            let mut replicas = replicas.into_iter().flatten().copied();
            let stopped = replicas.clone().find(|(_, replica)| replica.is_stopped);
            let rebuilding = rebuilding_nodes(reports, replicas.clone());
            let leader = replicas.find_map(|(_, replica)| Some((replica, replica.led.as_ref()?)));
            let name = shard_name(&keyspace.name, (shard.first, shard.end));
            let placement = || placement(view, keyspace, shard.home);
            let learner = leader.and_then(|(_, led)| {
                let receivers = led.snapshots.iter().map(|snapshot| &snapshot.to);
                let mut receivers = receivers.filter(|node| view.is_up(node));
                led.learners.first().or_else(|| receivers.next())
            });
            let learns = || Some(format!("keyspace {name} is being copied to {}", learner?));
            let stopped = stopped.map(|(node, _)| node);
            reasons.extend(shard_obstacle(view, &name, placement, stopped, leader).or_else(learns));
            reasons.extend(rebuilding.first().map(|node| rebuild_obstacle(&name, node)));
        }
    }
    reasons
}

/// Describes the wait for the replica of `shard_name` on `node`, which has lost its state.
pub fn rebuild_obstacle(shard_name: &str, node: &NodeName) -> String {
    format!("keyspace {shard_name} is being rebuilt on {node}")
}

/// Returns why the shard `shard_name` has not settled. `None` if its replicas are on the nodes of
/// `placement`, or only unreachable nodes lack one.
pub fn shard_obstacle(
    view: &View,
    shard_name: &str,
    placement: impl FnOnce() -> Vec<NodeName>,
    stopped: Option<&NodeName>,
    leader: Option<(&GroupReport, &LeaderReport)>,
) -> Option<String> {
    if let Some(node) = stopped {
        return Some(format!(
            "keyspace {shard_name} has a stopped replica on {node}"
        ));
    }
    let Some((report, led)) = leader else {
        return Some(format!("keyspace {shard_name} has no leader"));
    };
    let ring = view.ring();
    if report.ring == (ring.lineage, ring.epoch) && led.is_placed {
        return None;
    }
    let placement = placement();
    let targets: BTreeSet<&NodeName> = placement.iter().collect();
    let voters: BTreeSet<&NodeName> = led.voters.iter().collect();
    let mut missing = targets.difference(&voters).peekable();
    if missing.peek().is_some() && !missing.any(|node| view.is_up(node)) {
        return None;
    }
    let list = |nodes: &BTreeSet<&NodeName>| {
        let names: Vec<&str> = nodes.iter().map(|node| node.as_str()).collect();
        names.join(", ")
    };
    if voters == targets {
        return Some(format!(
            "keyspace {shard_name} is confirming its replicas on {}",
            list(&voters)
        ));
    }
    Some(format!(
        "keyspace {shard_name} is moving from {} to {}",
        list(&voters),
        list(&targets)
    ))
}
