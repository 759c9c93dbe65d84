//! Raises and clears the alarms about the Raft replicas on this node.

use std::collections::BTreeSet;

use rkv_groups::{Comparison, Leaderless, Stop};
use rkv_kv::NodeCore;
use rkv_messages::alarm::{AlarmKind, apart};
use rkv_messages::groups::GroupReport;
use rkv_ring::{NodeName, remedy};
use rkv_vnode::Host;

use crate::raft::seen_by_groups;

/// Log filters refer to this target, so it does not follow the module name.
const LOG_TARGET: &str = "rkv_server::log_time";

/// Raises or clears the alarm for keyspaces without a leader, shown in `rkv status` and the
/// metrics.
pub(super) fn report_leaderless(host: &Host, all: &[Leaderless]) {
    let Some(first) = all.first() else {
        host.alarms().clear(AlarmKind::NoLeader);
        return;
    };
    let nodes: Vec<&str> = first.missing.iter().map(NodeName::as_str).collect();
    // A keyspace appears once per leaderless shard.
    let names: BTreeSet<&str> = all.iter().map(|it| it.keyspace.as_str()).collect();
    let which = match names.len() {
        1 => format!("keyspace {}", first.keyspace),
        count => format!("keyspace {} (and {} more)", first.keyspace, count - 1),
    };
    let (missing, view) = (nodes.join(", "), host.view());
    let absent = BTreeSet::from_iter(view.peers().filter(|node| !view.is_up(node)).cloned());
    let (problem, remedy) = if first.is_lost {
        (
            format!("{which} lost most replicas: those on {missing}"),
            "continue from the remaining replicas: rkv cluster recover".to_owned(),
        )
    } else if nodes.is_empty() || absent.is_empty() {
        (
            format!("{which} has no leader that this node can reach, though its replicas are up"),
            "check the links between its nodes (TCP, listen.peer) and their logs".to_owned(),
        )
    } else {
        (
            format!("{which} has no leader without {missing}"),
            format!(
                "start them, or if they are lost or wait to rejoin: {}",
                remedy::give_up(view.ring(), &absent)
            ),
        )
    };
    host.alarms().raise(AlarmKind::NoLeader, problem, &remedy);
}

const STOPPED_REMEDY: &str = "the data is unchanged: restart this node with the previous program, \
    or with one that decodes the old commands and states; if the data is corrupt, replace the node";
const MISSING_REMEDY: &str = "restart this node with a program that has the machine; to delete a \
    machine that is no longer needed: rkv keyspace drop NAME";

/// Raises or clears the alarms for stopped replicas, given each one and its keyspace.
pub(super) fn report_stopped(host: &Host, stopped: &[(Option<String>, Stop)]) {
    for (cause, remedy) in [
        (AlarmKind::ReplicaStopped, STOPPED_REMEDY),
        (AlarmKind::MachineMissing, MISSING_REMEDY),
    ] {
        let is_missing = cause == AlarmKind::MachineMissing;
        let mut matching = stopped
            .iter()
            .filter(|(_, stop)| stop.is_machine_missing == is_missing);
        let Some((keyspace, Stop { reason, .. })) = matching.next() else {
            host.alarms().clear(cause);
            continue;
        };
        let keyspace = keyspace.as_deref().unwrap_or("a Raft keyspace");
        let others = match matching.count() {
            0 => String::new(),
            count => format!(" (and {count} more replicas)"),
        };
        let problem = format!("a replica of {keyspace} has stopped{others}: {reason}");
        host.alarms().raise(cause, problem, remedy);
    }
}

const SNAPSHOTS_REMEDY: &str = "check that node's disk and link; if writes outpace the snapshots, \
    raise limits.memory_budget_bytes or split the shard";

/// Raises or clears the alarm for a replica that makes no progress, given the reports of all local
/// replicas and the followers that keep needing snapshots. For a local replica, an alarm of the
/// store takes its place, because that names the cause.
pub(super) fn report_stalled(
    node_core: &NodeCore,
    reports: &[GroupReport],
    repeated_snapshots: &[(String, NodeName)],
) {
    let host = node_core.host();
    if let Some((keyspace, node)) = repeated_snapshots.first() {
        let problem = format!(
            "the replica of keyspace {keyspace} on {node} has not caught up after several snapshots"
        );
        (host.alarms()).raise(AlarmKind::ReplicaStalled, problem, SNAPSHOTS_REMEDY);
        return;
    }
    let problem = reports.iter().find_map(|report| {
        report.raft.as_ref().filter(|raft| raft.is_stalled)?;
        let mut groups = seen_by_groups(&node_core.view()).groups.into_iter();
        let name = groups.find(|it| it.group == report.group)?.keyspace;
        Some(match report.led {
            Some(_) => format!("the leader of keyspace {name} commits no writes"),
            None => format!("the replica of keyspace {name} is behind and makes no progress"),
        })
    });
    let is_of_store = |cause: AlarmKind| {
        cause.refuses_writes() || matches!(cause, AlarmKind::DiskSlow | AlarmKind::DataCorrupt)
    };
    let remedy = "check the disks and links of the members that `rkv raft status` shows behind";
    match problem.filter(|_| {
        !host
            .alarms()
            .active()
            .iter()
            .any(|it| is_of_store(it.cause))
    }) {
        Some(problem) => host
            .alarms()
            .raise(AlarmKind::ReplicaStalled, problem, remedy),
        None => host.alarms().clear(AlarmKind::ReplicaStalled),
    };
}

