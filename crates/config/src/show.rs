//! Shows the effective configuration, and which layer each value came from.

use rkv_resp::acl::hex;
use serde_json::{Value, json};

use super::keys::{KEYS, Key, OFF};
use super::layers::{Loaded, Origin};
use super::{Config, Secret, TlsMode};

/// The length of a secret's digest: enough to tell the values of a cluster apart.
const DIGEST_BYTES: usize = 4;

impl Config {
    /// Returns every key with its effective value, in section order. Secrets are masked.
    #[doc(hidden)]
    pub fn masked_values(&self) -> Vec<(&'static str, Value)> {
        let all = serde_json::to_value(self).expect("a configuration is plain data");
        let effective_value = |key: &Key| {
            let path = format!("/{}", key.name.replace('.', "/"));
            match all.pointer(&path).cloned().unwrap_or(Value::Null) {
                Value::Null => derived(self, key.name).0,
                value if key.kind.is_secret() => hidden(value),
                value if key.name == "listen.redis" && value == "" => json!(OFF),
                value => value,
            }
        };
        let keys = KEYS.iter();
        keys.map(|key| (key.name, effective_value(key))).collect()
    }

    /// Returns a digest of the users, and of each secret that is set, by key. Nodes compare them to
    /// find differences. A digest allows guessing offline, so no client may see it.
    #[doc(hidden)]
    pub fn secret_digests(&self) -> Vec<(&'static str, String)> {
        let digest = |text: &str| {
            let hash = blake3::derive_key("rkv configuration digest", text.as_bytes());
            hex(&hash[..DIGEST_BYTES])
        };
        let mut config = self.clone();
        let fields = config.secret_fields().into_iter().flatten();
        let secrets = fields.filter_map(|it| Some((it.key, digest(it.value.as_ref()?.expose()))));
        // The masked value shows everything else about a user.
        let credentials = self.redis.users.values().map(|user| {
            let account = user.account();
            json!([account.passwords, account.password_hashes])
        });
        let users = (
            "redis.users",
            digest(&Value::from_iter(credentials).to_string()),
        );
        secrets.chain([users]).collect()
    }
}

impl Loaded {
    /// Returns every key with its effective value and origin, in section order.
    pub fn rows(&self) -> Vec<(&'static str, Value, String)> {
        let row = |(key, (_, value)): (&Key, (&str, Value))| {
            let origin = match self.origin(key.name) {
                _ if key.kind.is_secret() => self.secret_origin(key.name),
                Origin::Default => derived(&self.config, key.name).1,
                origin => origin.to_string(),
            };
            (key.name, value, origin)
        };
        let values = self.config.masked_values();
        KEYS.iter().zip(values).map(row).collect()
    }

    /// Returns the origin of a secret, which is its `_file` key if that is set.
    fn secret_origin(&self, key: &str) -> String {
        let file = format!("{key}_file");
        match self.origin(&file) {
            Origin::Default => self.origin(key).to_string(),
            _ => file,
        }
    }

    /// Renders one line per key: the TOML assignment, and the origin as a comment.
    pub fn text(&self) -> String {
        text(&self.rows())
    }

    /// Renders the JSON document `{"config":{KEY:{"value":..,"origin":".."}}}`.
    pub fn document(&self) -> Value {
        document(&self.rows())
    }
}

/// Like [`Loaded::text`], for rows of a key, its value and its origin.
#[doc(hidden)]
pub fn text(rows: &[(&str, Value, String)]) -> String {
    let line = |(key, value, origin): &(&str, Value, String)| {
        format!("{:<44} # {origin}\n", assignment(key, value))
    };
    rows.iter().map(line).collect()
}

/// Renders a key with its value, as in TOML.
#[doc(hidden)]
pub fn assignment(key: &str, value: &Value) -> String {
    match value {
        Value::Null => format!("{key} (none)"),
        value => format!("{key} = {value}"),
    }
}

/// Like [`Loaded::document`], for rows of a key, its value and its origin.
#[doc(hidden)]
pub fn document(rows: &[(&str, Value, String)]) -> Value {
    let rows = rows.iter();
    let keys: serde_json::Map<String, Value> = rows
        .map(|(key, value, origin)| ((*key).to_owned(), json!({"value": value, "origin": origin})))
        .collect();
    json!({ "config": keys })
}

