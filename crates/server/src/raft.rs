//! The Raft keyspaces of a node, including those of state machines.
//!
//! [`Strong`] owns the driver of the groups, and passes it the ring, the clock and peer messages.
//!
//! - `gateway`: [`RaftGateway`], the one entry for requests.
//! - `local_reads`: evaluates reads on the threads that serve sockets. `deferred_read` completes
//!   those that wait.
//! - `admission`: validates the requests of Rust and HTTP clients.
//! - [`request_metrics`]: classifies commands and their results.
//! - `services`: sends the operations of Raft services to their partitions.
//! - `view_feed`: decides when the groups receive a new ring.
//! - `environment`: performs the effects of the groups.
//! - `alarms`: raises alarms about the groups.
//! - [`consumer_health`]: the errors and progress of the consumers of change logs.
//! - `backup_gate`: delays the drop of a keyspace until the continuous backup has its writes.
//! - [`redis_masters`]: the nodes to which Sentinels send clients, here and on the primary.
//! - [`control`]: inspects the groups, chooses their members and forces elections.
//! - `shard_placement`, `local_roles`: where the shards and their leaders are.
//! - `shard_quorum`: the replicas that a shard needs, and which of them count.
//! - `catch_up`: keeps a starting node unready until its replicas count.
//! - `transfer_budget`: limits the rate of snapshots.
//! - `join_data`: the data that keeps a node from joining a cluster.
//! - `diverged_export`: saves the writes that a forced recovery has superseded.

pub(crate) mod admission;
mod alarms;
#[doc(hidden)]
pub mod backup_gate;
pub(crate) mod catch_up;
pub mod consumer_health;
pub mod control;
mod deferred_read;
mod diverged_export;
mod environment;
mod gateway;
pub(crate) mod join_data;
mod local_reads;
pub(crate) mod local_roles;
pub mod redis_masters;
pub mod request_metrics;
#[doc(hidden)]
pub mod services;
pub(crate) mod shard_placement;
pub(crate) mod shard_quorum;
mod transfer_budget;
pub(crate) mod view_feed;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_feed::{Cluster, Feed};
use rkv_groups::{Driver, Groups, Identity, Machines, ReplicaCounts, RequestId, View};
use rkv_kv::{NodeCore, RoleGate};
use rkv_messages::clock::ClockReading;
use rkv_messages::groups::{GroupMessage, GroupReport};
use rkv_messages::service::raft::announced_name;
use rkv_raft::{GroupId, Options};
use rkv_ring::quorum_log::source_of;
use rkv_ring::{NodeName, Ring};
use rkv_storage::Store;
use rkv_storage::stall_factor;
use rkv_types::{EventClasses, KeyEvent};
use rkv_vnode::World;
use tokio::runtime::Handle;

use crate::clock::{MonotonicClock, TICK};
use crate::maintenance::loss_alarm;
use crate::raft::backup_gate::BackupGate;
use crate::raft::catch_up::CatchUp;
use crate::raft::consumer_health::ConsumerHealth;
use crate::raft::environment::GroupsEnvironment;
use crate::raft::gateway::run_inline;
use crate::raft::redis_masters::RedisMasters;
use crate::raft::transfer_budget::SharedBudget;
use crate::raft::view_feed::ViewFeed;
use crate::services::led;
use crate::settings::memory_budget::MemoryBudget;

pub use gateway::{Deadline, RaftCall, RaftGateway, default_timeout_ms};

/// Interval at which the alarms of the Raft groups are updated.
const ALARM_INTERVAL_MS: u64 = 1_000;

/// A handler for the keyspace events of one keyspace.
type Listener = Box<dyn Fn(&str, &[KeyEvent]) + Send + Sync>;

/// The Raft keyspaces of one node.
pub struct Strong {
    driver: Arc<Driver>,
    gateway: RaftGateway,
    machines: Machines,
    /// Locked until the driver has its output, so that views arrive in order.
    view_feed: Mutex<ViewFeed>,
    role_gate: Arc<RoleGate>,
    /// The last clock reading that was passed to the groups.
    clock: Mutex<Option<ClockReading>>,
    alarms_updated_at: AtomicU64,
    /// Whether the groups were last told that membership changes are staged.
    measures_shards: AtomicBool,
    catch_up: Arc<CatchUp>,
    pub(crate) watches: crate::watch::SharedWatches,
    listener: OnceLock<Listener>,
    consumer_health: ConsumerHealth,
    backup_gate: BackupGate,
    redis_masters: RedisMasters,
    feed: OnceLock<Weak<Feed>>,
}

