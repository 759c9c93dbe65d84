//! The settings of an embedded node.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rkv_config::{ConfigError, Loaded, Sources, keys};

use crate::error::NodeError;
use crate::start::ConfigSource;
use crate::{features, tls};

/// The settings of an embedded node, from code, a file or both.
///
/// The keys and defaults are those of `config/default.toml`, with two differences: the Redis and
/// HTTP listeners are off unless their address is set, and `log.*` has no effect. Values from code
/// take precedence over the [environment](Config::env), and that over the [file](Config::file).
///
/// If the program adds Redis commands and `redis.databases` is not set, database 0 of a new cluster
/// is the keyspace `default`.
///
/// [`Node::start`](crate::Node::start) validates the settings and reports all errors together.
///
/// ```
/// let config = rkv_node::Config::new("node1", "data/node1")
///     .listen_peer("127.0.0.1:7001")
///     .listen_http("127.0.0.1:8001")
///     .set("storage.backend", "sled")
///     .set("ring.partitions", 128);
/// ```
#[derive(Clone, Default)]
#[must_use]
pub struct Config {
    file: Option<PathBuf>,
    reads_environment: bool,
    values: Vec<(String, String)>,
    /// The errors found so far.
    errors: Vec<String>,
}

impl Config {
    /// Creates the settings of the node `name`, which must be unique in its cluster. The data
    /// directory is created if necessary.
    pub fn new(name: impl Into<String>, data_dir: impl AsRef<Path>) -> Config {
        let config = Config::default().set("node.name", name.into());
        config.data_dir(data_dir)
    }

    /// Creates settings that are read from a TOML file when the node starts.
    pub fn from_file(path: impl Into<PathBuf>) -> Config {
        Config::default().file(path)
    }

    /// Also reads this TOML file when the node starts.
    pub fn file(mut self, path: impl Into<PathBuf>) -> Config {
        self.file = Some(path.into());
        self
    }

    /// Also reads environment variables such as `RKV_LISTEN__PEER`, as `rkv start` does.
    pub fn env(mut self) -> Config {
        self.reads_environment = true;
        self
    }

    /// Sets `node.data_dir`.
    pub fn data_dir(mut self, path: impl AsRef<Path>) -> Config {
        let path = path.as_ref();
        if let Some(path) = path.to_str() {
            return self.set("node.data_dir", path);
        }
        let error = format!("node.data_dir must be valid UTF-8, not {path:?}");
        self.errors.push(error);
        self
    }

    /// Sets `listen.peer`, the `host:port` for other nodes and remote Rust clients. Port 0 selects
    /// a free port. An address that other hosts can reach needs a [`secret`](Config::secret).
    /// Default: `127.0.0.1:7379`.
    pub fn listen_peer(self, address: impl fmt::Display) -> Config {
        self.set("listen.peer", address)
    }

    /// Enables the Redis listener by setting `listen.redis`.
    pub fn listen_redis(self, address: impl fmt::Display) -> Config {
        self.set("listen.redis", address)
    }

    /// Enables the HTTP listener by setting `listen.http`. It serves the metrics, the health
    /// checks, the dashboard and the `rkv` command line.
    pub fn listen_http(self, address: impl fmt::Display) -> Config {
        self.set("listen.http", address)
    }

    /// Sets `cluster.seeds`. A new node stages a join through one of these peer addresses, and
    /// rejects requests until a member has [committed](crate::NodeHandle::commit) it. If all seeds
    /// are new, the first one bootstraps the cluster once the others have staged their joins.
    pub fn seeds(self, seeds: impl IntoIterator<Item = impl fmt::Display>) -> Config {
        let seeds: Vec<String> = seeds.into_iter().map(|seed| seed.to_string()).collect();
        // The quotes keep a leading IPv6 address from being read as the start of a list.
        self.set("cluster.seeds", format!("{seeds:?}"))
    }

    /// Sets `cluster.expect`: this many empty nodes, including all seeds, form a new cluster
    /// without a commit.
    pub fn expect_nodes(self, nodes: u16) -> Config {
        self.set("cluster.expect", nodes)
    }

