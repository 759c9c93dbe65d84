//! Connects the jobs of a backup to a real node, and to the backup services of its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use rkv_changes::Transport;
use rkv_kv::NodeCore;
use rkv_ring::{ClusterId, NodeName};
use rkv_server::changes::LocalTransport;
use rkv_server::{Node, Strong, TelemetryPeers};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::catalog::Catalog;
use crate::host::Host;
use crate::{CONSUMER, object};

/// The time between two [`Message::Hello`]s.
pub(super) const HELLO_INTERVAL_MS: u64 = 5_000;
/// The time for which [`Message::Started`] permits a takeover.
const START_VALID_MS: u64 = 300_000;

/// A message between the backup services of a cluster. It may be lost.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) enum Message {
    /// The sender's writer ID.
    Hello(u64),
    /// Requests an audit of all keyspaces, and a prompt upload of their logs.
    Audit,
    /// An operator has started the backup.
    Started,
    /// The ID of the sender's data directory.
    Directory(u64),
}

pub(super) struct NodeHost {
    pub(super) node_core: Arc<NodeCore>,
    pub(super) strong: Arc<Strong>,
    pub(super) channel: Arc<TelemetryPeers>,
    writer: u64,
    /// Each peer's writer ID, and the time of its last hello.
    peers: Mutex<BTreeMap<NodeName, (u64, u64)>>,
    directory: u64,
    peer_directories: Mutex<BTreeMap<NodeName, u64>>,
    /// The time of the last [`Message::Started`].
    started_ms: Mutex<Option<u64>>,
    audit_requests: AtomicU64,
    /// Whether the backup covered the quorum keyspaces when it last ran. Its jobs outlive a stop
    /// briefly, and must not take those keyspaces for dropped.
    covers_quorum: AtomicBool,
}

fn random() -> u64 {
    RandomState::new().hash_one(0)
}

/// Returns an ID that no other running node has, not even a clone.
///
/// A node locks its directory, so no two processes have the same inode under the same running
/// kernel. A restarted process thus keeps its ID, and need not wait for the lease to expire.
fn writer_id(data_dir: &Path) -> u64 {
    let kernel = std::fs::read_to_string("/proc/sys/kernel/random/boot_id");
    match (kernel, data_dir.metadata()) {
        (Ok(kernel), Ok(dir)) => {
            xxh3_64(format!("{kernel} {} {}", dir.dev(), dir.ino()).as_bytes())
        }
        _ => random(),
    }
}

/// Returns an ID that a reboot keeps, and that a copy of the directory's files does not have.
fn directory_id(data_dir: &Path) -> u64 {
    let Ok(dir) = data_dir.metadata() else {
        return random();
    };
    // Some file systems record no creation time. Device numbers can change in a reboot.
    let created = dir.created().unwrap_or(UNIX_EPOCH);
    let created = created.duration_since(UNIX_EPOCH).unwrap_or_default();
    xxh3_64_with_seed(&created.as_nanos().to_be_bytes(), dir.ino())
}

impl NodeHost {
    pub(super) fn new(node: &Node, data_dir: &Path) -> NodeHost {
        NodeHost {
            node_core: node.node_core().clone(),
            strong: node.strong().clone(),
            channel: node.telemetry_peers().clone(),
            writer: writer_id(data_dir),
            peers: Mutex::default(),
            directory: directory_id(data_dir),
            peer_directories: Mutex::default(),
            started_ms: Mutex::default(),
            audit_requests: AtomicU64::new(0),
            covers_quorum: AtomicBool::new(false),
        }
    }

    /// Like [`Catalog::covering`], with the services among the omissions.
    pub(super) fn catalog_covering(&self, covers_quorum: bool) -> Catalog {
        let view = self.node_core.view();
        let mut catalog = Catalog::covering(view.ring(), covers_quorum);
        let services = rkv_server::custom_names(&view).1.into_iter();
        catalog
            .omitted
            .extend(services.map(|it| format!("service:{it}")));
        catalog
    }