/// The time from which a request that waits for the disk moves to a worker thread.
const INLINE_TIME: Duration = Duration::from_millis(10);
/// The disk space that archived log entries may take, however small the store is.
const MIN_ARCHIVE_BYTES: usize = 64 << 20;

impl Strong {
    /// Opens the Raft groups in the store and starts their driver.
    pub(crate) fn start(
        identity: &Identity,
        machines: Machines,
        (store, data_dir): (Arc<dyn Store>, &Path),
        node_core: &Arc<NodeCore>,
        (env, clock): (Weak<dyn World>, MonotonicClock),
        memory: &MemoryBudget,
    ) -> anyhow::Result<Arc<Strong>> {
        let limits = rkv_types::Limits {
            value_bytes: node_core.bounds().value_bytes,
            request_bytes: node_core.bounds().request_bytes,
            request_time: Duration::from_millis(node_core.bounds().request_ms),
            inline_time: INLINE_TIME,
            ..rkv_types::Limits::default()
        };
        let now = node_core.now_ms();
        let options = Options {
            stall_factor: stall_factor::get(),
            ..Options::default()
        };
        let mut groups = Groups::open_with(
            machines.clone(),
            identity,
            store.clone(),
            options,
            limits,
            now,
        )?;
        groups.limit_logs(memory.raft_log_bytes);
        groups.limit_snapshots(memory.snapshot_bytes());
        groups.limit_transfers(Arc::new(SharedBudget(Arc::downgrade(node_core))));
        if !store.is_volatile() {
            groups.archive_logs(MIN_ARCHIVE_BYTES);
        }
        let awaits_rebuild =
            rkv_storage::disk::set_aside::awaits_rebuild(&data_dir.join("storage"));
        groups.take(now, rkv_groups::Event::AwaitsRebuild(awaits_rebuild));
        groups.keeps_asides(diverged_export::exporter(
            data_dir,
            Arc::downgrade(node_core),
        ));
        let kept = diverged_export::all(data_dir).into_iter();
        kept.for_each(|text| node_core.host().status().add_warning(text));
        // A volatile store is expected to lose its data.
        if !store.is_volatile() {
            let sink = loss_alarm::spawn(data_dir, Arc::downgrade(node_core));
            groups.report_losses(sink, node_core.host().rebuilding() > 0);
        }
        let myself = Arc::new(OnceLock::new());
        let link = services::GroupsLink {
            node_core: Arc::downgrade(node_core),
            strong: myself.clone(),
        };
        groups.serve_services(node_core.host().link_raft_services(Box::new(link)));
        let environment = GroupsEnvironment {
            env,
            runtime: Handle::current(),
            node_core: Arc::downgrade(node_core),
            last_ms: AtomicU64::new(now),
            machines: machines.clone(),
            strong: myself.clone(),
        };
        let driver = Arc::new(Driver::start(groups, store, environment)?);
        let strong = Arc::new(Strong {
            gateway: RaftGateway::new(driver.clone(), clock),
            driver,
            machines,
            view_feed: Mutex::default(),
            role_gate: node_core.role_gate().clone(),
            clock: Mutex::new(None),
            alarms_updated_at: AtomicU64::new(0),
            measures_shards: AtomicBool::new(false),
            catch_up: Arc::default(),
            watches: crate::watch::SharedWatches::default(),
            listener: OnceLock::new(),
            consumer_health: ConsumerHealth::default(),
            backup_gate: BackupGate::default(),
            redis_masters: RedisMasters::default(),
            feed: OnceLock::new(),
        });
        strong.driver.limit_workers(memory.workers);
        let _ = myself.set(Arc::downgrade(&strong));
        let weak = Arc::downgrade(&strong);
        let reports = move || weak.upgrade().map_or(Vec::new(), |strong| strong.reports());
        node_core
            .host()
            .status()
            .set_groups_source(Box::new(reports));
        // This must happen before the node can report ready.
        alarms::report_stopped(node_core.host(), &strong.driver.told().stopped);
        strong.refresh(node_core);
        Ok(strong)
    }

