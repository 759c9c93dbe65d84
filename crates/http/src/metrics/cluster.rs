//! Metrics of the cluster as this node sees it, and of its transfers.

use std::collections::{BTreeMap, BTreeSet};

use rkv_kv::NodeCore;
use rkv_messages::alarm::AlarmKind;
use rkv_messages::message::{Report, TransferKind};
use rkv_quorum::policy::majority;
use rkv_ring::keyspace::group_number;
use rkv_ring::{Partition, Status};
use rkv_vnode::View;

use super::text::Text;
use crate::report::serving_replicas;

const STATES: [Status; 5] = [
    Status::Joining,
    Status::Valid,
    Status::Leaving,
    Status::Exiting,
    Status::Down,
];

/// Writes the metrics of the ring, its members and partition health.
pub(super) fn write(view: &View, report: &Report, text: &mut Text) {
    let ring = view.ring();
    let id = view.id();
    let gauges = [
        ("rkv_ring_epoch", "Epoch of the current ring.", id.epoch.0),
        (
            "rkv_ring_lineage",
            "Lineage of the current ring: the number of forced recoveries without a majority.",
            id.lineage,
        ),
        (
            "rkv_ring_partitions",
            "Number of partitions.",
            u64::from(ring.partitions.get()),
        ),
        (
            "rkv_ring_replicas",
            "Replicas per partition.",
            u64::from(ring.replicas),
        ),
        (
            "rkv_ring_moves",
            "Pending ownership handoffs in the ring.",
            ring.moves.len() as u64,
        ),
    ];
    for (name, help, value) in gauges {
        text.gauge(name, help, value as f64);
    }
    write_members(view, text);
    text.gauge_family(
        "rkv_partitions",
        "Partitions by health, based on this node's view of liveness and its local replicas and \
         hints.",
    );
    for (health, count) in ["ok", "degraded", "no_quorum"]
        .iter()
        .zip(health(view, report))
    {
        text.sample(&[("health", health)], count as f64);
    }
    write_strong(view, report, text);
    write_alarms(report, text);
}

fn write_strong(view: &View, report: &Report, text: &mut Text) {
    let all = view.ring().keyspaces.all();
    let strong = all.filter(|(_, keyspace)| keyspace.group.is_some());
    let strong = strong.filter(|it| rkv_ring::quorum_log::source_of(&it.1.name).is_none());
    let strong: Vec<_> = strong.collect();
    text.gauge_family(
        "rkv_strong_shards",
        "Shards per Raft keyspace or state machine.",
    );
    for (_, keyspace) in &strong {
        text.sample(
            &[("keyspace", &keyspace.name)],
            keyspace.shard_count().0 as f64,
        );
    }
    text.gauge_family(
        "rkv_strong_shards_changing",
        "Shard splits and merges in progress, by keyspace.",
    );
    for (_, keyspace) in &strong {
        let changing = keyspace.shards.wishes.len();
        text.sample(&[("keyspace", &keyspace.name)], changing as f64);
    }
    text.gauge_family(
        "rkv_strong_keys",
        "Keys in the shards that this node leads, by keyspace.",
    );
    for (number, keyspace) in &strong {
        let first = group_number(*number);
        let led = report.groups.iter().filter(|it| it.led.is_some());
        let led = led.filter(|it| it.group.number >> 32 == first >> 32);
        let keys: u64 = led.map(|it| it.keys).sum();
        text.sample(&[("keyspace", &keyspace.name)], keys as f64);
    }
    let limited = strong
        .iter()
        .filter(|it| it.1.policy.eviction.maxmemory > 0);
    text.gauge_family(
        "rkv_strong_maxmemory_bytes",
        "The property maxmemory of each keyspace that has a limit.",
    );
    for (_, keyspace) in limited.clone() {
        let bytes = keyspace.policy.eviction.maxmemory;
        text.sample(&[("keyspace", &keyspace.name)], bytes as f64);
    }
    text.gauge_family(
        "rkv_strong_maxmemory_policy",
        "Always 1, labelled with the eviction policy of each keyspace that has a limit.",
    );
    for (_, keyspace) in limited.clone() {
        let policy = keyspace.policy.eviction.policy.as_str();
        text.sample(&[("keyspace", &keyspace.name), ("policy", policy)], 1.0);
    }
    text.gauge_family(
        "rkv_strong_used_bytes",
        "Bytes that count towards maxmemory in the shards that this node leads, by keyspace.",
    );
    for (number, keyspace) in limited {
        let replicas = report.groups.iter();
        let replicas = replicas.filter(|it| it.group.number >> 32 == u64::from(*number));
        let bytes: u64 = replicas.map(|it| it.memory.used_bytes).sum();
        text.sample(&[("keyspace", &keyspace.name)], bytes as f64);
    }
    text.gauge_family(
        "rkv_strong_replicas",
        "Replicas of Raft keyspaces on this node, by role.",
    );
    let leaders = report.groups.iter().filter(|it| it.led.is_some()).count();
    let followers = report.groups.len() - leaders;
    for (role, count) in [("leader", leaders), ("follower", followers)] {
        text.sample(&[("role", role)], count as f64);
    }
}

