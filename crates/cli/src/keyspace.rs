//! The commands about keyspaces.

use std::collections::BTreeMap;

use clap::Subcommand;
use serde_json::json;

use super::api::ANSWER_WITHIN;
use super::failure::Failure;
use super::{End, Global, table};
use rkv_api::documents::{Keyspace, KeyspaceChanged, KeyspaceDropped, KeyspaceRequest, Keyspaces};

/// What to do with which keyspace.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// All keyspaces, with their keys and properties
    List,
    /// One more keyspace, on all nodes at once
    #[command(after_help = "\
Properties, each optional; what is not set is each node's `default.*`:
  n                  replicas that take part
  r, w               answers that a read or a write waits for
  pr, pw             how many of these must be owners
  quorum=strict      every read and write needs a majority of the owners; with sloppy, the default, fallbacks count too
  notfound_ok        whether an owner's word that it holds nothing counts for r
  ttl_ms             how long a value lives whose writer names no end
  collections=true   it may hold hashes, sets and sorted sets; the first of them sets it, and nothing takes it back
  counters=true      INCR and its kin add up at all nodes at once; nothing takes it back
  rule=lww           the last write wins; fixed at birth
  rule=siblings      values that were written side by side stay, until somebody who has seen them writes one over them
  rule=strong        every command takes effect at one moment, and a majority has it; this one has other properties:
  shards=1..16       at least and at most so many shards; above 1 the keys of one command share a slot
  keys_per_shard     a shard with more is split, as with bytes_per_shard and load_per_shard (commands a second)
  merge_ratio        neighbours are merged that together use less of these than this part (0.5)
  stale_reads=false  only leaders answer: no replica answers whoever does not mind an old answer

Examples:
  rkv keyspace create orders
  rkv keyspace create accounts rule=strong shards=1..16 keys_per_shard=100000
  rkv keyspace create sessions ttl_ms=60000 n=3 w=2")]
    Create {
        /// 1 to 64 letters, digits and `-_.@`
        name: String,
        /// Such as ttl_ms=60000
        #[arg(value_name = "PROP=VALUE", value_parser = property)]
        properties: Vec<(String, String)>,
    },
    /// One keyspace
    Show {
        /// Which
        name: String,
    },
    /// Change properties, on all nodes at once
    #[command(after_help = "\
Examples:
  rkv keyspace set orders w=3 ttl_ms=default      default: as each node's configuration says
  rkv keyspace set default quorum=strict          no stale reads on database 0 during a partition")]
    Set {
        /// Whose
        name: String,
        /// Such as w=2
        #[arg(value_name = "PROP=VALUE", value_parser = property, required = true)]
        properties: Vec<(String, String)>,
    },
    /// Drop a keyspace with all its keys; there is no way back
    #[command(after_help = "Example:\n  rkv keyspace drop orders --yes")]
    Drop {
        /// Which
        name: String,
        /// Yes, with all its keys
        #[arg(long)]
        yes: bool,
    },
}

fn property(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("a property is NAME=VALUE, such as w=2".to_owned()),
    }
}

/// `rkv keyspace ...`.
pub(crate) fn run(global: &Global, command: Command) -> Result<End, Failure> {
    match command {
        Command::List => list(global),
        Command::Show { name } => show(global, &name),
        Command::Create { name, properties } => change(global, "create", name, properties),
        Command::Set { name, properties } => change(global, "set", name, properties),
        Command::Drop { name, yes } => drop(global, &name, yes),
    }
}

fn list(global: &Global) -> Result<End, Failure> {
    let answer = global.node()?.get("/v1/keyspaces", &[])?;
    let all: Keyspaces = answer.read()?;
    let output = global.output();
    output.result(&answer.0, || table::keyspaces(&all.keyspaces))?;
    Ok(End::Done)
}

fn show(global: &Global, name: &str) -> Result<End, Failure> {
    // What no keyspace can be called is no path either.
    if !rkv_ring::keyspace::is_name(name) {
        let text = format!("there is no keyspace {name:?}: `rkv keyspace list` has them all");
        return Err(Failure::usage(text));
    }
    let answer = global.node()?.get(&format!("/v1/keyspaces/{name}"), &[])?;
    let one: Keyspace = answer.read()?;
    let output = global.output();
    output.result(&answer.0, || {
        let mut text = table::keyspaces(std::slice::from_ref(&one));
        if !one.shards.is_empty() {
            text.push('\n');
            text.push_str(&table::shards(&one.shards));
        }
        text
    })?;
    Ok(End::Done)
}

fn change(
    global: &Global,
    verb: &str,
    name: String,
    given: Vec<(String, String)>,
) -> Result<End, Failure> {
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
    let answer = node.post(&path, &request, ANSWER_WITHIN)?;
    let changed: KeyspaceChanged = answer.read()?;
    let done = if verb == "create" {
        "created"
    } else {
        "changed"
    };
    output.result(&answer.0, || {
        format!("Success: {done} keyspace {}\n", changed.keyspace.name)
    })?;
    Ok(End::Done)
}

fn drop(global: &Global, name: &str, yes: bool) -> Result<End, Failure> {
    if !yes {
        let text =
            format!("this deletes all keys of {name} on every node; if that is meant, add --yes");
        return Err(Failure::usage(text));
    }
    let (node, output) = (global.node()?, global.output());
    let answer = node.post("/v1/keyspaces/drop", &json!({"name": name}), ANSWER_WITHIN)?;
    let dropped: KeyspaceDropped = answer.read()?;
    output.result(&answer.0, || {
        format!("Success: dropped keyspace {}\n", dropped.dropped)
    })?;
    Ok(End::Done)
}
