//! The table of configuration keys, and the validation of their values.
//!
//! The defaults are in [`Config`](super::Config).

use std::ops::RangeInclusive;

use rkv_ring::PartitionCount;
use toml::Value;

use super::{coerce, user, user_list};
use crate::{backup, duration};

/// The value of `listen.redis` or `listen.sentinel` that disables the listener.
pub(crate) const OFF: &str = "off";

/// One key of the configuration.
#[derive(Debug)]
pub struct Key {
    /// The full name, including the section.
    pub name: &'static str,
    /// The type of its value.
    pub kind: Kind,
    /// Whether it may be unset. An empty string in `--set` or the environment then unsets it.
    pub optional: bool,
}

/// The type of a key's value. Ranges are inclusive.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Kind {
    /// A node's name: see [`node_name`].
    Name,
    /// A non-empty string.
    Text,
    /// The path of a file or directory.
    Path,
    /// An `s3://` URL or an absolute path.
    BackupUrl,
    /// `host:port`.
    Address,
    /// `host:port`, or `off`.
    AddressOrOff,
    /// A list of `host:port`.
    Addresses,
    /// A list of DNS names, which may be empty. A port is tolerated.
    Hosts,
    /// A non-empty list of names.
    Names,
    /// An integer in this range.
    Number(i64, i64),
    /// A size in bytes in this range. Also accepts `512KiB` or `10MB`.
    Bytes(i64, i64),
    /// A duration in milliseconds in this range. Also accepts `250ms` or `5s`.
    Millis(i64, i64),
    /// A duration in seconds in this range. Also accepts `5s` or `2m`.
    Seconds(i64, i64),
    /// The letters of Redis's `notify-keyspace-events`.
    EventClasses,
    /// The number of partitions (Q).
    Partitions,
    /// A number above 0.
    Weight,
    /// One of these words.
    Word(&'static [&'static str]),
    /// A log filter.
    Filter,
    /// A secret, which is not allowed on the command line.
    Secret,
    /// Redis users with their passwords, which are not allowed on the command line.
    Users,
}

