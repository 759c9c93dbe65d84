//! The settings of a node.
//!
//! Plain values, checked by whoever read them; the configuration's keys of the same names say what each means.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rkv_kv::Bounds;
use rkv_quorum::policy::Defaults;
use rkv_ring::{Addresses, NodeName, PartitionCount};
use rkv_storage::{BackendKind, Durability};
use rkv_wire::faults::FaultSwitch;
use rkv_wire::tcp::Tls;

use crate::gossip::SMALL;
use crate::services::Services;
use crate::users::Users;

/// All that one node is told.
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
    /// What others are told of its listeners.
    pub addresses: Addresses,
    /// `cluster.name`
    pub cluster: String,
    /// `cluster.secret`
    pub secret: Option<String>,
    /// `cluster.client_secret`
    pub client_secret: Option<String>,
    /// The ACL users that Rust clients may log in as.
    pub users: Users,
    /// How connections between nodes use TLS; none: not at all.
    pub tls: Option<Tls>,
    /// `cluster.seeds`
    pub seeds: Vec<String>,
    /// `cluster.gossip_interval_ms`
    pub gossip_interval: Duration,
    /// Members of the largest cluster whose nodes gossip as those of a small one do: [`SMALL`] but in tests.
    pub small_cluster: usize,
    /// `ring.partitions`: of a cluster that this node founds.
    pub partitions: PartitionCount,
    /// `ring.replicas`: likewise.
    pub replicas: u8,
    /// `storage.backend`
    pub backend: BackendKind,
    /// `storage.durability`
    pub durability: Durability,
    /// `storage.sync_interval_ms`
    pub sync_interval: Duration,
    /// The keyspace `default`: `default.*` and `request.timeout_ms`.
    pub defaults: Defaults,
    /// `limits.key_bytes` and `limits.value_bytes`
    pub bounds: Bounds,
    /// `limits.memory_bytes`; none: no limit.
    pub memory_bytes: Option<u64>,
    /// `transfers.limit`
    pub transfers: usize,
    /// `transfers.bytes_per_s`; 0: as fast as it goes.
    pub bytes_per_s: u64,
    /// `transfers.grace_s`
    pub grace: Duration,
    /// `delete.grace_s`
    pub delete_grace: Duration,
    /// `clock.max_drift_ms`
    pub max_drift_ms: u64,
    /// Services of the program's own, beside rkv's.
    pub services: Services,
}

impl Settings {
    /// A node in memory without secrets, of rings with 16 partitions, and quick to give up what it no longer needs: for tests.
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
            users: Users::default(),
            tls: None,
            seeds: Vec::new(),
            gossip_interval: Duration::from_millis(50),
            small_cluster: SMALL,
            partitions: PartitionCount::new(16).expect("16 is a power of two"),
            replicas: 3,
            backend: BackendKind::Memory,
            durability: Durability::Batch,
            sync_interval: Duration::from_millis(100),
            defaults: Defaults::default(),
            bounds: Bounds::default(),
            memory_bytes: None,
            transfers: 8,
            bytes_per_s: 0,
            grace: Duration::from_millis(500),
            delete_grace: Duration::from_secs(86_400),
            max_drift_ms: 500,
            services: Services::default(),
        }
    }
}

/// What can be broken on purpose: links and the disk.
#[derive(Clone, Default)]
pub struct Switches {
    /// Links cut or slowed; gossip's too.
    pub links: Arc<FaultSwitch>,
    /// Storage that fails.
    pub disk: rkv_storage::Faults,
}
