//! The policy for splitting and merging the shards of a Raft keyspace.

use serde::{Deserialize, Serialize};

use super::eviction::Eviction;
use super::properties::Settings;
use super::raft_options::RaftOptions;
use super::service;
use crate::error::{AdminError, bad_property};
use crate::slot::PartitionCount;

/// The value that resets a property.
const UNSET: &str = "default";
/// Maximum number of shards per keyspace.
pub(super) const MAX_SHARDS: u16 = 1_024;
/// Number of keys above which a shard is split if no limit is configured.
const DEFAULT_KEYS_PER_SHARD: u64 = 1_000_000;
/// Default for [`Policy::merge_percent`].
const MERGE_PERCENT: u8 = 50;
/// Default for [`Policy::cooldown_s`].
const COOLDOWN_S: u32 = 10;
/// Maximum of the intervals and the cooldown: one day.
const MAX_INTERVAL_S: u32 = 86_400;
/// Maximum of [`Policy::change_retention_s`]: a year.
pub(super) const MAX_RETENTION_S: u32 = 365 * 86_400;

/// The sharding policy of a Raft keyspace. `None` means no limit or the default value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Policy {
    /// The minimum and maximum number of shards. `None` means exactly one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shards: Option<(u16, u16)>,
    /// Number of keys above which a shard is split.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys_per_shard: Option<u64>,
    /// Size in bytes above which a shard is split.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_per_shard: Option<u64>,
    /// Commands per second above which a shard is split.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub load_per_shard: Option<u64>,
    /// Adjacent shards are merged if their combined usage is below this percentage of the limits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub merge_percent: Option<u8>,
    /// The load of a state machine's query for a key without a state. `None` means 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missing_key_load: Option<u32>,
    /// Minimum time between the starts of two measurements of a shard's size. `None` means 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stats_interval_s: Option<u32>,
    /// Time between two decisions whether to split or merge a shard. `None` means 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check_interval_s: Option<u32>,
    /// Time after a split or merge in which a shard is not changed again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cooldown_s: Option<u32>,
    /// Whether any replica may serve clients that accept stale reads. `None` means yes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stale_reads: Option<bool>,
    /// The options of the shards' Raft groups.
    #[serde(skip_serializing_if = "RaftOptions::is_default")]
    pub raft: RaftOptions,
    /// The size limit and the eviction policy.
    #[serde(skip_serializing_if = "Eviction::is_default")]
    pub eviction: Eviction,
    /// How long changes are retained for watches. Never 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change_retention_s: Option<u32>,
    /// Set for the keyspace of a Raft service, which has one shard per partition. Fixed at
    /// creation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub partitions: Option<PartitionCount>,
}

/// The size and load of a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Usage {
    /// Number of keys.
    pub keys: u64,
    /// Size in bytes, as of the latest count.
    pub bytes: u64,
    /// The size that a state machine reports, which replaces `bytes` in the policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reported_bytes: Option<u64>,
    /// Commands per second.
    pub load: u64,
}

impl Usage {
    /// Returns the combined usage of two shards.
    #[must_use]
    pub fn with(self, other: Usage) -> Usage {
        let is_reported = self.reported_bytes.or(other.reported_bytes).is_some();
        Usage {
            keys: self.keys + other.keys,
            bytes: self.bytes + other.bytes,
            reported_bytes: is_reported.then(|| self.size().saturating_add(other.size())),
            load: self.load.saturating_add(other.load),
        }
    }

    /// Returns the size in bytes that counts towards [`Policy::bytes_per_shard`].
    pub fn size(self) -> u64 {
        self.reported_bytes.unwrap_or(self.bytes)
    }
}

impl Policy {
    /// Returns whether no property is set.
    pub fn is_default(&self) -> bool {
        *self == Policy::default()
    }

    /// Returns the minimum number of shards.
    pub fn least(&self) -> usize {
        usize::from(self.shard_range().0)
    }

    /// Returns the maximum number of shards. If it exceeds 1, all keys of a command must share a
    /// slot.
    pub fn most(&self) -> usize {
        usize::from(self.shard_range().1)
    }

    fn shard_range(&self) -> (u16, u16) {
        let fixed = self.partitions.map(|count| (count.get(), count.get()));
        fixed.or(self.shards).unwrap_or((1, 1))
    }

    /// Returns a shard's utilisation in percent of whichever limit it is closest to.
    pub fn percent(&self, usage: Usage) -> u64 {
        let has_limit = self.bytes_per_shard.or(self.load_per_shard).is_some();
        let keys = self
            .keys_per_shard
            .or((!has_limit).then_some(DEFAULT_KEYS_PER_SHARD));
        let all = [
            (usage.keys, keys),
            (usage.size(), self.bytes_per_shard),
            (usage.load, self.load_per_shard),
        ];
        let percent = all.into_iter().filter_map(|(used, limit)| {
            let limit = limit?.max(1);
            // Round up, so that any excess over the limit yields more than 100.
            Some(used.saturating_mul(100).div_ceil(limit))
        });
        percent.max().unwrap_or(0)
    }

