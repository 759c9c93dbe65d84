//! A pipeline of two vnode services: `parser` parses access logs, and `traffic` aggregates them by
//! path. The program is a full node with all `rkv` subcommands.
//!
//!     cargo run -p rkv-node --example pipeline -- start
//!     redis-cli LOG.ADD web1 '::1 - - [02/Jan/2026:10:00:00 +0000] "GET /docs HTTP/1.1" 200 512'
//!     redis-cli LOG.TRAFFIC /docs
//!
//! The parser's messages are stored before `LOG.ADD` replies, and are delivered afterwards. Each
//! counts once, even while nodes restart, join or leave.

use std::collections::BTreeMap;
use std::process::ExitCode;

use rkv_node::commands::{Call, CommandError, RedisCommand};
use rkv_node::prelude::*;
use serde::{Deserialize, Serialize};

/// Maximum length of a path, which becomes a key.
const MAX_PATH_BYTES: usize = 1024;

#[derive(Default, Serialize, Deserialize)]
struct Totals {
    requests: u64,
    errors: u64,
    bytes: u64,
}

impl Totals {
    fn add(&mut self, other: &Totals) {
        self.requests += other.requests;
        self.errors += other.errors;
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

/// Returns the path and totals of a line in the Common Log Format, or `None` if it is malformed.
fn parse(line: &str) -> Option<(&str, Totals)> {
    let mut parts = line.split('"');
    let path = parts.nth(1)?.split([' ', '?']).nth(1)?;
    let mut response = parts.next()?.split_whitespace();
    let status: u16 = response.next()?.parse().ok()?;
    // A response without a body has the size "-".
    let bytes = response.next()?.parse().unwrap_or(0);
    let totals = Totals {
        requests: 1,
        errors: (status >= 500).into(),
        bytes,
    };
    (path.starts_with('/') && path.len() <= MAX_PATH_BYTES).then_some((path, totals))
}

/// The first stage. Its key is the log's source, which spreads the parsing over the ring.
struct Parser;

impl Handler for Parser {
    type Value = ();
    /// Lines of a log.
    type Command = String;
    /// The number of well-formed lines.
    type Reply = u64;
    type Query = ();
    type Item = ();

    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, ()>,
        log: String,
    ) -> Result<u64, HandlerError> {
        // A message costs several writes, so send one for each path instead of each line.
        let mut by_path = BTreeMap::<&str, Totals>::new();
        for (path, totals) in log.lines().filter_map(parse) {
            by_path.entry(path).or_default().add(&totals);
        }
        let accepted = by_path.values().map(|totals| totals.requests).sum();
        for (path, totals) in by_path {
            entries.send::<Traffic>("traffic", path, &TrafficCommand::Add(totals))?;
        }
        Ok(accepted)
    }
}

/// The second stage. Its key is the path.
struct Traffic;

#[derive(Serialize, Deserialize)]
enum TrafficCommand {
    Add(Totals),
    Get,
}

impl Handler for Traffic {
    type Value = Totals;
    type Command = TrafficCommand;
    type Reply = Totals;
    type Query = ();
    type Item = ();

    fn handle_command(
        &mut self,
        entries: &mut Entries<'_, Totals>,
        command: TrafficCommand,
    ) -> Result<Totals, HandlerError> {
        let path = entries.key();
        let mut totals = entries.get(path)?.unwrap_or_default();
        if let TrafficCommand::Add(increment) = command {
            totals.add(&increment);
            entries.put(path, &totals)?;
        }
        Ok(totals)
    }
}

/// LOG.ADD source lines
async fn add(call: Call) -> Result<u64, CommandError> {
    let parser = call.client().vnodes::<Parser>("parser");
    Ok(parser.call(call.text(1)?, call.parse(2)?).await?)
}

/// LOG.TRAFFIC path: returns the numbers of requests, server errors and bytes.
async fn traffic(call: Call) -> Result<Vec<u64>, CommandError> {
    let traffic = call.client().vnodes::<Traffic>("traffic");
    let totals = traffic.call(call.text(1)?, TrafficCommand::Get).await?;
    Ok(vec![totals.requests, totals.errors, totals.bytes])
}

pub(crate) fn program() -> Node {
    Node::default()
        .vnodes("parser", |_| Parser)
        .vnodes("traffic", |_| Traffic)
        .typed_command(RedisCommand::write("LOG.ADD", 3).keys(1, 1, 1), add)
        .typed_command(RedisCommand::read("LOG.TRAFFIC", 2).keys(1, 1, 1), traffic)
}

fn main() -> ExitCode {
    program().main()
}
