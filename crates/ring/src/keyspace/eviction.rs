//! The size limit of a Raft keyspace, and the policy by which its keys are evicted.

use serde::{Deserialize, Serialize};

use crate::error::{AdminError, bad_property};

/// The value that resets a property.
const UNSET: &str = "default";

/// Which keys are evicted when a keyspace exceeds its limit. The policies are those of Redis.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum EvictionPolicy {
    /// The least recently used keys with a TTL.
    VolatileLru,
    /// The least frequently used keys with a TTL.
    VolatileLfu,
    /// Random keys with a TTL.
    VolatileRandom,
    /// The keys that expire first.
    VolatileTtl,
    /// The least recently used keys.
    AllkeysLru,
    /// The least frequently used keys.
    AllkeysLfu,
    /// Random keys.
    AllkeysRandom,
    /// None: commands that add data are rejected.
    #[default]
    Noeviction,
}

impl EvictionPolicy {
    /// All policies, in the order in which Redis lists them.
    pub const ALL: [EvictionPolicy; 8] = [
        EvictionPolicy::VolatileLru,
        EvictionPolicy::VolatileLfu,
        EvictionPolicy::VolatileRandom,
        EvictionPolicy::VolatileTtl,
        EvictionPolicy::AllkeysLru,
        EvictionPolicy::AllkeysLfu,
        EvictionPolicy::AllkeysRandom,
        EvictionPolicy::Noeviction,
    ];

    /// The names of [`EvictionPolicy::ALL`].
    pub const NAMES: [&str; 8] = [
        "volatile-lru",
        "volatile-lfu",
        "volatile-random",
        "volatile-ttl",
        "allkeys-lru",
        "allkeys-lfu",
        "allkeys-random",
        "noeviction",
    ];

    /// Returns the policy's name.
    pub fn as_str(self) -> &'static str {
        EvictionPolicy::NAMES[self as usize]
    }

    /// Returns the policy with this name, ignoring case.
    pub fn parse(name: &str) -> Option<EvictionPolicy> {
        let mut all = EvictionPolicy::ALL.into_iter();
        all.find(|policy| policy.as_str().eq_ignore_ascii_case(name))
    }

    /// Returns whether only keys with a TTL may be evicted.
    pub fn is_volatile(self) -> bool {
        self.as_str().starts_with("volatile-")
    }

    /// Returns whether keys are ranked by access frequency.
    pub fn is_lfu(self) -> bool {
        matches!(
            self,
            EvictionPolicy::VolatileLfu | EvictionPolicy::AllkeysLfu
        )
    }
}

/// The properties `maxmemory`, `maxmemory_policy` and `maxmemory_samples`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Eviction {
    /// The limit on the stored bytes of one replica of all shards. 0 means no limit.
    pub maxmemory: u64,
    /// Which keys are evicted.
    pub policy: EvictionPolicy,
    /// The number of keys that are examined for each evicted key.
    pub samples: u8,
}

impl Default for Eviction {
    fn default() -> Eviction {
        Eviction {
            maxmemory: 0,
            policy: EvictionPolicy::default(),
            samples: 5,
        }
    }
}

impl Eviction {
    /// The names of the properties.
    pub const PROPERTIES: [&str; 3] = ["maxmemory", "maxmemory_policy", "maxmemory_samples"];
    /// The maximum of [`Eviction::samples`].
    pub const MAX_SAMPLES: u8 = 64;

    /// Returns whether no property is set.
    pub fn is_default(&self) -> bool {
        *self == Eviction::default()
    }

    /// Parses a size in Redis's notation: `k`, `m` and `g` are powers of 1,000, and `kb`, `mb` and
    /// `gb` are powers of 1,024.
    pub fn parse_bytes(text: &str) -> Option<u64> {
        let digits = text.bytes().take_while(u8::is_ascii_digit).count();
        let (number, unit) = text.split_at(digits);
        let unit: u64 = match unit.to_ascii_lowercase().as_str() {
            "" | "b" => 1,
            "k" => 1_000,
            "m" => 1_000_000,
            "g" => 1_000_000_000,
            "kb" => 1 << 10,
            "mb" => 1 << 20,
            "gb" => 1 << 30,
            _ => return None,
        };
        number.parse::<u64>().ok()?.checked_mul(unit)
    }

