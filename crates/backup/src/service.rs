//! Runs continuous backup on a node.
//!
//! While the ring lists the consumer, the leader of each keyspace's first shard, or of its log,
//! runs its uploader. The uploader of the first keyspace also does the housekeeping.

mod node_host;
mod pending_upload;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{BoxFuture, OptionFuture};
use rkv_config::backup::{Backup, Location};
use rkv_ring::NodeName;
use rkv_ring::keyspace::DEFAULT_NAME;
use rkv_server::Node;
use rkv_server::changes::log_name;
use rkv_server::data_dir::permissions;
use tokio::sync::{OnceCell, mpsc};
use tokio::task::{AbortHandle, JoinSet};

use crate::catalog::{self, Definition};
use crate::chain::{self, Chain};
use crate::destination::{Destination, TICK_MS};
use crate::error::{BackupError, Result};
use crate::heartbeat::Heartbeat;
use crate::host::Host;
use crate::names::{CHAINS, Marker};
use crate::status::{self, Status};
use crate::uploader::Uploader;
use crate::uploader::health::{Health, Job};
use crate::{CONSUMER, Store, housekeeping, object};
use node_host::{HELLO_INTERVAL_MS, Message, NodeHost};

const MAX_QUEUED_MESSAGES: usize = 256;
/// The file that identifies a backup of `rkv backup DIR`.
const SNAPSHOT_MANIFEST: &str = "manifest.jsonl";

/// The continuous backup of one node.
pub struct BackupService {
    settings: Backup,
    host: Arc<NodeHost>,
    destination: OnceCell<Destination>,
}

impl BackupService {
    /// Creates the service, without accessing the store.
    pub fn new(settings: Backup, node: &Node, data_dir: &Path) -> Arc<Self> {
        let service = Arc::new(BackupService {
            settings,
            host: Arc::new(NodeHost::new(node, data_dir)),
            destination: OnceCell::new(),
        });
        service.connect_gate();
        service
    }

    /// Returns this node's settings.
    pub fn settings(&self) -> &Backup {
        &self.settings
    }

    /// Returns whether continuous backup has been started in the cluster.
    pub fn is_enabled(&self) -> bool {
        self.host
            .node_core
            .view()
            .ring()
            .change_log
            .consumers
            .contains(CONSUMER)
    }

    /// Returns the keyspaces, state machines and services that the backup does not cover.
    pub fn omitted(&self) -> Vec<String> {
        self.host.catalog().omitted
    }

    /// Returns the time before which retention may soon delete objects; `None` while stopped.
    pub fn expiring_before_ms(&self) -> Option<u64> {
        // The last twentieth of the period leaves a restore time to complete.
        let safe_ms = self.settings.retention_s * 950;
        self.is_enabled()
            .then(|| self.host.node_core.wall_ms().saturating_sub(safe_ms))
    }

    /// Marks the location as this cluster's. Fails if it cannot be written or has another backup.
    pub async fn claim_location(&self) -> Result<()> {
        self.claim(true).await
    }

    /// Like [`Self::claim_location`], for a cluster that cannot log quorum keyspaces.
    #[doc(hidden)]
    pub async fn claim_location_for_raft(&self) -> Result<()> {
        self.claim(false).await
    }

    async fn claim(&self, expects_quorum: bool) -> Result<()> {
        let Destination {
            host, store, lease, ..
        } = self.open(true).await?;
        let listing = store.list("").await?;
        if listing.objects.iter().any(|it| it == SNAPSHOT_MANIFEST) {
            return Err(BackupError::Refused(format!(
                "{} contains a snapshot backup: set another backup.url",
                store.location()
            )));
        }
        let may_have_owner = !self.is_enabled() && listing.prefixes.iter().any(|it| it == CHAINS);
        match Heartbeat::read(store).await? {
            // The housekeeping saves the catalog once this cluster has taken over.
            Some(it) if lease.is_foreign(&it)? => {
                if lease.is_recent(&it) {
                    return Err(lease.conflict());
                }
            }
            // Retention would delete the chains of a backup that has lost its catalogs.
            None if may_have_owner && catalog::owner(store).await?.is_none() => {
                return Err(catalog::other_cluster(store));
            }
            _ => {
                // The start may still fail, which must leave an existing backup restorable.
                let is_first = !self.is_enabled() && !may_have_owner;
                let covers_quorum = (expects_quorum && is_first)
                    || self.host.node_core.view().ring().change_log.quorum.enabled;
                self.host
                    .catalog_covering(covers_quorum)
                    .append(store, host.cluster(), host.wall_ms())
                    .await?
            }
        }
        self.broadcast(Message::Started);
        Ok(())
    }

    /// Returns the times that a restore would reach now. Has the uploaders repair any damage.
    pub async fn status(&self) -> Result<Status> {
        let status = status::read(self.open(false).await?).await;
        if !status
            .as_ref()
            .is_ok_and(|it| it.is_current(self.host.wall_ms()))
        {
            self.broadcast(Message::Audit);
        }
        status
    }

