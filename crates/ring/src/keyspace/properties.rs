//! A keyspace's rule and properties, as people set them.

use std::collections::BTreeMap;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::refusal::Refusal;

/// What takes a property back: then the node's own `default.*` holds.
const UNSET: &str = "default";
/// The longest time to live: a hundred years.
const MOST_TTL_MS: u64 = 3_155_760_000_000;
/// What can be set.
const KNOWN: &str = "n, r, w, pr, pw, quorum, notfound_ok, ttl_ms, collections and counters";

/// How concurrent writes of one key end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Rule {
    /// The last write wins.
    #[default]
    Lww,
    /// Each write leaves what its writer has not seen: there may be several values.
    Siblings,
    /// Every command takes effect at one moment, and a majority of the replicas has it.
    Strong,
    /// The same for a machine of the nodes' own program, which makes the keyspace itself.
    Machine,
}

impl Rule {
    /// Whether it is the one that need not be named.
    pub fn is_default(&self) -> bool {
        *self == Rule::default()
    }

    /// Whether each replica answers by itself, and what they hold merges.
    pub fn is_eventual(self) -> bool {
        matches!(self, Rule::Lww | Rule::Siblings)
    }

    /// Its name.
    pub fn as_str(self) -> &'static str {
        match self {
            Rule::Lww => "lww",
            Rule::Siblings => "siblings",
            Rule::Strong => "strong",
            Rule::Machine => "machine",
        }
    }

    /// The rule that `settings` name, and the rest of them.
    pub(super) fn taken_from(settings: &Settings) -> Result<(Rule, Settings), Refusal> {
        let mut rest = settings.clone();
        let rule = match rest.0.remove("rule").as_deref() {
            None | Some("lww") => Rule::Lww,
            Some("strong") => Rule::Strong,
            Some("siblings") => Rule::Siblings,
            Some(word) => {
                let text = format!("rule is `lww`, `siblings` or `strong`, not {word:?}");
                return Err(bad(text));
            }
        };
        Ok((rule, rest))
    }
}

/// Which replicas count towards the quorum of a read or a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Quorum {
    /// Fallbacks count in place of unreachable owners.
    #[default]
    Sloppy,
    /// Every read and write needs a majority of the owners. Fallbacks still keep hints.
    Strict,
}

impl Quorum {
    fn is_default(&self) -> bool {
        *self == Quorum::default()
    }

    fn parse(value: &str) -> Result<Quorum, Refusal> {
        match value.trim().to_ascii_lowercase().as_str() {
            "sloppy" | UNSET => Ok(Quorum::Sloppy),
            "strict" => Ok(Quorum::Strict),
            _ => Err(is_none("quorum", value, "`sloppy` or `strict`")),
        }
    }
}

/// Properties as text, by name: what people write behind `rkv keyspace create NAME`. Whoever decides reads them, so that a
/// node need not know all that a later one can set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Settings(pub BTreeMap<String, String>);

impl Settings {
    /// Of names and values.
    pub fn of(pairs: &[(&str, &str)]) -> Settings {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        Settings(pairs.iter().map(owned).collect())
    }
}

/// What holds for requests that do not say otherwise; what is `None` each node takes from its `default.*`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Properties {
    /// Replicas that take part.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub n: Option<u8>,
    /// Answers that a read waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub r: Option<u8>,
    /// Answers that a write waits for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub w: Option<u8>,
    /// How many of a read's must be owners.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pr: Option<u8>,
    /// How many of a write's must be owners.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pw: Option<u8>,
    /// Whether an owner's word that it holds nothing counts for r.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub notfound_ok: Option<bool>,
    /// How long a value lives whose writer names no end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// Whether it holds hashes, sets and sorted sets. Programs that do not know them would drop them, so this is never taken back.
    #[serde(skip_serializing_if = "is_false")]
    pub collections: bool,
    /// Whether INCR and its kin merge. Programs that do not know such numbers would drop them, so this is never taken back either.
    #[serde(skip_serializing_if = "is_false")]
    pub counters: bool,
    /// Whether fallbacks count towards quorums.
    #[serde(skip_serializing_if = "Quorum::is_default")]
    pub quorum: Quorum,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_false(value: &bool) -> bool {
    !*value
}

