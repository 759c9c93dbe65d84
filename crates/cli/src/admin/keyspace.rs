//! The `rkv keyspace` commands.

use std::collections::BTreeMap;

use clap::Subcommand;
use serde_json::json;

use crate::api::RESPONSE_TIMEOUT;
use crate::failure::Failure;
use crate::output::table;
use crate::{Global, Outcome};
use rkv_api::documents::{Keyspace, KeyspaceChanged, KeyspaceDropped, KeyspaceRequest, Keyspaces};

/// The subcommands of `rkv keyspace`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List all keyspaces with their key counts and properties
    List,
    /// Create a keyspace on all nodes
    #[command(after_help = "\
Properties (all optional; unset ones come from the `default.*` configuration):
  n                  Number of replicas
  r, w               Read and write quorums
  pr, pw             How many of those replies must come from owners
  quorum             Which replicas count towards r and w: `owners` (the default); `sloppy`,
                     also fallbacks, so that reads can be stale; or `strict`, a majority of the
                     owners even if a request asks for less
  notfound_ok        Whether an owner's \"not found\" counts towards r
  ttl_ms             TTL of values that are written without one
  collections=true   Allow hashes, sets and sorted sets; irreversible. Implied by data format 2
  counters=true      Make INCR and related commands add up across nodes (CRDT); irreversible
  change_retention_s Keep changes for this many seconds, so that clients can watch them
  sites=both         Let a standby cluster accept writes too (default: primary)
  rule=lww           Last write wins. The rule cannot be changed after creation
  rule=siblings      Keep concurrent writes until a client that has read them overwrites them
  rule=strong        Make commands atomic and linearizable, replicated to a majority by Raft.
                     rule=raft is a synonym

Properties of rule=strong, which replace the above:
  maxmemory=500mb    Limit the stored data of each replica (default 0: no limit)
  maxmemory_policy   Which keys to evict at that limit, as in Redis: noeviction (the default),
                     allkeys-lru, allkeys-lfu, allkeys-random, volatile-lru, volatile-lfu,
                     volatile-random or volatile-ttl
  maxmemory_samples  Keys to examine for each evicted key (default 5)
  shards=1..16       Minimum and maximum number of shards. Above 1, the keys of a command must
                     share a hash slot
  keys_per_shard     Split a shard that has more keys. bytes_per_shard and load_per_shard
                     (commands per second) work the same way
  merge_ratio        Merge adjacent shards that together stay below this fraction of those
                     limits (default 0.5)
  cooldown_s         Leave a shard unchanged for this long after a split or merge (default 10)
  stats_interval_s   Measure a shard's size at most this often (default 1). check_interval_s
                     does the same for the decision to split or merge
  change_retention_s Keep changes for this many seconds, so that clients can watch them
  stale_reads=false  Serve reads from leaders only, even to clients that accept stale data
  min_election_timeout_ms, max_election_timeout_ms
                     How long a follower waits for a silent leader (default 1000, and twice the
                     minimum)
  heartbeat_ms       Interval between heartbeats, at most a third of that minimum (default 250)
  batch_size         Maximum number of log entries per message
  min_majority       Replicas that must store a write, if more than a majority
  lease_ms           Let a leader serve reads without contacting its followers for up to 400 ms.
                     Relies on the nodes' monotonic clocks (default: no leases)

Examples:
  rkv keyspace create orders
  rkv keyspace create accounts rule=strong shards=1..16 keys_per_shard=100000
  rkv keyspace create cache rule=strong maxmemory=2gb maxmemory_policy=allkeys-lru
  rkv keyspace create sessions ttl_ms=60000 n=3 w=2")]
    Create {
        /// Name of the keyspace: 1 to 64 letters, digits and `-_.@`
        name: String,
        /// Properties, such as ttl_ms=60000
        #[arg(value_name = "PROP=VALUE", value_parser = property)]
        properties: Vec<(String, String)>,
    },
    /// Show a keyspace with its effective quorums or its shards
    Show {
        /// Name of the keyspace
        name: String,
    },
    /// Change the properties of a keyspace on all nodes
    #[command(after_help = "\