fn write_alarms(report: &Report, text: &mut Text) {
    text.gauge_family(
        "rkv_trouble",
        "Whether this node has an alarm with this cause; `rkv status` shows the details and the \
         remedy.",
    );
    for cause in AlarmKind::ALL {
        let is_there = report.troubles.iter().any(|it| it.cause == cause);
        text.sample(&[("cause", cause.as_str())], f64::from(u8::from(is_there)));
    }
    if let Some((free, all)) = report.vitals.as_ref().and_then(|vitals| vitals.disk) {
        let figures = [
            (
                "rkv_disk_free_bytes",
                "Free bytes on the disk of node.data_dir.",
                free,
            ),
            (
                "rkv_disk_size_bytes",
                "Total bytes on the disk of node.data_dir.",
                all,
            ),
        ];
        for (name, help, value) in figures {
            text.gauge(name, help, value as f64);
        }
    }
}

fn write_members(view: &View, text: &mut Text) {
    let ring = view.ring();
    text.gauge_family(
        "rkv_ring_ownership_ratio",
        "Fraction of the partitions whose first replica is on the node.",
    );
    let mut first: BTreeMap<&str, usize> =
        ring.members.keys().map(|node| (node.as_str(), 0)).collect();
    for node in ring.rows.iter().filter_map(|row| row.first()) {
        *first.entry(node.as_str()).or_default() += 1;
    }
    for (node, count) in first {
        let share = count as f64 / f64::from(ring.partitions.get());
        text.sample(&[("node", node)], share);
    }
    text.gauge_family("rkv_members", "Members by state.");
    for state in STATES {
        let members = ring.members.values();
        let count = members.filter(|member| member.status == state).count();
        text.sample(&[("state", &state.to_string())], count as f64);
    }
    text.gauge_family(
        "rkv_member_up",
        "Whether this node considers the member up.",
    );
    for node in ring.members.keys() {
        let up = f64::from(u8::from(view.is_up(node)));
        text.sample(&[("node", node.as_str())], up);
    }
}

/// Counts the partitions that are healthy, degraded and without quorum, in that order.
fn health(view: &View, report: &Report) -> [usize; 3] {
    let stores = !report.troubles.iter().any(|it| it.cause.refuses_writes());
    let local = serving_replicas(report).filter(|_| stores);
    let local: BTreeSet<Partition> = local.map(|(partition, _)| partition).collect();
    let hints = report.hints.iter().filter(|hint| hint.keys > 0);
    let hinted: BTreeSet<Partition> = hints.map(|hint| hint.copy.partition).collect();
    let mut counts = [0; 3];
    let ring = view.ring();
    for partition in ring.partitions.partitions() {
        let row = ring.row(partition);
        let served = row.iter().filter(|node| match *node == view.me() {
            true => local.contains(&partition),
            false => view.is_up(node),
        });
        let served = served.count();
        let at = if served == row.len() && !hinted.contains(&partition) {
            0
        } else if served >= usize::from(majority(ring.replicas)) {
            1
        } else {
            2
        };
        counts[at] += 1;
    }
    counts
}