    /// Returns the combined utilisation, in percent, below which adjacent shards are merged.
    pub fn merges_below(&self) -> u64 {
        u64::from(self.merge_percent.unwrap_or(MERGE_PERCENT))
    }

    /// Returns the time after a split or merge in which a shard is not changed again.
    pub fn cooldown_ms(&self) -> u64 {
        u64::from(self.cooldown_s.unwrap_or(COOLDOWN_S)) * 1_000
    }

    /// Returns whether a property is set that older ring versions lack.
    pub(super) fn is_tuned(&self) -> bool {
        let intervals = self.stats_interval_s.or(self.check_interval_s);
        intervals.or(self.cooldown_s).is_some() || self.missing_key_load.is_some()
    }

    /// Returns whether any replica may serve clients that accept stale reads.
    pub fn takes_stale_reads(&self) -> bool {
        self.stale_reads.unwrap_or(true)
    }

    /// Applies `settings`. Fails on an unknown property or an invalid value.
    pub(super) fn change(&mut self, settings: &Settings) -> Result<(), AdminError> {
        for (name, value) in &settings.0 {
            let text = (value != UNSET).then_some(value.as_str());
            match name.as_str() {
                "shards" => self.shards = text.map(shards).transpose()?,
                "keys_per_shard" => {
                    self.keys_per_shard = text.map(|it| number(name, it)).transpose()?
                }
                "bytes_per_shard" => {
                    self.bytes_per_shard = text.map(|it| number(name, it)).transpose()?
                }
                "load_per_shard" => {
                    self.load_per_shard = text.map(|it| number(name, it)).transpose()?
                }
                "merge_ratio" => self.merge_percent = text.map(ratio).transpose()?,
                "missing_key_load" => self.missing_key_load = within(name, text, 0, u32::MAX)?,
                "stats_interval_s" => self.stats_interval_s = seconds(name, text)?,
                "check_interval_s" => self.check_interval_s = seconds(name, text)?,
                "cooldown_s" => self.cooldown_s = seconds(name, text)?,
                "change_retention_s" => {
                    let retention_s = within(name, text, 0, MAX_RETENTION_S)?;
                    self.change_retention_s = retention_s.filter(|seconds| *seconds > 0);
                }
                service::PARTITIONS => {
                    self.partitions = text.map(service::partitions).transpose()?
                }
                "stale_reads" => self.stale_reads = text.map(boolean).transpose()?,
                name if RaftOptions::PROPERTIES.contains(&name) => self.raft.change(name, value)?,
                name if Eviction::PROPERTIES.contains(&name) => {
                    self.eviction.change(name, value)?
                }
                "rule" => {
                    let text =
                        "the rule of a keyspace is fixed at creation: create another keyspace";
                    return Err(bad_property(text.to_owned()));
                }
                _ => {
                    return Err(bad_property(format!(
                        "a Raft keyspace has no property {name:?}: it always uses a \
                         majority; its properties are shards, keys_per_shard, bytes_per_shard, \
                         load_per_shard, merge_ratio, missing_key_load, stats_interval_s, \
                         check_interval_s, cooldown_s, stale_reads, change_retention_s, {}, {}",
                        Eviction::PROPERTIES.join(", "),
                        RaftOptions::PROPERTIES.join(", ")
                    )));
                }
            }
        }
        self.check_service()?;
        self.raft.check()
    }

    /// Returns the properties that are set, as text.
    pub fn set(&self) -> Settings {
        let shards = self.shards.map(|(min, max)| match min == max {
            true => min.to_string(),
            false => format!("{min}..{max}"),
        });
        let ratio = self.merge_percent.map(|percent| {
            let text = format!("0.{percent:02}");
            text.trim_end_matches('0').trim_end_matches('.').to_owned()
        });
        let number = |number: Option<u64>| number.map(|number| number.to_string());
        let small = |small: Option<u32>| number(small.map(u64::from));
        let all = [
            ("shards", shards),
            ("keys_per_shard", number(self.keys_per_shard)),
            ("bytes_per_shard", number(self.bytes_per_shard)),
            ("load_per_shard", number(self.load_per_shard)),
            ("merge_ratio", ratio),
            ("missing_key_load", small(self.missing_key_load)),
            ("stats_interval_s", small(self.stats_interval_s)),
            ("check_interval_s", small(self.check_interval_s)),
            ("cooldown_s", small(self.cooldown_s)),
            ("change_retention_s", small(self.change_retention_s)),
            ("stale_reads", self.stale_reads.map(|it| it.to_string())),
            (
                service::PARTITIONS,
                self.partitions.map(|count| count.get().to_string()),
            ),
        ];
        let raft = self.raft.properties().map(|(name, it)| (name, number(it)));
        let set = all
            .into_iter()
            .chain(raft)
            .chain(self.eviction.properties());
        Settings(
            set.filter_map(|(name, value)| Some((name.to_owned(), value?)))
                .collect(),
        )
    }
}