    /// Sets `cluster.secret`, with which the nodes authenticate each other.
    ///
    /// A new node with a secret rejects requests until it has peers. To run it alone, also set
    /// `cluster.expect` to 1.
    pub fn secret(self, secret: impl Into<String>) -> Config {
        self.set("cluster.secret", secret.into())
    }

    /// Sets any key to a value as `rkv start --set` takes it, such as `5s`, `64MiB` or `a,b`.
    /// Secrets are allowed too. The last value of a key applies.
    pub fn set(mut self, key: impl Into<String>, value: impl fmt::Display) -> Config {
        self.values.push((key.into(), value.to_string()));
        self
    }

    /// Returns the source from which a reload reads these settings again.
    pub(crate) fn source(&self) -> ConfigSource {
        let config = self.clone();
        ConfigSource {
            load: Arc::new(move || config.read()),
            apply_to_process: None,
        }
    }

    fn read(&self) -> Result<Loaded, ConfigError> {
        let mut sources = Sources::here(self.file.clone(), Vec::new());
        if !self.reads_environment {
            // Paths may start with `~`.
            sources.environment.retain(|(name, _)| name == "HOME");
        }
        rkv_config::Config::load_embedded(&sources, &self.values)
    }

    /// Reads and validates the settings, and logs the warnings about them.
    pub(crate) fn load(self) -> Result<rkv_config::Config, NodeError> {
        let loaded = match self.read() {
            Ok(loaded) if self.errors.is_empty() => loaded,
            Ok(_) => return Err(NodeError::Config(self.errors)),
            Err(error) => return Err(NodeError::Config([self.errors, error.0].concat())),
        };
        features::check(&loaded.config)?;
        let weak_secret = loaded.config.judge().map_err(NodeError::config)?;
        let expiry = tls::check(&loaded.config)?;
        for warning in loaded.notes.into_iter().chain(weak_secret).chain(expiry) {
            tracing::warn!("{warning}");
        }
        Ok(loaded.config)
    }
}

impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The value of an unknown key may be a secret too.
        let is_public = |key: &str| keys::find(key).is_some_and(|key| !key.kind.is_secret());
        let mut config = f.debug_struct("Config");
        config.field("file", &self.file);
        config.field("env", &self.reads_environment);
        for (key, value) in &self.values {
            config.field(key, &if is_public(key) { value } else { "<hidden>" });
        }
        config.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(feature = "http")]
    fn code_overrides_the_file_and_unset_listeners_are_off() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.toml");
        let text =
            "\u{feff}[node]\r\nname = 'file'\r\nzone = 'a'\r\n[listen]\r\nhttp = 'localhost:1'\r\n";
        std::fs::write(&path, text).unwrap();
        let config = Config::new("code", dir.path()).file(path);
        let config = config.seeds(["[::1]:7001", "b:2"]).load().unwrap();
        assert_eq!(config.node.name, "code");
        assert_eq!(config.node.zone.as_deref(), Some("a"));
        assert_eq!(config.cluster.seeds, ["[::1]:7001", "b:2"]);
        assert_eq!(config.listen.http, "localhost:1");
        assert_eq!(config.listen.redis, "");
        let no_seeds = Config::new("code", dir.path()).seeds([""; 0]);
        assert_eq!(no_seeds.load().unwrap().cluster.seeds, [""; 0]);
    }

    #[test]
    fn secrets_are_accepted_and_not_shown() {
        let config = Config::default().secret("hunter2");
        let config = config.set("cluster.client_secret", "hunter3");
        assert!(!format!("{config:?}").contains("hunter"), "{config:?}");
        let config = config.load().unwrap();
        assert_eq!(config.cluster.secret.as_ref().unwrap().expose(), "hunter2");
        assert_eq!(config.security_warnings(), [""; 0], "no listener is open");
        assert_eq!(
            config.login_scope(),
            rkv_server::access::users::LoginScope::Loopback
        );
    }
}