/// Writes the metrics of hints, tombstones, transfers and vnode load.
pub(super) fn write_transfers(node_core: &NodeCore, report: &Report, text: &mut Text) {
    let figures = node_core.host().figures();
    let hints: u64 = report.hints.iter().map(|hint| hint.keys).sum();
    text.gauge(
        "rkv_hints_pending",
        "Keys for which this node holds a hint.",
        hints as f64,
    );
    text.counter(
        "rkv_hints_drained_total",
        "Hints delivered to all reachable owners.",
        figures.hints_drained as f64,
    );
    text.gauge(
        "rkv_tombstones",
        "Tombstones and expired-value markers on this node.",
        report.traces as f64,
    );
    text.counter(
        "rkv_tombstones_reaped_total",
        "Tombstones and expired-value markers reaped.",
        figures.reaped as f64,
    );
    text.gauge_family(
        "rkv_handoff_active",
        "Active transfers on this node, by kind.",
    );
    let kinds = [
        (TransferKind::Ownership, "ownership"),
        (TransferKind::Hinted, "hinted"),
        (TransferKind::Repair, "repair"),
        (TransferKind::Resize, "resize"),
    ];
    for (kind, word) in kinds {
        let transfers = report.transfers.iter();
        let active = transfers.filter(|transfer| transfer.kind == kind && transfer.active);
        text.sample(&[("kind", word)], active.count() as f64);
    }
    text.counter_family(
        "rkv_handoff_bytes_total",
        "Bytes transferred, by kind and direction. Incoming hints and replica rebuilds both count \
         as fill.",
    );
    for (kind, direction, bytes) in [
        ("ownership", "out", figures.ownership_out),
        ("hinted", "out", figures.hinted_out),
        ("repair", "out", figures.repair_out),
        ("ownership", "in", figures.ownership_in),
        ("fill", "in", figures.fill_in),
        ("repair", "in", figures.compare_in),
    ] {
        text.sample(&[("kind", kind), ("direction", direction)], bytes as f64);
    }
    text.counter(
        "rkv_anti_entropy_repairs_total",
        "Entries in this node's replicas that anti-entropy repaired.",
        node_core.host().repairs() as f64,
    );
    text.counter(
        "rkv_overload_rejections_total",
        "Commands rejected because a vnode's mailbox was full.",
        figures.busy as f64,
    );
    text.gauge(
        "rkv_vnode_mailbox_depth",
        "Events queued in all vnode mailboxes.",
        figures.mailboxes as f64,
    );
    text.gauge(
        "rkv_vnode_mailbox_depth_max",
        "Events queued in the fullest vnode mailbox.",
        figures.fullest_mailbox as f64,
    );
}

#[cfg(test)]
mod tests {
    use rkv_messages::message::{HintReport, ReplicaState};

    use super::super::super::report::fixture;
    use super::*;

    #[test]
    fn partitions_are_counted_by_health() {
        let counted = |down: &[&str]| {
            let cluster_report = fixture::healthy_report(fixture::cluster(3), down);
            let report = cluster_report.reports[&"node1".into()].clone();
            (cluster_report.view, report)
        };
        let (view, report) = counted(&[]);
        assert_eq!(health(&view, &report), [16, 0, 0]);
        let (view, report) = counted(&["node2"]);
        assert_eq!(health(&view, &report), [0, 16, 0]);
        let (view, report) = counted(&["node2", "node3"]);
        assert_eq!(health(&view, &report), [0, 0, 16]);
        let (view, mut report) = counted(&[]);
        report.copies[4].state = ReplicaState::CatchingUp;
        report.hints.push(HintReport {
            copy: fixture::copy(9),
            keys: 1,
            waiting_for: Vec::new(),
        });
        assert_eq!(health(&view, &report), [14, 2, 0]);
    }
}
