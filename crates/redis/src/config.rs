//! The configuration of the front end.

use std::collections::BTreeMap;
use std::sync::Arc;

use rkv_kv::NodeCore;
use rkv_resp::acl::Account;
use rkv_ring::keyspace::DEFAULT_NAME;
use rkv_server::settings::memory_budget::MemoryBudget;
use rkv_server::{RedisPeers, Strong};
use rkv_tls::gate::TlsGate;
use rkv_types::EventClasses;

use crate::acl::users::{Configured, Users};
use crate::clients::client::DEFAULT_USER;
use crate::cluster::ClusterConfig;
use crate::custom::CustomCommands;
use crate::handle::RedisHandle;
use crate::net::slow_clients::ClientTimeouts;
use crate::sentinel::Sentinel;
use crate::stats::metrics::RedisMetrics;

/// The configuration of the Redis listener. The users, their passwords and `connections` are
/// initial values, which [`RedisHandle::reconfigure`] replaces.
#[derive(Clone)]
pub struct RedisConfig {
    /// `redis.password`: the password of the user `default`.
    pub password: Option<String>,
    /// `redis.secondary_password`: another password of that user.
    pub secondary_password: Option<String>,
    /// `redis.users`, by name. Stored users take precedence.
    pub users: BTreeMap<String, Account>,
    /// Whether `redis.stored_users` is `ignore`.
    pub ignores_stored_users: bool,
    /// Whether `redis.mode` is `standalone`.
    pub is_standalone: bool,
    /// Refers to the front end once it has started.
    pub handle: RedisHandle,
    /// `redis.databases`: the names of the keyspaces that SELECT chooses from. `None` follows the
    /// ring.
    pub databases: Option<Vec<String>>,
    /// `redis.notify_keyspace_events`
    pub event_classes: EventClasses,
    /// `limits.connections`.
    pub connections: usize,
    /// `limits.memory_bytes`, which applies to the memory backend.
    pub memory_bytes: Option<u64>,
    /// `limits.memory_budget_bytes` and its parts.
    pub memory: MemoryBudget,
    /// `advertise.redis`: the address that is advertised to clients.
    pub announced: String,
    /// Timeouts for clients.
    pub patience: ClientTimeouts,
    /// The TLS acceptor. `None` disables TLS.
    pub door: Option<TlsGate>,
    /// The service for Raft keyspaces. `None` if they are unavailable.
    pub strong: Option<Arc<Strong>>,
    /// The link to the Redis listeners of other nodes.
    pub peers: Option<Arc<RedisPeers>>,
    /// The node's Sentinel. `None` unless it is in standalone mode.
    pub sentinel: Option<Arc<Sentinel>>,
    /// The commands that the application has added.
    pub custom_commands: CustomCommands,
    /// The counters that the listener updates for metrics.
    pub figures: RedisMetrics,
}

impl Default for RedisConfig {
    fn default() -> RedisConfig {
        RedisConfig {
            password: None,
            secondary_password: None,
            users: BTreeMap::new(),
            ignores_stored_users: false,
            is_standalone: false,
            handle: RedisHandle::default(),
            databases: Some(vec![DEFAULT_NAME.to_owned()]),
            event_classes: EventClasses::default(),
            connections: 10_000,
            memory_bytes: None,
            memory: MemoryBudget::default(),
            announced: String::new(),
            patience: ClientTimeouts::default(),
            door: None,
            strong: None,
            peers: None,
            sentinel: None,
            custom_commands: CustomCommands::default(),
            figures: RedisMetrics::default(),
        }
    }
}

impl RedisConfig {
    pub(crate) fn cluster(&self) -> ClusterConfig {
        let default_user = self.users.get(DEFAULT_USER);
        ClusterConfig {
            strong: self.strong.clone(),
            peers: self.peers.clone(),
            is_standalone: self.is_standalone,
            ignores_stored_users: self.ignores_stored_users,
            databases: self.databases.clone(),
            default_user_keyspace: default_user.and_then(|user| user.keyspace.clone()),
            event_classes: self.event_classes,
            announced: self.announced.clone(),
        }
    }

    /// Creates the table of the configured users.
    pub(crate) fn initial_users(&self, allows_nopass: bool) -> Users {
        Users::new(self.configured_users(), self.peers.clone(), allows_nopass)
    }

    pub(crate) fn configured_users(&self) -> Configured {
        let passwords = self.password.iter().chain(&self.secondary_password);
        Configured::new(self.users.clone(), passwords.cloned().collect())
    }

    /// Warns of the users whose rules name a custom command that the program lacks.
    pub fn report_unknown_commands(&self, commands: &CustomCommands, node_core: &NodeCore) {
        let warning = |(user, account): (&String, &Account)| {
            let rules = account.rules.as_ref()?.text();
            let name = commands.unknown_in_rules(&rules)?;
            Some(format!(
                "redis.users.{user}: the rule for the unknown command '{name}' has no effect"
            ))
        };
        let warnings: Vec<String> = self.users.iter().filter_map(warning).collect();
        for warning in &warnings {
            tracing::warn!(target: "rkv_node::listeners::redis", "{warning}");
        }
        let status = node_core.host().status();
        status.set_warnings("redis.users", warnings);
    }

    /// Returns `redis.mode`, as INFO and HELLO report it.
    pub(crate) fn mode(&self) -> &'static str {
        match self.is_standalone {
            true => "standalone",
            false => "cluster",
        }
    }
}
