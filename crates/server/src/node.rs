//! Starts and stops the components of a node in order.
//!
//! Startup order: data directory, ring, store, vnodes, ring driver, gossip and finally the peer
//! listener. Shutdown runs in reverse, and each component completes the work that it has started.
//!
//! - `startup`: opens the data directory and builds the state machines.
//! - `ticker`: periodic work and the ring driver's thread.
//! - `inbox`: dispatches incoming messages.

mod inbox;
pub(crate) mod startup;
mod ticker;

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use rkv_kv::NodeCore;
use rkv_ring::Status;
use rkv_storage::{LossExtent, stall_factor};
use rkv_wire::local::LocalListener;
use rkv_wire::tcp::TcpTransport;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use crate::clients::Clients;
use crate::clock::TICK;
use crate::maintenance::change_monitor;
use crate::maintenance::compaction::Compactor;
use crate::maintenance::repair_watch::RepairWatch;
use crate::maintenance::scrubber::Scrubber;
use crate::membership::confirmation::confirm_membership;
use crate::membership::former_cluster;
use crate::membership::reachability::probe_members;
use crate::membership::rejoin::review_obsolete_store;
use crate::membership::seeds::SeedDriver;
use crate::node::inbox::Inbox;
use crate::node::startup::{Components, open};
use crate::node::ticker::{run_slices, tick};
use crate::peers::redis::RedisPeers;
use crate::peers::telemetry::TelemetryPeers;
use crate::raft::Strong;
use crate::settings::{FaultSwitches, Settings};
use crate::shutdown::{Observation, Phase};
use crate::standby::Standby;
use crate::task;

#[doc(hidden)]
pub use crate::compat::node_names::*;
pub use crate::shutdown::reason::StopReason;

/// How long clients are redirected to other nodes before their connections close.
const REDIRECT_PERIOD: Duration = Duration::from_millis(300);
/// Interval between checks that all components are still running.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long startup waits for the result of probing the seeds.
const FIRST_SEED_CHOICE: Duration = Duration::from_secs(1);
/// Maximum wait for the batches and futures of services at shutdown.
const RESIGN_TIMEOUT: Duration = Duration::from_secs(6);
/// How long a stopping node waits for other replicas to take over its Raft leaderships.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for sending queued messages at shutdown.
const SEND_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of [`Node::broken`] when a read or a reopen of the store has lasted a minute.
pub const DISK: &str = "the disk";

/// A running node. It must be closed explicitly: dropping it leaves its threads running.
pub struct Node {
    components: Components,
    clients: Arc<Clients>,
    redis: Arc<RedisPeers>,
    compactor: Arc<Compactor>,
    standby: Arc<Standby>,
    standby_task: JoinHandle<()>,
    scrubber: Arc<Scrubber>,
    telemetry: Arc<TelemetryPeers>,
    /// Owns the feed.
    feed_task: JoinHandle<()>,
    ticker: JoinHandle<()>,
    slice_task: JoinHandle<()>,
    join_task: JoinHandle<Option<()>>,
    space_task: tokio::task::JoinHandle<Option<()>>,
    probe_task: JoinHandle<()>,
    membership_task: JoinHandle<()>,
    repair_task: JoinHandle<()>,
    change_monitor: JoinHandle<()>,
    stop_reason: watch::Receiver<Option<StopReason>>,
}

impl Node {
    /// Opens or creates the data directory, and serves peers on `listener` and gossip on the same
    /// port number. Tasks run on the calling runtime.
    ///
    /// Fails with a [`CloneDetected`](crate::CloneDetected) if the directory is a clone of a
    /// running node's.
    pub async fn start(
        settings: &Settings,
        listener: TcpListener,
        switches: FaultSwitches,
    ) -> anyhow::Result<Node> {
        Node::start_boxed(settings, listener, switches).await
    }

