//! The settings of a node.
//!
//! These are plain values that the caller has already validated. Each is documented under the
//! configuration key named here.
//!
//! - [`memory_budget`]: divides the node's memory among its parts.
//! - [`drift`]: finds settings that differ from the ring or between members.

pub mod drift;
pub mod memory_budget;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rkv_kv::NodeLimits;
use rkv_quorum::policy::Defaults;
use rkv_ring::{Addresses, DatabaseMapping, NodeName, PartitionCount};
use rkv_storage::{BackendKind, Durability};
use rkv_wire::faults::FaultSwitch;
use rkv_wire::tcp::Tls;

use crate::access::users::Users;
use crate::gossip::MAX_CHITCHAT_MEMBERS;
use crate::keyring::{Keyring, NodeSecrets};
use crate::services::Services;
use crate::settings::memory_budget::MemoryBudget;

#[doc(hidden)]
pub use crate::compat::settings_names::*;

/// All settings of one node.
#[derive(Debug, Clone)]
pub struct Settings {
    /// `node.name`
    pub name: NodeName,
    /// `node.data_dir`
    pub data_dir: PathBuf,
    /// `node.zone`
    pub zone: Option<String>,
    /// `node.weight`
    pub weight: f64,
    /// The advertised addresses of the node's listeners.
    pub addresses: Addresses,
    /// `cluster.name`
    pub cluster: String,
    /// `cluster.secret`
    pub secret: Option<String>,
    /// `cluster.client_secret`
    pub client_secret: Option<String>,
    /// `cluster.standby_secret`
    pub standby_secret: Option<String>,
    /// The ACL users that Rust clients may log in as.
    pub users: Users,
    /// Replaces the three secrets and the users' passwords with keys that can be rotated.
    #[doc(hidden)]
    pub keyring: Option<Keyring>,
    /// The TLS configuration for connections between nodes. `None` disables TLS.
    pub tls: Option<Tls>,
    /// `cluster.seeds`
    pub seeds: Vec<String>,
    /// `cluster.expect`
    pub expect: Option<usize>,
    /// `cluster.gossip_interval_ms`
    pub gossip_interval: Duration,
    /// Maximum number of members for which gossip uses chitchat. Always [`MAX_CHITCHAT_MEMBERS`],
    /// except in tests.
    pub small_cluster: usize,
    /// `ring.partitions`. Used only if this node bootstraps a cluster.
    pub partitions: PartitionCount,
    /// `ring.replicas`. Used only if this node bootstraps a cluster.
    pub replicas: u8,
    /// Whether `ring.format` is 2. Used only if this node bootstraps a cluster.
    pub format_2: bool,
    /// The Redis databases. Used only if this node bootstraps a cluster in format 2.
    pub databases: DatabaseMapping,
    /// `storage.backend`
    pub backend: BackendKind,
    /// `storage.durability`
    pub durability: Durability,
    /// `storage.sync_interval_ms`
    pub sync_interval: Duration,
    /// `storage.scrub_interval_s` and `storage.scrub_bytes_per_s`
    pub scrub: ScrubSettings,
    /// The defaults of the keyspace `default`: `default.*` and `request.timeout_ms`.
    pub defaults: Defaults,
    /// `limits.key_bytes` and `limits.value_bytes`
    pub bounds: NodeLimits,
    /// `limits.memory_bytes`. `None` means no limit.
    pub memory_bytes: Option<u64>,
    /// `limits.change_log_bytes`. `None` means a tenth of the store's capacity.
    pub change_log_bytes: Option<u64>,
    /// `limits.memory_budget_bytes` and its parts.
    pub memory: MemoryBudget,
    /// `transfers.limit`
    pub transfers: usize,
    /// `transfers.bytes_per_s`. 0 means no limit.
    pub bytes_per_s: u64,
    /// `background.min_share`
    pub min_background_share: u8,
    /// `transfers.grace_s`
    pub grace: Duration,
    /// `delete.grace_s`
    pub delete_grace: Duration,
    /// `clock.max_drift_ms`
    pub max_drift_ms: u64,
    /// The user-defined services and state machines.
    pub services: Services,
}

impl Settings {
    /// Returns the node's keys: `keyring`, or else those of the fixed secrets.
    pub(crate) fn effective_keyring(&self) -> Keyring {
        self.keyring.clone().unwrap_or_else(|| {
            let mut secrets = NodeSecrets::default();
            secrets.cluster.primary = self.secret.as_deref();
            secrets.client.primary = self.client_secret.as_deref();
            secrets.standby.primary = self.standby_secret.as_deref();
            Keyring::new(&secrets, &self.users)
        })
    }

    /// Returns the name of the storage backend, which is the program's own if it has one.
    pub fn backend_name(&self) -> &str {
        let custom = self.services.backend.as_ref();
        custom.map_or(self.backend.as_str(), |custom| custom.name())
    }

    /// Returns settings for tests: an in-memory store, no secrets, 16 partitions and a short grace
    /// period for transfers.
    pub fn in_memory(name: NodeName, data_dir: PathBuf, peer: String) -> Settings {
        Settings {
            name,
            data_dir,
            zone: None,
            weight: 1.0,
            addresses: Addresses {
                peer,
                redis: String::new(),
                http: String::new(),
            },
            cluster: "test".to_owned(),
            secret: None,
            client_secret: None,
            standby_secret: None,
            users: Users::default(),
            keyring: None,
            tls: None,
            seeds: Vec::new(),
            expect: None,
            gossip_interval: Duration::from_millis(50),
            small_cluster: MAX_CHITCHAT_MEMBERS,
            partitions: PartitionCount::new(16).expect("16 is a power of two"),
            replicas: 3,
            format_2: true,
            databases: DatabaseMapping::RaftFirst,
            backend: BackendKind::Memory,
            durability: Durability::default(),
            sync_interval: Duration::from_millis(100),
            scrub: ScrubSettings::OFF,
            defaults: Defaults::default(),
            bounds: NodeLimits::default(),
            memory_bytes: None,
            change_log_bytes: None,
            memory: MemoryBudget::default(),
            transfers: 8,
            bytes_per_s: 0,
            min_background_share: rkv_vnode::background::DEFAULT_MIN_SHARE,
            grace: Duration::from_millis(500),
            delete_grace: Duration::from_secs(86_400),
            max_drift_ms: 500,
            services: Services::default(),
        }
    }
}

/// The settings of the scrubber's periodic passes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubSettings {
    /// `storage.scrub_interval_s`. Zero disables periodic passes.
    pub interval: Duration,
    /// `storage.scrub_bytes_per_s`
    pub bytes_per_s: u64,
}

impl ScrubSettings {
    /// Passes start only on request.
    pub const OFF: ScrubSettings = ScrubSettings {
        interval: Duration::ZERO,
        bytes_per_s: 0,
    };
}

/// The switches for fault injection.
#[derive(Clone, Default)]
pub struct FaultSwitches {
    /// Cuts or delays links, including those of gossip.
    pub links: Arc<FaultSwitch>,
    /// Makes the store fail.
    pub disk: rkv_storage::Faults,
}
