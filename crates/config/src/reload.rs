//! Decides which changes of the configuration a running node applies.
//!
//! **Invariant:** a reload applies nothing that a start would reject, and the combination of
//! applied and unchanged keys passes the same checks. It never removes a listener's last secret.

use toml::Table;

use crate::keys::{self, KEYS};
use crate::{Config, ConfigError, Loaded, Sources, User};

/// The secrets that enable the authentication of a listener. They can be rotated, but not be set or
/// unset, without a restart.
const ENABLING_SECRETS: [&str; 3] = ["cluster.secret", "cluster.client_secret", "http.token"];

/// The keys that describe what the data directory has stored. A node fails to start with another
/// value.
const FIXED_KEYS: [&str; 3] = ["node.name", "cluster.name", "storage.backend"];
/// The keys that the ring stores when the node creates or joins a cluster.
const RING_KEYS: [&str; 5] = [
    "node.zone",
    "node.weight",
    "ring.partitions",
    "ring.replicas",
    "ring.format",
];

/// The effect of a reload.
#[derive(Debug)]
pub struct Reload {
    /// The configuration that is in force afterwards.
    pub config: Config,
    /// The changed keys that it applies.
    pub applied: Vec<&'static str>,
    /// The changed keys that keep their value until a restart.
    pub needs_restart: Vec<&'static str>,
    /// The warnings about the new configuration.
    pub warnings: Vec<String>,
}

impl Sources {
    /// Loads the configuration again. Fails if it came from a pipe, which would now be empty.
    pub fn reload(&self) -> Result<Loaded, ConfigError> {
        let is_special = |path: &&std::path::PathBuf| path.metadata().is_ok_and(|it| !it.is_file());
        match self.file.as_ref().filter(is_special) {
            None => Config::load(self),
            Some(path) => Err(ConfigError(vec![format!(
                "--config {} is not a regular file, and cannot be read again",
                path.display()
            )])),
        }
    }
}

impl Config {
    /// Compares this configuration, which is in force, with a newly loaded one. Fails if that is
    /// invalid, or would cut the node off from its cluster.
    pub fn plan_reload(&self, loaded: Loaded) -> Result<Reload, ConfigError> {
        let fail = |problem: String| ConfigError(vec![problem]);
        let new = loaded.config;
        let weak_secret = new.judge().map_err(fail)?;
        new.reject_stray_text(Some(self)).map_err(fail)?;
        let mut config = self.clone();
        config.adopt_reloadable(&new);
        config
            .check_doors()
            .map_err(|error| fail(error.to_string()))?;
        self.check_rotation(&config).map_err(fail)?;
        let mut warnings = Vec::from_iter(loaded.notes.into_iter().chain(weak_secret));
        warnings.extend(config.security_warnings());
        let mut needs_restart = Vec::new();
        for key in config.changed_keys(&new) {
            match stored_key_warning(key) {
                Some(warning) => warnings.push(warning),
                None => needs_restart.push(key),
            }
        }
        Ok(Reload {
            applied: self.changed_keys(&config),
            needs_restart,
            warnings,
            config,
        })
    }

    /// Returns a warning for each key of `new` with which the node would not start again.
    #[doc(hidden)]
    pub fn restart_obstacles(&self, new: &Config) -> Vec<String> {
        let changed_keys = self.changed_keys(new).into_iter();
        let fixed_keys = changed_keys.filter(|key| FIXED_KEYS.contains(key));
        fixed_keys.filter_map(stored_key_warning).collect()
    }