    /// Boxing makes this crate compile the future and its tasks, instead of every calling crate.
    fn start_boxed(
        settings: &Settings,
        listener: TcpListener,
        switches: FaultSwitches,
    ) -> BoxFuture<'_, anyhow::Result<Node>> {
        Box::pin(Node::start_components(settings, listener, switches))
    }

    async fn start_components(
        settings: &Settings,
        listener: TcpListener,
        switches: FaultSwitches,
    ) -> anyhow::Result<Node> {
        let (end, stop_reason) = watch::channel(None);
        let components = open(settings, &listener, switches, end).await?;
        let Components {
            node_core,
            strong,
            env,
            ..
        } = &components;
        let clients = Arc::new(Clients::new(env.clone(), settings.users.clone()));
        let redis = Arc::new(RedisPeers::new(
            env.clone(),
            Arc::downgrade(node_core),
            clients.clone(),
        ));
        let compactor = Arc::new(Compactor::new(node_core, env));
        let scrubber = Arc::new(Scrubber::spawn(settings, node_core, strong, env)?);
        let telemetry = Arc::new(TelemetryPeers::new(env));
        let feed = crate::feed::open(node_core, strong, env);
        let inbox = Inbox {
            feed: Arc::downgrade(&feed),
            telemetry: telemetry.clone(),
            compactor: compactor.clone(),
            scrubber: scrubber.clone(),
            redis: redis.clone(),
            node_core: Arc::downgrade(node_core),
            strong: Arc::downgrade(strong),
            env: env.clone(),
            clones: components.clones.clone(),
            clients: clients.clone(),
        };
        let slice_task = task::spawn(run_slices(node_core));
        components.transport.start(Some(listener), Arc::new(inbox));
        let feed_task = task::spawn(feed.run());
        let ticker = task::spawn(tick(
            Arc::downgrade(node_core),
            Arc::downgrade(strong),
            Arc::downgrade(&components.gossip),
            Arc::downgrade(env),
            components.watchdog.clone(),
        ));
        let standby = Arc::new(Standby::new(
            settings,
            node_core.clone(),
            strong.clone(),
            Arc::downgrade(env),
        ));
        let standby_task = task::spawn(standby.clone().run(components.first_contact.clone()));
        let seed_driver = SeedDriver {
            seeds: settings.seeds.clone(),
            expect: settings.expect,
            node_core: Arc::downgrade(node_core),
            env: Arc::downgrade(env),
        };
        let (has_chosen, chosen) = oneshot::channel();
        let join_task = tokio::spawn(seed_driver.run(has_chosen));
        let probe_task = task::spawn(probe_members(
            Arc::downgrade(node_core),
            Arc::downgrade(env),
        ));
        let membership = confirm_membership(
            components.identity.clone(),
            Arc::downgrade(node_core),
            components.is_rejoining,
        );
        let membership_task = task::spawn(membership);
        let space_task = tokio::spawn(crate::changes::watch_space(
            settings,
            Arc::downgrade(&components.store),
            Arc::downgrade(node_core),
            Arc::downgrade(strong),
        ));
        let repair_watch = RepairWatch {
            storage_dir: settings.data_dir.join("storage"),
            store: Arc::downgrade(&components.store),
            node_core: Arc::downgrade(node_core),
            strong: Arc::downgrade(strong),
            default_n: settings.defaults.n,
            lost_at_open: components.lost_at_open.clone(),
        };
        let repair_task = task::spawn(repair_watch.run());
        let change_monitor = change_monitor::run(Arc::downgrade(node_core), Arc::downgrade(strong));
        // The bootstrap node of a new cluster should serve its very first request. After the
        // timeout the node starts anyway, and rejects requests until the seeds are probed.
        let _ = tokio::time::timeout(FIRST_SEED_CHOICE, chosen).await;
        former_cluster::await_verdict(settings, node_core).await;
        Ok(Node {
            components,
            clients,
            redis,
            compactor,
            standby,
            standby_task,
            scrubber,
            telemetry,
            feed_task,
            ticker,
            slice_task,
            join_task,
            probe_task,
            space_task,
            membership_task,
            repair_task,
            change_monitor: task::spawn(change_monitor),
            stop_reason,
        })
    }

    /// Serves the in-process clients of `listener` until this node stops.
    pub fn serve_local(&self, listener: &LocalListener) {
        self.components.transport.serve_local(listener);
    }

    /// Returns the node core, which coordinates requests and holds the ring.
    pub fn node_core(&self) -> &Arc<NodeCore> {
        &self.components.node_core
    }

    #[cfg(test)]
    pub(crate) fn env(&self) -> &crate::env::NodeEnv {
        &self.components.env
    }

    /// Returns the connections to the other nodes.
    #[doc(hidden)]
    pub fn transport(&self) -> &Arc<TcpTransport> {
        &self.components.transport
    }

    /// Returns the channel to the Redis listeners of other nodes.
    pub fn redis_peers(&self) -> &Arc<RedisPeers> {
        &self.redis
    }

    /// Returns the handle that starts compactions on the cluster's members.
    pub fn compactor(&self) -> &Arc<Compactor> {
        &self.compactor
    }

    /// Returns the handle that changes the cluster's role as a primary or standby.
    pub fn standby(&self) -> &Arc<Standby> {
        &self.standby
    }

    /// Returns the handle that starts scrubs on the cluster's members.
    pub fn scrubber(&self) -> &Arc<Scrubber> {
        &self.scrubber
    }

    /// Returns the channel to the HTTP listeners of other nodes.
    pub fn telemetry_peers(&self) -> &Arc<TelemetryPeers> {
        &self.telemetry
    }

    /// Returns the Raft keyspaces.
    pub fn strong(&self) -> &Arc<Strong> {
        &self.components.strong
    }

    /// Resolves with the reason when this node must stop on its own. Stays pending otherwise.
    pub async fn let_go(&self) -> StopReason {
        let mut receiver = self.stop_reason.clone();
        let reason = receiver.wait_for(Option::is_some).await;
        match reason.ok().and_then(|reason| reason.clone()) {
            Some(reason) => reason,
            None => std::future::pending().await,
        }
    }

    /// Compares this node's service numbers with those of its cluster. Returns whether the node has
    /// adopted other numbers, which take effect when it is started again.
    pub fn reconcile_services(&self) -> bool {
        self.components
            .registry
            .reconcile(self.components.node_core.host())
    }

    /// Calls [`reconcile_services`](Node::reconcile_services) periodically until it returns true.
    pub async fn services_renumbered(&self) {
        while !self.reconcile_services() {
            tokio::time::sleep(HEALTH_CHECK_INTERVAL).await;
        }
    }

    /// Returns whether this node is leaving the cluster. It may not know yet that its handoff is
    /// complete.
    pub fn is_leaving_ring(&self) -> bool {
        let view = self.components.node_core.view();
        let me = view.ring().members.get(view.me());
        me.is_some_and(|member| matches!(member.status, Status::Leaving | Status::Exiting))
    }

    /// Resolves with the name of an essential component when that has failed, nearly always by a
    /// panic. Stays pending otherwise.
    ///
    /// The caller should then [`kill`](Node::kill) the node: all guarantees hold across crashes,
    /// but not for a partly working node.
    pub async fn broken(&self) -> &'static str {
        let mut interval = tokio::time::interval(HEALTH_CHECK_INTERVAL);
        loop {
            interval.tick().await;
            let components = &self.components;
            let signs = [
                ("the tick task", self.ticker.is_finished()),
                ("the background work", self.slice_task.is_finished()),
                ("the ring driver", components.ring_driver.is_finished()),
                (
                    "the change log",
                    self.feed_task.is_finished() && !self.clients.is_draining(),
                ),
                ("gossip", components.gossip.has_ended()),
                ("the Raft keyspaces", components.strong.has_ended()),
                ("the storage writer", components.store.has_ended()),
                (DISK, components.store.is_lost()),
                ("a vnode", components.node_core.host().is_broken()),
            ];
            if let Some((part, _)) = signs.into_iter().find(|(_, has_ended)| *has_ended) {
                return part;
            }
        }
    }

    /// Resolves with the cause when the store has lost data in a way that requires a restart: the
    /// state in memory may no longer match it, or it has to be replaced. Stays pending otherwise.
    pub async fn store_needs_restart(&self) -> String {
        let Some(losses) = self.components.store.losses() else {
            return std::future::pending().await;
        };
        loop {
            if let Some(loss) = losses.needs_restart() {
                return loss.cause;
            }
            tokio::time::sleep(HEALTH_CHECK_INTERVAL).await;
        }
    }

    /// Resolves with the cause when the node must restart to set an older copy of its store aside.
    /// Stays pending otherwise.
    #[doc(hidden)]
    pub async fn store_is_obsolete(&self) -> String {
        let Components {
            node_core,
            store,
            identity,
            default_n,
            ..
        } = &self.components;
        loop {
            if let Some(cause) = review_obsolete_store(node_core, &**store, identity, *default_n) {
                return cause;
            }
            tokio::time::sleep(HEALTH_CHECK_INTERVAL).await;
        }
    }

    /// If the store is volatile, waits until the Raft groups have removed this node. They would
    /// otherwise lose a voter with every restart. Call it before
    /// [`say_goodbye`](Node::say_goodbye).
    pub async fn leave_groups(&self) {
        let left = self.components.strong.leave();
        self.run_phase(Phase::LeaveGroups, left).await;
    }

    /// Calls [`Phase::run`] with this node's state, which does not include that of the Sentinel.
    #[doc(hidden)]
    pub async fn run_phase(&self, phase: Phase, work: impl Future) {
        let observe = || Observation {
            awaits_removal: self.is_leaving_ring() && self.stop_reason.borrow().is_none(),
            is_volatile: self.components.is_volatile,
            has_live_peer: self.node_core().view().peers_up().next().is_some(),
            ..Observation::default()
        };
        phase.run(observe, work).await;
    }

    /// Passes the Raft leaderships and the partitions of user-defined services to other nodes. Call
    /// it before [`say_goodbye`](Node::say_goodbye), after which the peers no longer ask this node,
    /// and its futures have no client.
    #[doc(hidden)]
    pub async fn resign(&self) {
        tokio::join!(self.resign_leaderships(), self.resign_services());
    }

    async fn resign_leaderships(&self) {
        let resigned = self.components.strong.resign();
        if tokio::time::timeout(TRANSFER_TIMEOUT, resigned)
            .await
            .is_err()
        {
            tracing::warn!(
                "failed to transfer all Raft leaderships within {TRANSFER_TIMEOUT:?}; the other \
                 replicas will hold elections"
            );
        }
    }

    /// Waits for other executors to take over, and for this node's batches and futures.
    async fn resign_services(&self) {
        let host = self.components.node_core.host();
        host.resign();
        let started = tokio::time::Instant::now();
        loop {
            let (work, timeout) = if !host.has_resigned() {
                ("writes", stall_factor::scale(RESIGN_TIMEOUT))
            } else if host.has_futures() {
                ("futures", RESIGN_TIMEOUT)
            } else {
                return;
            };
            if started.elapsed() > timeout {
                return tracing::warn!("{work} of services were still running after {timeout:?}");
            }
            tokio::time::sleep(TICK).await;
        }
    }

    /// Announces the shutdown to the other nodes, and redirects further client requests.
    pub fn say_goodbye(&self) {
        // These tasks would keep Raft calls in flight.
        self.standby_task.abort();
        self.change_monitor.abort();
        self.clients.drain();
        self.components.node_core.services().drain();
        self.feed_task.abort();
        self.components.gossip.say_goodbye();
        self.join_task.abort();
    }

    /// Waits until clients have had time to be redirected and no request is in flight. A request in
    /// transit when its connection closes would have an unknown outcome.
    pub async fn finished(&self) {
        // A client learns of the shutdown only from the request that follows its current one.
        self.requests_finished().await;
        if self.components.transport.has_clients() {
            tokio::time::sleep(REDIRECT_PERIOD).await;
            self.requests_finished().await;
        }
    }

    async fn requests_finished(&self) {
        let in_flight = || {
            let node_core = &self.components.node_core;
            node_core.coordinator().in_flight()
                + node_core.services().in_flight()
                + self.components.strong.in_flight()
        };
        while in_flight() > 0 {
            tokio::time::sleep(TICK).await;
        }
    }

    /// Shuts down. Afterwards all writes are on disk and the data directory records a clean
    /// shutdown.
    pub async fn close(self) -> anyhow::Result<()> {
        let stop_reason = self.stop_reason.clone();
        let components = self.stop_tasks().await?;
        components.transport.close(SEND_DRAIN_TIMEOUT).await;
        let closing = components.store.clone();
        let strong = components.strong.clone();
        let host = components.node_core.host().clone();
        let close = move || {
            strong.shut_down();
            if let Err(error) = host.close() {
                tracing::warn!(%error, "failed to save the replicas' totals; the next start counts their entries");
            }
            closing.close()
        };
        let closed = tokio::task::spawn_blocking(close).await?;
        let losses = components.store.losses().map(|losses| losses.unresolved());
        let has_lost_writes = losses
            .iter()
            .flatten()
            .any(|it| it.extent == LossExtent::Unsynced);
        match closed {
            Ok(()) if !has_lost_writes => components.identity.lock().mark_clean()?,
            closed => {
                if let Err(error) = closed {
                    tracing::error!(%error, "storage did not close cleanly");
                }
                let recorded = components.identity.lock().suspect_lost_writes();
                if let Err(error) = recorded {
                    tracing::error!(%error, "failed to record that the last writes may be lost");
                }
            }
        }
        if *stop_reason.borrow() == Some(StopReason::Superseded { may_return: true })
            && let Some(me) = components
                .node_core
                .view()
                .ring()
                .members
                .get(components.node_core.me())
        {
            components.identity.lock().begin_anew(me.incarnation)?;
        }
        tokio::task::spawn_blocking(move || components.end()).await?;
        tracing::info!("stopped");
        Ok(())
    }

    /// Stops immediately, like a crash: peers are not notified and no work is completed. Afterwards
    /// the addresses and the data directory are free, so tests can restart the node. If the disk
    /// hangs, the directory can stay locked until the pending write finishes.
    pub async fn kill(self) -> anyhow::Result<()> {
        let components = self.stop_tasks().await?;
        components.transport.abort().await;
        Ok(tokio::task::spawn_blocking(move || components.end()).await?)
    }

    /// Stops the background tasks, and returns the components that remain to be closed.
    async fn stop_tasks(self) -> anyhow::Result<Components> {
        self.standby_task.abort();
        let _ = self.standby_task.await;
        self.feed_task.abort();
        let _ = self.feed_task.await;
        self.ticker.abort();
        self.slice_task.abort();
        self.join_task.abort();
        self.probe_task.abort();
        self.space_task.abort();
        self.membership_task.abort();
        self.repair_task.abort();
        let _ = (self.membership_task.await, self.repair_task.await);
        self.change_monitor.abort();
        let _ = self.change_monitor.await;
        tokio::task::spawn_blocking(move || self.scrubber.stop()).await?;
        // The ring driver exits once all senders of its events are dropped.
        drop((self.clients, self.redis));
        Ok(self.components)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::startup::RING_DRIVER_EXIT_TIMEOUT;

    async fn start_in_memory(dir: &std::path::Path) -> Node {
        let listener = TcpListener::from_std(rkv_testkit::peer_listener()).unwrap();
        let peer = listener.local_addr().unwrap().to_string();
        let settings = Settings::in_memory("node1".into(), dir.to_owned(), peer);
        Node::start(&settings, listener, FaultSwitches::default())
            .await
            .unwrap()
    }

    #[tokio::test]
    async fn restart_waits_for_the_killed_node_to_close_its_engine() {
        let dir = tempfile::tempdir().unwrap();
        let start = async || {
            let listener = TcpListener::from_std(rkv_testkit::peer_listener()).unwrap();
            let peer = listener.local_addr().unwrap().to_string();
            let mut settings = Settings::in_memory("node1".into(), dir.path().to_owned(), peer);
            settings.backend = rkv_storage::BackendKind::Fjall;
            Node::start(&settings, listener, FaultSwitches::default())
                .await
                .unwrap()
        };
        let node = start().await;
        let store = node.node_core().host().store().clone();
        node.kill().await.unwrap();
        let (node, ()) = tokio::join!(start(), async { drop(store) });
        node.kill().await.unwrap();
    }

    #[tokio::test]
    async fn kill_waits_for_a_write_of_the_identity() {
        let dir = tempfile::tempdir().unwrap();
        let node = start_in_memory(dir.path()).await;
        let pending_write = node.components.identity.clone();
        let mut kill = std::pin::pin!(node.kill());
        let early = tokio::time::timeout(Duration::from_millis(500), &mut kill).await;
        assert!(early.is_err(), "returned while the directory was locked");

        drop(pending_write);
        kill.await.unwrap();
        crate::data_dir::identity::Identity::open(dir.path(), &"node1".into()).unwrap();
    }

    #[tokio::test]
    async fn broken_reports_a_failed_component_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let node = start_in_memory(dir.path()).await;
        let whole = tokio::time::timeout(2 * HEALTH_CHECK_INTERVAL, node.broken()).await;
        assert!(
            whole.is_err(),
            "{whole:?} was reported although it is running"
        );

        node.ticker.abort();
        assert_eq!(node.broken().await, "the tick task");
        node.kill().await.unwrap();
    }

    #[tokio::test]
    #[ignore = "system tier: bounds the wall time"]
    async fn clean_shutdown_does_not_wait_for_a_timeout() {
        let dir = tempfile::tempdir().unwrap();
        let node = start_in_memory(dir.path()).await;
        let begun = std::time::Instant::now();
        node.close().await.unwrap();
        assert!(
            begun.elapsed() < RING_DRIVER_EXIT_TIMEOUT,
            "{:?}",
            begun.elapsed()
        );
    }
}