    /// Passes changes of the view and the clock to the groups. Call it about twenty times per
    /// second.
    pub(crate) fn refresh(&self, node_core: &NodeCore) {
        self.pass_clock(node_core);
        let now = node_core.now_ms();
        if now >= self.alarms_updated_at.load(Ordering::Relaxed) + ALARM_INTERVAL_MS {
            self.alarms_updated_at.store(now, Ordering::Relaxed);
            let reports = self.reports();
            alarms::report_log_time(node_core, &reports);
            let repeated_snapshots = self.driver.told().repeated_snapshots.clone();
            alarms::report_stalled(node_core, &reports, &repeated_snapshots);
            alarms::report_restoring(node_core, &reports);
            let silent = node_core.peers().silent();
            if !silent.is_empty() {
                self.driver.silent_peers(silent);
            }
            alarms::report_leaderless(node_core.host(), &self.driver.told().leaderless);
            alarms::report_stopped(node_core.host(), &self.driver.told().stopped);
            alarms::report_diverged(node_core.host(), &self.driver.told().comparisons);
        }
        self.pass_view(node_core);
    }

    /// Follows the catch-up of this node's replicas, and has the shards measured while a plan needs
    /// their sizes. Call it from one thread, about twenty times per second.
    pub(crate) fn tick(&self, node_core: &Arc<NodeCore>) {
        self.catch_up.tick(node_core);
        let is_staged = !node_core.view().ring().staged.is_empty();
        if self.measures_shards.swap(is_staged, Ordering::Relaxed) != is_staged {
            self.driver.measure_shards(is_staged);
        }
    }

    /// Returns the progress of this node's replicas since it started.
    #[doc(hidden)]
    pub fn catch_up(&self) -> &CatchUp {
        &self.catch_up
    }

    /// Passes a changed view to the groups, which apply it before any later request.
    pub(crate) fn pass_view(&self, node_core: &NodeCore) {
        // Read the view under the lock, so that two callers cannot deliver views out of order.
        let mut feed = self.view_feed.lock();
        if let Some(view) = feed.refresh(node_core.view()) {
            self.driver.sees(view);
        }
    }

    /// Starts or stops rejecting the writes to all keyspaces because another cluster has taken
    /// over.
    pub(crate) fn set_deposed(&self, is_deposed: bool) {
        let mut feed = self.view_feed.lock();
        self.role_gate.set_deposed(is_deposed);
        if let Some(view) = feed.set_deposed(is_deposed) {
            self.driver.sees(view);
        }
    }

    /// Passes `ring` to the groups if it changes the cluster's role. Call it before the node routes
    /// by that ring or announces it.
    pub(crate) fn adopt(&self, ring: &Arc<Ring>, is_standby: bool) {
        self.role_gate.set_standby(is_standby);
        let mut feed = self.view_feed.lock();
        if let Some(view) = feed.adopt(ring) {
            self.driver.sees(view);
        }
    }

    fn pass_clock(&self, node_core: &NodeCore) {
        let mut last = self.clock.lock();
        let reading = node_core.clock().majority_time();
        if last.is_none_or(|last| reading.supersedes(&last)) {
            self.driver.clock_reading(*last.insert(reading));
        }
    }

    /// Handles a Raft group message from another node.
    pub(crate) fn receive(&self, from: &NodeName, message: GroupMessage, body: Bytes) {
        match Handle::try_current() {
            Ok(_) => run_inline(self.driver.deliver_inline(from.clone(), message, body)),
            Err(_) => self.driver.heard(from.clone(), message, body),
        }
    }

    /// Returns the entry for requests to the keyspaces.
    pub fn gateway(&self) -> &RaftGateway {
        &self.gateway
    }

    pub(crate) fn set_feed(&self, feed: &Arc<Feed>) {
        let _ = self.feed.set(Arc::downgrade(feed));
    }

    /// Returns the access to the logs and entries of quorum keyspaces, while the node runs.
    #[doc(hidden)]
    pub fn feed(&self) -> Result<Arc<dyn Cluster>, rkv_changes::Error> {
        match self.feed.get().and_then(Weak::upgrade) {
            Some(feed) => Ok(feed),
            None => Err(rkv_changes::Error::Unavailable(
                "the node has stopped".to_owned(),
            )),
        }
    }