/// Parses `4`, `1..16` or `1..=16`. Both range forms are inclusive.
fn shards(text: &str) -> Result<(u16, u16), AdminError> {
    let (min, max) = text.split_once("..").unwrap_or((text, text));
    let max = max.strip_prefix('=').unwrap_or(max);
    match (min.parse(), max.parse()) {
        (Ok(min), Ok(max)) if 1 <= min && min <= max && max <= MAX_SHARDS => Ok((min, max)),
        _ => Err(bad_property(format!(
            "shards must be a number or MIN..MAX, from 1 to {MAX_SHARDS}, or `{UNSET}`, not \
             {text:?}"
        ))),
    }
}

fn number(name: &str, text: &str) -> Result<u64, AdminError> {
    let number = text.parse().ok().filter(|number| *number > 0);
    number.ok_or_else(|| {
        bad_property(format!(
            "{name} must be a positive integer, or `{UNSET}`, not {text:?}"
        ))
    })
}

fn within(name: &str, text: Option<&str>, min: u32, max: u32) -> Result<Option<u32>, AdminError> {
    let parse = |text: &str| {
        let number = text.trim().parse().ok();
        number.filter(|it| (min..=max).contains(it)).ok_or_else(|| {
            bad_property(format!(
                "{name} must be a whole number from {min} to {max}, or `{UNSET}`, not {text:?}"
            ))
        })
    };
    text.map(parse).transpose()
}

fn seconds(name: &str, text: Option<&str>) -> Result<Option<u32>, AdminError> {
    within(name, text, 1, MAX_INTERVAL_S)
}

fn ratio(text: &str) -> Result<u8, AdminError> {
    let ratio = text.parse().ok().filter(|ratio| (0.0..1.0).contains(ratio));
    let percent = ratio.map(|ratio: f64| (ratio * 100.0).round() as u8);
    percent.map(|percent| percent.min(99)).ok_or_else(|| {
        bad_property(format!(
            "merge_ratio must be at least 0 and less than 1, or `{UNSET}`, not {text:?}"
        ))
    })
}

fn boolean(text: &str) -> Result<bool, AdminError> {
    text.parse().map_err(|_| {
        bad_property(format!(
            "stale_reads must be true or false, or `{UNSET}`, not {text:?}"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_round_trips_and_rejects_invalid_values() {
        let all = [
            ("shards", "1..16"),
            ("keys_per_shard", "100"),
            ("bytes_per_shard", "5"),
            ("load_per_shard", "7"),
            ("merge_ratio", "0.3"),
            ("missing_key_load", "0"),
            ("stats_interval_s", "60"),
            ("check_interval_s", "5"),
            ("cooldown_s", "1"),
            ("change_retention_s", "600"),
            ("stale_reads", "false"),
        ];
        let mut policy = Policy::default();
        policy.change(&Settings::of(&all)).unwrap();
        assert_eq!((policy.least(), policy.most()), (1, 16));
        assert_eq!(policy.set(), Settings::of(&all));
        for (name, _) in all {
            policy.change(&Settings::of(&[(name, "default")])).unwrap();
        }
        assert!(policy.is_default() && policy.most() == 1);
        for (name, value) in [
            ("shards", "0"),
            ("shards", "3..2"),
            ("shards", "1.."),
            ("shards", "2000"),
            ("keys_per_shard", "0"),
            ("merge_ratio", "1"),
            ("merge_ratio", "NaN"),
            ("missing_key_load", "-1"),
            ("cooldown_s", "0"),
            ("check_interval_s", "86401"),
            ("stale_reads", "0"),
            ("w", "2"),
            ("rule", "lww"),
        ] {
            let refused = policy.change(&Settings::of(&[(name, value)]));
            assert!(refused.is_err(), "{name}={value}");
        }
    }

    #[test]
    fn freshly_split_shards_are_not_merged() {
        let policy = Policy {
            keys_per_shard: Some(100),
            ..Policy::default()
        };
        let of = |keys| {
            policy.percent(Usage {
                keys,
                ..Usage::default()
            })
        };
        assert_eq!((of(0), of(100), of(101)), (0, 100, 101));
        assert!(of(51 + 50) > policy.merges_below());
        let large = Policy::default();
        assert!(
            large.percent(Usage {
                keys: DEFAULT_KEYS_PER_SHARD + 1,
                ..Usage::default()
            }) > 100
        );
    }
}
