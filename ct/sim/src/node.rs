//! One simulated node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use rkv_groups::{Groups, Writer};
use rkv_kv::{Environment, NodeCore};
use rkv_messages::message::Message;
use rkv_ring::cluster::{AdminReply, ClusterMessage, Event, GossipState, Rejoin, Stored, Target};
use rkv_ring::driver::{RingDriver, RingIo, RingStore};
use rkv_ring::plan::AdminError;
use rkv_ring::{NodeName, Ring};
use rkv_storage::Error;
use rkv_vnode::{BootKind, World};

use crate::disk::{Crash, SimDisk};
use crate::strong::Strong;
use crate::world::LinkRequest;

/// An effect that a node requested during a step. The world executes effects in order and decides
/// their outcome at random.
#[derive(Debug)]
pub enum NodeEffect {
    /// A message to a member.
    Send(NodeName, Message),
    /// A message of the ring protocol.
    SendCluster(Target, ClusterMessage),
    /// An event for the node's own ring driver.
    Keeper(Event),
    /// Facts to publish by gossip.
    Publish(GossipState),
    /// A job was queued on its disk.
    DiskJob,
    /// A fetch was queued on its disk.
    Fetch,
    /// It has background work, and no slice is scheduled.
    Slice,
    /// A write of its Raft groups has completed.
    Written(Writer, Result<(), Error>),
    /// It persisted this ring state.
    Saved(Box<Stored>),
    /// Its disk rejected a write of the ring state.
    NotSaved,
    /// It adopted a ring.
    Adopted(Arc<Ring>),
    /// It has left the cluster.
    Left,
    /// Its peers have seen a later boot than its data directory records.
    Superseded,
    /// A warning.
    Warn(String),
    /// A request of its Raft services to its groups.
    Link(Box<LinkRequest>),
    /// Work for the end of its turn.
    Defer(Deferred),
    /// Work that runs concurrently with the node's other events.
    Spawn(Spawned),
}

/// A task that was passed to [`World::defer`].
pub struct Deferred(pub Box<dyn FnOnce() + Send>);

impl std::fmt::Debug for Deferred {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Deferred")
    }
}

/// Work that was passed to [`World::spawn`] or [`World::spawn_future`].
pub enum Spawned {
    /// The remaining steps of a handler.
    Task(rkv_vnode::Task),
    /// A handler's future.
    Future {
        /// The future.
        future: BoxFuture<'static, ()>,
        /// The virtual time after which it is dropped.
        until_ms: u64,
    },
}

impl std::fmt::Debug for Spawned {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Spawned::Task(task) => write!(f, "Task({:?})", task.vnode_id()),
            Spawned::Future { .. } => f.write_str("Future"),
        }
    }
}

/// The world as one boot of a node sees it.
pub struct NodeWorld {
    /// Virtual time, shared by all.
    pub now_ms: Arc<AtomicU64>,
    /// The offset of this node's wall clock from true time.
    pub wall_offset_ms: Arc<AtomicI64>,
    /// The effects that it has requested.
    pub wishes: Arc<Mutex<Vec<NodeEffect>>>,
    /// Whether it hosts a Raft replica that has not been removed from its group.
    pub holds_groups: Arc<AtomicBool>,
}

/// The Unix time at which virtual time begins.
pub const WALL_START_MS: u64 = 1_700_000_000_000;

impl World for NodeWorld {
    fn now_ms(&self) -> u64 {
        self.now_ms.load(Ordering::Relaxed)
    }

    fn wall_ms(&self) -> u64 {
        let now = WALL_START_MS + self.now_ms();
        now.saturating_add_signed(self.wall_offset_ms.load(Ordering::Relaxed))
    }

    fn defer(&self, task: Box<dyn FnOnce() + Send>) {
        self.wishes.lock().push(NodeEffect::Defer(Deferred(task)));
    }

    fn spawn(&self, task: rkv_vnode::Task) {
        self.wishes
            .lock()
            .push(NodeEffect::Spawn(Spawned::Task(task)));
    }

    fn spawn_future(&self, future: BoxFuture<'static, ()>, timeout_ms: Option<u64>) {
        let until_ms = self.now_ms().saturating_add(timeout_ms.unwrap_or(u64::MAX));
        self.wishes
            .lock()
            .push(NodeEffect::Spawn(Spawned::Future { future, until_ms }));
    }

