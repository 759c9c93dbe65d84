//! Collects this node's active alarms and health data for status reports.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use parking_lot::Mutex;
use rkv_messages::alarm::{Alarm, AlarmKind};
use rkv_messages::groups::{GroupReport, HotKey};
use rkv_messages::message::{NodeHealth, StoreReport};
use rkv_messages::redis::RedisReport;

use super::Host;

/// Returns the free and total bytes of the data directory's disk, or `None` if unknown. Must not
/// block on the disk.
type DiskSpace = Box<dyn Fn() -> Option<(u64, u64)> + Send + Sync>;

/// Returns this node's Raft replicas.
type Replicas = Box<dyn Fn() -> Vec<GroupReport> + Send + Sync>;

/// Returns the hot keys of quorum keyspaces, each with the number of its keyspace.
type HotKeys = Box<dyn Fn() -> Vec<(u32, HotKey)> + Send + Sync>;

/// The active alarms, one per cause, and the sources of other health data.
#[derive(Default)]
pub(super) struct Alarms {
    now: Mutex<BTreeMap<AlarmKind, ActiveAlarm>>,
    vitals: Mutex<Option<NodeHealth>>,
    disk: OnceLock<DiskSpace>,
    certificate_expiry_s: Mutex<Option<u64>>,
    groups: OnceLock<Replicas>,
    hot_keys: OnceLock<HotKeys>,
    store: Mutex<Option<StoreReport>>,
    commit: OnceLock<&'static str>,
    redis: OnceLock<RedisReport>,
    settings: OnceLock<BTreeMap<String, String>>,
}

/// An alarm and its start time. The time is monotonic, because the wall clock may be changed.
#[derive(Debug, Clone)]
struct ActiveAlarm {
    alarm: Alarm,
    at_ms: u64,
}

impl Host {
    /// Raises an alarm until [`recovered`](Host::recovered) is called for the same cause. Raising
    /// it again keeps the original start time. Returns whether it is new, so that the caller logs
    /// it only once.
    pub fn troubled(&self, cause: AlarmKind, description: String, remedy: &str) -> bool {
        let mut alarms = self.alarms.now.lock();
        let began = alarms.get(&cause).map(|active| active.at_ms);
        let alarm = Alarm {
            cause,
            what: description,
            remedy: remedy.to_owned(),
            since_ms: 0,
        };
        let at_ms = began.unwrap_or_else(|| self.env.now_ms());
        alarms.insert(cause, ActiveAlarm { alarm, at_ms });
        began.is_none()
    }

    /// Clears an alarm. Returns whether it was active.
    pub fn recovered(&self, cause: AlarmKind) -> bool {
        self.alarms.now.lock().remove(&cause).is_some()
    }

    /// Returns the active alarms.
    pub fn troubles(&self) -> Vec<Alarm> {
        let (now_ms, wall_ms) = (self.env.now_ms(), self.env.wall_ms());
        let alarms = self.alarms.now.lock();
        let active = alarms.values().cloned();
        active
            .map(|ActiveAlarm { alarm, at_ms }| Alarm {
                since_ms: wall_ms.saturating_sub(now_ms.saturating_sub(at_ms)),
                ..alarm
            })
            .collect()
    }

    /// Sets the health data for reports. Disk space comes from [`Host::knows_disk`] instead.
    pub fn finds_itself(&self, vitals: NodeHealth) {
        *self.alarms.vitals.lock() = Some(vitals);
    }

    /// Registers the source of disk space data for reports. Only the first call has an effect.
    pub fn knows_disk(&self, space: DiskSpace) {
        self.alarms.disk.get_or_init(|| space);
    }

    /// Sets the expiry time of the TLS certificate for reports, in Unix seconds.
    pub fn set_certificate_expiry(&self, unix_s: Option<u64>) {
        *self.alarms.certificate_expiry_s.lock() = unix_s;
    }

    /// Registers the source of Raft replica reports. Only the first call has an effect.
    pub fn knows_groups(&self, replicas: Replicas) {
        self.alarms.groups.get_or_init(|| replicas);
    }

    /// Registers the source of hot keys for reports. Only the first call has an effect.
    pub fn set_hot_keys_source(&self, source: HotKeys) {
        self.alarms.hot_keys.get_or_init(|| source);
    }

    pub(super) fn hot_keys(&self) -> Vec<(u32, HotKey)> {
        let source = self.alarms.hot_keys.get();
        source.map_or(Vec::new(), |source| source())
    }

    /// Updates the part of this node's reports that describes the maintenance of its store.
    pub fn update_store_report<T>(&self, update: impl FnOnce(&mut StoreReport) -> T) -> T {
        update(self.alarms.store.lock().get_or_insert_default())
    }

    /// Returns the part of this node's reports that describes its store.
    pub fn store_report(&self) -> Option<StoreReport> {
        self.alarms.store.lock().clone()
    }

    /// Adds the program's commit to this node's reports. Only the first call has an effect.
    pub fn set_commit(&self, commit: &'static str) {
        self.alarms.commit.get_or_init(|| commit);
    }

    /// Returns the commit that the program was built from, if it is known.
    pub fn commit(&self) -> Option<&'static str> {
        self.alarms.commit.get().copied()
    }

    /// Adds configuration values to this node's reports. Only the first call has an effect.
    pub fn set_settings_report(&self, settings: BTreeMap<String, String>) {
        self.alarms.settings.get_or_init(|| settings);
    }

    /// Returns the configuration values of this node's reports.
    #[doc(hidden)]
    pub fn settings_report(&self) -> BTreeMap<String, String> {
        self.alarms.settings.get().cloned().unwrap_or_default()
    }

    /// Adds the settings of the Redis listener to this node's reports. Only the first call has an
    /// effect.
    pub fn set_redis_report(&self, report: RedisReport) {
        self.alarms.redis.get_or_init(|| report);
    }

    pub(super) fn redis_report(&self) -> Option<RedisReport> {
        self.alarms.redis.get().cloned()
    }

    /// Returns this node's Raft replicas.
    pub(super) fn groups(&self) -> Vec<GroupReport> {
        let groups = self.alarms.groups.get();
        groups.map_or(Vec::new(), |replicas| replicas())
    }

    /// Returns this node's health data. `None` until [`Host::finds_itself`] has been called.
    pub fn vitals(&self) -> Option<NodeHealth> {
        let vitals = self.alarms.vitals.lock().clone()?;
        let disk = self.alarms.disk.get().and_then(|space| space());
        Some(NodeHealth {
            disk,
            certificate_expiry_s: *self.alarms.certificate_expiry_s.lock(),
            wall_ms: self.env.wall_ms(),
            ..vitals
        })
    }
}
