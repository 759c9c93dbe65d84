//! Connects a node's strong keyspaces to the ring, gossip, clocks and peers.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_groups::machine::Later;
use rkv_groups::{
    AskId, Carrier, Failure, Figures, Groups, Identity, Leaderless, Machines, Parcel, Surroundings,
    View,
};
use rkv_kv::Engine;
use rkv_messages::groups::{GroupMessage, GroupReport};
use rkv_messages::message::Message;
use rkv_messages::trouble::Cause;
use rkv_raft::{GroupId, Options, StoreId};
use rkv_ring::cluster::{AdminReply, AdminRequest};
use rkv_ring::keyspace::{KeyspaceChange, ShardChange};
use rkv_ring::{NodeName, Refusal, Slot};
use rkv_storage::Store;
use rkv_types::{EventClasses, KeyEvent};
use rkv_vnode::World;

use crate::asides;
use crate::join_gate::JoinGate;
use crate::routine::TICK;
use crate::services::led;
use crate::stopped_replicas;
use crate::world::RealWorld;

/// How often the groups are told the time of the wall clock.
const CLOCK_MS: u64 = 1_000;
/// A reading of the wall clock that took longer is discarded. The process was paused in between, and
/// the reading would advance the groups' clocks by the length of the pause.
const MAX_READING_MS: u64 = 2;

/// Told the events of a keyspace.
type Listener = Box<dyn Fn(&str, &[KeyEvent]) + Send + Sync>;

/// The strong keyspaces of one node.
pub struct Strong {
    carrier: Carrier,
    machines: Machines,
    /// The view that the groups know.
    seen: Mutex<Option<Arc<rkv_vnode::View>>>,
    told_at: AtomicU64,
    listener: OnceLock<Listener>,
    pub(crate) join_gate: JoinGate,
}

/// What the groups' thread reaches of the node.
struct Outside {
    world: Weak<RealWorld>,
    engine: Weak<Engine>,
    /// The clock goes on when the node ends.
    last_ms: AtomicU64,
    machines: Machines,
    strong: Arc<OnceLock<Weak<Strong>>>,
}

impl Strong {
    /// Opens what the store holds, and begins.
    pub(crate) fn start(
        identity: &Identity,
        machines: Machines,
        (store, data_dir): (Arc<dyn Store>, &Path),
        engine: &Arc<Engine>,
        world: &Arc<RealWorld>,
    ) -> anyhow::Result<Arc<Strong>> {
        let limits = rkv_types::Limits {
            value_bytes: engine.bounds().value_bytes,
            ..rkv_types::Limits::default()
        };
        let now = engine.now_ms();
        let (options, of_groups) = (Options::default(), machines.clone());
        let mut groups =
            Groups::open_with(of_groups, identity, store.clone(), options, limits, now)?;
        groups.keeps_asides(asides::keep_in(data_dir, Arc::downgrade(engine)));
        let kept = asides::all(data_dir).into_iter();
        kept.for_each(|text| engine.host().note(text));
        let myself = Arc::new(OnceLock::new());
        let outside = Outside {
            world: Arc::downgrade(world),
            engine: Arc::downgrade(engine),
            last_ms: AtomicU64::new(now),
            machines: machines.clone(),
            strong: myself.clone(),
        };
        let strong = Arc::new(Strong {
            carrier: Carrier::start(groups, store, outside)?,
            machines,
            seen: Mutex::new(None),
            told_at: AtomicU64::new(0),
            listener: OnceLock::new(),
            join_gate: JoinGate::new(),
        });
        let _ = myself.set(Arc::downgrade(&strong));
        let told = Arc::downgrade(&strong);
        let reports = move || told.upgrade().map_or(Vec::new(), |strong| strong.reports());
        engine.host().knows_groups(Box::new(reports));
        world.strong_is(&strong);
        // Before the node can report ready.
        stopped_replicas::report(engine.host(), &strong.carrier.told().stopped);
        strong.look(engine);
        Ok(strong)
    }

    /// Tells the groups what has changed. To be called some twenty times a second.
    pub(crate) fn look(&self, engine: &Engine) {
        let now = engine.now_ms();
        let told_at = self.told_at.load(Ordering::Relaxed);
        if now >= told_at + CLOCK_MS {
            self.told_at.store(now, Ordering::Relaxed);
            // What it shows at first is believed: there is nothing better to begin with.
            let is_trusted = told_at == 0 || engine.drift().1;
            let (before, unix_ms) = (engine.now_ms(), engine.wall_ms());
            if !is_trusted {
                self.carrier.clock(None);
            } else if engine.now_ms() - before <= MAX_READING_MS || told_at == 0 {
                self.carrier.clock_at(before, unix_ms);
            }
            say_who_is_leaderless(engine, &self.carrier.told().leaderless);
            stopped_replicas::report(engine.host(), &self.carrier.told().stopped);
        }
        // Read the view under the lock, so that two callers cannot deliver views out of order.
        let mut seen = self.seen.lock();
        let view = engine.view();
        if seen.as_ref().is_none_or(|seen| !Arc::ptr_eq(seen, &view)) {
            self.carrier.sees(seen_by_groups(&view));
            *seen = Some(view);
        }
    }

