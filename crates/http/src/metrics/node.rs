//! Metrics of this node's Redis listener, storage and process.

use std::sync::OnceLock;

use rkv_kv::NodeCore;
use rkv_messages::message::{ReplicaState, Report};
use rkv_ring::DEFAULT_KEYSPACE;
use rkv_storage::CompactionStats;
use rkv_storage::fetch::ReadStats;

use super::text::{Kind, Text};
use rkv_redis::RedisMetrics;
use rkv_server::process;

/// Writes the metrics of the Redis listener.
pub(super) fn write_redis(redis: &RedisMetrics, text: &mut Text) {
    let read = redis.read();
    text.gauge(
        "rkv_resp_connections",
        "Open Redis connections.",
        read.open as f64,
    );
    for (name, help, value) in [
        (
            "rkv_resp_connections_accepted_total",
            "Redis connections accepted.",
            read.accepted,
        ),
        (
            "rkv_resp_connections_rejected_total",
            "Redis connections rejected because of limits.connections.",
            read.rejected,
        ),
        (
            "rkv_resp_connections_evicted_total",
            "Redis connections closed because the unread output of all clients exceeded its limit.",
            redis.evicted_clients(),
        ),
        (
            "rkv_resp_commands_total",
            "Redis commands received.",
            read.commands,
        ),
        (
            "rkv_resp_errors_total",
            "Redis commands that returned an error.",
            read.errors,
        ),
        (
            "rkv_resp_input_bytes_total",
            "Bytes received from Redis clients.",
            read.input_bytes,
        ),
        (
            "rkv_resp_output_bytes_total",
            "Bytes sent to Redis clients.",
            read.output_bytes,
        ),
    ] {
        text.counter(name, help, value as f64);
    }
}

/// Writes the metrics of the storage engine and its replicas.
pub(super) fn write_storage(node_core: &NodeCore, backend: &str, report: &Report, text: &mut Text) {
    let stats = node_core.host().store().stats();
    let labels = [("backend", backend)];
    text.gauge_family(
        "rkv_storage_bytes",
        "Approximate size of the storage engine's data in bytes.",
    );
    text.sample(&labels, stats.bytes as f64);
    if let Some(entries) = stats.entries {
        text.gauge_family(
            "rkv_storage_entries",
            "Approximate number of entries in the storage engine, including tombstones and hints.",
        );
        text.sample(&labels, entries as f64);
    }
    text.counter(
        "rkv_storage_damaged_total",
        "Times that a read, a compaction or a scrub has met corrupt data.",
        stats.damaged as f64,
    );
    if let Some(compaction) = stats.compaction {
        write_compaction(compaction, text);
    }
    write_reads(node_core.host().store().read_stats(), text);
    write_copies(report, text);
}

fn write_reads(reads: ReadStats, text: &mut Text) {
    text.counter(
        "rkv_storage_fetches_total",
        "Keys and ranges that were read ahead of their use, because the disk is slow.",
        reads.fetched as f64,
    );
    text.gauge(
        "rkv_storage_fetches_queued",
        "Fetches that wait for a reader thread.",
        reads.queued as f64,
    );
    text.counter(
        "rkv_storage_blocking_reads_total",
        "Reads that waited for the disk without a fetch, on any thread.",
        reads.blocking as f64,
    );
}

fn write_compaction(stats: CompactionStats, text: &mut Text) {
    text.counter(
        "rkv_storage_compactions_total",
        "Compactions that the storage engine has completed.",
        stats.completed as f64,
    );
    text.counter(
        "rkv_storage_compaction_seconds_total",
        "Total duration of the completed compactions.",
        stats.duration.as_secs_f64(),
    );
    text.gauge(
        "rkv_storage_level0_runs",
        "Runs in level 0 of the LSM tree that await compaction. A long backlog stalls writes.",
        stats.level0_runs as f64,
    );
}

const STATES: [(ReplicaState, &str); 7] = [
    (ReplicaState::Serving, "serving"),
    (ReplicaState::CatchingUp, "catching_up"),
    (ReplicaState::Sending, "sending"),
    (ReplicaState::Forwarding, "forwarding"),
    (ReplicaState::Receiving, "receiving"),
    (ReplicaState::Draining, "draining"),
    (ReplicaState::Hinted, "hinted"),
];