    /// Sets one of [`Eviction::PROPERTIES`]. Fails on an invalid value.
    pub(super) fn change(&mut self, name: &str, value: &str) -> Result<(), AdminError> {
        let (text, default) = (value.trim(), Eviction::default());
        let invalid = |expected: &str| {
            bad_property(format!(
                "{name} must be {expected}, or `{UNSET}`, not {value:?}"
            ))
        };
        match name {
            "maxmemory" if text == UNSET => self.maxmemory = default.maxmemory,
            "maxmemory" => {
                self.maxmemory = Eviction::parse_bytes(text)
                    .ok_or_else(|| invalid("a whole number of bytes, such as 500mb or 2gb"))?;
            }
            "maxmemory_policy" if text == UNSET => self.policy = default.policy,
            "maxmemory_policy" => {
                self.policy = EvictionPolicy::parse(text).ok_or_else(|| {
                    invalid(&format!("one of {}", EvictionPolicy::NAMES.join(", ")))
                })?;
            }
            _ if text == UNSET => self.samples = default.samples,
            _ => {
                let max = Eviction::MAX_SAMPLES;
                let samples = text.parse().ok().filter(|it| (1..=max).contains(it));
                self.samples =
                    samples.ok_or_else(|| invalid(&format!("a whole number from 1 to {max}")))?;
            }
        }
        Ok(())
    }

    /// Returns each property with its value as text, or `None` if it has its default.
    pub(super) fn properties(&self) -> [(&'static str, Option<String>); 3] {
        let (default, [maxmemory, policy, samples]) = (Eviction::default(), Eviction::PROPERTIES);
        [
            (
                maxmemory,
                (self.maxmemory != default.maxmemory).then(|| self.maxmemory.to_string()),
            ),
            (
                policy,
                (self.policy != default.policy).then(|| self.policy.as_str().to_owned()),
            ),
            (
                samples,
                (self.samples != default.samples).then(|| self.samples.to_string()),
            ),
        ]
    }

    /// Returns the error for setting the property `name` of a keyspace that cannot evict.
    pub(super) fn unsupported(name: &str, reason: &str) -> AdminError {
        bad_property(format!(
            "{name} requires a keyspace with rule=strong: {reason}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::super::{KeyspaceChange, Keyspaces, Settings};
    use super::*;

    fn create(rule: &str, name: &str, value: &str) -> Result<Keyspaces, AdminError> {
        let change = KeyspaceChange::Create {
            name: "a".to_owned(),
            settings: Settings::of(&[("rule", rule), (name, value)]),
        };
        assert_eq!(change.version(), 9);
        Keyspaces::default().after(&change, 3)
    }

    #[test]
    fn properties_are_normalized_and_raise_the_version_while_set() {
        for (name, value, shown) in [
            ("maxmemory", " 2MB ", Some("2097152")),
            ("maxmemory", "3k", Some("3000")),
            ("maxmemory", "0", None),
            ("maxmemory", "default", None),
            ("maxmemory_policy", "AllKeys-LRU", Some("allkeys-lru")),
            ("maxmemory_policy", "noeviction", None),
            ("maxmemory_samples", "64", Some("64")),
            ("maxmemory_samples", "5", None),
        ] {
            let all = create("strong", name, value).unwrap();
            let set = all.named("a").unwrap().1.policy.set();
            assert_eq!(set.0.get(name).map(String::as_str), shown, "{value}");
            assert_eq!(all.version(), if shown.is_some() { 9 } else { 2 });
        }
    }

    #[test]
    fn invalid_values_are_rejected() {
        for (name, value) in [
            ("maxmemory", "-1"),
            ("maxmemory", "1.5gb"),
            ("maxmemory", "mb"),
            ("maxmemory", "99999999999999gb"),
            ("maxmemory_policy", "lru"),
            ("maxmemory_samples", "0"),
            ("maxmemory_samples", "65"),
        ] {
            let error = create("strong", name, value).unwrap_err().message();
            assert!(error.contains(&format!("{name} must be")), "{error}");
        }
    }

    #[test]
    fn only_strong_keyspaces_have_a_limit() {
        let machine = KeyspaceChange::Machines {
            name: "a".to_owned(),
            settings: Settings::of(&[("maxmemory", "1mb")]),
        };
        for result in [
            create("lww", "maxmemory", "1mb"),
            create("siblings", "maxmemory_policy", "allkeys-lru"),
            Keyspaces::default().after(&machine, 3),
        ] {
            let error = result.unwrap_err().message();
            assert!(error.contains("requires a keyspace with rule=strong"));
        }
    }
}
