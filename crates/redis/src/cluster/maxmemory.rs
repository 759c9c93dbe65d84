//! The `maxmemory` settings and usage of the connection's database, for CONFIG and INFO.
//!
//! The settings are properties of a Raft keyspace, so the ring stores them. Only the leaders of
//! its shards know the usage.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use rkv_groups::{Failure, MemoryStatus, OUT_OF_MEMORY};
use rkv_kv::Caller;
use rkv_ring::cluster::AdminRequest;
use rkv_ring::keyspace::{Eviction, Settings};
use rkv_ring::{AdminError, KeyspaceChange};
use rkv_server::raft::{Deadline, RaftCall};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::ClusterAccess;

/// How long CONFIG SET waits for the leaders to adopt the settings.
const SET_TIMEOUT: Duration = Duration::from_secs(10);
/// How long it then waits for them to measure and evict, and for other nodes to see the settings.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How long a command that needs memory waits for the leaders, before it is admitted.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long INFO waits for the leaders.
pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The keyspaces that were out of memory when this node last heard from their leaders. This is only
/// a hint: it spares the commands of all other transactions a query when they are queued.
#[derive(Default)]
pub(crate) struct FullKeyspaces {
    has_any: AtomicBool,
    names: RwLock<BTreeSet<Arc<str>>>,
}

impl FullKeyspaces {
    #[inline]
    pub(crate) fn contains(&self, keyspace: &str) -> bool {
        self.has_any.load(Ordering::Acquire) && self.names.read().contains(keyspace)
    }

    /// Adds the keyspace if it has rejected a request for lack of memory.
    #[inline]
    pub(crate) fn observe(&self, keyspace: &Arc<str>, result: &Result<Bytes, Failure>) {
        if matches!(result, Err(Failure::Refused(text)) if text == OUT_OF_MEMORY) {
            self.set(keyspace, true);
        }
    }

    fn set(&self, keyspace: &Arc<str>, is_full: bool) {
        let mut names = self.names.write();
        match is_full {
            true => names.insert(keyspace.clone()),
            false => names.remove(keyspace),
        };
        self.has_any.store(!names.is_empty(), Ordering::Release);
    }
}

/// Returns whether all shards reject commands that add data.
fn is_full(shards: Option<&[MemoryStatus]>) -> bool {
    shards.is_some_and(|all| all.iter().all(|it| it.is_out_of_memory))
}

impl ClusterAccess {
    pub(crate) fn eviction_of(&self, keyspace: &str) -> Eviction {
        let view = self.node_core.view();
        let entry = view.ring().keyspaces.named(keyspace);
        entry.map_or_else(Eviction::default, |(_, it)| it.policy.eviction)
    }

    /// Returns the status of each shard; `None` unless all leaders reply within `timeout`.
    pub(crate) async fn memory_status(
        &self,
        keyspace: &Arc<str>,
        timeout: Duration,
    ) -> Option<Vec<MemoryStatus>> {
        let deadline = Deadline::AfterMs(timeout.as_millis() as u64);
        let call = RaftCall::new(keyspace, MemoryStatus::request(), deadline);
        let gateway = self.config.strong.as_ref()?.gateway();
        let replies = gateway.execute(call).await.ok();
        let shards = replies.and_then(|replies| MemoryStatus::decode(&replies));
        self.full_keyspaces
            .set(keyspace, is_full(shards.as_deref()));
        shards
    }

    /// Returns whether the leaders of all shards confirm that they are out of memory.
    pub(crate) async fn is_out_of_memory(&self, keyspace: &Arc<str>) -> bool {
        let shards = self.memory_status(keyspace, CHECK_TIMEOUT).await;
        is_full(shards.as_deref())
    }

    /// Changes the properties of a keyspace, and waits until its leaders enforce them. Fails with
    /// the reason.
    pub(crate) async fn set_eviction(
        &self,
        caller: Caller,
        keyspace: &Arc<str>,
        settings: Settings,
    ) -> Result<(), String> {
        let deadline = Instant::now() + SET_TIMEOUT;
        if self
            .node_core
            .view()
            .ring()
            .keyspaces
            .named(keyspace)
            .is_none()
        {
            // The first request creates a built-in keyspace.
            self.memory_status(keyspace, SET_TIMEOUT).await;
        }
        let epoch = self
            .change_properties(caller, keyspace, settings, deadline)
            .await?;
        let mut settled_by = None;
        loop {
            let view = self.node_core.view();
            let (requested, has_ring) = (self.eviction_of(keyspace), view.id().epoch >= epoch);
            let shards = self.memory_status(keyspace, STATUS_TIMEOUT).await;
            let now = Instant::now();
            match shards.filter(|all| has_ring && all.iter().all(|it| it.settings == requested)) {
                Some(shards) => {
                    let is_settled =
                        view.all_reachable_agree() && shards.iter().all(|it| !it.is_busy);
                    if is_settled || now >= *settled_by.get_or_insert(now + SETTLE_TIMEOUT) {
                        return Ok(());
                    }
                }
                None if settled_by.is_some() => return Ok(()),
                None if now >= deadline => {
                    let reason =
                        "the setting is stored, but no leader of the database has confirmed it";
                    return Err(reason.to_owned());
                }
                None => {}
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the epoch of a ring that has the change.
    async fn change_properties(
        &self,
        caller: Caller,
        keyspace: &str,
        settings: Settings,
        deadline: Instant,
    ) -> Result<rkv_ring::Epoch, String> {
        let name = keyspace.to_owned();
        let request = AdminRequest::Keyspace(KeyspaceChange::Set { name, settings });
        loop {
            let (sender, receiver) = oneshot::channel();
            let done = Box::new(move |result| drop(sender.send(result)));
            self.node_core
                .admin_for(caller.clone(), request.clone(), done);
            let error = match receiver.await.unwrap_or(Err(AdminError::NoMajority)) {
                Ok(rkv_ring::cluster::AdminReply::Done { ring }) => return Ok(ring.epoch),
                Ok(_) => AdminError::NoMajority,
                Err(error) => error,
            };
            let is_permanent = matches!(
                error,
                AdminError::TooOld { .. }
                    | AdminError::BadProperty { .. }
                    | AdminError::NoSuchKeyspace { .. }
            );
            if is_permanent || Instant::now() >= deadline {
                return Err(error.message());
            }
            sleep(10 * POLL_INTERVAL).await;
        }
    }
}
