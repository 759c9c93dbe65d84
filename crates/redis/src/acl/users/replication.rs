//! Keeps the users of all nodes equal to the stored ones.
//!
//! The node that stores a change announces it, and replies once the live nodes have applied it.
//! Each node also polls the version, to follow a restore or a missed announcement. Logins use the
//! node's table, so they need no majority, and a failed read leaves that table unchanged.
//!
//! After a start or a join, a node whose ring lists the keyspace admits no user until it has read
//! it. A ring without the keyspace proves that nothing is stored, because the first change waits
//! until every member has a ring with it. The exception is a new standby, which admits no user until it
//! has read its copy of the primary's.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rkv_ring::{NodeName, RingId, Status};
use rkv_server::access::user_gate::{UserGate, UserSource};
use rkv_server::task;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::record::Records;
use super::store::Store;
use super::{Change, Configured, UserChanges, Users};
use crate::clients::Clients;
use crate::cluster::ClusterAccess;
use crate::cluster::internal_store::random_version;
use crate::cluster::peers::STORED_USERS;
use crate::stats::Stats;

/// The interval at which a node reads the version.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between attempts while clients wait for the users, or a change for the members.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long new connections wait for the users to be loaded. Later ones are rejected.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for all members to adopt the ring with the keyspace.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of times that a change is attempted while other nodes keep changing the users.
const MAX_ATTEMPTS: usize = 100;

/// The progress of a node in following the stored users.
pub(crate) struct UserReplication {
    cluster: Arc<ClusterAccess>,
    clients: Arc<Clients>,
    users: Arc<Users>,
    stats: Arc<Stats>,
    /// Held from a read of the store until the table reflects it, so that the table never goes back
    /// to an older version.
    updating: tokio::sync::Mutex<()>,
    /// Since when no user is admitted. Held while the table and the gate change together.
    suspended_at: parking_lot::Mutex<Option<Instant>>,
    /// Notified when the users are suspended.
    suspension: Notify,
}

impl UserReplication {
    pub(crate) fn new(
        cluster: Arc<ClusterAccess>,
        clients: Arc<Clients>,
        users: Arc<Users>,
        stats: Arc<Stats>,
    ) -> UserReplication {
        UserReplication {
            cluster,
            clients,
            users,
            stats,
            updating: Default::default(),
            suspended_at: Default::default(),
            suspension: Notify::new(),
        }
    }

    /// Starts following the stored users, until the returned task is aborted.
    pub(crate) fn start(self: &Arc<Self>) -> JoinHandle<()> {
        // The node must not report ready before the task has run.
        self.has_users();
        task::spawn(self.clone().poll())
    }

    async fn poll(self: Arc<Self>) {
        let mut is_failing = false;
        loop {
            self.has_users();
            let result = self.reload().await;
            match &result {
                Err(reason) if !is_failing => tracing::warn!(
                    "failed to read the stored users: {reason}; {} until a retry succeeds",
                    match self.has_users() {
                        true => "keeping the current ones",
                        false => "admitting no user",
                    }
                ),
                Ok(()) if is_failing => tracing::info!("the stored users are readable again"),
                _ => {}
            }
            is_failing = result.is_err();
            let interval = match self.load_deadline() {
                Some(deadline) if Instant::now() < deadline => RETRY_INTERVAL,
                Some(_) if self.awaits_primary() => RETRY_INTERVAL,
                _ => POLL_INTERVAL,
            };
            let _ = timeout(interval, self.suspension.notified()).await;
        }
    }

    /// Returns whether the node knows the users of its cluster. If it has ceased to, this revokes
    /// all logins.
    pub(crate) fn has_users(&self) -> bool {
        let Some(gate) = self.user_gate() else {
            return true;
        };
        let mut suspended_at = self.suspended_at.lock();
        let view = self.cluster.node_core.view();
        if self.cluster.config.ignores_stored_users {
            gate.open(view.id().cluster);
        } else if suspended_at.is_none() && !gate.is_open(view.ring()) {
            *suspended_at = Some(Instant::now());
            self.users.suspend();
            self.stats.awaits_users.store(true, Ordering::Relaxed);
            self.suspension.notify_one();
            self.clients.wake_all();
        }
        suspended_at.is_none()
    }

    /// Runs `accept` once the users are loaded, or have failed to load for too long. Connections
    /// wait in the listener's backlog meanwhile, so a restart causes no failed login.
    pub(crate) async fn after_users<T>(&self, accept: impl Future<Output = T>) -> T {
        let mut changes = self.users.subscribe();
        while !self.has_users()
            && let Some(deadline) = self.load_deadline()
            && timeout_at(deadline, changes.changed()).await.is_ok()
        {}
        accept.await
    }

    fn load_deadline(&self) -> Option<Instant> {
        let suspended_at = *self.suspended_at.lock();
        suspended_at.map(|at| at + LOAD_TIMEOUT)
    }

    /// Returns `None` if the front end runs without a cluster, and so cannot store users.
    fn user_gate(&self) -> Option<&UserGate> {
        Some(self.cluster.config.peers.as_ref()?.user_gate())
    }

    /// Returns whether this is a standby that has not copied its primary's stored users.
    pub(crate) fn awaits_primary(&self) -> bool {
        self.source().is_none()
    }

    fn source(&self) -> Option<UserSource> {
        UserSource::of(self.cluster.node_core.view().ring())
    }