/// Returns the effective value of an unset key, and what it is derived from.
fn derived(config: &Config, key: &str) -> (Value, String) {
    let n = config.default.n.unwrap_or(config.ring.replicas);
    let (value, from) = match key {
        "advertise.redis" => (json!(config.listen.redis), "listen.redis"),
        "listen.sentinel" => (
            json!(config.sentinel_address()),
            "redis.mode and listen.redis",
        ),
        "advertise.sentinel" => {
            let bound = config.sentinel_address();
            let advertised = bound.map(|bound| config.advertised_sentinel(&bound));
            (json!(advertised), "listen.sentinel and advertise.redis")
        }
        "advertise.peer" => (json!(config.listen.peer), "listen.peer"),
        "advertise.http" => (json!(config.listen.http), "listen.http"),
        "default.n" => (json!(n), "ring.replicas"),
        "default.r" | "default.w" => (json!(n / 2 + 1), "majority of default.n"),
        "tls.peer" => return (json!(TlsMode::Off), Origin::Default.to_string()),
        "tls.redis" | "tls.http" => (json!(config.tls.speaks(None)), "tls.cert_file"),
        "limits.request_bytes" => (
            json!(config.request_bytes()),
            "limits.memory_budget_bytes and limits.value_bytes",
        ),
        "limits.memory_budget_bytes" => (json!(config.memory_budget_bytes()), "total memory"),
        "limits.memory_bytes" => (
            json!(config.memory_bytes()),
            "total memory and limits.memory_budget_bytes",
        ),
        _ => return (Value::Null, Origin::Default.to_string()),
    };
    (value, format!("default: {from}"))
}

fn hidden(value: Value) -> Value {
    match value {
        Value::Object(users) => users
            .into_iter()
            .map(|(name, user)| match user {
                // Its password is hidden already.
                Value::Object(_) => (name, user),
                _ => (name, json!(Secret::HIDDEN)),
            })
            .collect(),
        Value::Null => Value::Null,
        _ => json!(Secret::HIDDEN),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Sources;
    use super::*;

    #[test]
    fn values_are_shown_with_origin_and_secrets_are_masked() {
        let sources = Sources {
            file: None,
            environment: vec![
                ("RKV_CLUSTER__SECRET".into(), "hunter2".into()),
                ("RKV_REDIS__USERS".into(), "ann:hunter2".into()),
            ],
            sets: vec![
                "ring.partitions=16".into(),
                "listen.http=127.0.0.1:1".into(),
            ],
        };
        let loaded = Config::load(&sources).unwrap();
        let text = loaded.text();
        assert!(!text.contains("hunter2") && !loaded.document().to_string().contains("hunter2"));
        for line in [
            "ring.partitions = 16                         # --set",
            "ring.replicas = 3                            # default",
            "cluster.secret = \"***\"                       # RKV_CLUSTER__SECRET",
            "redis.users = {\"ann\":\"***\"}                  # RKV_REDIS__USERS",
            "advertise.http = \"127.0.0.1:1\"               # default: listen.http",
            "default.w = 2                                # default: majority of default.n",
            "node.zone (none)                             # default",
        ] {
            assert!(
                text.lines().any(|it| it == line),
                "{line}\nis not in\n{text}"
            );
        }
        assert!(!format!("{loaded:?}").contains("hunter2"));
    }

    #[test]
    fn digests_distinguish_secrets_that_are_masked_alike() {
        for (key, one, other) in [
            ("redis.password", "one", "other"),
            ("redis.users", "ann:one", "ann:other"),
            ("redis.users", "user ann >one +get", "user ann >other +get"),
        ] {
            let [one, same, other] = [one, one, other].map(|value| {
                let values = [(key.to_owned(), value.to_owned())];
                let loaded = Config::load_embedded(&Sources::default(), &values);
                loaded.unwrap().config
            });
            assert_eq!(one.masked_values(), other.masked_values());
            assert_eq!(one.secret_digests(), same.secret_digests());
            assert_ne!(one.secret_digests(), other.secret_digests());
        }
    }
}