/// All keys, in the order of `rkv config show`.
pub const KEYS: &[Key] = &[
    required("node.name", Kind::Name),
    required("node.data_dir", Kind::Path),
    optional("node.zone", Kind::Name),
    required("node.weight", Kind::Weight),
    optional("node.cores", Kind::Number(1, 1_024)),
    required("cluster.name", Kind::Text),
    optional("cluster.secret", Kind::Secret),
    optional("cluster.secret_file", Kind::Path),
    optional("cluster.secondary_secret", Kind::Secret),
    optional("cluster.secondary_secret_file", Kind::Path),
    optional("cluster.client_secret", Kind::Secret),
    optional("cluster.client_secret_file", Kind::Path),
    optional("cluster.secondary_client_secret", Kind::Secret),
    optional("cluster.secondary_client_secret_file", Kind::Path),
    optional("cluster.standby_secret", Kind::Secret),
    optional("cluster.standby_secret_file", Kind::Path),
    optional("cluster.secondary_standby_secret", Kind::Secret),
    optional("cluster.secondary_standby_secret_file", Kind::Path),
    required("cluster.seeds", Kind::Addresses),
    optional("cluster.expect", Kind::Number(1, 1000)),
    required("cluster.gossip_interval_ms", Kind::Millis(10, 60_000)),
    required("ring.partitions", Kind::Partitions),
    required("ring.replicas", Kind::Number(1, 255)),
    required("ring.format", Kind::Number(1, 2)),
    required("listen.redis", Kind::AddressOrOff),
    optional("listen.redis_socket", Kind::Path),
    required(
        "listen.redis_socket_access",
        Kind::Word(&["owner", "group", "all"]),
    ),
    optional("listen.sentinel", Kind::AddressOrOff),
    required("listen.peer", Kind::Address),
    required("listen.http", Kind::Address),
    optional("advertise.redis", Kind::Address),
    optional("advertise.sentinel", Kind::Address),
    optional("advertise.peer", Kind::Address),
    optional("advertise.http", Kind::Address),
    required("storage.backend", Kind::Word(&["memory", "sled", "fjall"])),
    required("storage.durability", Kind::Word(&["always", "batch", "os"])),
    required("storage.sync_interval_ms", Kind::Millis(1, 60_000)),
    required("storage.scrub_interval_s", Kind::Seconds(0, 31_536_000)),
    required("storage.scrub_bytes_per_s", Kind::Bytes(65_536, i64::MAX)),
    required("request.timeout_ms", Kind::Millis(1, 3_600_000)),
    optional("default.n", Kind::Number(1, 255)),
    optional("default.r", Kind::Number(1, 255)),
    optional("default.w", Kind::Number(1, 255)),
    required("redis.mode", Kind::Word(&["cluster", "standalone"])),
    optional("redis.databases", Kind::Names),
    optional("redis.notify_keyspace_events", Kind::EventClasses),
    optional("redis.password", Kind::Secret),
    optional("redis.password_file", Kind::Path),
    optional("redis.secondary_password", Kind::Secret),
    optional("redis.secondary_password_file", Kind::Path),
    optional("redis.users", Kind::Users),
    optional("redis.users_file", Kind::Path),
    required("redis.stored_users", Kind::Word(&["enforce", "ignore"])),
    required("sentinel.names", Kind::Names),
    required("sentinel.auth", Kind::Word(&["password", "none"])),
    optional("http.token", Kind::Secret),
    optional("http.token_file", Kind::Path),
    optional("http.secondary_token", Kind::Secret),
    optional("http.secondary_token_file", Kind::Path),
    required("http.allowed_hosts", Kind::Hosts),
    optional("tls.cert_file", Kind::Path),
    optional("tls.key_file", Kind::Path),
    optional("tls.ca_file", Kind::Path),
    required("tls.auth_clients", Kind::Word(&["no", "yes"])),
    optional("tls.redis", TLS_MODE),
    optional("tls.http", TLS_MODE),
    optional("tls.peer", TLS_MODE),
    required("limits.key_bytes", Kind::Bytes(1, 65_536)),
    required("limits.value_bytes", Kind::Bytes(1, 536_870_912)),
    optional(
        "limits.request_bytes",
        Kind::Bytes(1_048_576, 1_073_741_824),
    ),
    required("limits.request_ms", Kind::Millis(1, 3_600_000)),
    optional(
        "limits.memory_budget_bytes",
        Kind::Bytes(
            rkv_server::settings::memory_budget::MIN_BUDGET_BYTES as i64,
            i64::MAX,
        ),
    ),
    optional("limits.change_log_bytes", Kind::Bytes(1_048_576, i64::MAX)),
    optional("limits.memory_bytes", Kind::Bytes(1_048_576, i64::MAX)),
    required("limits.connections", Kind::Number(1, 1_000_000)),
    required("transfers.limit", Kind::Number(1, 1024)),
    optional("transfers.bytes_per_s", Kind::Bytes(1, i64::MAX)),
    required("transfers.grace_s", Kind::Seconds(0, 31_536_000)),
    required("background.min_share", Kind::Number(1, 100)),
    required("clock.max_drift_ms", Kind::Millis(1, 86_400_000)),
    required("delete.grace_s", Kind::Seconds(0, 3_153_600_000)),
    optional("backup.url", Kind::BackupUrl),
    required("backup.retention_s", Kind::Seconds(10, 3_153_600_000)),
    required("log.format", Kind::Word(&["text", "json"])),
    required("log.level", Kind::Filter),
];

/// The TLS mode of a listener.
const TLS_MODE: Kind = Kind::Word(&["off", "optional", "required"]);

const fn required(name: &'static str, kind: Kind) -> Key {
    Key {
        name,
        kind,
        optional: false,
    }
}

const fn optional(name: &'static str, kind: Kind) -> Key {
    Key {
        name,
        kind,
        optional: true,
    }
}

/// Returns the key with this name, if it exists.
pub fn find(name: &str) -> Option<&'static Key> {
    KEYS.iter().find(|key| key.name == name)
}

impl Key {
    /// Validates a value and converts it to the type of the struct field. The error describes the
    /// allowed values.
    pub fn check(&self, value: Value) -> Result<Value, String> {
        self.kind
            .check(value)
            .map_err(|allowed| format!("{} {allowed}", self.name))
    }

