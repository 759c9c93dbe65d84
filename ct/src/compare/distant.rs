//! Case 24: strong reads against strong writes, with a 20 ms round trip between the nodes.
//!
//! A read without a lease needs one round trip to a majority, as a write does. It would need up to
//! two if it had to wait for an earlier read barrier.

use std::time::Duration;

use anyhow::Result;
use serde_json::json;

use super::load::{Load, NUMBER, Target};
use super::table::Line;
use super::{RunSize, in_turns, lines, servers};

/// The delay in each direction. Timers add up to a millisecond to it.
const DELAY_MS: u64 = 10;
const CLIENTS: usize = 64;
const KEYS: u32 = 10_000;

pub(super) fn reads_against_writes(case: u8, size: RunSize) -> Result<Vec<Line>> {
    let nodes = servers::three_nodes_with_faults()?;
    servers::create_sharded(&nodes, "distant", 1)?;
    nodes.settle()?;
    // The fault delays both directions of a link, so only one of its ends injects it.
    for (at, node) in nodes.nodes.iter().enumerate() {
        let later = nodes.nodes[at + 1..].iter();
        let delays = serde_json::Map::from_iter(later.map(|it| (it.name.clone(), json!(DELAY_MS))));
        node.set_faults(&json!({ "delay_ms": delays }))?;
    }
    let (_, _, port) = servers::leaders(&nodes, "distant")?[0];
    let targets = [Target {
        port,
        prologue: Some(vec!["RKV.USE".to_owned(), "distant".to_owned()]),
        numbers: (0..KEYS).collect(),
    }];
    let rate = |command: &[&str]| -> Result<[f64; 1]> {
        let load = Load {
            command,
            connections: CLIENTS,
            pipeline: 1,
            epilogue: None,
            duration: Duration::from_millis(size.of(3_000, 500) as u64),
        };
        let completed = load.run(&targets)?;
        Ok([completed.requests / completed.seconds])
    };
    let (key, value) = (format!("key:{NUMBER}"), "v".repeat(100));
    let (get, set) = (["GET", &key], ["SET", &key, &value]);
    rate(&set)?;
    let pairs = in_turns(size.rounds, || rate(&get), || rate(&set))?;
    Ok(lines(case, [("GET, 64 clients", "SET", "/s")], &pairs))
}
