//! Runs continuous backup on a node.
//!
//! While the ring lists the consumer, the leader of each keyspace's first shard runs its uploader.
//! The uploader of the first keyspace also does the housekeeping: catalogs and retention.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use rkv_config::backup::{Backup, Location};
use rkv_kv::NodeCore;
use rkv_ring::ClusterId;
use rkv_ring::keyspace::DEFAULT_NAME;
use rkv_server::Strong;
use rkv_server::changes::LocalTransport;
use rkv_server::data_dir::permissions;
use tokio::sync::{OnceCell, mpsc};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

use crate::catalog::{self, Catalog, Definition};
use crate::chain::Chain;
use crate::error::{BackupError, Result};
use crate::uploader::Uploader;
use crate::uploader::health::{Health, Job};
use crate::{CONSUMER, Store, retention};

/// Interval at which the node checks the ring and its roles.
const TICK: Duration = Duration::from_millis(500);
/// The time between two bases, unless the retention is shorter.
const BASE_INTERVAL: Duration = Duration::from_secs(86_400);
/// Maximum time between two runs of retention.
const RETENTION_INTERVAL: Duration = Duration::from_secs(600);
const RETENTION_RETRY_DELAY: Duration = Duration::from_secs(15);
/// Maximum number of catalogs that wait for the store. Further changes are merged.
const MAX_PENDING_CATALOGS: usize = 64;
/// The file that identifies a backup of `rkv backup DIR`.
const SNAPSHOT_MANIFEST: &str = "manifest.jsonl";

/// The continuous backup of one node.
pub struct BackupService {
    settings: Backup,
    node_core: Arc<NodeCore>,
    strong: Arc<Strong>,
    store: OnceCell<Store>,
}

impl BackupService {
    /// Creates the service, without accessing the store.
    pub fn new(settings: Backup, node_core: Arc<NodeCore>, strong: Arc<Strong>) -> Arc<Self> {
        Arc::new(BackupService {
            settings,
            node_core,
            strong,
            store: OnceCell::new(),
        })
    }

    /// Returns this node's settings.
    pub fn settings(&self) -> &Backup {
        &self.settings
    }

    /// Returns whether continuous backup has been started in the cluster.
    pub fn is_enabled(&self) -> bool {
        self.node_core
            .view()
            .ring()
            .change_log
            .consumers
            .contains(CONSUMER)
    }

    /// Returns the time before which retention may soon delete objects; `None` while stopped.
    pub fn expiring_before_ms(&self) -> Option<u64> {
        // The last twentieth of the period leaves a restore time to complete.
        let safe_ms = self.settings.retention_s * 950;
        self.is_enabled()
            .then(|| self.node_core.wall_ms().saturating_sub(safe_ms))
    }

    /// Marks the location as this cluster's. Fails if it cannot be written or has another backup.
    pub async fn claim_location(&self) -> Result<()> {
        let store = self.open(true).await?;
        if store
            .list("")
            .await?
            .objects
            .iter()
            .any(|it| it == SNAPSHOT_MANIFEST)
        {
            return Err(BackupError::Refused(format!(
                "{} contains a snapshot backup: set another backup.url",
                store.location()
            )));
        }
        self.catalog()
            .append(store, self.cluster(), self.node_core.wall_ms())
            .await
    }

    /// Returns each used keyspace with the first and last time of its newest chain, or `None` if
    /// that has no base yet. It only lists objects.
    pub async fn spans(&self) -> Result<Vec<(String, Option<(u64, u64)>)>> {
        let (store, mut spans) = (self.open(false).await?, Vec::new());
        catalog::check_owner(store, self.cluster()).await?;
        for keyspace in self.used_keyspaces() {
            let chain = Chain::newest(store, keyspace.number).await?;
            spans.push((keyspace.name, chain.and_then(|it| it.span())));
        }
        Ok(spans)
    }