    /// Parses and validates a value from `--set` or the environment. Returns `None` if it unsets
    /// the key.
    pub fn parse(&self, text: &str) -> Result<Option<Value>, String> {
        if text.is_empty() && self.optional {
            return Ok(None);
        }
        let value = match self.kind {
            Kind::Users => Value::Table(users_in(text, ',').map_err(|problem| {
                format!("{} must be users separated by commas: {problem}", self.name)
            })?),
            _ => Value::String(text.to_owned()),
        };
        self.check(value).map(Some)
    }
}

impl Kind {
    /// Returns whether the value must stay off the command line, which every local user can read.
    pub fn is_secret(self) -> bool {
        matches!(self, Kind::Secret | Kind::Users)
    }

    fn check(self, value: Value) -> Result<Value, String> {
        if let (Kind::Millis(..) | Kind::Seconds(..), Value::String(text)) = (self, &value) {
            duration::reject_ambiguous(text)?;
        }
        match (self, value) {
            (Kind::Name, Value::String(it)) => node_name(&it).map(|()| Value::String(it)),
            (Kind::Text | Kind::Path | Kind::Secret, Value::String(it)) if !it.is_empty() => {
                Ok(Value::String(it))
            }
            (Kind::BackupUrl, Value::String(it)) => backup::check_url(&it).map(|()| it.into()),
            (Kind::Address, Value::String(it)) => {
                address(&it)?;
                Ok(Value::String(it))
            }
            (Kind::AddressOrOff, Value::String(it)) if coerce::word(&it, &[OFF]).is_some() => {
                Ok(OFF.into())
            }
            (Kind::AddressOrOff, Value::String(it)) if address(&it).is_ok() => Ok(it.into()),
            (Kind::Addresses | Kind::Hosts | Kind::Names, Value::String(it)) => {
                match read_list(&it) {
                    list @ Value::Array(_) => self.check(list),
                    other => Err(must_be(&self.allowed(), &other)),
                }
            }
            (Kind::Addresses, Value::Array(list)) => check_all(list, |it| address(it).map(|_| ())),
            (Kind::Hosts, Value::Array(list)) => check_all(list, host_name),
            (Kind::Names, Value::Array(list)) if !list.is_empty() => check_all(list, node_name),
            (Kind::Number(min, max), it) => self.within(coerce::number(&it), &it, min..=max),
            (Kind::Bytes(min, max), it) => self.within(coerce::size(&it), &it, min..=max),
            (Kind::Millis(min, max), it) => {
                self.within(time(&it, duration::Unit::Millis), &it, min..=max)
            }
            (Kind::Seconds(min, max), it) => {
                self.within(time(&it, duration::Unit::Seconds), &it, min..=max)
            }
            (Kind::EventClasses, Value::String(it))
                if rkv_types::EventClasses::parse(it.as_bytes()).is_some() =>
            {
                Ok(Value::String(it))
            }
            (Kind::Partitions, it) => {
                let number = coerce::number(&it);
                let is_valid =
                    |it: &i64| u16::try_from(*it).is_ok_and(|it| PartitionCount::new(it).is_ok());
                match number.filter(is_valid) {
                    Some(number) => Ok(Value::Integer(number)),
                    None => Err(must_be(&self.allowed(), &it)),
                }
            }
            (Kind::Weight, it) => {
                match coerce::float(&it).filter(|it| *it > 0.0 && *it <= 1000.0) {
                    Some(float) => Ok(Value::Float(float)),
                    None => Err(must_be(&self.allowed(), &it)),
                }
            }
            (Kind::Word(words), Value::String(it)) => match coerce::word(&it, words) {
                Some(word) => Ok(Value::String(word.to_owned())),
                None => Err(must_be(&self.allowed(), &Value::String(it))),
            },
            (Kind::Filter, Value::String(it)) => match coerce::filter(&it) {
                Some(filter) => Ok(Value::String(filter)),
                None => Err(must_be(&self.allowed(), &Value::String(it))),
            },
            (Kind::Users, Value::Table(users)) => {
                for (name, it) in &users {
                    user::check(it).map_err(|problem| format!("is invalid: {name} {problem}"))?;
                }
                Ok(Value::Table(users))
            }
            (kind, _) if kind.is_secret() => Err(format!("must be {}", kind.allowed())),
            (kind, other) => Err(must_be(&kind.allowed(), &other)),
        }
    }