    /// Copies from `new` the values that can change without a restart.
    pub fn adopt_reloadable(&mut self, new: &Config) {
        let adopts_users = self.can_adopt_users(new);
        let mut new = new.clone();
        for (pair, new_pair) in self.secret_fields().into_iter().zip(new.secret_fields()) {
            let can_adopt = match pair[0].key {
                "redis.password" => adopts_users,
                key if ENABLING_SECRETS.contains(&key) => {
                    pair[0].value.is_some() == new_pair[0].value.is_some()
                }
                _ => true,
            };
            for (field, new_field) in pair.into_iter().zip(new_pair).filter(|_| can_adopt) {
                *field.value = new_field.value.take();
                *field.file = new_field.file.take();
            }
        }
        if adopts_users {
            self.redis.users = new.redis.users;
            self.redis.users_file = new.redis.users_file;
        }
        self.log.level = new.log.level;
        self.limits.connections = new.limits.connections;
        self.transfers.bytes_per_s = new.transfers.bytes_per_s;
        self.background = new.background;
    }

    /// Returns `false` if `new` would remove the last user, and so open the listener. Also if it
    /// changes the keyspace of the user `default`, which Sentinel and replication report on.
    fn can_adopt_users(&self, new: &Config) -> bool {
        let has_users = |it: &Config| it.redis.password.is_some() || !it.redis.users.is_empty();
        let first_keyspace = |it: &Config| User::account(it.redis.users.get("default")?).keyspace;
        (has_users(new) || !has_users(self)) && first_keyspace(self) == first_keyspace(new)
    }

    /// Fails unless `cluster.secret` stays or is swapped with its secondary. After any other
    /// change, this node and those that have not changed yet would reject each other.
    fn check_rotation(&self, next: &Config) -> Result<(), String> {
        let (before, after) = (&self.cluster, &next.cluster);
        let is_swap =
            after.secret == before.secondary_secret && after.secondary_secret == before.secret;
        match after.secret == before.secret || is_swap {
            true => Ok(()),
            false => Err(
                "changing cluster.secret in one step would cut this node off: first set the new \
                 value as cluster.secondary_secret on all nodes, and then swap the two keys. If \
                 this node only had the wrong secret, restart it instead"
                    .to_owned(),
            ),
        }
    }

    /// Returns the keys whose values differ. A secret counts by its value, wherever it is stored.
    fn changed_keys(&self, other: &Config) -> Vec<&'static str> {
        let [mut ours, mut theirs] = [self.clone(), other.clone()];
        // Serializing masks the secrets, so they are compared separately.
        let secrets = ours.secret_fields().into_iter().flatten();
        let mut changed_secrets: Vec<&str> = secrets
            .zip(theirs.secret_fields().into_iter().flatten())
            .filter(|(ours, theirs)| ours.value != theirs.value)
            .map(|(field, _)| field.key)
            .collect();
        if self.redis.users != other.redis.users {
            changed_secrets.push("redis.users");
        }
        let tables = [self, other].map(|it| Table::try_from(it).expect("a configuration is TOML"));
        let is_changed = |name: &&'static str| match name.strip_suffix("_file") {
            Some(secret) if keys::find(secret).is_some() => false,
            _ if changed_secrets.contains(name) => true,
            _ => value_of(&tables[0], name) != value_of(&tables[1], name),
        };
        KEYS.iter().map(|key| key.name).filter(is_changed).collect()
    }
}

/// Returns the warning for a changed key that a restart would not apply either.
fn stored_key_warning(key: &str) -> Option<String> {
    if FIXED_KEYS.contains(&key) {
        return Some(format!(
            "{key} cannot be changed: restore its value, or the node will not start again"
        ));
    }
    RING_KEYS.contains(&key).then(|| {
        format!(
            "{key} is stored in the ring, so neither a reload nor a restart changes it: see \
             \"Restart\" in config/README.md"
        )
    })
}

