//! Splits and merges the shards of database 1 during a chaos run.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Result;

use super::fleet::Fleet;
use super::stats::Stats;
use super::waiting::rest;

/// Long enough for several consecutive splits or merges, including the pauses between them.
const PHASE_DURATION: Duration = Duration::from_secs(40);
/// The limit per shard is low enough that the clients' keys need several shards.
const MANY: [&str; 2] = ["shards=1..16", "keys_per_shard=100"];
const ONE: [&str; 2] = ["shards=1", "keys_per_shard=default"];

/// Alternates between many shards and one until `stop` is set.
pub fn work(fleet: &Fleet, told: &Stats, stop: &AtomicBool) -> Result<()> {
    for wanted in [MANY, ONE].into_iter().cycle() {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let [shards, keys] = wanted;
        match fleet.ask(&["keyspace", "set", "strong", shards, keys]) {
            Ok(_) => told.count(&format!("requested {shards}")),
            Err(refused) => told.say(&format!("{shards}: {refused:#}")),
        }
        rest(PHASE_DURATION, stop);
        if let Ok(shown) = fleet.ask(&["keyspace", "show", "strong"]) {
            let there = shown["shards"].as_array().map_or(0, Vec::len);
            told.count(&format!("observed {there} shards"));
        }
    }
    Ok(())
}