    /// Returns `parsed` if it is in `range`. `given` is the original value, for the error.
    fn within(
        self,
        parsed: Option<i64>,
        given: &Value,
        range: RangeInclusive<i64>,
    ) -> Result<Value, String> {
        match parsed.filter(|it| range.contains(it)) {
            Some(it) => Ok(Value::Integer(it)),
            None => Err(must_be(&self.allowed(), given)),
        }
    }

    /// Describes the allowed values, to follow "must be".
    fn allowed(self) -> String {
        match self {
            Kind::Name => "a name of letters, digits and `-_.@`, at most 64".into(),
            Kind::Text => "a non-empty string".into(),
            Kind::Path => "a path".into(),
            Kind::BackupUrl => backup::ALLOWED_URLS.into(),
            Kind::Address => "`host:port`, with an IPv6 host in brackets".into(),
            Kind::AddressOrOff => "`host:port` or `off`".into(),
            Kind::Addresses => "a list of `host:port`, such as [\"10.0.0.1:7379\"]".into(),
            Kind::Hosts => "a list of DNS names without scheme or wildcard, such as [\"db1.example.com\"]".into(),
            Kind::Names => "a list of names, such as [\"default\"]".into(),
            Kind::Number(min, i64::MAX) => format!("a whole number from {min}"),
            Kind::Number(min, max) => format!("a whole number from {min} to {max}"),
            Kind::Bytes(min, i64::MAX) => {
                format!("bytes from {min}, as a number or a string such as \"512KiB\" or \"10MB\"")
            }
            Kind::Bytes(min, max) => format!(
                "bytes from {min} to {max}, as a number or a string such as \"512KiB\" or \"10MB\""
            ),
            Kind::Millis(min, max) => format!(
                "milliseconds from {min} to {max}, as a number or a string such as \"250ms\" or \"5s\""
            ),
            Kind::Seconds(min, max) => format!(
                "whole seconds from {min} to {max}, as a number or a string such as \"5s\", \"2m\" or \"1d\""
            ),
            Kind::EventClasses => "letters of `Ag$lshzxeKEtmdn`, such as \"Ex\"".into(),
            Kind::Partitions => "a power of two from 8 to 16384".into(),
            Kind::Weight => "a number above 0, at most 1000".into(),
            Kind::Word(words) => {
                let quoted: Vec<String> = words.iter().map(|word| format!("`{word}`")).collect();
                format!("one of {}", quoted.join(", "))
            }
            Kind::Filter => {
                "`error`, `warn`, `info`, `debug`, `trace` or filters such as `info,rkv_wire=debug`"
                    .into()
            }
            Kind::Secret => "a non-empty string".into(),
            Kind::Users => "a table of names, each with a password or { password = \"...\", keyspace = \"orders\", rules = \"+@read ~cache:*\" }".into(),
        }
    }
}

fn must_be(allowed: &str, given: &Value) -> String {
    format!("must be {allowed}, not {}", quote(given))
}

/// Formats a value for an error message.
fn quote(value: &Value) -> String {
    match value {
        Value::String(text) => format!("{text:?}"),
        Value::Integer(number) => number.to_string(),
        Value::Float(number) => format!("{number:?}"),
        Value::Boolean(flag) => flag.to_string(),
        Value::Datetime(time) => time.to_string(),
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(quote).collect();
            format!("[{}]", items.join(", "))
        }
        Value::Table(_) => "a table".to_owned(),
    }
}

/// Parses a number in `unit`, or a string with its own unit, into a number in `unit`.
fn time(value: &Value, unit: duration::Unit) -> Option<i64> {
    let Value::String(text) = value else {
        return coerce::number(value);
    };
    let span = duration::parse(text, unit).ok()?;
    match unit {
        duration::Unit::Millis => Some(span.as_millis() as i64),
        duration::Unit::Seconds => (span.subsec_nanos() == 0).then_some(span.as_secs() as i64),
    }
}

