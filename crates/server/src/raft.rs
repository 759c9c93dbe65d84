//! Connects a node's strong keyspaces to the ring, gossip, clocks and peers.

pub(crate) mod admission;
pub mod control;
pub(crate) mod diverged_export;
pub(crate) mod diverged_replicas;
mod gateway;
pub(crate) mod join_data;
pub(crate) mod local_roles;
pub(crate) mod log_time;
pub mod request_metrics;
pub(crate) mod shard_placement;
pub(crate) mod stopped_replicas;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_groups::machine::SideEffect;
use rkv_groups::{
    Driver, Environment, Groups, Identity, Leaderless, Machines, ReplicaCounts, RequestId, View,
};
use rkv_kv::NodeCore;
use rkv_messages::alarm::AlarmKind;
use rkv_messages::clock::ClockReading;
use rkv_messages::groups::{GroupMessage, GroupReport};
use rkv_messages::message::Message;
use rkv_raft::{GroupId, Options, StoreId};
use rkv_ring::cluster::{AdminReply, AdminRequest};
use rkv_ring::keyspace::{
    KeyspaceChange, STRONG_NAME, Settings, ShardChange, is_created_on_first_use,
};
use rkv_ring::{AdminError, NodeName};
use rkv_storage::Store;
use rkv_types::{EventClasses, KeyEvent};
use rkv_vnode::World;

use crate::clock::TICK;
use crate::env::RealWorld;
use crate::raft::gateway::run_inline;
use crate::services::led;
use crate::settings::memory_budget::MemoryBudget;

pub use gateway::{Deadline, RaftCall, RaftGateway, default_timeout_ms};

/// Interval at which the alarms of the Raft groups are updated.
const ALARM_INTERVAL_MS: u64 = 1_000;

/// A handler for the keyspace events of one keyspace.
type Listener = Box<dyn Fn(&str, &[KeyEvent]) + Send + Sync>;

/// The strong keyspaces of one node.
pub struct Strong {
    driver: Arc<Driver>,
    gateway: RaftGateway,
    machines: Machines,
    /// The last view that was passed to the groups.
    seen: Mutex<Option<Arc<rkv_vnode::View>>>,
    /// The last clock reading that was passed to them.
    clock: Mutex<Option<ClockReading>>,
    alarms_updated_at: AtomicU64,
    listener: OnceLock<Listener>,
}

