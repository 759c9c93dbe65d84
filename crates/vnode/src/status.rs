//! The parts of a node's status report that do not concern its vnodes.
//!
//! The layers above the vnodes record them here. The host adds its replicas and transfers, and
//! sends the report to the nodes that ask for it.

mod alarms;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rkv_messages::groups::{GroupReport, HotKey};
use rkv_messages::message::{NodeHealth, Report, StoreReport};
use rkv_messages::redis::RedisReport;

use crate::world::World;

pub use alarms::Alarms;

/// Returns the free and total bytes of the data directory's disk, or `None` if unknown. Must not
/// block on the disk.
pub type DiskSource = Box<dyn Fn() -> Option<(u64, u64)> + Send + Sync>;

/// Returns this node's Raft replicas.
pub type GroupsSource = Box<dyn Fn() -> Vec<GroupReport> + Send + Sync>;

/// Returns the hot keys of quorum keyspaces, each with the number of its keyspace.
pub type HotKeysSource = Box<dyn Fn() -> Vec<(u32, HotKey)> + Send + Sync>;

/// A node's alarms, health data and settings.
///
/// The sources, the commit and the settings are set once, at startup. Later calls have no effect.
pub struct NodeStatus {
    clocks: Arc<dyn World>,
    alarms: Alarms,
    warnings: Mutex<Vec<String>>,
    /// The warnings that may be withdrawn, by topic.
    topic_warnings: Mutex<BTreeMap<&'static str, Vec<String>>>,
    health: Mutex<Option<NodeHealth>>,
    certificate_expiry_s: Mutex<Option<u64>>,
    store: Mutex<Option<StoreReport>>,
    disk: OnceLock<DiskSource>,
    groups: OnceLock<GroupsSource>,
    hot_keys: OnceLock<HotKeysSource>,
    commit: OnceLock<&'static str>,
    redis: OnceLock<RedisReport>,
    settings: OnceLock<BTreeMap<String, String>>,
}

impl NodeStatus {
    pub(crate) fn new(clocks: Arc<dyn World>) -> NodeStatus {
        NodeStatus {
            alarms: Alarms::new(clocks.clone()),
            clocks,
            warnings: Mutex::default(),
            topic_warnings: Mutex::default(),
            health: Mutex::default(),
            certificate_expiry_s: Mutex::default(),
            store: Mutex::default(),
            disk: OnceLock::new(),
            groups: OnceLock::new(),
            hot_keys: OnceLock::new(),
            commit: OnceLock::new(),
            redis: OnceLock::new(),
            settings: OnceLock::new(),
        }
    }

    /// Returns a report without the ring, the replicas and the transfers.
    pub(crate) fn report(&self) -> Report {
        let version = env!("CARGO_PKG_VERSION");
        let commit = self.commit();
        let mut warnings = self.warnings.lock().clone();
        warnings.extend(self.topic_warnings.lock().values().flatten().cloned());
        Report {
            version: commit.map_or(version.to_owned(), |it| format!("{version}+{it}")),
            warnings,
            troubles: self.alarms.active(),
            vitals: self.health(),
            groups: self.groups.get().map_or(Vec::new(), |source| source()),
            hot_keys: self.hot_keys.get().map_or(Vec::new(), |source| source()),
            store: self.store_report(),
            redis: self.redis.get().cloned(),
            settings: self.settings_report(),
            ..Report::default()
        }
    }

    /// Returns the node's alarms.
    pub fn alarms(&self) -> &Alarms {
        &self.alarms
    }

    /// Adds a warning that is reported until the process exits.
    pub fn add_warning(&self, text: String) {
        self.warnings.lock().push(text);
    }

    /// Replaces the warnings about `topic`.
    #[doc(hidden)]
    pub fn set_warnings(&self, topic: &'static str, warnings: Vec<String>) {
        self.topic_warnings.lock().insert(topic, warnings);
    }

    /// Sets the health data, except for the disk space and the certificate's expiry.
    pub fn set_health(&self, health: NodeHealth) {
        *self.health.lock() = Some(health);
    }

    /// Returns the health data. `None` until [`NodeStatus::set_health`] has been called.
    pub fn health(&self) -> Option<NodeHealth> {
        let health = self.health.lock().clone()?;
        Some(NodeHealth {
            disk: self.disk.get().and_then(|source| source()),
            certificate_expiry_s: *self.certificate_expiry_s.lock(),
            wall_ms: self.clocks.wall_ms(),
            ..health
        })
    }

    /// Sets the expiry time of the TLS certificate, in Unix seconds.
    pub fn set_certificate_expiry(&self, unix_s: Option<u64>) {
        *self.certificate_expiry_s.lock() = unix_s;
    }

    /// Registers the source of the disk space.
    pub fn set_disk_source(&self, source: DiskSource) {
        self.disk.get_or_init(|| source);
    }

    /// Registers the source of the reports on Raft replicas.
    pub fn set_groups_source(&self, source: GroupsSource) {
        self.groups.get_or_init(|| source);
    }

    /// Registers the source of the hot keys.
    pub fn set_hot_keys_source(&self, source: HotKeysSource) {
        self.hot_keys.get_or_init(|| source);
    }

    /// Updates the part that describes the maintenance of the store.
    pub fn update_store_report<T>(&self, update: impl FnOnce(&mut StoreReport) -> T) -> T {
        update(self.store.lock().get_or_insert_default())
    }

    /// Returns the part that describes the store.
    pub fn store_report(&self) -> Option<StoreReport> {
        self.store.lock().clone()
    }

    /// Sets the commit that the program was built from.
    pub fn set_commit(&self, commit: &'static str) {
        self.commit.get_or_init(|| commit);
    }

    /// Returns that commit, if it is known.
    pub fn commit(&self) -> Option<&'static str> {
        self.commit.get().copied()
    }

    /// Sets the reported configuration values.
    pub fn set_settings_report(&self, settings: BTreeMap<String, String>) {
        self.settings.get_or_init(|| settings);
    }

    /// Returns the reported configuration values.
    pub fn settings_report(&self) -> BTreeMap<String, String> {
        self.settings.get().cloned().unwrap_or_default()
    }

    /// Sets the reported settings of the Redis listener. Without databases, reports have those of
    /// the current ring.
    pub fn set_redis_report(&self, report: RedisReport) {
        self.redis.get_or_init(|| report);
    }
}
