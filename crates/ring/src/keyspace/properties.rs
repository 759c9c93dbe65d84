//! A keyspace's rule and properties, and their textual form.

use std::collections::BTreeMap;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::eviction::Eviction;
use super::policy::MAX_RETENTION_S;
use crate::error::{AdminError, bad_property};

/// The value that resets a property, so that the configuration's `default.*` applies.
const UNSET: &str = "default";
/// Maximum default TTL: one hundred years.
const MAX_TTL_MS: u64 = 3_155_760_000_000;
/// The list of properties, for error messages.
const KNOWN: &str = "n, r, w, pr, pw, quorum, notfound_ok, ttl_ms, change_retention_s, sites, \
    collections and counters";

/// How concurrent writes to a key are resolved.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Rule {
    /// The last write wins.
    #[default]
    Lww,
    /// A write replaces only the values that its writer has seen, so a key can have siblings.
    Siblings,
    /// Commands are linearizable and replicated to a majority with Raft.
    Strong,
    /// Like `Strong`, for a user-defined state machine. The application creates the keyspace.
    Machine,
}

impl Rule {
    /// Returns whether this is the default rule.
    pub fn is_default(&self) -> bool {
        *self == Rule::default()
    }

    /// Returns whether the keyspace is eventually consistent: replicas reply independently and
    /// merge their state.
    pub fn is_eventual(self) -> bool {
        matches!(self, Rule::Lww | Rule::Siblings)
    }

    /// Returns the rule's name.
    pub fn as_str(self) -> &'static str {
        match self {
            Rule::Lww => "lww",
            Rule::Siblings => "siblings",
            Rule::Strong => "strong",
            Rule::Machine => "machine",
        }
    }

    /// Splits `settings` into the rule and the remaining settings. Fails if the rule is unknown.
    pub(crate) fn taken_from(settings: &Settings) -> Result<(Rule, Settings), AdminError> {
        let mut rest = settings.clone();
        let rule = match rest.0.remove("rule").as_deref() {
            None | Some("lww") => Rule::Lww,
            Some("strong") => Rule::Strong,
            Some("siblings") => Rule::Siblings,
            Some(word) => {
                let text = format!(
                    "rule must be `lww` or `siblings` for a quorum keyspace, or `strong` (also \
                     `raft`) for a Raft keyspace, not {word:?}"
                );
                return Err(bad_property(text));
            }
        };
        Ok((rule, rest))
    }
}

/// Which replicas count towards the quorum of a read or a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Quorum {
    /// Only owners count. Fallbacks store hints for those that are unreachable.
    #[default]
    Owners,
    /// Fallbacks count in place of unreachable owners.
    Sloppy,
    /// Like `Owners`, but every read and write needs a majority, even if it asks for less.
    Strict,
}

impl Quorum {
    /// Returns the value of the property `quorum`.
    pub fn as_str(self) -> &'static str {
        match self {
            Quorum::Owners => "owners",
            Quorum::Sloppy => "sloppy",
            Quorum::Strict => "strict",
        }
    }

    fn is_default(&self) -> bool {
        *self == Quorum::default()
    }

    fn parse(value: &str) -> Result<Quorum, AdminError> {
        match value.trim().to_ascii_lowercase().as_str() {
            "owners" | UNSET => Ok(Quorum::Owners),
            "sloppy" => Ok(Quorum::Sloppy),
            "strict" => Ok(Quorum::Strict),
            _ => Err(invalid_value(
                "quorum",
                value,
                "`owners`, `sloppy` or `strict`",
            )),
        }
    }
}

/// Properties as name-value text, as given to `rkv keyspace create NAME`. Only the claimant parses
/// them, so a forwarding node need not know the properties of later releases.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Settings(pub BTreeMap<String, String>);

impl Settings {
    /// Creates settings from name-value pairs.
    pub fn of(pairs: &[(&str, &str)]) -> Settings {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        Settings(pairs.iter().map(owned).collect())
    }

    /// Returns the value of the property `quorum`. `None` if it is absent or invalid.
    pub(super) fn quorum(&self) -> Option<Quorum> {
        Quorum::parse(self.0.get("quorum")?).ok()
    }

    /// Replaces another spelling of the rule, such as `raft`, by the one that every claimant knows.
    #[doc(hidden)]
    pub fn with_canonical_rule(mut self) -> Settings {
        if let Some(rule) = self.0.get_mut("rule") {
            *rule = match rule.trim().to_ascii_lowercase() {
                word if word == "raft" => Rule::Strong.as_str().to_owned(),
                word => word,
            };
        }
        self
    }
}

/// A keyspace's request defaults and features. An unset r or w comes from each node's `default.*`
/// setting, and an unset n from [`Ring::fallback_n`](crate::Ring::fallback_n).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Properties {
    /// Number of replicas that take part in a request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub n: Option<u8>,
    /// Number of replies that a read waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub r: Option<u8>,
    /// Number of acknowledgements that a write waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub w: Option<u8>,
    /// Minimum number of a read's replies that must come from owners.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pr: Option<u8>,
    /// Minimum number of a write's acknowledgements that must come from owners.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pw: Option<u8>,
    /// Whether an owner's "not found" counts towards r.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub notfound_ok: Option<bool>,
    /// The TTL of values that are written without one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// Whether hashes, sets and sorted sets are enabled. This cannot be unset, because older
    /// releases would drop them.
    #[serde(skip_serializing_if = "is_false")]
    pub collections: bool,
    /// Whether INCR and related commands use CRDT counters. This cannot be unset, because older
    /// releases would drop them.
    #[serde(skip_serializing_if = "is_false")]
    pub counters: bool,
    /// Which replicas count towards quorums.
    #[serde(skip_serializing_if = "Quorum::is_default")]
    pub quorum: Quorum,
    /// How long changes are retained for watches. Never 0.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change_retention_s: Option<u32>,
    /// Whether a standby accepts writes too: `sites=both`.
    #[doc(hidden)]
    #[serde(skip_serializing_if = "is_false")]
    pub both_sites: bool,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_false(value: &bool) -> bool {
    !*value
}

