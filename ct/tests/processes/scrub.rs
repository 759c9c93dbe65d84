//! `rkv cluster scrub` finds a flipped bit, and `rkv status` shows the snapshot that repairs it.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use rkv_ct::processes::{
    Node, NodeOptions, Processes, eventually, expect_all, set_all, use_production_timings,
};
use serde_json::{Value, json};

use super::messages::strong;

/// Enough keys for a snapshot of several pages.
const KEYS: usize = 7_000;

/// Returns keys with values of 512 bytes that do not compress.
pub(super) fn entries(count: usize) -> impl Iterator<Item = (String, String)> {
    (0..count).map(|number| {
        let mut hasher = DefaultHasher::new();
        let words = (0..32).map(|_| {
            number.hash(&mut hasher);
            format!("{:016x}", hasher.finish())
        });
        (format!("key{number}"), words.collect())
    })
}

/// Returns the size and the path of the largest table below `directory`.
fn largest_table(directory: &Path) -> Option<(u64, PathBuf)> {
    let entries = std::fs::read_dir(directory).ok()?.flatten();
    let tables = entries.filter_map(|entry| match entry.metadata().ok()? {
        metadata if metadata.is_dir() => largest_table(&entry.path()),
        metadata => (directory.ends_with("tables")).then(|| (metadata.len(), entry.path())),
    });
    tables.max()
}

/// Compacts a running node's store, and flips a bit among its keys, which precede the Raft logs.
pub(super) fn flip_bit(node: &Node) -> Result<()> {
    node.cli(&["cluster", "compact", &node.name])?;
    let (bytes, path) = largest_table(&node.data().join("storage")).context("no table")?;
    let file = std::fs::File::options().read(true).write(true).open(path)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, bytes / 8)?;
    Ok(file.write_all_at(&[byte[0] ^ 1], bytes / 8)?)
}

fn has_partial_snapshot(status: &Value) -> bool {
    let mut transfers = status["transfers"].as_array().into_iter().flatten();
    transfers.any(|it| {
        let is_partial = (1..KEYS as u64).contains(&it["keys_done"].as_u64().unwrap_or(0));
        (it["keyspace"] == "strong" && it["to"] == "node3" && it["keys_total"] == KEYS)
            && (is_partial && it["keys_per_s"] != 0 && it["eta_s"].is_u64())
    })
}

#[test]
fn scrub_finds_a_flipped_bit_and_status_shows_the_rebuild() -> Result<()> {
    use_production_timings();

    let options = NodeOptions {
        backend: "fjall".to_owned(),
        durability: "batch".to_owned(),
        faults: true,
        ..NodeOptions::default()
    };
    let cluster = Processes::start_shaped(3, options)?;
    cluster.join()?;
    let (first, damaged) = (&cluster.nodes[0], &cluster.nodes[2]);
    set_all(&mut strong(first.redis)?, entries(KEYS))?;
    cluster.settle()?;
    first.cli(&["raft", "elect", "strong", "node1"])?;
    flip_bit(damaged)?;

    // Each page of the snapshot waits for a round trip.
    damaged.set_faults(&json!({"delay_ms": {"node1": 150}}))?;
    let target = first.asked();
    let scrub = std::thread::spawn(move || target.cli_raw(&["cluster", "scrub"]));
    let mut status = Value::Null;
    let shown = eventually("the status shows the snapshot", || {
        status = first.document("status").unwrap_or_default();
        has_partial_snapshot(&status) && status["rebuilding"][0]["raft_replicas"] == 1
    });
    damaged.set_faults(&json!({}))?;
    let (code, result) = scrub.join().ok().context("the command has panicked")??;
    println!("{result}\n{status}");
    shown?;
    ensure!(status["health"] == "degraded", "{status}");
    ensure!(code == Some(1) && result["ok"] == false, "{result}");
    let has_found = |at: usize| result["nodes"][at]["pass"]["corruptions"] != 0;
    ensure!([0, 1, 2].map(has_found) == [false, false, true], "{result}");

    cluster.settle()?;
    let result = damaged.cli(&["cluster", "scrub"])?;
    let passes = [0, 1, 2].map(|at| &result["nodes"][at]["pass"]);
    let has_compared = passes.iter().any(|it| it["compared_shards"] == 1);
    ensure!(has_compared && passes[2]["read_bytes"] != 0, "{result}");
    let status = first.cli(&["status"])?;
    ensure!(status["scrubs"][2]["completed_ms"].is_u64(), "{status}");
    first.cli(&["raft", "elect", "strong", "node3"])?;
    expect_all(&mut strong(damaged.redis)?, entries(KEYS))
}