fn value_of<'a>(config: &'a Table, key: &str) -> Option<&'a toml::Value> {
    let (section, name) = key.split_once('.')?;
    config.get(section)?.get(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Loads `KEY=VALUE` pairs that are separated by spaces.
    fn load(values: &str) -> Result<Loaded, ConfigError> {
        let pairs = values
            .split_whitespace()
            .filter_map(|it| it.split_once('='));
        let pairs: Vec<_> = pairs
            .map(|(key, value)| (key.into(), value.into()))
            .collect();
        Config::load_embedded(&Sources::default(), &pairs)
    }

    fn plan(before: &str, after: &str) -> Result<Reload, ConfigError> {
        load(before).unwrap().config.plan_reload(load(after)?)
    }

    #[test]
    fn each_changed_key_is_either_applied_or_named() {
        for (before, after, applied, needs_restart) in [
            ("redis.users=ann:a", "redis.users=ann:a", "", ""),
            (
                "transfers.bytes_per_s=1MB",
                "log.level=debug limits.connections=5 log.format=json",
                "limits.connections transfers.bytes_per_s log.level",
                "log.format",
            ),
            ("redis.users=ann:a", "redis.users=ann:b", "redis.users", ""),
            ("", "redis.password=a", "redis.password", ""),
            ("redis.password=a", "", "", "redis.password"),
            (
                "redis.password=a",
                "redis.users=ann:a",
                "redis.password redis.users",
                "",
            ),
            ("http.token=a", "http.token=b", "http.token", ""),
            ("http.token=a", "", "", "http.token"),
            ("", "cluster.secret=a", "", "cluster.secret"),
            ("cluster.client_secret=a", "", "", "cluster.client_secret"),
            (
                "cluster.secret=a",
                "cluster.secret=a cluster.secondary_standby_secret=b",
                "cluster.secondary_standby_secret",
                "",
            ),
            (
                "cluster.secret=a cluster.secondary_secret=b",
                "cluster.secret=b cluster.secondary_secret=a",
                "cluster.secret cluster.secondary_secret",
                "",
            ),
        ] {
            let reload = plan(before, after).unwrap();
            assert_eq!(reload.applied.join(" "), applied, "{after}");
            assert_eq!(reload.needs_restart.join(" "), needs_restart, "{after}");
        }
    }

    #[test]
    fn stored_keys_are_not_said_to_need_a_restart() {
        for (change, words) in [
            ("node.name=other", "node.name cannot be changed"),
            ("ring.replicas=5", "ring.replicas is stored in the ring"),
            ("node.zone=a", "node.zone is stored in the ring"),
        ] {
            let reload = plan("", change).unwrap();
            assert!(reload.needs_restart.is_empty() && reload.applied.is_empty());
            let mut warnings = reload.warnings.iter();
            assert!(warnings.any(|it| it.starts_with(words)), "{change}");
            let obstacles = (reload.config).restart_obstacles(&load(change).unwrap().config);
            assert_eq!(obstacles.len(), usize::from(words.contains("cannot")));
        }
    }

    #[test]
    fn unsafe_changes_are_refused() {
        let rotating = "cluster.secret=a cluster.secondary_secret=b";
        for (before, after, words) in [
            ("cluster.secret=a", "cluster.secret=b", "swap"),
            (
                "cluster.secret=a",
                "cluster.secret=b cluster.secondary_secret=a",
                "swap",
            ),
            (rotating, "cluster.secret=b", "swap"),
            ("", "http.secondary_token=a", "needs http.token"),
            ("", "listen.redis=192.0.2.1:1", "needs a secret"),
        ] {
            let error = plan(before, after).unwrap_err().to_string();
            assert!(error.contains(words), "{after}: {error}");
        }
    }

    #[test]
    fn users_are_checked_against_the_listener_that_is_still_open() {
        let running = load("listen.redis=192.0.2.1:1 redis.password=a")
            .unwrap()
            .config;
        let values = [(
            "redis.users".to_owned(),
            "user default nopass +@all".to_owned(),
        )];
        let on_loopback = Config::load_embedded(&Sources::default(), &values).unwrap();
        let error = running.plan_reload(on_loopback).unwrap_err().to_string();
        assert!(error.contains("nopass"), "{error}");
    }

    #[test]
    fn configuration_from_a_device_is_not_read_again() {
        let error = Sources::here(Some("/dev/null".into()), Vec::new()).reload();
        assert!(error.unwrap_err().to_string().contains("regular file"));
    }
}