    /// Returns the registry in which backups and standbys record their errors and progress.
    pub fn consumer_health(&self) -> &ConsumerHealth {
        &self.consumer_health
    }

    /// Returns the gate that the drop of a keyspace must pass.
    #[doc(hidden)]
    pub fn backup_gate(&self) -> &BackupGate {
        &self.backup_gate
    }

    /// Returns the Redis masters of this cluster and of its primary.
    pub fn redis_masters(&self) -> &RedisMasters {
        &self.redis_masters
    }

    /// See [`Driver::leader`].
    pub fn presumed_leader(&self, keyspace: &str, slot: u16) -> Option<NodeName> {
        self.driver.leader(keyspace, slot)
    }

    /// See [`Driver::is_unserved`].
    pub fn is_unserved(&self, keyspace: &str) -> bool {
        self.driver.is_unserved(keyspace)
    }

    /// See [`Driver::term`].
    pub fn term(&self, group: GroupId) -> Option<(u64, bool)> {
        self.driver.term(group)
    }

    /// Returns whether this node runs the state machine `name`.
    pub(crate) fn has_machine(&self, name: &str) -> bool {
        self.machines.names().any(|it| it == name)
    }

    /// Returns whether the state machine `name` has a state per key, or `None` if this node does
    /// not run it.
    pub(crate) fn machine_has_keys(&self, name: &str) -> Option<bool> {
        let machine = self.machines.get(name).filter(|_| self.has_machine(name));
        machine.map(|machine| !machine.is_one())
    }

    /// Returns the state machine `name`, if this node runs it.
    pub fn machine(&self, name: &str) -> Option<Arc<dyn rkv_groups::Machine>> {
        self.machines.get(name).cloned()
    }

    /// Requests a comparison of the state machines' replicas, and returns the results so far. See
    /// [`rkv_groups::Event::CompareStates`].
    pub fn compare_states(&self, request: u64) -> Vec<rkv_groups::Comparison> {
        self.driver.compare_states(request);
        self.driver.told().comparisons
    }

    /// Passes a scrub's request to the groups, and returns the results so far.
    pub(crate) fn scrub(&self, request: rkv_groups::ScrubRequest) -> Vec<rkv_groups::ShardScrub> {
        self.driver.scrub(request);
        self.driver.told().scrubs
    }

    /// Cancels a blocked request whose client has disconnected.
    pub fn forget(&self, request_id: RequestId) {
        self.driver.forget(request_id);
    }

    /// Makes a blocked request time out now, unless it has already taken an element.
    pub fn unblock(&self, request_id: RequestId) {
        self.driver.unblock(request_id);
    }

    /// Aborts the script that is running on this node. Returns `false` if there is none.
    pub fn kill_script(&self) -> bool {
        self.driver.kill_script()
    }

    /// See [`Driver::kill_running`].
    pub fn kill_running(&self, is_function: bool) -> bool {
        self.driver.kill_running(is_function)
    }

    /// See [`Driver::running_scripts`].
    pub fn running_scripts(&self) -> Vec<rkv_groups::RunningScript> {
        self.driver.running_scripts()
    }

    /// See [`Driver::serve_subscribers`].
    pub fn serve_subscribers(&self, subscribers: Arc<dyn rkv_groups::Subscribers>) {
        self.driver.serve_subscribers(subscribers);
    }

    /// See [`Driver::serve_scripts`].
    pub fn serve_scripts(&self, node: Arc<dyn rkv_groups::ScriptNode>) {
        self.driver.serve_scripts(node);
    }

    /// Registers the handler for keyspace events of the groups that this node leads. It must not
    /// block.
    pub fn listen(&self, listener: impl Fn(&str, &[KeyEvent]) + Send + Sync + 'static) {
        let _ = self.listener.set(Box::new(listener));
    }

    /// Sets the classes of keyspace events to report.
    pub fn notify_of(&self, classes: EventClasses) {
        self.driver.notify_of(classes);
    }

    /// See [`Driver::set_change_log_space`].
    pub(crate) fn set_change_log_space(&self, max_bytes: u64, is_low: bool) {
        self.driver.set_change_log_space(max_bytes, is_low);
    }