    fn has_users_keyspace(&self) -> bool {
        self.cluster.node_core.view().ring().keyspaces.has_users()
    }

    /// Puts every change into force that was stored before this call. Fails with the text of the
    /// error reply.
    pub(crate) async fn reload(&self) -> Result<(), String> {
        if self.cluster.config.ignores_stored_users || self.awaits_primary() {
            return Ok(());
        }
        let version = match self.has_users_keyspace() {
            true => Store::new(&self.cluster)?.version().await?,
            false => Default::default(),
        };
        if self.users.has_stored_version(&version) {
            return Ok(());
        }
        let _updating = self.updating.lock().await;
        let view = self.cluster.node_core.view();
        let records = match view.ring().keyspaces.has_users() {
            true => Store::new(&self.cluster)?.fetch().await?,
            false => Records::default(),
        };
        self.install(UserSource::of(view.ring()), records);
        Ok(())
    }

    /// Puts the records into force that were read from `source`, unless that is no longer the cluster's.
    fn install(&self, source: Option<UserSource>, records: Records) {
        // Logins from before a join must be revoked first.
        self.has_users();
        let mut suspended_at = self.suspended_at.lock();
        let Some(source) = source.filter(|source| self.source() == Some(*source)) else {
            return;
        };
        if self.cluster.config.ignores_stored_users {
            return;
        }
        self.users.install(records);
        self.report_overrides();
        if let Some(gate) = self.user_gate() {
            gate.record_loaded(source);
        }
        *suspended_at = None;
        self.stats.awaits_users.store(false, Ordering::Relaxed);
        self.clients.wake_all();
    }

    /// Replaces the configured users.
    pub(crate) fn reconfigure(&self, configured: Configured) -> UserChanges {
        // Keeps `install` from reporting an older state after this one.
        let _suspended_at = self.suspended_at.lock();
        let changes = self.users.reconfigure(configured);
        self.report_overrides();
        changes
    }

    /// Makes the node's status name the users that have more access than the configuration gives.
    fn report_overrides(&self) {
        let status = self.cluster.node_core.host().status();
        status.set_warnings("stored users", self.users.excess_access_warnings());
    }

    /// Changes users on all nodes, or only on this one while a member is too old. Returns the
    /// number of users that were set or deleted. Fails with the text of the error reply.
    pub(crate) async fn change(&self, change: &Change) -> Result<usize, String> {
        let (Some(link), Some(peers)) = (&self.cluster.config.peers, &self.cluster.peers) else {
            return self.change_local_users(change);
        };
        let store = Store::new(&self.cluster)?;
        if !self.has_users_keyspace() {
            if link.has_member_without_server_state() {
                tracing::warn!(
                    "a member is too old to store users; changing them on this node only"
                );
                return self.change_local_users(change);
            }
            // A change that is invalid or has no effect must not create the keyspace.
            if self.change_records(&mut Records::default(), change)? == 0 {
                return Ok(0);
            }
            store.create().await?;
        }
        let count = self.store_change(&store, change).await?;
        if !peers.announce_change(STORED_USERS).await {
            tracing::warn!("a member has not confirmed a change of users; it will apply it later");
        }
        Ok(count)
    }

    fn change_local_users(&self, change: &Change) -> Result<usize, String> {
        let count = self.users.change_locally(change).map_err(with_code)?;
        self.clients.wake_all();
        Ok(count)
    }

    fn change_records(&self, records: &mut Records, change: &Change) -> Result<usize, String> {
        let count = self
            .users
            .change_records(records, change, random_version()?);
        count.map_err(with_code)
    }

    async fn store_change(&self, store: &Store<'_>, change: &Change) -> Result<usize, String> {
        let _updating = self.updating.lock().await;
        let source = self.source();
        for _ in 0..MAX_ATTEMPTS {
            let (watch, mut records) = store.watch().await?;
            if records.version().is_empty() {
                self.await_adoption().await?;
            }
            let count = self.change_records(&mut records, change)?;
            if count == 0 || store.commit(watch, &mut records).await? {
                self.install(source, records);
                return Ok(count);
            }
        }
        Err("TRYAGAIN other clients keep changing the users; nothing was applied".to_owned())
    }

    /// Waits until every member has this node's ring, or a later one.
    async fn await_adoption(&self) -> Result<(), String> {
        let (ring, deadline) = (
            self.cluster.node_core.view().id(),
            Instant::now() + ADOPTION_TIMEOUT,
        );
        while let Some(node) = self.member_behind(ring) {
            if Instant::now() >= deadline {
                return Err(format!(
                    "TRYAGAIN the first change of users needs all members, and {node} does not \
                     respond; nothing was applied"
                ));
            }
            sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns a member that is not known to have adopted `ring`. A staged joiner has its own ring.
    fn member_behind(&self, ring: RingId) -> Option<NodeName> {
        let view = self.cluster.node_core.view();
        let has_adopted = |seen: RingId| seen == ring || seen.supersedes(&ring);
        let mut members = view.ring().members.iter();
        let behind = members.find(|(node, member)| {
            member.status != Status::Joining && !view.seen(node).is_some_and(has_adopted)
        });
        behind.map(|(node, _)| node.clone())
    }
}

fn with_code(reason: String) -> String {
    format!("ERR {reason}")
}