    /// Another node says something about groups.
    pub(crate) fn heard(&self, from: &NodeName, message: GroupMessage, body: Bytes) {
        self.carrier.heard(from.clone(), message, body);
    }

    /// Asks something of a strong keyspace, until then by the engine's clock. `done` is told once, on any thread and perhaps before this returns.
    pub fn ask(
        &self,
        keyspace: &str,
        request: impl Into<Parcel>,
        until_ms: u64,
        done: impl FnOnce(Result<Bytes, Failure>) + Send + 'static,
    ) -> AskId {
        if self.join_gate.is_closed() {
            return self.join_gate.reject(done);
        }
        let (request, done) = (request.into(), Box::new(done));
        if tokio::runtime::Handle::try_current().is_err() {
            return self.carrier.ask(keyspace, request, until_ms, done);
        }
        let (ask, hand) = self.carrier.ask_and_help(keyspace, request, until_ms, done);
        if let Some(hand) = hand {
            tokio::spawn(async {
                // Others on this thread may be about to ask.
                tokio::task::yield_now().await;
                hand.help();
            });
        }
        ask
    }

    /// Who answers for a key of this slot; this node, if it does not know.
    pub(crate) fn leader(&self, engine: &Engine, keyspace: &str, slot: Slot) -> NodeName {
        let known = self.carrier.leader(keyspace, slot.0);
        known.unwrap_or_else(|| engine.me().clone())
    }

    /// Whether this node's program runs this machine.
    pub(crate) fn has_machine(&self, name: &str) -> bool {
        self.machines.get(name).is_some()
    }

    /// The client of a request that waits is gone.
    pub fn forget(&self, ask: AskId) {
        self.carrier.forget(ask);
    }

    /// Ends the script that runs on this node; false: none does.
    pub fn kill_script(&self) -> bool {
        self.carrier.kill_script()
    }

    /// `listener` is told the keyspace events of the groups that this node leads. It must not block.
    pub fn listen(&self, listener: impl Fn(&str, &[KeyEvent]) + Send + Sync + 'static) {
        let _ = self.listener.set(Box::new(listener));
    }

    /// Which events these are from now on.
    pub fn notify_of(&self, classes: EventClasses) {
        self.carrier.notify_of(classes);
    }

    /// Refuses clients' writes from now on, or takes them again.
    pub(crate) fn hold_writes(&self, hold: bool) {
        self.carrier.hold_writes(hold);
    }

    /// Tells in which keyspaces this node has keys, by all that it was asked before.
    pub(crate) fn keyspaces_with_keys(&self, done: impl FnOnce(Vec<String>) + Send + 'static) {
        self.carrier.keyspaces_with_keys(done);
    }

    /// Requests under way.
    pub fn in_flight(&self) -> usize {
        self.carrier.in_flight()
    }

    /// Whether the ring lets this node go, and all groups have.
    pub(crate) fn may_go(&self) -> bool {
        self.carrier.may_go()
    }

    /// Has the groups let this node go, whose store ends with it, until nobody could take anything over any more.
    pub(crate) async fn leave(&self) {
        self.carrier.leave();
        while !self.carrier.may_stop() {
            tokio::time::sleep(TICK).await;
        }
    }

    /// These groups have lost a majority for good, and may go on from the replica that has most: what they acknowledged last may
    /// be lost.
    pub fn accept_loss(&self, groups: BTreeSet<GroupId>) {
        self.carrier.accept_loss(groups);
    }

    /// What people are told of the replicas on this node.
    pub fn reports(&self) -> Vec<GroupReport> {
        self.carrier.told().reports
    }

    /// How many keys the replicas on this node hold.
    pub fn keys(&self) -> i64 {
        self.carrier.keys()
    }

    /// What the replicas on this node are.
    pub fn figures(&self) -> Figures {
        self.carrier.told().figures
    }

    /// Whether nothing is served any more.
    pub(crate) fn has_ended(&self) -> bool {
        self.carrier.has_ended()
    }

    /// Ends; what was begun is on its way to the store.
    pub(crate) fn close(&self) {
        self.carrier.close();
    }
}

impl Surroundings for Outside {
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

    fn run(&self, later: Later) {
        if let Some(world) = self.world.upgrade() {
            world.spawn(later);
        }
    }