    /// Starts and stops uploaders as this node's roles change, until the future is dropped.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        // Boxing makes this crate compile the uploaders, instead of the calling crate.
        Box::pin(self.supervise_uploaders())
    }

    async fn supervise_uploaders(self: Arc<Self>) {
        let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::<_, AbortHandle>::new());
        loop {
            let assigned = self.assignments();
            running.retain(|number, task| {
                let is_kept = assigned.contains_key(number) && !task.is_finished();
                if !is_kept {
                    task.abort();
                }
                is_kept
            });
            while tasks.try_join_next().is_some() {}
            for (number, keyspace) in assigned {
                running
                    .entry(number)
                    .or_insert_with(|| tasks.spawn(self.clone().back_up(keyspace)));
            }
            sleep(TICK).await;
        }
    }

    /// Returns the keyspaces that this node uploads, by number. `None` stands for the housekeeping
    /// of a cluster without a used keyspace.
    fn assignments(&self) -> BTreeMap<Option<u32>, Option<Definition>> {
        if !self.is_enabled() {
            return BTreeMap::new();
        }
        let (me, mut keyspaces) = (self.node_core.me(), self.used_keyspaces());
        if keyspaces.is_empty() && self.node_core.view().ring().claimant == *me {
            return BTreeMap::from([(None, None)]);
        }
        let mut roles = self.strong.local_roles(&self.node_core);
        roles.retain(|role| role.slots.0 == 0 && role.leader.as_ref() == Some(me));
        keyspaces.retain(|it| roles.iter().any(|role| role.keyspace == it.name));
        keyspaces
            .into_iter()
            .map(|it| (Some(it.number), Some(it)))
            .collect()
    }

    async fn back_up(self: Arc<Self>, keyspace: Option<Definition>) {
        let name = keyspace.as_ref().map_or(DEFAULT_NAME, |it| &it.name);
        let health = Arc::new(Health::new(self.strong.clone(), name.to_owned()));
        let store = health.retry(Job::Segments, || self.open(false)).await;
        let housekeeping = self.keep_house(store, keyspace.as_ref().map(|it| it.number), &health);
        let Some(keyspace) = keyspace else {
            return housekeeping.await;
        };
        let uploader = Uploader {
            store: store.clone(),
            cluster: self.cluster(),
            transport: Arc::new(LocalTransport::new(self.strong.clone(), &keyspace.name)),
            keyspace,
            base_interval: BASE_INTERVAL.min(self.retention()),
            health: health.clone(),
        };
        tokio::join!(uploader.run(), housekeeping);
    }

    /// Saves catalogs and enforces retention, whenever `number` is the first used keyspace.
    async fn keep_house(&self, store: &Store, number: Option<u32>, health: &Health) {
        // The queue keeps the times of the changes while the store is down.
        let (queue, mut pending) = mpsc::channel(MAX_PENDING_CATALOGS);
        let observe = async {
            let mut queued = None;
            loop {
                let catalog = self.catalog_if_first(number);
                if let Some(changed) = catalog.clone().filter(|_| catalog != queued) {
                    // The receiver lives as long as this future.
                    let _ = queue.send((changed, self.node_core.wall_ms())).await;
                }
                queued = catalog;
                sleep(TICK).await;
            }
        };
        let save = async {
            while let Some((catalog, unix_ms)) = pending.recv().await {
                health
                    .retry(Job::Catalogs, || {
                        catalog.save(store, self.cluster(), unix_ms)
                    })
                    .await;
            }
        };
        let expire = async {
            loop {
                let result =
                    health.record(Job::Retention, self.enforce_retention(store, number).await);
                let interval = result.map_or(RETENTION_RETRY_DELAY, |()| RETENTION_INTERVAL);
                sleep(interval.min(self.retention() / 4)).await;
            }
        };
        tokio::join!(observe, save, expire);
    }

    fn catalog_if_first(&self, number: Option<u32>) -> Option<Catalog> {
        let catalog = self.catalog();
        let first = catalog.keyspaces.iter().find(|it| it.is_used);
        (first.map(|it| it.number) == number).then_some(catalog)
    }

    async fn enforce_retention(&self, store: &Store, number: Option<u32>) -> Result<()> {
        let Some(catalog) = self.catalog_if_first(number) else {
            return Ok(());
        };
        catalog::check_owner(store, self.cluster()).await?;
        // One clock that runs ahead must not expire the backup.
        let now_ms = store.now_ms().await?.min(self.node_core.wall_ms());
        let cutoff_ms = now_ms.saturating_sub(self.settings.retention_s * 1_000);
        retention::enforce(store, cutoff_ms, |number| !catalog.may_have(number)).await
    }

    async fn open(&self, creates_directory: bool) -> Result<&Store> {
        let url = self.settings.url.as_ref();
        let location = url
            .map_or(Err("is not set".to_owned()), Location::parse)
            .map_err(|problem| {
                let me = self.node_core.me();
                BackupError::Refused(format!(
                    "backup.url {problem} on {me}: set it on all nodes, and restart them"
                ))
            })?;
        if let Some(store) = self.store.get().filter(|_| !creates_directory) {
            return Ok(store);
        }
        // A network file system may hang, and the S3 client loads the system's certificates.
        let open = tokio::task::spawn_blocking(move || {
            if let (Location::Directory(path), true) = (&location, creates_directory) {
                permissions::create_dir(path).map_err(|error| BackupError::Store {
                    operation: "create",
                    object: location.to_string(),
                    cause: error.to_string(),
                })?;
            }
            Store::open(&location)
        });
        let store = open
            .await
            .map_err(|error| BackupError::Refused(error.to_string()))??;
        Ok(self.store.get_or_init(|| async { store }).await)
    }

    fn cluster(&self) -> ClusterId {
        self.node_core.view().ring().cluster
    }

    fn catalog(&self) -> Catalog {
        Catalog::of(self.node_core.view().ring())
    }

    fn used_keyspaces(&self) -> Vec<Definition> {
        self.catalog()
            .keyspaces
            .into_iter()
            .filter(|it| it.is_used)
            .collect()
    }

    fn retention(&self) -> Duration {
        Duration::from_secs(self.settings.retention_s)
    }
}