    pub(super) fn send_to_peers(&self, message: Message) {
        let body = object::encode_json(&message);
        for peer in self.node_core.view().peers_up() {
            self.channel.send_for_backup(peer, &body);
        }
    }

    pub(super) fn say_hello(&self) {
        self.send_to_peers(Message::Hello(self.writer));
        self.send_to_peers(Message::Directory(self.directory));
    }

    pub(super) fn record_directory(&self, peer: &NodeName, id: u64) {
        self.peer_directories.lock().insert(peer.clone(), id);
    }

    pub(super) fn record_start(&self) {
        *self.started_ms.lock() = Some(self.now_ms());
    }

    /// Records a peer's hello, and answers it if its ID is new.
    pub(super) fn record_hello(&self, peer: &NodeName, writer: u64) {
        let previous = self
            .peers
            .lock()
            .insert(peer.clone(), (writer, self.now_ms()));
        if previous.is_none_or(|it| it.0 != writer) {
            self.channel
                .send_for_backup(peer, &object::encode_json(&Message::Hello(self.writer)));
        }
    }

    pub(super) fn record_audit_request(&self) {
        self.audit_requests.fetch_add(1, Ordering::Relaxed);
    }
}

impl Host for NodeHost {
    fn now_ms(&self) -> u64 {
        self.node_core.now_ms()
    }

    fn wall_ms(&self) -> u64 {
        self.node_core.wall_ms()
    }

    fn sleep(&self, ms: u64) -> BoxFuture<'_, ()> {
        Box::pin(tokio::time::sleep(Duration::from_millis(ms)))
    }

    fn random(&self) -> u32 {
        random() as u32
    }

    fn cluster(&self) -> ClusterId {
        self.node_core.view().ring().cluster
    }

    fn writers(&self) -> BTreeSet<u64> {
        // The lineage separates a forcibly recovered cluster from a part that runs on.
        let (lineage, peers) = (self.node_core.view().ring().lineage, self.peers.lock());
        let writers = peers.values().map(|it| it.0).chain([self.writer]);
        writers
            .map(|it| xxh3_64_with_seed(&it.to_be_bytes(), lineage))
            .collect()
    }

    fn directories(&self) -> BTreeSet<u64> {
        let peers = self.peer_directories.lock();
        peers.values().copied().chain([self.directory]).collect()
    }

    fn was_started_recently(&self) -> bool {
        self.started_ms
            .lock()
            .is_some_and(|started_ms| self.now_ms() < started_ms + START_VALID_MS)
    }

    fn supports_heartbeat(&self) -> bool {
        let (view, peers, now_ms) = (self.node_core.view(), self.peers.lock(), self.now_ms());
        view.peers_up().all(|peer| {
            peers
                .get(peer)
                .is_some_and(|it| now_ms < it.1 + 4 * HELLO_INTERVAL_MS)
        })
    }

    fn audit_requests(&self) -> u64 {
        self.audit_requests.load(Ordering::Relaxed)
    }

    fn catalog(&self) -> Catalog {
        let view = self.node_core.view();
        let log = &view.ring().change_log;
        if log.consumers.contains(CONSUMER) {
            let covers_quorum = log.quorum.consumers.contains(CONSUMER);
            self.covers_quorum.store(covers_quorum, Ordering::Relaxed);
        }
        self.catalog_covering(self.covers_quorum.load(Ordering::Relaxed))
    }

    fn transport(&self, keyspace: &str) -> Arc<dyn Transport> {
        Arc::new(LocalTransport::new(self.strong.clone(), keyspace))
    }

    fn report_error(&self, keyspace: &str, error: Option<String>) {
        self.strong
            .consumer_health()
            .update(CONSUMER, keyspace, |it| it.error = error);
    }

    fn report_activity(&self, keyspace: &str, activity: Option<String>) {
        self.strong
            .consumer_health()
            .update(CONSUMER, keyspace, |it| it.activity = activity);
    }
}
