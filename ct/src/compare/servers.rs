//! Starts the servers of a comparison.
//!
//! rkv runs with its own defaults, except where a case says otherwise.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::benchmark;
use super::table::Line;
use crate::processes::{
    DEFAULT_TIMEOUT, NodeOptions, Processes, Redis, Reply, eventually, free_ports,
};
use crate::replies::server::RedisServer;

/// The defaults of `rkv start` that `config/ct.toml` overrides.
const DEFAULTS: [(&str, &str); 2] = [
    ("RKV_RING__PARTITIONS", "64"),
    ("RKV_REQUEST__TIMEOUT_MS", "5000"),
];

/// Starts one node with n=1.
pub fn one_node(binary: &Path, backend: &str, durability: &str) -> Result<Processes> {
    one_node_with(binary, backend, durability, &[])
}

/// Like [`one_node`], with further settings as environment variables.
pub fn one_node_with(
    binary: &Path,
    backend: &str,
    durability: &str,
    settings: &[(&str, &str)],
) -> Result<Processes> {
    let mut environment = DEFAULTS.to_vec();
    environment.push(("RKV_DEFAULT__N", "1"));
    environment.extend(settings);
    start(1, binary, (backend, durability), &environment)
}

/// Starts one node on disk whose database 1 has this number of shards.
pub(super) fn one_sharded_node(shards: usize) -> Result<Processes> {
    let settings = [("RKV_REDIS__DATABASES", "default,sharded")];
    let nodes = one_node_with(crate::processes::binary(), "fjall", "batch", &settings)?;
    create_sharded(&nodes, "sharded", shards)?;
    eventually("all shards have a leader", || {
        leaders(&nodes, "sharded").is_ok_and(|it| it.len() == shards)
    })?;
    Ok(nodes)
}

/// Starts three in-memory nodes, joins them and waits until they have settled.
pub fn three_nodes(binary: &Path) -> Result<Processes> {
    let nodes = start(3, binary, ("memory", "batch"), &DEFAULTS)?;
    nodes.join()?;
    Ok(nodes)
}

/// Like [`three_nodes`], with the default storage settings: fjall and `batch`.
pub fn three_nodes_as_usual(binary: &Path) -> Result<Processes> {
    cluster_as_usual(3, binary)
}

/// Like [`three_nodes_as_usual`], with any number of nodes.
pub fn cluster_as_usual(count: usize, binary: &Path) -> Result<Processes> {
    let nodes = start(count, binary, ("fjall", "batch"), &DEFAULTS)?;
    nodes.join()?;
    Ok(nodes)
}

/// Like [`three_nodes_as_usual`], with further settings as `KEY=VALUE`. Later ones take precedence.
pub fn three_nodes_with(binary: &Path, settings: &[&str]) -> Result<Processes> {
    let variable = |setting: &&str| -> Result<(String, String)> {
        let (key, value) = setting.split_once('=').context("not KEY=VALUE")?;
        let name = format!("RKV_{}", key.replace('.', "__").to_uppercase());
        Ok((name, value.to_owned()))
    };
    let variables: Vec<_> = settings.iter().map(variable).collect::<Result<_>>()?;
    let mut environment = DEFAULTS.to_vec();
    environment.extend(variables.iter().map(|(name, value)| (&**name, &**value)));
    let nodes = start(3, binary, ("fjall", "batch"), &environment)?;
    nodes.join()?;
    Ok(nodes)
}

/// Like [`three_nodes`], on fjall with every write synced.
pub fn three_nodes_on_disk(binary: &Path) -> Result<Processes> {
    let nodes = start(3, binary, ("fjall", "always"), &DEFAULTS)?;
    nodes.join()?;
    Ok(nodes)
}

