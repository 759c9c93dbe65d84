//! Builds the reply to INFO.
//!
//! The reply has the Redis fields that clients and exporters read, and three sections specific to
//! rkv. Key counts cover the whole cluster, as for DBSIZE, and come from a cache.

use std::fmt::Write as _;

use bytes::Bytes;
use rkv_messages::message::TransferKind;
use rkv_resp::{REDIS_VERSION, Reply};
use rkv_server::process::{cpu_seconds, resident_bytes};

use crate::net::address;
use crate::pubsub::Kind;
use crate::server::Server;
use crate::server::client_counts::ClientCounts;
use crate::server::scope::Scope;

type Fields = Vec<(String, String)>;
type Section = (&'static str, fn(&Server) -> Fields);

/// The sections in reply order: those of Redis first, then those of rkv.
const SECTIONS: [Section; 16] = [
    ("Server", server_fields),
    // These two depend on other nodes; see `info`.
    ("Clients", |_| Vec::new()),
    ("Memory", |_| Vec::new()),
    ("Persistence", persistence_fields),
    ("Stats", stats_fields),
    ("Replication", replication_fields),
    ("CPU", cpu_fields),
    ("Modules", |_| Vec::new()),
    ("Commandstats", |server| server.stats.by_command.commands()),
    ("Errorstats", |server| server.stats.by_command.errors()),
    ("Latencystats", |it| it.stats.by_command.latency.info()),
    ("Cluster", cluster_fields),
    ("Keyspace", keyspace_fields),
    ("Ring", ring_fields),
    ("Quorum", quorum_fields),
    ("Handoff", handoff_fields),
];

/// Sections that are returned only if requested by name or with `all` or `everything`.
const ON_REQUEST: [&str; 2] = ["Commandstats", "Latencystats"];

/// Returns the requested sections, or the default ones if none is named. `used_bytes` is the usage
/// of a database with a limit, if its leaders have reported it. `clients` default to those of this
/// node.
pub(crate) fn info(
    scope: &Scope,
    requested: &[Bytes],
    used_bytes: Option<u64>,
    clients: Option<ClientCounts>,
) -> Reply {
    scope.stats.collect_script_calls(&scope.cluster);
    let mut text = String::new();
    for (title, fields) in SECTIONS
        .iter()
        .filter(|(title, _)| is_requested(requested, title))
    {
        if !text.is_empty() {
            text.push_str("\r\n");
        }
        let fields = match *title {
            "Clients" => match &clients {
                Some(counts) => client_fields(scope, counts),
                None => client_fields(scope, &ClientCounts::local(scope)),
            },
            "Memory" => memory_fields(scope, used_bytes),
            _ => fields(scope),
        };
        text.push_str(&section(title, &fields));
    }
    Reply::Verbatim(text.into())
}

pub(crate) fn is_requested(requested: &[Bytes], title: &str) -> bool {
    let is_default = !ON_REQUEST.contains(&title);
    let names = |section: &Bytes| {
        let is = |name: &str| section.eq_ignore_ascii_case(name.as_bytes());
        is(title)
            || is("everything")
            || (is("all") && title != "Modules")
            || (is("default") && is_default)
    };
    match requested {
        [] => is_default,
        requested => requested.iter().any(names),
    }
}

fn section(title: &str, fields: &Fields) -> String {
    let mut text = format!("# {title}\r\n");
    for (name, value) in fields {
        // Writing to a String cannot fail.
        let _ = write!(text, "{name}:{value}\r\n");
    }
    text
}

fn field(name: &str, value: impl ToString) -> (String, String) {
    (name.to_owned(), value.to_string())
}

fn server_fields(server: &Server) -> Fields {
    let uptime_s = server.started.elapsed().as_secs();
    vec![
        field("redis_version", REDIS_VERSION),
        field("redis_mode", server.config.mode()),
        field("rkv_version", env!("CARGO_PKG_VERSION")),
        field(
            "rkv_commit",
            server
                .node_core
                .host()
                .status()
                .commit()
                .unwrap_or("unknown"),
        ),
        field("rkv_node", server.node_core.me()),
        field("os", std::env::consts::OS),
        field("arch_bits", usize::BITS),
        field("process_id", std::process::id()),
        field("run_id", &server.run_id),
        field("tcp_port", server.local.port()),
        field("announced", &server.config.announced),
        field(
            "server_time_usec",
            server.node_core.wall_ms().saturating_mul(1_000),
        ),
        field("uptime_in_seconds", uptime_s),
        field("uptime_in_days", uptime_s / 86_400),
    ]
}

fn client_fields(server: &Server, counts: &ClientCounts) -> Fields {
    let [blocking_keys, on_missing_key] = counts.blocking_keys.each_ref().map(|it| it.len());
    vec![
        field("connected_clients", server.clients.count()),
        field("maxclients", server.clients.limit()),
        field("blocked_clients", counts.blocked),
        field("tracking_clients", counts.tracking),
        field("pubsub_clients", counts.subscribed),
        field("total_blocking_keys", blocking_keys),
        field("total_blocking_keys_on_nokey", on_missing_key),
    ]
}

fn memory_fields(scope: &Scope, used_bytes: Option<u64>) -> Fields {
    let (eviction, resident, mut fields) = (scope.eviction(), resident_bytes(), Vec::new());
    let strong = scope.config.strong.as_ref();
    let purges = strong.map_or(0, |it| it.figures().pending_purges);
    if let Some(used) = scope.limited_keyspace().map_or(resident, |_| used_bytes) {
        fields.push(field("used_memory", used));
        fields.push(field("used_memory_human", megabytes(used)));
    }
    fields.extend(resident.map(|bytes| field("used_memory_rss", bytes)));
    if let Some(peak) = peak_bytes() {
        fields.push(field("used_memory_peak", peak));
        fields.push(field("used_memory_peak_human", megabytes(peak)));
    }
    fields.extend([
        field("maxmemory", eviction.maxmemory),
        field("maxmemory_policy", eviction.policy.as_str()),
        field("memory_budget", scope.config.memory.total_bytes),
        field("number_of_cached_scripts", scope.scripts.count()),
        field("lazyfree_pending_objects", purges),
    ]);
    fields
}

fn megabytes(bytes: u64) -> String {
    format!("{:.2}M", bytes as f64 / f64::from(1 << 20))
}

/// `storage.durability` determines what an acknowledged write survives. No data is loaded while
/// requests are served.
fn persistence_fields(server: &Server) -> Fields {
    let is_volatile = server.node_core.host().store().is_volatile();
    let saves = *server.saves.lock();
    let changes = server
        .cluster
        .key_changes()
        .saturating_sub(saves.key_changes);
    let status = if saves.has_failed { "err" } else { "ok" };
    vec![
        field("loading", 0),
        field("async_loading", 0),
        field("rdb_changes_since_last_save", changes),
        field("rdb_bgsave_in_progress", u8::from(saves.is_in_background)),
        field("rdb_last_save_time", saves.last_s),
        field("rdb_last_bgsave_status", status),
        field("aof_enabled", u8::from(!is_volatile)),
        field("aof_rewrite_in_progress", 0),
    ]
}

fn stats_fields(server: &Server) -> Fields {
    let stats = &server.stats;
    let tracking = server.tracking.stats();
    let totals = stats.totals_since_reset();
    let activity = server.activity_baseline.activity(&server.cluster);
    let channels = |kind| server.pubsub.local.channel_count(kind);
    vec![
        field("total_connections_received", totals.connections),
        field("rejected_connections", totals.rejected),
        field("total_commands_processed", totals.commands),
        field(
            "instantaneous_ops_per_sec",
            stats.commands_per_s(server.node_core.now_ms()),
        ),
        field("total_net_input_bytes", totals.input_bytes),
        field("total_net_output_bytes", totals.output_bytes),
        field("tracking_total_keys", tracking.keys),
        field("tracking_total_items", tracking.items),
        field("tracking_total_prefixes", tracking.prefixes),
        field("total_error_replies", totals.errors),
        field("total_forks", 0),
        field("migrate_cached_sockets", 0),
        field("pubsub_channels", channels(Kind::Channel)),
        field("pubsub_patterns", channels(Kind::Pattern)),
        field("pubsubshard_channels", channels(Kind::Sharded)),
        field("keyspace_hits", totals.hits + activity.hits),
        field("keyspace_misses", totals.misses + activity.misses),
        field("expired_subkeys", activity.expired_fields),
        field("expired_keys", activity.expired),
        field("evicted_keys", activity.evicted),
        field("evicted_clients", totals.evicted_clients),
    ]
}

/// Every node is a master, unless its cluster is a standby. In cluster mode it has no replicas.
fn replication_fields(server: &Server) -> Fields {
    let status = server.replicas.status_of_this_node();
    if let Some(master) = server.cluster.remote_master() {
        let (host, port) = address::split(&master.address);
        return vec![
            field("role", "slave"),
            field("master_host", host),
            field("master_port", port),
            field(
                "master_link_status",
                if master.is_up { "up" } else { "down" },
            ),
            field("slave_repl_offset", status.offset),
            field("slave_read_only", 1),
            field("connected_slaves", 0),
        ];
    }
    let mut fields = vec![
        field("role", "master"),
        field("connected_slaves", status.replicas.len()),
    ];
    for (number, replica) in status.replicas.iter().enumerate() {
        let (host, port) = address::split(&replica.address);
        let (offset, lag) = (replica.offset, replica.lag_s);
        let text = format!("ip={host},port={port},state=online,offset={offset},lag={lag}");
        fields.push(field(&format!("slave{number}"), text));
    }
    fields.extend([
        field("master_failover_state", "no-failover"),
        field("master_replid", &server.run_id),
        field("master_repl_offset", status.offset),
    ]);
    fields
}

fn cpu_fields(_: &Server) -> Fields {
    match cpu_seconds() {
        Some((user, system)) => vec![
            field("used_cpu_sys", format!("{system:.6}")),
            field("used_cpu_user", format!("{user:.6}")),
        ],
        None => Vec::new(),
    }
}

fn cluster_fields(server: &Server) -> Fields {
    let is_enabled = !server.config.is_standalone;
    let mut fields = vec![field("cluster_enabled", u8::from(is_enabled))];
    if let Some(strong) = &server.config.strong {
        let groups = strong.figures();
        fields.push(field("strong_replicas", groups.replicas));
        fields.push(field("strong_voters", groups.voters));
        fields.push(field("strong_leaders", groups.leaders));
    }
    fields
}

fn keyspace_fields(server: &Server) -> Fields {
    let databases = server.cluster.databases().iter().enumerate();
    let lines = databases.filter_map(|(index, name)| {
        let (keys, ending) = match server.cluster.strong(name) {
            Some(_) => server.node_core.key_counter().cached_strong_count(name),
            None => server
                .node_core
                .key_counter()
                .cached_count(&*server.node_core.catalog().keyspace(Some(name)).ok()?),
        };
        let mut text = format!("keys={keys},expires={ending}");
        if server.cluster.strong(name).is_some() {
            let mean_ms = server
                .node_core
                .key_counter()
                .strong_mean_ttl_ms(name)
                .unwrap_or(0);
            let hashes = server
                .node_core
                .key_counter()
                .strong_hashes_with_ttls(name)
                .unwrap_or(0);
            text += &format!(",avg_ttl={mean_ms},subexpiry={hashes}");
        }
        (keys > 0).then(|| field(&format!("db{index}"), text))
    });
    lines.collect()
}

fn ring_fields(server: &Server) -> Fields {
    let view = server.node_core.view();
    let ring = view.ring();
    vec![
        field("ring_cluster", view.id().cluster),
        field("ring_lineage", view.id().lineage),
        field("ring_epoch", view.id().epoch),
        field("ring_partitions", ring.partitions.get()),
        field("ring_replicas", ring.replicas),
        field("ring_members", ring.members.len()),
        field("ring_peers_up", view.peers_up().count()),
        field("ring_member", u8::from(view.serves())),
    ]
}

fn quorum_fields(server: &Server) -> Fields {
    let node_core = &server.node_core;
    let report = node_core.host().report();
    let hints: u64 = report.hints.iter().map(|hint| hint.keys).sum();
    let (drift_ms, may_coordinate) = node_core.clock().drift();
    let defaults = &node_core.catalog().default_keyspace().defaults;
    let keyspace = node_core.catalog().keyspace(None).ok();
    let n = keyspace.and_then(|keyspace| keyspace.defaults.n);
    let number =
        |requested: Option<u8>| requested.map_or_else(|| "majority".to_owned(), |k| k.to_string());
    vec![
        field("quorum_n", n.unwrap_or(node_core.view().ring().replicas)),
        field("quorum_r", number(defaults.r)),
        field("quorum_w", number(defaults.w)),
        field("quorum_timeout_ms", defaults.timeout_ms),
        field("requests_in_flight", node_core.coordinator().in_flight()),
        field("hints", hints),
        field("transfers", report.transfers.len()),
        field("clock_drift_ms", drift_ms),
        field("clock_may_coordinate", u8::from(may_coordinate)),
    ]
}

/// Reports this node's running and queued transfers, and the hints that it stores.
fn handoff_fields(server: &Server) -> Fields {
    let report = server.node_core.host().report();
    let transfers = &report.transfers;
    let kinds = [
        ("handoff_ownership", TransferKind::Ownership),
        ("handoff_hinted", TransferKind::Hinted),
        ("handoff_repair", TransferKind::Repair),
    ];
    let of_kind = |kind| transfers.iter().filter(|t| t.kind == kind).count();
    let mut fields: Fields = kinds.map(|(name, kind)| field(name, of_kind(kind))).into();
    let hints: u64 = report.hints.iter().map(|hint| hint.keys).sum();
    fields.extend([
        field(
            "handoff_keys_done",
            transfers.iter().map(|t| t.keys_done).sum::<u64>(),
        ),
        field(
            "handoff_keys_total",
            transfers.iter().map(|t| t.keys_total).sum::<u64>(),
        ),
        field(
            "handoff_bytes_done",
            transfers.iter().map(|t| t.bytes_done).sum::<u64>(),
        ),
        field("handoff_hints", hints),
        field("handoff_hinted_copies", report.hints.len()),
    ]);
    fields
}

/// Returns the peak resident memory of the process, if the OS reports it.
pub(crate) fn peak_bytes() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    let kb: u64 = line.trim().trim_end_matches(" kB").parse().ok()?;
    Some(kb << 10)
}
