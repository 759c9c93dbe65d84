//! Metrics of this node's Raft replicas.

use std::collections::{BTreeMap, BTreeSet};

use rkv_groups::COMMIT_BOUNDS_US;
use rkv_kv::NodeCore;
use rkv_messages::groups::RaftReport;
use rkv_messages::message::Report;
use rkv_messages::raft_status::ReplicaRole;
use rkv_server::Strong;
use rkv_vnode::View;

use super::text::{Kind, Text};

/// A gauge with one sample per replica: its name, help text and value.
type Gauge = (&'static str, &'static str, fn(&RaftReport) -> u64);

const GAUGES: [Gauge; 5] = [
    (
        "rkv_raft_term",
        "Current term of this node's replica.",
        |it| it.term,
    ),
    (
        "rkv_raft_commit_index",
        "Highest log index that this node's replica knows to be committed.",
        |it| it.commit_index,
    ),
    (
        "rkv_raft_applied_index",
        "Highest log index that this node's replica has applied.",
        |it| it.applied_index,
    ),
    (
        "rkv_raft_last_index",
        "Index of the last log entry of this node's replica.",
        |it| it.last_index,
    ),
    (
        "rkv_raft_voters",
        "Voters in the latest configuration of this node's replica.",
        |it| it.members.iter().filter(|it| it.is_voter).count() as u64,
    ),
];

/// Writes the totals over all replicas.
pub(super) fn write_totals(node_core: &NodeCore, strong: &Strong, text: &mut Text) {
    let (counts, metrics) = (strong.figures(), strong.raft_metrics());
    text.gauge(
        "rkv_strong_longest_turn_seconds",
        "Longest turn of the thread that drives this node's Raft groups, over the last one to two \
         minutes. Heartbeats and all groups wait during a turn.",
        strong.longest_turn(node_core).as_secs_f64(),
    );
    text.counter_family(
        "rkv_raft_serial_seconds_total",
        "Elapsed time in sections that one thread executes for all Raft groups of this node.",
    );
    let serial = strong.serial_time();
    for (section, time) in [
        ("driver", serial.driver),
        ("barrier", serial.barrier),
        ("store", node_core.host().store().write_time()),
    ] {
        text.sample(&[("section", section)], time.as_secs_f64());
    }
    for (name, help, value) in [
        (
            "rkv_strong_evicted_keys_total",
            "Keys that this node has evicted as a leader, because of a keyspace's maxmemory.",
            counts.evicted_keys,
        ),
        (
            "rkv_strong_expired_keys_total",
            "Keys that this node has expired as a leader, in data format 2.",
            counts.expired_keys,
        ),
        (
            "rkv_raft_elections_won_total",
            "Elections that this node's replicas have won, including leadership transfers.",
            metrics.elections_won,
        ),
        (
            "rkv_raft_leader_changes_total",
            "Terms in which one of this node's replicas learned of a leader.",
            metrics.leader_changes,
        ),
    ] {
        text.counter(name, help, value as f64);
    }
    text.family(
        "rkv_raft_commit_duration_seconds",
        Kind::Histogram,
        "Time from appending a log entry until it is committed, measured by the leader.",
    );
    let (buckets, sum_us) = (&metrics.commit_buckets, metrics.commit_sum_us);
    text.histogram(&[], &COMMIT_BOUNDS_US, buckets, sum_us);
}

/// Writes the metrics of each replica, labelled with the keyspace and the shard's first slot.
pub(super) fn write(view: &View, report: &Report, text: &mut Text) {
    let keyspaces = &view.ring().keyspaces.0;
    let replicas = report.groups.iter().filter_map(|replica| {
        let keyspace = keyspaces.get(&((replica.group.number >> 32) as u32));
        let name = keyspace.filter(|it| !it.dropped)?.name.as_str();
        Some(((name, replica.slots.0), replica.raft.as_ref()?))
    });
    // Labels must be unique, also while a replica's slots lag behind a split or merge.
    let replicas: BTreeMap<_, _> = replicas.collect();
    let replicas = replicas.into_iter();
    let replicas = Vec::from_iter(replicas.map(|((name, slot), it)| (name, slot.to_string(), it)));
    for (name, help, value) in GAUGES {
        text.gauge_family(name, help);
        for (keyspace, shard, state) in &replicas {
            let labels = [("keyspace", *keyspace), ("shard", shard)];
            text.sample(&labels, value(state) as f64);
        }
    }
    let help = "Always 1, labelled with the role of this node's replica.";
    text.gauge_family("rkv_raft_role", help);
    for (keyspace, shard, state) in &replicas {
        let role = state.role.as_str();
        text.sample(
            &[("keyspace", keyspace), ("shard", shard), ("role", role)],
            1.0,
        );
    }
    let help = "Log entries that a follower has not acknowledged, reported by the leader. Absent \
                until the follower has replied in the current term.";
    text.gauge_family("rkv_raft_follower_lag_entries", help);
    let leaders = replicas
        .iter()
        .filter(|it| it.2.role == ReplicaRole::Leader);
    for (keyspace, shard, state) in leaders {
        let nodes = state.members.iter().map(|member| &member.node);
        let followers = BTreeSet::from_iter(nodes.filter(|it| *it != view.me()));
        for node in followers {
            if let Some(lag) = state.lag(node) {
                let labels = [
                    ("keyspace", *keyspace),
                    ("shard", shard),
                    ("node", node.as_str()),
                ];
                text.sample(&labels, lag as f64);
            }
        }
    }
}