    /// Requests a new base of each keyspace. The requests are stored, so they outlast an uploader.
    pub async fn request_bases(&self) -> Result<()> {
        if !self.is_enabled() {
            let text = "continuous backup is stopped: run `rkv backup --continuous start`";
            return Err(BackupError::Refused(text.to_owned()));
        }
        let destination = self.open(false).await?;
        let (store, marker) = (
            &destination.store,
            Marker::Request(self.host.random().into()),
        );
        destination.lease.confirm().await?;
        let ids = chain::list_ids(store).await?;
        for keyspace in self.host.catalog().used() {
            if let Some(chain) =
                Chain::newest(store, &ids, keyspace.number, &Heartbeat::default()).await?
            {
                destination
                    .write(&chain.id.marker(marker), Bytes::new())
                    .await?;
            }
        }
        self.broadcast(Message::Audit);
        Ok(())
    }

    /// Starts and stops uploaders as this node's roles change, until the future is dropped.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        // Boxing makes this crate compile the uploaders, instead of the calling crate.
        Box::pin(async move {
            tokio::join!(self.receive(), self.clone().supervise_uploaders());
        })
    }

    async fn receive(&self) {
        let (sender, mut inbox) = mpsc::channel(MAX_QUEUED_MESSAGES);
        self.host.channel.listen_for_backup(sender);
        while let Some((from, body)) = inbox.recv().await {
            // A newer release may send other messages.
            if let Some(message) = object::decode_json(body)
                && self
                    .host
                    .node_core
                    .view()
                    .ring()
                    .members
                    .contains_key(&from)
            {
                self.handle(&from, message);
            }
        }
    }

    fn broadcast(&self, message: Message) {
        self.host.send_to_peers(message);
        self.handle(self.host.node_core.me(), message);
    }

    fn handle(&self, from: &NodeName, message: Message) {
        match message {
            Message::Hello(writer) => self.host.record_hello(from, writer),
            Message::Directory(id) => self.host.record_directory(from, id),
            Message::Audit => self.host.record_audit_request(),
            Message::Started => {
                if let Some(destination) = self.destination.get() {
                    destination.lease.forget_rival();
                }
                self.host.record_start();
                self.host.record_audit_request();
            }
        }
    }

    async fn supervise_uploaders(self: Arc<Self>) {
        let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::<_, AbortHandle>::new());
        let mut hello_due_ms = 0;
        loop {
            if self.is_enabled() && self.host.now_ms() >= hello_due_ms {
                hello_due_ms = self.host.now_ms() + HELLO_INTERVAL_MS;
                self.host.say_hello();
            }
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
            self.host.sleep(TICK_MS).await;
        }
    }

    /// Returns the keyspaces that this node uploads, by number. `None` stands for the housekeeping
    /// of a cluster without a used keyspace.
    fn assignments(&self) -> BTreeMap<Option<u32>, Option<Definition>> {
        if !self.is_enabled() {
            return BTreeMap::new();
        }
        let (me, mut keyspaces) = (self.host.node_core.me(), self.host.catalog().used());
        if keyspaces.is_empty() && self.host.node_core.view().ring().claimant == *me {
            return BTreeMap::from([(None, None)]);
        }
        let mut roles = self.host.strong.local_roles(&self.host.node_core);
        roles.retain(|role| role.slots.0 == 0 && role.leader.as_ref() == Some(me));
        let view = self.host.node_core.view();
        keyspaces.retain(|it| {
            let name = log_name(view.ring(), &it.name);
            roles.iter().any(|role| role.keyspace == name)
        });
        keyspaces
            .into_iter()
            .map(|it| (Some(it.number), Some(it)))
            .collect()
    }

    async fn back_up(self: Arc<Self>, keyspace: Option<Definition>) {
        let name = keyspace.as_ref().map_or(DEFAULT_NAME, |it| &it.name);
        let health = Health::new(self.host.clone(), name.to_owned());
        let destination = health.retry(Job::Segments, || self.open(false)).await;
        let housekeeping =
            housekeeping::run(destination, keyspace.as_ref().map(|it| it.number), &health);
        let uploader = keyspace.map(|it| Uploader::new(destination, it, &health).run());
        tokio::join!(
            OptionFuture::from(uploader.map(Box::pin)),
            Box::pin(housekeeping)
        );
    }

    async fn open(&self, creates_directory: bool) -> Result<&Destination> {
        let url = self.settings.url.as_ref();
        let location = url
            .map_or(Err("is not set".to_owned()), Location::parse)
            .map_err(|problem| {
                let me = self.host.node_core.me();
                BackupError::Refused(format!(
                    "backup.url {problem} on {me}: set it on all nodes, and restart them"
                ))
            })?;
        if let Some(destination) = self.destination.get().filter(|_| !creates_directory) {
            return Ok(destination);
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
        let destination =
            Destination::new(self.host.clone(), store, self.settings.retention_s * 1_000);
        Ok(self.destination.get_or_init(|| async { destination }).await)
    }
}