    fn send(&self, to: &NodeName, message: Message) {
        self.wishes
            .lock()
            .push(NodeEffect::Send(to.clone(), message));
    }
}

impl Environment for NodeWorld {
    fn tell_keeper(&self, event: Event) {
        // A node may leave only after its Raft groups have removed it too.
        if matches!(event, Event::Drained) && self.holds_groups.load(Ordering::Relaxed) {
            return;
        }
        self.wishes.lock().push(NodeEffect::Keeper(event));
    }

    fn send_cluster(&self, to: Target, message: ClusterMessage) {
        self.wishes
            .lock()
            .push(NodeEffect::SendCluster(to, message));
    }

    fn publish(&self, facts: GossipState) {
        self.wishes.lock().push(NodeEffect::Publish(facts));
    }

    fn adopted(&self, ring: &Arc<Ring>) {
        self.wishes.lock().push(NodeEffect::Adopted(ring.clone()));
    }

    fn left(&self) {
        self.wishes.lock().push(NodeEffect::Left);
    }

    fn superseded(&self, _may_return: bool) {
        self.wishes.lock().push(NodeEffect::Superseded);
    }

    fn warn(&self, text: String) {
        self.wishes.lock().push(NodeEffect::Warn(text));
    }
}

/// The ring's files: what was saved survives every crash.
pub struct SimRingFile {
    /// The disk that stores the files.
    pub disk: Arc<SimDisk>,
    /// The state saved last.
    pub saved: Arc<Mutex<Option<Stored>>>,
    /// The crash point, shared with [`Crashing`].
    pub mortal: Arc<CrashPoint>,
    /// The node's effect queue, in which each save is recorded.
    pub wishes: Arc<Mutex<Vec<NodeEffect>>>,
}

impl RingStore for SimRingFile {
    fn save(&mut self, stored: &Stored) -> Result<(), String> {
        if let Some(error) = self.disk.refusal() {
            self.wishes.lock().push(NodeEffect::NotSaved);
            return Err(error.to_string());
        }
        let mut saved = self.saved.lock();
        if !self
            .mortal
            .spend(|| describe_save(saved.as_ref(), stored).to_owned())
        {
            return Err("crashed".to_owned());
        }
        *saved = Some(stored.clone());
        drop(saved);
        self.wishes
            .lock()
            .push(NodeEffect::Saved(Box::new(stored.clone())));
        Ok(())
    }
}

/// Describes the save that changes the state from `before` to `after`.
fn describe_save(before: Option<&Stored>, after: &Stored) -> &'static str {
    let Some(before) = before.filter(|before| before.ring.id() == after.ring.id()) else {
        return "saving a ring";
    };
    if before.acceptor.accepted != after.acceptor.accepted {
        "saving a proposal"
    } else if before.acceptor != after.acceptor {
        "saving a promise"
    } else {
        "saving a request to join"
    }
}

/// A crash point: the number of effects that a ring driver may still execute, and the effect before
/// which it crashed.
pub struct CrashPoint {
    left: AtomicU64,
    died_before: Mutex<Option<String>>,
}

impl Default for CrashPoint {
    fn default() -> CrashPoint {
        CrashPoint {
            left: AtomicU64::new(u64::MAX),
            died_before: Mutex::default(),
        }
    }
}

impl CrashPoint {
    /// Returns the number of effects left before the crash.
    pub fn left(&self) -> u64 {
        self.left.load(Ordering::Relaxed)
    }

    /// Sets the number of effects left before the crash.
    pub fn leave(&self, left: u64) {
        self.left.store(left, Ordering::Relaxed);
    }

    /// Returns the name of the effect before which the node crashed, if it did.
    pub fn died_before(&self) -> Option<String> {
        self.died_before.lock().clone()
    }

    /// Consumes one effect. If none is left, records the name that `what` returns and returns
    /// `false`.
    fn spend(&self, what: impl FnOnce() -> String) -> bool {
        let left = &self.left;
        let spent = left.try_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1));
        if spent.is_err() {
            self.died_before.lock().get_or_insert_with(what);
        }
        spent.is_ok()
    }
}