const DIVERGED_MACHINE_REMEDY: &str = "make the machine's `apply` deterministic and deploy it; \
    then stop its writers, and copy the leader's state to all replicas with `rkv export` and \
    `rkv import`";
const DIVERGED_KEYSPACE_REMEDY: &str = "a replica that differs from the majority is rebuilt \
    automatically; without a majority, remove the wrong one with `rkv raft remove-server`; check \
    the node's memory and disk";

/// Raises or clears the alarm for replicas whose states differ, given all local comparisons.
pub(super) fn report_diverged(host: &Host, comparisons: &[Comparison]) {
    let mut diverged = comparisons
        .iter()
        .filter_map(|it| Some((it.divergence.as_ref()?, it.is_machine)));
    let Some((first, is_machine)) = diverged.next() else {
        host.alarms().clear(AlarmKind::StateDiverged);
        return;
    };
    let problem = match diverged.count() {
        0 => first.clone(),
        count => format!("{first} (and {count} more shards)"),
    };
    let remedy = match is_machine {
        true => DIVERGED_MACHINE_REMEDY,
        false => DIVERGED_KEYSPACE_REMEDY,
    };
    host.alarms()
        .raise(AlarmKind::StateDiverged, problem, remedy);
}

/// Raises or clears the alarm for an unfinished restore, given the reports of all local replicas.
pub(super) fn report_restoring(node_core: &NodeCore, reports: &[GroupReport]) {
    let keyspace = reports.iter().find_map(|report| {
        report.led.as_ref().filter(|led| led.is_restoring)?;
        let mut groups = seen_by_groups(&node_core.view()).groups.into_iter();
        Some(groups.find(|it| it.group == report.group)?.keyspace)
    });
    // A quorum keyspace has no leader. On a standby, it is staged for a copy instead.
    let view = node_core.view();
    let is_reporter = view.ring().claimant == *view.me() && !view.ring().is_read_only();
    let mut staged = view.ring().keyspaces.staged().map(|it| it.1);
    let quorum = staged.find(|it| is_reporter && it.rule.is_eventual());
    let Some(name) = keyspace.or_else(|| Some(quorum?.name.clone())) else {
        node_core.host().alarms().clear(AlarmKind::Restoring);
        return;
    };
    let is_fenced = quorum.is_some_and(|it| it.name == name && it.fences_target);
    let (name, effect) = match rkv_ring::keyspace::staging::target_of(&name) {
        Some(target) if is_fenced => (target, "rejects writes"),
        Some(target) => (target, "keeps its old keys meanwhile"),
        None => (name.as_str(), "rejects writes"),
    };
    let problem = format!("keyspace {name} is being restored and {effect}");
    let remedy = restoring_remedy(name, view.ring().is_read_only());
    (node_core.host())
        .alarms()
        .raise(AlarmKind::Restoring, problem, &remedy);
}

fn restoring_remedy(name: &str, is_read_only: bool) -> String {
    match is_read_only {
        true => "a read-only cluster cannot end a restore; replace its data with the primary's: \
                 rkv standby follow ADDRESS --discard-data"
            .to_owned(),
        false => format!(
            "if no restore is running, repeat it with --replace, or run: rkv restore --abandon {name}"
        ),
    }
}

/// Raises or clears the alarm for a log time that is far ahead of the clocks, given the reports of
/// all local replicas.
pub(super) fn report_log_time(node_core: &NodeCore, reports: &[GroupReport]) {
    let first_ahead = reports.iter().find_map(|report| {
        let ahead_ms = report.led.as_ref()?.log_ahead_ms?;
        let groups = seen_by_groups(&node_core.view()).groups;
        let group = groups.into_iter().find(|it| it.group == report.group)?;
        Some((group.keyspace, ahead_ms))
    });
    let Some((name, ahead_ms)) = first_ahead else {
        node_core.host().alarms().clear(AlarmKind::LogTimeAhead);
        return;
    };
    let ahead = apart(ahead_ms.cast_signed());
    let problem = format!("the log time of keyspace {name} is {ahead} the clocks");
    let view = node_core.view();
    let keyspace = view.ring().keyspaces.named(&name);
    let remedy = match keyspace.is_some_and(|(_, it)| it.machine_name().is_some()) {
        true => "set the clocks if they are behind; the machine's time stands still until they \
                 reach it"
            .to_owned(),
        false => {
            format!("set the clocks if they are behind; otherwise: rkv raft correct-time {name}")
        }
    };
    if node_core
        .host()
        .alarms()
        .raise(AlarmKind::LogTimeAhead, problem.clone(), &remedy)
    {
        tracing::warn!(target: LOG_TARGET, "{problem}; {remedy}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_writable_cluster_is_advised_to_abandon_a_restore() {
        assert!(restoring_remedy("orders", false).ends_with("--abandon orders"));
        assert!(!restoring_remedy("orders", true).contains("rkv restore"));
    }
}
