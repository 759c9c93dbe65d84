//! Counts the keys that `maxmemory` evicts during a restore.
//!
//! Leaders evict in the background, and a restore may set the limit after writing the keys. The
//! count is therefore read once the usage of the restored keyspaces has stopped changing.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rkv_ring::SLOTS;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::api::Node;
use crate::api::retry::retry;
use crate::failure::{Failure, Kind};
use crate::output::Output;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Limits the wait for a keyspace that clients keep changing.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The fields of `GET /v1/keyspaces` that concern eviction.
#[derive(Debug, PartialEq, Deserialize)]
pub(super) struct EvictionCounters {
    keyspaces: Vec<KeyspaceUsage>,
}

#[derive(Debug, PartialEq, Deserialize)]
struct KeyspaceUsage {
    name: String,
    /// Changes when the keyspace is replaced.
    number: Option<u32>,
    properties: BTreeMap<String, Value>,
    #[serde(default)]
    shards: Vec<ShardUsage>,
}

#[derive(Debug, PartialEq, Deserialize)]
struct ShardUsage {
    first_slot: u16,
    last_slot: u16,
    keys: u64,
    used_memory: Option<u64>,
    /// `None` from an earlier release.
    evicted_keys: Option<u64>,
}

impl KeyspaceUsage {
    /// Returns `maxmemory`, if the keyspace evicts keys at that limit.
    fn eviction_limit(&self) -> Option<u64> {
        let policy = self.properties.get("maxmemory_policy")?;
        self.properties
            .get("maxmemory")?
            .as_u64()
            .filter(|_| policy != "noeviction")
    }

    /// Returns whether each shard is known to be within its share of the limit.
    fn fits(&self) -> bool {
        let limit = u128::from(self.eviction_limit().unwrap_or(u64::MAX));
        self.shards.iter().all(|shard| {
            let slots = (shard.first_slot..=shard.last_slot).len() as u128;
            let share = limit * slots / u128::from(SLOTS);
            shard.keys == 0
                || shard
                    .used_memory
                    .is_some_and(|used| u128::from(used) <= share)
        })
    }

    fn evicted_keys(&self) -> Option<u64> {
        self.shards.iter().map(|shard| shard.evicted_keys).sum()
    }

    /// Returns `None` if the count is unknown, or if eviction may not have begun yet.
    fn evicted_since(&self, before: &EvictionCounters) -> Option<u64> {
        let same = before
            .keyspaces
            .iter()
            .find(|old| old.number == self.number);
        let baseline = same.map_or(Some(0), KeyspaceUsage::evicted_keys)?;
        let count = self.evicted_keys()?.checked_sub(baseline)?;
        (count > 0 || self.fits()).then_some(count)
    }
}

impl EvictionCounters {
    pub(super) fn read(node: &Node) -> Result<EvictionCounters, Failure> {
        retry(|| node.get_json("/v1/keyspaces"))
    }

    /// Reads those of the `restored` keyspaces that can evict, once their eviction has ended.
    fn read_settled(node: &Node, restored: &[String]) -> Result<EvictionCounters, Failure> {
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        let mut previous = Vec::new();
        loop {
            let mut keyspaces = EvictionCounters::read(node)?.keyspaces;
            keyspaces
                .retain(|usage| restored.contains(&usage.name) && usage.eviction_limit().is_some());
            let is_settled = keyspaces == previous && keyspaces.iter().all(KeyspaceUsage::fits);
            if is_settled || Instant::now() >= deadline {
                return Ok(EvictionCounters { keyspaces });
            }
            previous = keyspaces;
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Fails if a `restored` keyspace has evicted keys since these counters were read. With
    /// `accepts_loss`, it warns instead.
    pub(super) fn check(
        &self,
        output: Output,
        node: &Node,
        restored: &[String],
        accepts_loss: bool,
    ) -> Result<(), Failure> {
        let context = "all keys were written, but failed to check for evictions";
        let after = EvictionCounters::read_settled(node, restored).map_err(|failure| {
            failure
                .about(context, None)
                .partly_written("compare the key counts")
        })?;
        let mut evicted = BTreeMap::new();
        for usage in &after.keyspaces {
            match usage.evicted_since(self) {
                Some(0) => {}
                Some(count) => {
                    evicted.insert(&usage.name, count);
                }
                None => output.warn(&format!(
                    "failed to count the keys that maxmemory evicts from {}: compare its key \
                     count with the backup's",
                    usage.name
                )),
            }
        }
        if evicted.is_empty() {
            return Ok(());
        }
        let counts = evicted
            .iter()
            .map(|(name, count)| format!("{count} keys of {name}"));
        let text = format!(
            "all keys were written, but maxmemory has evicted at least {}",
            Vec::from_iter(counts).join(", ")
        );
        if accepts_loss {
            output.warn(&text);
            return Ok(());
        }
        let text = format!(
            "{text}: raise it with `rkv keyspace set` and restore again, or pass --accept-data-loss"
        );
        let details = json!({"evicted": evicted, "written": true});
        Err(Failure::with(Kind::Refused, "evicted", text, details))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(number: u32, used_memory: Option<u64>, evicted_keys: Option<u64>) -> KeyspaceUsage {
        let properties = json!({"maxmemory": 200, "maxmemory_policy": "allkeys-lru"});
        KeyspaceUsage {
            name: "cache".to_owned(),
            number: Some(number),
            properties: serde_json::from_value(properties).unwrap(),
            shards: vec![ShardUsage {
                first_slot: 0,
                last_slot: SLOTS / 2 - 1,
                keys: 1,
                used_memory,
                evicted_keys,
            }],
        }
    }

    #[test]
    fn unknown_count_is_not_zero() {
        let before = EvictionCounters {
            keyspaces: vec![usage(1, Some(50), Some(5))],
        };
        for (after, expected) in [
            (usage(1, Some(100), Some(5)), Some(0)),
            (usage(1, Some(100), Some(8)), Some(3)),
            (usage(2, Some(100), Some(5)), Some(5)),
            (usage(1, Some(101), Some(5)), None),
            (usage(1, None, Some(5)), None),
            (usage(1, Some(100), Some(2)), None),
            (usage(1, Some(100), None), None),
        ] {
            assert_eq!(after.evicted_since(&before), expected, "{after:?}");
        }
    }
}