impl Properties {
    /// Whether none is set.
    pub fn is_default(&self) -> bool {
        *self == Properties::default()
    }

    /// Sets what `settings` name, in a ring of so many replicas.
    pub(super) fn change(&mut self, settings: &Settings, replicas: u8) -> Result<(), Refusal> {
        for (name, value) in &settings.0 {
            match name.as_str() {
                "n" => self.n = number(name, value, 1, replicas)?,
                "r" => self.r = number(name, value, 1, replicas)?,
                "w" => self.w = number(name, value, 1, replicas)?,
                "pr" => self.pr = number(name, value, 0, replicas)?,
                "pw" => self.pw = number(name, value, 0, replicas)?,
                "quorum" => self.quorum = Quorum::parse(value)?,
                "ttl_ms" => self.ttl_ms = number(name, value, 1, MOST_TTL_MS)?,
                "notfound_ok" => {
                    self.notfound_ok = parsed(name, value, "true or false")?;
                }
                "collections" if value == "true" => self.collections = true,
                "collections" => {
                    let text = "collections=true stays: there may be hashes, sets and sorted sets from then on";
                    return Err(bad(text.to_owned()));
                }
                "counters" if value == "true" => self.counters = true,
                "counters" => {
                    let text = "counters=true stays: there may be numbers that were counted so from then on";
                    return Err(bad(text.to_owned()));
                }
                "rule" => {
                    let text = "the rule of a keyspace is fixed at birth: create another one";
                    return Err(bad(text.to_owned()));
                }
                _ => {
                    return Err(bad(format!(
                        "there is no property {name:?}: there are {KNOWN}"
                    )));
                }
            }
        }
        self.fit()
    }

    /// Nobody can wait for more answers than replicas take part.
    fn fit(&self) -> Result<(), Refusal> {
        let waits = [
            ("r", self.r),
            ("w", self.w),
            ("pr", self.pr),
            ("pw", self.pw),
        ];
        let n = self.n.unwrap_or(u8::MAX);
        match waits.iter().find(|(_, of)| of.is_some_and(|of| of > n)) {
            Some((name, Some(of))) => Err(bad(format!("{name}={of} is more than n={n}"))),
            _ => Ok(()),
        }
    }

    /// Those that are set, by name.
    pub fn set(&self) -> Settings {
        let numbers = [
            ("n", self.n.map(u64::from)),
            ("r", self.r.map(u64::from)),
            ("w", self.w.map(u64::from)),
            ("pr", self.pr.map(u64::from)),
            ("pw", self.pw.map(u64::from)),
            ("ttl_ms", self.ttl_ms),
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
        let is_strict = self.quorum == Quorum::Strict;
        let quorum = is_strict.then(|| ("quorum".to_owned(), "strict".to_owned()));
        Settings(numbers.chain(flag).chain(stay).chain(quorum).collect())
    }
}

fn number<T>(name: &str, value: &str, least: T, most: T) -> Result<Option<T>, Refusal>
where
    T: FromStr + PartialOrd + std::fmt::Display + Copy,
{
    let range = format!("a whole number from {least} to {most}");
    let number = parsed(name, value, &range)?;
    match number {
        Some(number) if number < least || number > most => Err(is_none(name, value, &range)),
        number => Ok(number),
    }
}

fn parsed<T: FromStr>(name: &str, value: &str, what: &str) -> Result<Option<T>, Refusal> {
    if value == UNSET {
        return Ok(None);
    }
    let parsed = value.parse().ok();
    parsed.map(Some).ok_or_else(|| is_none(name, value, what))
}

fn is_none(name: &str, value: &str, what: &str) -> Refusal {
    bad(format!("{name} is {what}, or `{UNSET}`, not {value:?}"))
}

fn bad(why: String) -> Refusal {
    Refusal::BadProperty { why }
}