fn check_all(
    list: Vec<Value>,
    check: impl Fn(&str) -> Result<(), String>,
) -> Result<Value, String> {
    for item in &list {
        match item.as_str() {
            Some(text) => check(text)?,
            None => return Err(must_be("a list of strings", item)),
        }
    }
    Ok(Value::Array(list))
}

/// Parses `a,b` or `["a", "b"]`.
fn read_list(text: &str) -> Value {
    if text.trim_start().starts_with('[') {
        let parsed: Result<toml::Table, _> = toml::from_str(&format!("it = {text}"));
        return match parsed.ok().and_then(|mut table| table.remove("it")) {
            Some(list) => list,
            None => Value::String(text.to_owned()),
        };
    }
    let items = text
        .split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty());
    Value::Array(items.map(|item| Value::String(item.to_owned())).collect())
}

/// Parses users separated by `separator`, each as `name:password` or `user name rules`. The error
/// gives the position of each invalid one.
pub fn users_in(text: &str, separator: char) -> Result<toml::Table, String> {
    let list = user_list::parse(text, separator);
    match list.errors.is_empty() {
        true => Ok(list.users),
        false => Err(list.errors.join("; ")),
    }
}

/// Validates the name of a node, zone or keyspace. The error describes the allowed names.
pub fn node_name(name: &str) -> Result<(), String> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
    if !name.is_empty() && name.len() <= 64 && name.chars().all(is_plain) {
        Ok(())
    } else {
        Err(must_be(&Kind::Name.allowed(), &name.into()))
    }
}

/// Fails unless `text` is a DNS name or an address with a port.
fn host_name(text: &str) -> Result<(), String> {
    let host = address(text).map_or(text, |(host, _)| host);
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    match !host.is_empty() && host.chars().all(is_allowed) {
        true => Ok(()),
        false => Err(must_be(&Kind::Hosts.allowed(), &text.into())),
    }
}

/// Splits `host:port`. An IPv6 host must be in brackets, which are removed.
pub fn address(text: &str) -> Result<(&str, u16), String> {
    let parts = text.rsplit_once(':').and_then(|(host, port)| {
        let bare = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'));
        let host = match bare {
            Some(host) => host,
            None if host.contains(':') => return None,
            None => host,
        };
        Some((host, port.parse().ok()?))
    });
    match parts {
        Some((host, port)) if !host.is_empty() && !host.contains(char::is_whitespace) => {
            Ok((host, port))
        }
        _ => Err(must_be(&Kind::Address.allowed(), &text.into())),
    }
}

/// Returns the known key most similar to `name`, or `None` if none is close.
pub fn suggestion(name: &str) -> Option<&'static str> {
    nearest(name, KEYS.iter().map(|key| key.name))
}

/// Returns the closest candidate whose edit distance is at most a third of the length of `name`, or
/// at most 2.
fn nearest<'a>(name: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let last = name.rsplit('.').next();
    let score = |candidate: &str| {
        let distance = distance(name, candidate);
        // The right key in the wrong section is a more likely mistake than a distant typo.
        if distance > 2 && candidate.rsplit('.').next() == last {
            2
        } else {
            distance
        }
    };
    candidates
        .map(|candidate| (score(candidate), candidate))
        .filter(|(score, _)| *score <= (name.len() / 3).max(2))
        .min_by_key(|(score, _)| *score)
        .map(|(_, candidate)| candidate)
}