/// The environment of the thread that drives the groups.
struct GroupsEnvironment {
    world: Weak<RealWorld>,
    node_core: Weak<NodeCore>,
    /// The last time returned, so that the clock stays monotonic during shutdown.
    last_ms: AtomicU64,
    machines: Machines,
    strong: Arc<OnceLock<Weak<Strong>>>,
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
        world: &Arc<RealWorld>,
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
        let (options, of_groups) = (Options::default(), machines.clone());
        let mut groups =
            Groups::open_with(of_groups, identity, store.clone(), options, limits, now)?;
        groups.limit_logs(memory.raft_log_bytes);
        groups.limit_snapshots(memory.snapshot_bytes());
        if !store.is_volatile() {
            groups.archive_logs(MIN_ARCHIVE_BYTES);
        }
        let awaits_rebuild = rkv_storage::set_aside::awaits_rebuild(&data_dir.join("storage"));
        groups.take(now, rkv_groups::Event::AwaitsRebuild(awaits_rebuild));
        groups.keeps_asides(diverged_export::exporter(
            data_dir,
            Arc::downgrade(node_core),
        ));
        let kept = diverged_export::all(data_dir).into_iter();
        kept.for_each(|text| node_core.host().note(text));
        let myself = Arc::new(OnceLock::new());
        let environment = GroupsEnvironment {
            world: Arc::downgrade(world),
            node_core: Arc::downgrade(node_core),
            last_ms: AtomicU64::new(now),
            machines: machines.clone(),
            strong: myself.clone(),
        };
        let driver = Arc::new(Driver::start(groups, store, environment)?);
        let strong = Arc::new(Strong {
            gateway: RaftGateway::new(driver.clone(), world.monotonic),
            driver,
            machines,
            seen: Mutex::new(None),
            clock: Mutex::new(None),
            alarms_updated_at: AtomicU64::new(0),
            listener: OnceLock::new(),
        });
        strong.driver.limit_workers(memory.workers);
        let _ = myself.set(Arc::downgrade(&strong));
        let weak = Arc::downgrade(&strong);
        let reports = move || weak.upgrade().map_or(Vec::new(), |strong| strong.reports());
        node_core.host().knows_groups(Box::new(reports));
        world.attach_strong(&strong);
        // This must happen before the node can report ready.
        stopped_replicas::report(node_core.host(), &strong.driver.told().stopped);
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
            crate::raft::log_time::report(node_core, &self.reports());
            let silent = node_core.silent_peers();
            if !silent.is_empty() {
                self.driver.silent_peers(silent);
            }
            report_leaderless(node_core, &self.driver.told().leaderless);
            stopped_replicas::report(node_core.host(), &self.driver.told().stopped);
            crate::raft::diverged_replicas::report(
                node_core.host(),
                &self.driver.told().comparisons,
            );
        }
        // Read the view under the lock, so that two callers cannot deliver views out of order.
        let mut seen = self.seen.lock();
        let view = node_core.view();
        if seen.as_ref().is_none_or(|seen| !Arc::ptr_eq(seen, &view)) {
            self.driver.sees(seen_by_groups(&view));
            *seen = Some(view);
        }
    }

    fn pass_clock(&self, node_core: &NodeCore) {
        let mut last = self.clock.lock();
        let reading = node_core.majority_time();
        if last.is_none_or(|last| reading.supersedes(&last)) {
            self.driver.clock_reading(*last.insert(reading));
        }
    }

    /// Handles a Raft group message from another node.
    pub(crate) fn heard(&self, from: &NodeName, message: GroupMessage, body: Bytes) {
        match tokio::runtime::Handle::try_current() {
            Ok(_) => run_inline(self.driver.deliver_inline(from.clone(), message, body)),
            Err(_) => self.driver.heard(from.clone(), message, body),
        }
    }

    /// Returns the entry for requests to the keyspaces.
    pub fn gateway(&self) -> &RaftGateway {
        &self.gateway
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
    pub fn forget(&self, ask: RequestId) {
        self.driver.forget(ask);
    }

    /// Makes a blocked request time out now, unless it has already taken an element.
    pub fn unblock(&self, ask: RequestId) {
        self.driver.unblock(ask);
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
        self.driver.keyspaces_with_keys(move |keyspaces| {
            join_data::without_replaceable_state(&strong.gateway, keyspaces, until_ms, done);
        });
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

impl GroupsEnvironment {
    /// Returns the change that creates a keyspace on first use. `None` if bootstrapping its group
    /// does that too, or if only an operator can create it.
    ///
    /// Bootstrapping creates a Redis database only if the claimant supports ring version 9, which
    /// `is_format_2` implies. That saves the first command an epoch.
    fn creation(&self, keyspace: &str, is_format_2: bool) -> Option<KeyspaceChange> {
        let name = keyspace.to_owned();
        match self.machines.get(keyspace) {
            Some(machine) if machine.is_one() => None,
            Some(machine) => Some(KeyspaceChange::Machines {
                name,
                settings: machine.policy(),
            }),
            None if !is_format_2 && name != STRONG_NAME && is_created_on_first_use(keyspace) => {
                let settings = Settings::of(&[("rule", "strong")]);
                Some(KeyspaceChange::Create { name, settings })
            }
            None => None,
        }
    }
}

impl Environment for GroupsEnvironment {
    fn now_ms(&self) -> u64 {
        let now = self.world.upgrade().map(|world| world.now_ms());
        let last = &self.last_ms;
        let now = now.unwrap_or(0).max(last.load(Ordering::Relaxed));
        last.store(now, Ordering::Relaxed);
        now
    }

    fn send(&self, to: &NodeName, message: GroupMessage, body: Bytes) {
        if let Some(world) = self.world.upgrade() {
            let message = Box::new(message);
            world.send(to, Message::Raft { message, body });
        }
    }

    fn notify(&self, keyspace: &str, events: &[KeyEvent]) {
        if let Some(strong) = self.strong.get().and_then(Weak::upgrade)
            && let Some(listener) = strong.listener.get()
        {
            listener(keyspace, events);
        }
    }

    fn run(&self, later: SideEffect) {
        if let Some(world) = self.world.upgrade() {
            world.spawn(later);
        }
    }

    fn begin(&self, keyspace: String, group: u32, over: Option<u32>, store: StoreId) {
        let Some(node_core) = self.node_core.upgrade() else {
            return;
        };
        let change = KeyspaceChange::Begin {
            name: keyspace.clone(),
            group,
            over,
            founder: node_core.me().clone(),
            store: store.0,
            is_machine: self.machines.get(&keyspace).is_some(),
        };
        let strong = self.strong.clone();
        let is_listed = node_core.view().ring().keyspaces.named(&keyspace).is_some();
        let creation = self.creation(&keyspace, node_core.view().ring().format_2);
        let creation = creation.filter(|_| !is_listed);
        let done = move |result: Result<AdminReply, AdminError>| {
            let strong = strong.get().and_then(Weak::upgrade);
            if let (Some(strong), Err(refusal)) = (strong, result)
                && is_permanent(&refusal)
            {
                let text = format!(
                    "ERR failed to create keyspace '{keyspace}': {}",
                    refusal.message()
                );
                strong.driver.cannot_begin(keyspace, text);
            }
        };
        let Some(creation) = creation else {
            return node_core.admin(AdminRequest::Keyspace(change), Box::new(done));
        };
        let asked = node_core.clone();
        let then = move |result: Result<AdminReply, AdminError>| match result {
            Ok(_) | Err(AdminError::KeyspaceExists { .. }) => {
                asked.admin(AdminRequest::Keyspace(change), Box::new(done));
            }
            Err(refusal) => done(Err(refusal)),
        };
        node_core.admin(AdminRequest::Keyspace(creation), Box::new(then));
    }

    fn shards(&self, keyspace: String, change: ShardChange) {
        if let Some(node_core) = self.node_core.upgrade() {
            let name = keyspace;
            let change = KeyspaceChange::Shards { name, change };
            // A rejected change is either outdated or will be requested again.
            node_core.admin(AdminRequest::Keyspace(change), Box::new(|_| ()));
        }
    }
}

/// Raises or clears the alarm for keyspaces without a leader, shown in `rkv status` and the
/// metrics.
fn report_leaderless(node_core: &NodeCore, all: &[Leaderless]) {
    let Some(first) = all.first() else {
        node_core.host().recovered(AlarmKind::NoLeader);
        return;
    };
    let nodes: Vec<&str> = first.missing.iter().map(NodeName::as_str).collect();
    // A keyspace appears once per leaderless shard.
    let names: BTreeSet<&str> = all.iter().map(|it| it.keyspace.as_str()).collect();
    let which = match names.len() {
        1 => format!("keyspace {}", first.keyspace),
        count => format!("keyspace {} (and {} more)", first.keyspace, count - 1),
    };
    let (missing, lost) = (nodes.join(", "), nodes.join(" "));
    let (what, remedy) = if first.is_lost {
        (
            format!("{which} lost most replicas: those on {missing}"),
            "continue from the remaining replicas: rkv cluster recover".to_owned(),
        )
    } else if nodes.is_empty() {
        (
            format!("{which} has no leader that this node can reach, though its replicas are up"),
            "check the links between its nodes (TCP, listen.peer) and their logs".to_owned(),
        )
    } else {
        (
            format!("{which} has no leader without {missing}"),
            format!("start them, or if they are lost: rkv cluster recover --without {lost}"),
        )
    };
    node_core
        .host()
        .troubled(AlarmKind::NoLeader, what, &remedy);
}

/// Returns whether a retry would be rejected too. Other rejections stem from concurrent requests or
/// from waiting for a member.
fn is_permanent(refusal: &AdminError) -> bool {
    matches!(
        refusal,
        AdminError::TooOld { .. }
            | AdminError::BadName { .. }
            | AdminError::BadProperty { .. }
            | AdminError::NoSuchKeyspace { .. }
    )
}

/// Returns the Raft groups' view of the cluster, derived from the node's routing view.
pub fn seen_by_groups(view: &rkv_vnode::View) -> View {
    let may_run = |node: &NodeName, machine: &str| may_run(view, node, machine);
    View::from_ring(view.ring(), view.me(), |node| view.known(node), may_run)
}

/// Returns whether a member runs a state machine, or has not announced its services yet.
pub(crate) fn may_run(view: &rkv_vnode::View, node: &NodeName, machine: &str) -> bool {
    let service = led(machine);
    let offered = view.offered(node);
    offered.is_none_or(|offered| offered.values().any(|name| *name == service))
}

#[cfg(test)]
mod tests {
    use rkv_groups::Replies;
    use rkv_ring::keyspace::STRONG_NAME;
    use tokio::net::TcpListener;

    use super::{Deadline, RaftCall, admission};
    use crate::{FaultSwitches, Node, Settings};

    #[tokio::test]
    async fn first_request_creates_the_strong_keyspace_on_a_single_node() {
        let dir = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = listener.local_addr().unwrap().to_string();
        let settings = Settings::in_memory("node1".into(), dir.path().to_owned(), peer);
        let started = Node::start(&settings, listener, FaultSwitches::default());
        let node = started.await.unwrap();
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