/// The ring driver's I/O, which drops all effects from the crash point on, even within a step.
pub struct Crashing<'a> {
    /// The node core that executes the effects.
    pub engine: &'a NodeCore,
    /// The crash point.
    pub mortal: &'a CrashPoint,
}

impl Crashing<'_> {
    fn may_execute(&self, what: &str) -> bool {
        self.mortal.spend(|| what.to_owned())
    }
}

impl RingIo for Crashing<'_> {
    fn send(&self, to: Target, message: ClusterMessage) {
        let name = || {
            let body = format!("{:?}", message.body);
            let mut words = body.split([' ', '(']);
            words.next().unwrap_or_default().to_owned()
        };
        if self.mortal.spend(name) {
            self.engine.send(to, message);
        }
    }

    fn adopt(&self, ring: Arc<Ring>) {
        if self.may_execute("adopt") {
            self.engine.adopt(ring);
        }
    }

    fn answer(&self, id: u64, result: Result<AdminReply, AdminError>) {
        if self.may_execute("answer") {
            self.engine.answer(id, result);
        }
    }

    fn publish(&self, facts: GossipState) {
        if self.may_execute("publish") {
            self.engine.publish(facts);
        }
    }

    fn left(&self) {
        if self.may_execute("left") {
            self.engine.left();
        }
    }

    fn superseded(&self, may_return: bool) {
        if self.may_execute("superseded") {
            self.engine.superseded(may_return);
        }
    }

    fn warn(&self, text: String) {
        if self.may_execute("warn") {
            self.engine.warn(text);
        }
    }

    fn not_saved(&self, why: &str) {
        self.engine.not_saved(why);
    }

    fn saved_again(&self) {
        self.engine.saved_again();
    }
}

/// One boot of a node.
pub struct Running {
    /// Its node core.
    pub engine: Arc<NodeCore>,
    /// Its ring driver.
    pub keeper: RingDriver,
    /// Its Raft keyspaces, in runs that have them.
    pub strong: Option<Strong>,
    /// The effects that it has requested.
    pub wishes: Arc<Mutex<Vec<NodeEffect>>>,
    /// The crash point of its ring driver.
    pub mortal: Arc<CrashPoint>,
}

/// One node through all its boots.
pub struct SimNode {
    /// Its name.
    pub name: NodeName,
    /// Its data.
    pub disk: Arc<SimDisk>,
    /// Its ring's files.
    pub ring_file: Arc<Mutex<Option<Stored>>>,
    /// The number of times that it has started.
    pub boot: u64,
    /// The boot ID in its data directory. Restoring a backup reverts it.
    pub folder_boot: u64,
    /// The number of its earlier incarnations.
    pub life: u32,
    /// The earlier incarnation that it replaces, if it rejoins after a restore.
    pub comeback: Option<Rejoin>,
    /// The offset of its wall clock from true time.
    pub wall_offset_ms: Arc<AtomicI64>,
    /// Its state machines, while it runs.
    pub running: Option<Running>,
    /// The facts that it last published by gossip.
    pub facts: Option<GossipState>,
    /// Whether it has left the cluster.
    pub left: bool,
    /// Whether the last crash was a power cut.
    pub power_cut: bool,
}

impl SimNode {
    /// Records the kind of the last crash.
    pub fn crashed(&mut self, how: Crash) {
        self.power_cut = how == Crash::PowerCut;
    }

    /// Returns its Raft groups, if it runs and the run has a Raft keyspace.
    pub fn groups(&self) -> Option<&Groups> {
        Some(&self.running.as_ref()?.strong.as_ref()?.groups)
    }

    /// Returns how far its clock is ahead of true time.
    pub fn offset_ms(&self) -> i64 {
        self.wall_offset_ms.load(Ordering::Relaxed)
    }

    /// Returns whether `ring` still lists the earlier incarnation that this node replaces.
    pub fn comes_back(&self, ring: &Ring) -> bool {
        let listed = ring.members.get(&self.name);
        let from = self.comeback.map(|comeback| comeback.from);
        listed.is_some_and(|member| Some(member.incarnation) == from)
    }

    /// Returns the state in which the next boot finds a durable disk.
    pub fn beginning(&self) -> BootKind {
        if self.power_cut {
            BootKind::Lossy
        } else {
            BootKind::Intact
        }
    }
}