/// Like [`three_nodes_as_usual`], with fault injection enabled.
pub(super) fn three_nodes_with_faults() -> Result<Processes> {
    let options = NodeOptions {
        faults: true,
        ..options(crate::processes::binary(), ("fjall", "batch"), &DEFAULTS)
    };
    let nodes = Processes::start_shaped(3, options)?;
    nodes.join()?;
    Ok(nodes)
}

/// Starts a cluster in standalone mode with the default storage settings and further environment
/// variables, and waits until it accepts writes.
pub(super) fn standalone(count: usize, settings: &[(&str, &str)]) -> Result<Processes> {
    let environment = [
        &DEFAULTS[..],
        &[("RKV_REDIS__MODE", "standalone")],
        settings,
    ]
    .concat();
    let nodes = start(
        count,
        crate::processes::binary(),
        ("fjall", "batch"),
        &environment,
    )?;
    if count > 1 {
        nodes.join()?;
    }
    let write = || nodes.nodes[0].redis()?.call(&["SET", "first", "x"]);
    eventually("the first write succeeds", || {
        write().is_ok_and(|reply| reply.text() == "OK")
    })?;
    nodes.settle()?;
    Ok(nodes)
}

fn start(
    count: usize,
    binary: &Path,
    storage: (&str, &str),
    environment: &[(&str, &str)],
) -> Result<Processes> {
    Processes::start_shaped(count, options(binary, storage, environment))
}

fn options(
    binary: &Path,
    (backend, durability): (&str, &str),
    environment: &[(&str, &str)],
) -> NodeOptions {
    let own = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    NodeOptions {
        backend: backend.to_owned(),
        durability: durability.to_owned(),
        environment: environment.iter().map(own).collect(),
        binary: Some(binary.to_owned()),
        ..NodeOptions::default()
    }
}

/// Returns a Cargo command without the flags of release builds.
pub(super) fn cargo() -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.env_remove("CARGO_ENCODED_RUSTFLAGS");
    cargo
}

/// Builds the program in `ct/<folder>`, a separate workspace, and returns its path.
pub fn build(folder: &str) -> Result<PathBuf> {
    let ct = Path::new(env!("CARGO_MANIFEST_DIR"));
    let target = ct.join("../target").join(folder);
    let output = cargo()
        .args(["build", "--release", "--quiet", "--locked", "--target-dir"])
        .arg(&target)
        .current_dir(ct.join(folder))
        .output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "ct/{folder} does not build: {said}"
    );
    Ok(target.join(format!("release/rkv-ct-{folder}")))
}

/// Returns a [`Line::Skipped`] if a Redis tool that the case needs is not installed.
pub fn missing(case: u8, wants: &[Tool]) -> Option<Vec<Line>> {
    let absent = wants.iter().find(|tool| !tool.is_installed())?;
    let why = format!(
        "{} is not installed (apt-get install {})",
        absent.name(),
        absent.package()
    );
    Some(vec![Line::Skipped { case, why }])
}

/// A program of the Redis distribution.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs, reason = "each is a program")]
pub enum Tool {
    Server,
    Benchmark,
    Cli,
}

impl Tool {
    fn is_installed(self) -> bool {
        match self {
            Tool::Server => RedisServer::is_installed(),
            Tool::Benchmark => benchmark::is_installed(),
            Tool::Cli => {
                let version = Command::new("redis-cli").arg("--version").output();
                version.is_ok_and(|output| output.status.success())
            }
        }
    }

    fn name(self) -> &'static str {
        match self {
            Tool::Server => "redis-server",
            Tool::Benchmark => "redis-benchmark",
            Tool::Cli => "redis-cli",
        }
    }

    fn package(self) -> &'static str {
        match self {
            Tool::Server => "redis-server",
            Tool::Benchmark | Tool::Cli => "redis-tools",
        }
    }
}