Examples:
  rkv keyspace set orders w=3 ttl_ms=default      `default` reverts to each node's configuration
  rkv keyspace set carts quorum=sloppy            Stay writable on both sides of a partition")]
    Set {
        /// Name of the keyspace
        name: String,
        /// Properties to change, such as w=2
        #[arg(value_name = "PROP=VALUE", value_parser = property, required = true)]
        properties: Vec<(String, String)>,
    },
    /// Permanently delete a keyspace and all its keys
    #[command(after_help = "Example:\n  rkv keyspace drop orders --yes")]
    Drop {
        /// Name of the keyspace
        name: String,
        /// Confirm the deletion
        #[arg(long)]
        yes: bool,
        /// Do not wait until the continuous backup has the keyspace's latest writes
        #[arg(long)]
        accept_data_loss: bool,
    },
}

fn property(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("expected NAME=VALUE, such as w=2".to_owned()),
    }
}

/// `rkv keyspace ...`.
pub(crate) fn run(global: &Global, command: Command) -> Result<Outcome, Failure> {
    match command {
        Command::List => list(global),
        Command::Show { name } => show(global, &name),
        Command::Create { name, properties } => change(global, "create", name, properties),
        Command::Set { name, properties } => change(global, "set", name, properties),
        Command::Drop {
            name,
            yes,
            accept_data_loss,
        } => drop(global, &name, yes, accept_data_loss),
    }
}

fn list(global: &Global) -> Result<Outcome, Failure> {
    let response = global.node()?.get("/v1/keyspaces", &[])?;
    response.print(global.output(), |all: &Keyspaces| {
        table::keyspaces(&all.keyspaces)
    })?;
    Ok(Outcome::Done)
}

/// Fails for an invalid name, which must not become part of a URL path.
pub(crate) fn check_name(name: &str) -> Result<(), Failure> {
    // Alarms name the log of a quorum keyspace, whose Raft group an operator may have to control.
    let is_log = rkv_ring::quorum_log::source_of(name).is_some()
        && name.split(':').all(rkv_ring::keyspace::is_name);
    if !rkv_ring::keyspace::is_name(name) && !is_log && name != rkv_ring::keyspace::USERS_NAME {
        let text =
            format!("there is no keyspace {name:?}: `rkv keyspace list` lists all keyspaces");
        return Err(Failure::usage(text));
    }
    Ok(())
}

fn show(global: &Global, name: &str) -> Result<Outcome, Failure> {
    check_name(name)?;
    let response = global.node()?.get(&format!("/v1/keyspaces/{name}"), &[])?;
    response.print(global.output(), |one: &Keyspace| {
        let mut text = table::keyspaces(std::slice::from_ref(one));
        if let Some(it) = &one.effective {
            text += &format!(
                "\nEffective on this node: n={} r={} w={} pr={} pw={} quorum={}\n",
                it.n, it.r, it.w, it.pr, it.pw, it.quorum
            );
        }
        if !one.shards.is_empty() {
            text.push('\n');
            text.push_str(&table::shards(&one.shards));
        }
        text
    })?;
    Ok(Outcome::Done)
}

fn change(
    global: &Global,
    verb: &str,
    name: String,
    given: Vec<(String, String)>,
) -> Result<Outcome, Failure> {
    let mut properties = BTreeMap::new();
    for (property, value) in given {
        if properties.contains_key(&property) {
            return Err(Failure::usage(format!("{property} is given twice")));
        }
        properties.insert(property, value);
    }
    let (node, output) = (global.node()?, global.output());
    let request = KeyspaceRequest { name, properties };
    let path = format!("/v1/keyspaces/{verb}");
    let response = node.post(&path, &request, RESPONSE_TIMEOUT)?;
    let done = if verb == "create" {
        "created"
    } else {
        "changed"
    };
    response.print(output, |changed: &KeyspaceChanged| {
        format!("Success: {done} keyspace {}\n", changed.keyspace.name)
    })?;
    Ok(Outcome::Done)
}

fn drop(
    global: &Global,
    name: &str,
    yes: bool,
    accept_data_loss: bool,
) -> Result<Outcome, Failure> {
    if !yes {
        let text = format!("this deletes all keys of {name} on every node; add --yes to confirm");
        return Err(Failure::usage(text));
    }
    let (node, output) = (global.node()?, global.output());
    let mut request = json!({"name": name});
    if accept_data_loss {
        // Older nodes reject this field.
        request["accept_data_loss"] = true.into();
    }
    let response = node.post("/v1/keyspaces/drop", &request, RESPONSE_TIMEOUT)?;
    response.print(output, |dropped: &KeyspaceDropped| {
        format!("Success: dropped keyspace {}\n", dropped.dropped)
    })?;
    Ok(Outcome::Done)
}