impl Properties {
    /// Returns whether no property is set.
    pub fn is_default(&self) -> bool {
        *self == Properties::default()
    }

    /// Applies `settings` for a ring with the given replica count. Fails on an unknown property or
    /// an invalid value.
    pub(super) fn change(&mut self, settings: &Settings, replicas: u8) -> Result<(), AdminError> {
        for (name, value) in &settings.0 {
            match name.as_str() {
                "n" => self.n = number(name, value, 1, replicas)?,
                "r" => self.r = number(name, value, 1, replicas)?,
                "w" => self.w = number(name, value, 1, replicas)?,
                "pr" => self.pr = number(name, value, 0, replicas)?,
                "pw" => self.pw = number(name, value, 0, replicas)?,
                "quorum" => self.quorum = Quorum::parse(value)?,
                "ttl_ms" => self.ttl_ms = number(name, value, 1, MAX_TTL_MS)?,
                "notfound_ok" => {
                    self.notfound_ok = parsed(name, value, "true or false")?;
                }
                "collections" if value == "true" => self.collections = true,
                "collections" => {
                    let text = "collections can only be set to true: once enabled, the keyspace may \
                     contain hashes, sets and sorted sets";
                    return Err(bad_property(text.to_owned()));
                }
                "counters" if value == "true" => self.counters = true,
                "counters" => {
                    let text = "counters can only be set to true: once enabled, the keyspace may contain \
                     counters";
                    return Err(bad_property(text.to_owned()));
                }
                "change_retention_s" => {
                    let retention_s = number(name, value.trim(), 0, MAX_RETENTION_S)?;
                    self.change_retention_s = retention_s.filter(|seconds| *seconds > 0);
                }
                "sites" => {
                    self.both_sites = match value.trim().to_ascii_lowercase().as_str() {
                        "both" => true,
                        "primary" | UNSET => false,
                        _ => return Err(invalid_value(name, value, "`primary` or `both`")),
                    };
                }
                name if Eviction::PROPERTIES.contains(&name) => {
                    let reason = "in an eventually consistent keyspace, repair would bring evicted \
                     keys back; use TTLs (ttl_ms) instead";
                    return Err(Eviction::unsupported(name, reason));
                }
                "rule" => {
                    let text =
                        "the rule of a keyspace is fixed at creation: create another keyspace";
                    return Err(bad_property(text.to_owned()));
                }
                _ => {
                    return Err(bad_property(format!(
                        "there is no property {name:?}: the properties are {KNOWN}"
                    )));
                }
            }
        }
        self.fit()
    }

    /// Fails if r, w, pr or pw exceeds n.
    fn fit(&self) -> Result<(), AdminError> {
        let waits = [
            ("r", self.r),
            ("w", self.w),
            ("pr", self.pr),
            ("pw", self.pw),
        ];
        let n = self.n.unwrap_or(u8::MAX);
        match waits
            .iter()
            .find(|(_, quorum)| quorum.is_some_and(|quorum| quorum > n))
        {
            Some((name, Some(quorum))) => {
                Err(bad_property(format!("{name}={quorum} is more than n={n}")))
            }
            _ => Ok(()),
        }
    }

    /// Returns the properties that are set, as text.
    pub fn set(&self) -> Settings {
        let numbers = [
            ("n", self.n.map(u64::from)),
            ("r", self.r.map(u64::from)),
            ("w", self.w.map(u64::from)),
            ("pr", self.pr.map(u64::from)),
            ("pw", self.pw.map(u64::from)),
            ("ttl_ms", self.ttl_ms),
            ("change_retention_s", self.change_retention_s.map(u64::from)),
        ];
        let numbers = numbers
            .into_iter()
            .filter_map(|(name, value)| Some((name.to_owned(), value?.to_string())));
        let flag = self.notfound_ok;
        let flag = flag.map(|flag| ("notfound_ok".to_owned(), flag.to_string()));
        let stay = [
            ("collections", self.collections),
            ("counters", self.counters),
        ];
        let stay = stay.into_iter().filter(|(_, is_set)| *is_set);
        let stay = stay.map(|(name, _)| (name.to_owned(), "true".to_owned()));
        let quorum = (!self.quorum.is_default())
            .then(|| ("quorum".to_owned(), self.quorum.as_str().to_owned()));
        let sites = (self.both_sites).then(|| ("sites".to_owned(), "both".to_owned()));
        let words = quorum.into_iter().chain(sites);
        Settings(numbers.chain(flag).chain(stay).chain(words).collect())
    }
}

fn number<T>(name: &str, value: &str, min: T, max: T) -> Result<Option<T>, AdminError>
where
    T: FromStr + PartialOrd + std::fmt::Display + Copy,
{
    let range = format!("a whole number from {min} to {max}");
    let number = parsed(name, value, &range)?;
    match number {
        Some(number) if number < min || number > max => Err(invalid_value(name, value, &range)),
        number => Ok(number),
    }
}

fn parsed<T: FromStr>(name: &str, value: &str, expected: &str) -> Result<Option<T>, AdminError> {
    if value == UNSET {
        return Ok(None);
    }
    let parsed = value.parse().ok();
    parsed
        .map(Some)
        .ok_or_else(|| invalid_value(name, value, expected))
}

fn invalid_value(name: &str, value: &str, expected: &str) -> AdminError {
    bad_property(format!(
        "{name} must be {expected}, or `{UNSET}`, not {value:?}"
    ))
}