    /// See [`Driver::set_trim_batch`].
    pub fn set_trim_batch(&self, entries: u64) {
        self.driver.set_trim_batch(entries);
    }

    /// See [`Driver::set_awaits_rebuild`].
    pub(crate) fn set_awaits_rebuild(&self, awaits_rebuild: bool) {
        self.driver.set_awaits_rebuild(awaits_rebuild);
    }

    /// See [`Driver::rebuild_status`].
    pub(crate) fn rebuild_status(&self) -> (rkv_groups::RebuildStatus, bool) {
        self.driver.rebuild_status()
    }

    /// Starts or stops rejecting client writes.
    pub(crate) fn hold_writes(&self, hold: bool) {
        self.driver.hold_writes(hold);
    }

    /// Calls `done` with the keyspaces in which this node has keys, taking all earlier requests
    /// into account. Keys that a join may discard do not count if they are read by `until_ms`.
    pub(crate) fn keyspaces_with_keys(
        self: Arc<Self>,
        until_ms: u64,
        done: impl FnOnce(Vec<String>) + Send + 'static,
    ) {
        let strong = self.clone();
        self.driver.keyspaces_with_keys(move |mut keyspaces| {
            keyspaces.retain(|it| source_of(it).is_none());
            join_data::without_replaceable_state(&strong.gateway, keyspaces, until_ms, done);
        });
    }

    /// Returns whether some groups lack a leader or are stalled here, and all of them are logs of
    /// quorum keyspaces. Reads and writes do not need those.
    #[doc(hidden)]
    pub fn only_logs_are_failing(&self, node_core: &NodeCore) -> bool {
        let status = self.driver.told();
        let stalled = status
            .reports
            .iter()
            .filter(|it| it.raft.as_ref().is_some_and(|it| it.is_stalled));
        let mut groups = seen_by_groups(&node_core.view()).groups;
        groups.retain(|group| stalled.clone().any(|it| it.group == group.group));
        let leaderless = status.leaderless.iter().map(|it| &it.keyspace);
        let names = Vec::from_iter(leaderless.chain(groups.iter().map(|it| &it.keyspace)));
        !names.is_empty() && names.iter().all(|it| source_of(it).is_some())
    }

    /// Returns the number of in-flight requests.
    pub fn in_flight(&self) -> usize {
        self.driver.in_flight()
    }

    /// Returns whether both the ring and all Raft groups have released this node.
    pub(crate) fn may_go(&self) -> bool {
        self.driver.may_go()
    }

    /// Asks the groups to remove this node, whose store is volatile. Waits until nothing more can
    /// be handed over to other nodes.
    pub(crate) async fn leave(&self) {
        self.driver.leave();
        while !self.driver.may_stop() {
            tokio::time::sleep(TICK).await;
        }
    }

    /// Transfers the leaderships of this node, and waits until other voters have taken all that
    /// they can.
    pub(crate) async fn resign(&self) {
        self.driver.resign();
        while !self.driver.has_resigned() {
            tokio::time::sleep(TICK).await;
        }
    }

    /// Forces the recovery of groups that have permanently lost their majority. Each continues from
    /// its most up-to-date replica, so its last acknowledged writes may be lost.
    pub fn accept_loss(&self, groups: BTreeSet<GroupId>) {
        self.driver.accept_loss(groups);
    }

    /// See [`Driver::elect`].
    pub(crate) fn elect(&self, to: &NodeName, group: GroupId, candidate: &NodeName, term: u64) {
        self.driver
            .elect(to.clone(), group, candidate.clone(), term);
    }

    /// See [`Driver::correct_time`].
    pub(crate) fn correct_time(&self, to: &NodeName, group: GroupId) {
        self.driver.correct_time(to.clone(), group);
    }

    /// Returns the status of the replicas on this node.
    pub fn reports(&self) -> Vec<GroupReport> {
        self.driver.told().reports
    }

    /// See [`Driver::replica_statuses`].
    pub fn replica_statuses(
        &self,
        done: impl FnOnce(Vec<rkv_groups::ReplicaStatus>) + Send + 'static,
    ) {
        self.driver.replica_statuses(done);
    }

    /// Returns the number of keys in the replicas on this node.
    pub fn keys(&self) -> i64 {
        self.driver.keys()
    }