    fn begin(&self, keyspace: String, group: u32, over: Option<u32>, store: StoreId) {
        let Some(engine) = self.engine.upgrade() else {
            return;
        };
        let change = KeyspaceChange::Begin {
            name: keyspace.clone(),
            group,
            over,
            founder: engine.me().clone(),
            store: store.0,
            is_machine: self.machines.get(&keyspace).is_some(),
        };
        let strong = self.strong.clone();
        let machine = self.machines.get(&keyspace);
        let settings = machine.filter(|it| !it.is_one()).map(|it| it.policy());
        let name = keyspace.clone();
        let done = move |result: Result<AdminReply, Refusal>| {
            let strong = strong.get().and_then(Weak::upgrade);
            if let (Some(strong), Err(refusal)) = (strong, result)
                && is_lasting(&refusal)
            {
                let text = format!(
                    "ERR keyspace '{keyspace}' cannot begin: {}",
                    refusal.message()
                );
                strong.carrier.cannot_begin(keyspace, text);
            }
        };
        let is_listed = engine.view().ring().keyspaces.named(&name).is_some();
        let Some(settings) = settings.filter(|_| !is_listed) else {
            return engine.admin(AdminRequest::Keyspace(change), Box::new(done));
        };
        // Its keyspace first, with the policy that the program gives it.
        let made = AdminRequest::Keyspace(KeyspaceChange::Machines { name, settings });
        let asked = engine.clone();
        let then = move |result: Result<AdminReply, Refusal>| match result {
            Ok(_) | Err(Refusal::KeyspaceExists { .. }) => {
                asked.admin(AdminRequest::Keyspace(change), Box::new(done));
            }
            Err(refusal) => done(Err(refusal)),
        };
        engine.admin(made, Box::new(then));
    }

    fn shards(&self, keyspace: String, change: ShardChange) {
        if let Some(engine) = self.engine.upgrade() {
            let name = keyspace;
            let change = KeyspaceChange::Shards { name, change };
            // What is refused is outdated, or is asked for again.
            engine.admin(AdminRequest::Keyspace(change), Box::new(|_| ()));
        }
    }
}

/// Has `rkv status` and the metrics say which keyspaces serve nothing.
fn say_who_is_leaderless(engine: &Engine, all: &[Leaderless]) {
    let Some(first) = all.first() else {
        engine.host().recovered(Cause::NoLeader);
        return;
    };
    let nodes: Vec<&str> = first.missing.iter().map(NodeName::as_str).collect();
    // Each shard has a leader of its own.
    let names: BTreeSet<&str> = all.iter().map(|it| it.keyspace.as_str()).collect();
    let which = match names.len() {
        1 => format!("keyspace {}", first.keyspace),
        count => format!("{} and {} more keyspaces", first.keyspace, count - 1),
    };
    let (missing, lost) = (nodes.join(", "), nodes.join(" "));
    let (what, remedy) = if first.is_lost {
        (
            format!("{which} lost most copies: those on {missing}"),
            "go on from what is left: rkv cluster recover".to_owned(),
        )
    } else if nodes.is_empty() {
        (
            format!("{which} has no leader that this node can reach, though its replicas are up"),
            "check the links between its nodes (TCP, listen.peer) and their logs".to_owned(),
        )
    } else {
        (
            format!("{which} has no leader without {missing}"),
            format!("start them; gone for good: rkv cluster recover --without {lost}"),
        )
    };
    engine.host().troubled(Cause::NoLeader, what, &remedy);
}

/// Whether it would be refused again. Others are asked for at the same time by several nodes, or wait for a member.
fn is_lasting(refusal: &Refusal) -> bool {
    matches!(
        refusal,
        Refusal::TooOld { .. }
            | Refusal::BadName { .. }
            | Refusal::BadProperty { .. }
            | Refusal::NoSuchKeyspace { .. }
    )
}

/// Returns the Raft groups' view of the cluster, derived from the node's routing view.
pub fn seen_by_groups(view: &rkv_vnode::View) -> View {
    // A member that has not announced its services yet may have the state machine.
    let may_run = |node: &NodeName, machine: &str| {
        let service = led(machine);
        let offered = view.offered(node);
        offered.is_none_or(|offered| offered.values().any(|name| *name == service))
    };
    View::from_ring(view.ring(), view.me(), |node| view.known(node), may_run)
}

#[cfg(test)]
mod tests {
    use rkv_groups::{Replies, Request};
    use rkv_resp::Protocol;
    use rkv_ring::keyspace::STRONG_NAME;
    use tokio::net::TcpListener;

    use crate::{Node, Settings, Switches};

    /// Lost without it: the first request to the strong keyspace waits for ever.
    #[tokio::test]
    async fn a_node_alone_begins_the_strong_keyspace_when_it_is_asked() {
        let folder = tempfile::tempdir().unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let peer = listener.local_addr().unwrap().to_string();
        let settings = Settings::in_memory("node1".into(), folder.path().to_owned(), peer);
        let started = Node::start(&settings, listener, Switches::default());
        let node = started.await.unwrap();
        for expected in [":1\r\n", ":2\r\n"] {
            let (tell, told) = tokio::sync::oneshot::channel();
            let request = Request {
                protocol: Protocol::Resp2,
                commands: vec![vec!["INCR".into(), "visits".into()]],
                waits_ms: None,
            };
            let until_ms = node.engine().now_ms() + 10_000;
            let done = move |result| drop(tell.send(result));
            node.strong().ask(STRONG_NAME, request, until_ms, done);
            let replies = told.await.unwrap().unwrap();
            assert_eq!(Replies::decode(replies).unwrap().0, [expected]);
        }
        assert_eq!(node.strong().keys(), 1);
        node.kill().await.unwrap();
    }
}