/// Starts a Redis Cluster of three masters with one replica each. Use [`slots`] to find the
/// masters: they are not always the first three.
pub fn redis_cluster() -> Result<Vec<RedisServer>> {
    let mut servers = Vec::new();
    let mut addresses = Vec::new();
    for _ in 0..6 {
        let [_, bus, _] = free_ports()?;
        let bus_text = bus.to_string();
        let options = ["--cluster-enabled", "yes", "--cluster-port", &bus_text];
        let server = RedisServer::start_with(&options)?;
        addresses.push(format!("127.0.0.1:{}@{bus}", server.port));
        servers.push(server);
    }
    let output = Command::new("redis-cli")
        .args(["--cluster", "create"])
        .args(&addresses)
        .args(["--cluster-replicas", "1", "--cluster-yes"])
        .output()?;
    ensure!(
        output.status.success(),
        "redis-cli --cluster create: {}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    for server in &servers {
        let mut asking = Redis::connect(server.port)?;
        eventually("all Redis Cluster nodes and replicas are healthy", || {
            let ok = |reply: Result<Reply>, word: &str| {
                reply.is_ok_and(|reply| reply.text().contains(word))
            };
            ok(asking.call(&["CLUSTER", "INFO"]), "cluster_state:ok")
                && (ok(
                    asking.call(&["INFO", "replication"]),
                    "master_link_status:up",
                ) || ok(asking.call(&["INFO", "replication"]), "connected_slaves:1"))
        })?;
    }
    Ok(servers)
}

/// Returns the first slot, the last slot and the serving port of each slot range.
pub fn slots(port: u16) -> Result<Vec<(u16, u16, u16)>> {
    let Reply::Array(rows) = Redis::connect(port)?.call(&["CLUSTER", "SLOTS"])? else {
        bail!("CLUSTER SLOTS answered no array");
    };
    let row = |row: Reply| -> Option<(u16, u16, u16)> {
        let Reply::Array(row) = row else { return None };
        let [
            Reply::Integer(first),
            Reply::Integer(last),
            Reply::Array(node),
            ..,
        ] = &row[..]
        else {
            return None;
        };
        let Some(Reply::Integer(port)) = node.get(1) else {
            return None;
        };
        let number = |number: &i64| u16::try_from(*number).ok();
        Some((number(first)?, number(last)?, number(port)?))
    };
    let rows: Option<Vec<_>> = rows.into_iter().map(row).collect();
    rows.context("CLUSTER SLOTS answered something else")
}

/// Creates a Raft keyspace with this number of shards, and bootstraps it with a first write.
pub fn create_sharded(nodes: &Processes, keyspace: &str, shards: usize) -> Result<()> {
    let (node, shards) = (&nodes.nodes[0], format!("shards={shards}"));
    node.cli(&["keyspace", "create", keyspace, "rule=strong", &shards])?;
    let write = || {
        let mut redis = node.redis()?;
        redis.call(&["RKV.USE", keyspace])?;
        redis.call(&["SET", "first", "x"])
    };
    // On a busy host the first write can time out while the shards are created.
    eventually("the first write succeeds", || write().is_ok())
}

/// Like [`slots`], for the shards of a Raft keyspace. Fails if one has no leader.
pub fn leaders(nodes: &Processes, keyspace: &str) -> Result<Vec<(u16, u16, u16)>> {
    let status = nodes.nodes[0].cli(&["raft", "status", keyspace])?;
    let range = |group: &serde_json::Value| {
        let slot = |name: &str| u16::try_from(group[name].as_u64()?).ok();
        let leader = nodes.nodes.iter().find(|it| group["leader"] == *it.name)?;
        Some((slot("first_slot")?, slot("last_slot")?, leader.redis))
    };
    let groups = status["groups"].as_array().filter(|it| !it.is_empty());
    let ranges = groups.and_then(|groups| groups.iter().map(range).collect());
    ranges.with_context(|| format!("a shard has no leader: {status}"))
}

/// Returns the duration of a warm-up or measurement, capped at the test timeout.
pub fn seconds(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds).min(DEFAULT_TIMEOUT)
}