/// Returns the edit distance, counting insertions, deletions, substitutions and transpositions.
fn distance(one: &str, other: &str) -> usize {
    let (one, other): (Vec<char>, Vec<char>) = (one.chars().collect(), other.chars().collect());
    let mut rows: Vec<Vec<usize>> = vec![(0..=other.len()).collect()];
    for i in 1..=one.len() {
        let mut row = vec![i];
        for j in 1..=other.len() {
            let changed = usize::from(one[i - 1] != other[j - 1]);
            let mut best = (rows[i - 1][j] + 1)
                .min(row[j - 1] + 1)
                .min(rows[i - 1][j - 1] + changed);
            if i > 1 && j > 1 && one[i - 1] == other[j - 2] && one[i - 2] == other[j - 1] {
                best = best.min(rows[i - 2][j - 2] + 1);
            }
            row.push(best);
        }
        rows.push(row);
    }
    rows[one.len()][other.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelled_keys_get_a_suggestion() {
        for (typo, expected) in [
            ("listen.redsi", Some("listen.redis")),
            ("lisen.redis", Some("listen.redis")),
            ("ring.partition", Some("ring.partitions")),
            ("ring.partitons", Some("ring.partitions")),
            ("storage.data_dir", Some("node.data_dir")),
            ("cluster.partitions", Some("ring.partitions")),
            ("request.timeout", Some("request.timeout_ms")),
            ("nothing.of.the.kind", None),
        ] {
            assert_eq!(suggestion(typo), expected, "{typo}");
        }
    }

    #[test]
    fn values_are_validated_by_key() {
        for (key, text, good) in [
            ("ring.partitions", "16", true),
            ("ring.partitions", "16384", true),
            ("ring.partitions", "12", false),
            ("ring.partitions", "4", false),
            ("ring.partitions", "32768", false),
            ("ring.replicas", "0", false),
            ("ring.replicas", "1", true),
            ("default.w", "0", false),
            ("listen.redis", "127.0.0.1:6379", true),
            ("listen.redis", "[::1]:6379", true),
            ("listen.redis", "::1:6379", false),
            ("listen.redis", "127.0.0.1", false),
            ("listen.redis", "127.0.0.1:65536", false),
            ("listen.redis", ":6379", false),
            ("storage.backend", "fjall", true),
            ("storage.backend", "dets", false),
            ("storage.durability", "never", false),
            ("request.timeout_ms", "250", true),
            ("request.timeout_ms", "5s", true),
            ("request.timeout_ms", "0", false),
            ("request.timeout_ms", "soon", false),
            ("transfers.grace_s", "10", true),
            ("transfers.grace_s", "500ms", false),
            ("node.zone", "rack-1", true),
            ("node.zone", "", true),
            ("node.name", "", false),
            ("node.name", "a b", false),
            ("node.weight", "2", true),
            ("node.weight", "0", false),
            ("node.cores", "8", true),
            ("node.cores", "0", false),
            ("cluster.seeds", "a:1,b:2", true),
            ("cluster.seeds", "a", false),
            ("cluster.seeds", r#"["a:1"]"#, true),
            ("http.allowed_hosts", "", true),
            ("http.allowed_hosts", "DB1.test., proxy.test:443", true),
            ("http.allowed_hosts", "http://db1.test", false),
            ("http.allowed_hosts", "*.test", false),
            ("redis.users", "ann:one,bob:two", true),
            ("redis.users", "ann", false),
            ("log.level", "info,rkv_wire=debug", true),
            ("log.level", "INFO", true),
            ("log.level", "Warning, rkv_wire=DEBUG", true),
            ("log.level", "loud", false),
            ("storage.backend", "FJALL", true),
            ("storage.durability", " Always ", true),
            ("request.timeout_ms", "5 s", true),
            ("delete.grace_s", "1d", true),
            ("limits.value_bytes", "10MB", true),
            ("limits.value_bytes", "10M", false),
            ("limits.key_bytes", "10MB", false),
            ("transfers.bytes_per_s", "10 MiB", true),
            ("ring.partitions", " 16 ", true),
            ("log.level", "rkv_wire=", false),
        ] {
            let key = find(key).unwrap();
            let outcome = key.parse(text);
            assert_eq!(outcome.is_ok(), good, "{}={text}: {outcome:?}", key.name);
            if let Err(message) = outcome {
                assert!(message.starts_with(key.name), "{message}");
                assert!(message.contains("must be"), "{message}");
            }
        }
    }

    #[test]
    fn key_table_matches_the_config_struct() {
        let all = serde_json::to_value(super::super::Config::default()).unwrap();
        let mut names = Vec::new();
        for (section, keys) in all.as_object().unwrap() {
            names.extend(
                keys.as_object()
                    .unwrap()
                    .keys()
                    .map(|key| format!("{section}.{key}")),
            );
        }
        let mut listed: Vec<&str> = KEYS.iter().map(|key| key.name).collect();
        listed.sort_unstable();
        names.sort_unstable();
        assert_eq!(names, listed);
    }
}