fn write_copies(report: &Report, text: &mut Text) {
    text.gauge_family("rkv_copies", "Replicas on this node, by state.");
    for (state, word) in STATES {
        let copies = report
            .copies
            .iter()
            .filter(|replica| replica.state == state);
        text.sample(&[("state", word)], copies.count() as f64);
    }
    let all = || report.copies.iter().map(|replica| replica.totals);
    text.gauge(
        "rkv_copies_entries",
        "Entries in this node's replicas, including tombstones.",
        all().map(|totals| totals.entries).sum::<u64>() as f64,
    );
    text.gauge(
        "rkv_copies_bytes",
        "Bytes of keys and values in this node's replicas.",
        all().map(|totals| totals.bytes).sum::<u64>() as f64,
    );
}

/// Writes the key counts of the local replicas. A sum over the cluster counts each key once per
/// replica.
pub(super) fn write_keyspaces(node_core: &NodeCore, report: &Report, text: &mut Text) {
    let help = "Keys in this node's replicas, by keyspace.";
    text.gauge_family("rkv_copies_keys", help);
    let all: u64 = report.copies.iter().map(|replica| replica.live).sum();
    let counts = || report.copies.iter().flat_map(|replica| &replica.elsewhere);
    let elsewhere: u64 = counts().map(|keys| keys.live).sum();
    for keyspace in node_core.catalog().table().all() {
        let in_keyspace = counts().filter(|keys| keys.keyspace == keyspace.id);
        let keys = match keyspace.id {
            DEFAULT_KEYSPACE => all.saturating_sub(elsewhere),
            _ => in_keyspace.map(|keys| keys.live).sum(),
        };
        text.sample(&[("keyspace", &keyspace.name)], keys as f64);
    }
}

/// Writes the start time of the process and the expiry time of its certificate.
pub(super) fn write_times(report: &Report, text: &mut Text) {
    // Computed once, because queries take any change of the value for a restart.
    static STARTED_S: OnceLock<u64> = OnceLock::new();
    let Some(vitals) = &report.vitals else {
        return;
    };
    let started_s = || vitals.wall_ms.saturating_sub(vitals.up_ms) / 1_000;
    text.gauge(
        "process_start_time_seconds",
        "Start time of the process in Unix seconds.",
        *STARTED_S.get_or_init(started_s) as f64,
    );
    if let Some(expiry_s) = vitals.certificate_expiry_s {
        text.gauge(
            "rkv_tls_certificate_expiry_timestamp_seconds",
            "Expiry time of the TLS certificate in use, in Unix seconds.",
            expiry_s as f64,
        );
    }
}

/// Writes the process metrics, omitting those that the operating system does not provide.
pub(super) fn write_process(text: &mut Text) {
    text.gauge_family("rkv_build_info", "Always 1.");
    text.sample(&[("version", env!("CARGO_PKG_VERSION"))], 1.0);
    // Also export the names that Prometheus client libraries use, which existing dashboards expect.
    let figures = [
        (
            [
                "rkv_process_resident_memory_bytes",
                "process_resident_memory_bytes",
            ],
            Kind::Gauge,
            "Resident memory size in bytes.",
            process::resident_bytes().map(|bytes| bytes as f64),
        ),
        (
            ["rkv_process_open_fds", "process_open_fds"],
            Kind::Gauge,
            "Number of open file descriptors.",
            process::open_files().map(|files| files as f64),
        ),
        (
            ["rkv_process_max_fds", "process_max_fds"],
            Kind::Gauge,
            "Maximum number of open file descriptors.",
            process::most_files().map(|files| files as f64),
        ),
        (
            ["rkv_process_threads", ""],
            Kind::Gauge,
            "Number of threads in the process.",
            process::threads().map(|threads| threads as f64),
        ),
        (
            ["rkv_process_cpu_seconds_total", "process_cpu_seconds_total"],
            Kind::Counter,
            "Total user and system CPU time in seconds.",
            process::cpu_seconds().map(|(user, system)| user + system),
        ),
        (
            ["rkv_log_lines_dropped_total", ""],
            Kind::Counter,
            "Log lines that were dropped because stderr did not accept them.",
            Some(process::dropped_log_lines() as f64),
        ),
    ];
    for (names, kind, help, value) in figures {
        let Some(value) = value else {
            continue;
        };
        for name in names.into_iter().filter(|name| !name.is_empty()) {
            text.family(name, kind, help);
            text.sample(&[], value);
        }
    }
}