    /// Returns the statistics of the commands that this node has evaluated.
    pub fn stats(&self) -> &rkv_groups::LeaderStats {
        self.driver.stats()
    }

    /// Returns the metrics of the replicas on this node.
    pub fn figures(&self) -> ReplicaCounts {
        self.driver.told().figures
    }

    /// Returns the elections and the commit latency of the replicas on this node.
    pub fn raft_metrics(&self) -> rkv_groups::RaftMetrics {
        self.driver.metrics()
    }

    /// Returns the longest recent time for which all groups on this node had to wait.
    pub fn longest_turn(&self, node_core: &NodeCore) -> std::time::Duration {
        self.driver.longest_turn(node_core.now_ms())
    }

    /// See [`Driver::serial_time`].
    #[doc(hidden)]
    pub fn serial_time(&self) -> rkv_groups::driver::SerialTime {
        self.driver.serial_time()
    }

    /// See [`Driver::set_cores`].
    #[doc(hidden)]
    pub fn set_cores(&self, cores: usize) {
        self.driver.set_cores(cores);
    }

    /// Returns whether the groups' driver has exited.
    pub(crate) fn has_ended(&self) -> bool {
        self.driver.has_ended()
    }

    /// Like [`Strong::close`], but first tells the state machines that their replicas stop.
    pub(crate) fn shut_down(&self) {
        self.driver.announce_shutdown();
        self.close();
    }

    /// Stops the driver. Writes that it has started are submitted to the store.
    pub(crate) fn close(&self) {
        self.driver.close();
    }
}

/// Returns the Raft groups' view of the cluster, derived from the node's routing view.
pub fn seen_by_groups(view: &rkv_vnode::View) -> View {
    let may_run = |node: &NodeName, machine: &str| may_run(view, node, machine);
    View::from_ring(view.ring(), view.me(), |node| view.known(node), may_run)
}

/// Returns whether a member runs a state machine or Raft service, or has not announced its services
/// yet.
pub(crate) fn may_run(view: &rkv_vnode::View, node: &NodeName, machine: &str) -> bool {
    let announced = [led(machine), announced_name(machine)];
    let offered = view.offered(node);
    offered.is_none_or(|offered| offered.values().any(|name| announced.contains(name)))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use rkv_groups::Replies;
    use rkv_ring::keyspace::STRONG_NAME;
    use tempfile::TempDir;
    use tokio::net::TcpListener;

    use super::{Deadline, RaftCall, admission};
    use crate::{FaultSwitches, Node, Settings};

    async fn start(dir: &TempDir) -> Node {
        let listener = TcpListener::from_std(rkv_testkit::peer_listener()).unwrap();
        let peer = listener.local_addr().unwrap().to_string();
        let settings = Settings::in_memory("node1".into(), dir.path().to_owned(), peer);
        let started = Node::start(&settings, listener, FaultSwitches::default());
        started.await.unwrap()
    }

    #[tokio::test]
    async fn abandoned_call_does_not_delay_a_shutdown() {
        let dir = tempfile::tempdir().unwrap();
        let node = start(&dir).await;
        let mut request =
            admission::single_command(vec!["BLPOP".into(), "jobs".into(), "0".into()]);
        request.waits_ms = Some(u64::MAX);
        let call = RaftCall::new(STRONG_NAME, request, Deadline::AfterMs(60_000));
        let mut call = Box::pin(node.strong().gateway().execute(call));
        assert!((&mut call).now_or_never().is_none());
        assert_eq!(node.strong().in_flight(), 1);
        drop(call);
        assert_eq!(node.strong().in_flight(), 0);
        node.kill().await.unwrap();
    }

    #[tokio::test]
    async fn first_request_creates_the_strong_keyspace_on_a_single_node() {
        let dir = tempfile::tempdir().unwrap();
        let node = start(&dir).await;
        for expected in [":1\r\n", ":2\r\n"] {
            let request = admission::single_command(vec!["INCR".into(), "visits".into()]);
            let call = RaftCall::new(STRONG_NAME, request, Deadline::AfterMs(10_000));
            let replies = node.strong().gateway().execute(call).await.unwrap();
            assert_eq!(Replies::decode(replies).unwrap().0, [expected]);
        }
        assert_eq!(node.strong().keys(), 1);
        node.kill().await.unwrap();
    }
}
