//! An in-process cluster for testing a service.
//!
//! The hosts use in-memory stores, messages arrive in the order in which they were sent, and the
//! caller advances the clock. No node crashes and no message is lost unless the test arranges it;
//! random faults are the simulator's job. Handlers run on the caller's thread. Their futures are
//! polled once per tick, without a runtime.

mod background;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_messages::handler::BoxFuture;
use rkv_messages::message::{Answer, Command, Message, RequestId, Role, ServiceId};
use rkv_ring::plan::{commit, stage_join};
use rkv_ring::{ClusterId, Member, NodeName, Partition, PartitionCount, Ring, Slot, Status, moves};
use rkv_storage::engines::memory::Memory;
use rkv_storage::store::direct::Direct;
use rkv_storage::{Backend, Faults, Store};

use crate::Task;
use crate::fault::Fault;
use crate::host::{BootKind, Delivered, Host, HostEvents, Route};
use crate::service::Service;
use crate::service::scheduled::Delivery;
use crate::settings::Settings;
use crate::world::World;

#[doc(hidden)]
pub use crate::compat::test_ring_names::*;

/// The simulated time per tick.
const TICK_MS: u64 = 50;
/// The simulated time after which a request or handoff fails the test.
const TIMEOUT_MS: u64 = 60_000;

/// Default settings for a test cluster. Each node gets its own boot ID.
pub const SETTINGS: Settings = Settings {
    boot: 0,
    max_drift_ms: 500,
    transfers: 2,
    bytes_per_s: 0,
    grace_ms: 500,
    delete_grace_ms: 86_400_000,
    void_after_ms: 12_000,
    anti_entropy_ms: 1_000,
    fault: Fault::None,
};

/// The services of one node.
pub type Services = Vec<Arc<dyn Service>>;

/// A message in flight: sender, recipient and message.
pub type InFlightMessage = (NodeName, NodeName, Message);

/// The state shared by all nodes.
#[derive(Default)]
struct Net {
    now_ms: AtomicU64,
    /// The offset of the wall clocks from `now_ms`.
    ahead_ms: AtomicU64,
    /// The time added by each reading of the microsecond clock, and the total added so far.
    step_us: AtomicU64,
    spent_us: AtomicU64,
    queue: Mutex<VecDeque<InFlightMessage>>,
    answers: Mutex<BTreeMap<RequestId, (Answer, Bytes)>>,
    ready: Mutex<Vec<(Partition, u32)>>,
    background: Mutex<background::Background>,
    disputed_clocks: Mutex<Vec<NodeName>>,
}

/// One node's [`World`] and [`HostEvents`] implementation.
struct NodeWorld {
    me: NodeName,
    net: Arc<Net>,
}

impl World for NodeWorld {
    fn now_ms(&self) -> u64 {
        self.net.now_ms.load(Ordering::Relaxed)
    }

    fn now_us(&self) -> u64 {
        let step_us = self.net.step_us.load(Ordering::Relaxed);
        let spent_us = self.net.spent_us.fetch_add(step_us, Ordering::Relaxed);
        self.now_ms() * 1_000 + spent_us
    }

    fn wall_ms(&self) -> u64 {
        self.now_ms() + self.net.ahead_ms.load(Ordering::Relaxed)
    }

    fn send(&self, to: &NodeName, message: Message) {
        let mut queue = self.net.queue.lock();
        queue.push_back((self.me.clone(), to.clone(), message));
    }

    fn spawn(&self, task: Task) {
        let ready = self.net.background.lock().delay(task, self.now_ms());
        ready.into_iter().for_each(Task::run);
    }

    fn spawn_future(&self, future: BoxFuture, timeout_ms: Option<u64>) {
        let until_ms = timeout_ms.map_or(u64::MAX, |timeout_ms| self.now_ms() + timeout_ms);
        self.net.background.lock().futures.push((future, until_ms));
    }
}

impl HostEvents for NodeWorld {
    fn answered(&self, id: RequestId, _: &NodeName, reply: Answer, body: Bytes) {
        self.net.answers.lock().insert(id, (reply, body));
    }

    fn move_ready(&self, partition: Partition, attempt: u32, _: &NodeName) {
        self.net.ready.lock().push((partition, attempt));
    }

    fn move_broken(&self, _: Partition, _: u32) {}

    fn pull(&self, _: &NodeName) {}

    fn warn(&self, _: String) {}

    fn is_clock_disputed(&self) -> bool {
        self.net.disputed_clocks.lock().contains(&self.me)
    }

    fn deliver(&self, service: ServiceId, delivery: Delivery, done: Delivered) {
        self.net
            .background
            .lock()
            .unsent
            .push((service, delivery, done));
    }
}

/// An in-process test cluster.
pub struct TestRing {
    net: Arc<Net>,
    settings: Settings,
    services: fn() -> Services,
    hosts: BTreeMap<NodeName, Arc<Host>>,
    faults: BTreeMap<NodeName, Faults>,
    /// The most recently adopted ring.
    pub ring: Arc<Ring>,
    requests: u64,
    boots: u64,
}

impl TestRing {
    /// Bootstraps a cluster with 8 partitions and the single node `founder`.
    pub fn found(
        founder: &str,
        replicas: u8,
        settings: Settings,
        services: fn() -> Services,
    ) -> TestRing {
        let q = PartitionCount::new(8).expect("8 is a power of two");
        let member = Member::for_test(1, Status::Valid);
        let mut ring = Ring::found(ClusterId(1), "trial", q, replicas, founder.into(), member);
        // Enables timers and messages.
        ring.timestamp_order = true;
        let net = Arc::new(Net::default());
        net.now_ms.store(10_000, Ordering::Relaxed);
        let mut trial = TestRing {
            net,
            settings,
            services,
            hosts: BTreeMap::new(),
            faults: BTreeMap::new(),
            ring: Arc::new(ring),
            requests: 0,
            boots: 0,
        };
        trial.start(founder);
        trial
    }

    /// Starts a node that is not a member yet.
    pub fn start(&mut self, name: &str) {
        self.start_on(name, Arc::new(Memory::new()));
    }

    /// Like [`TestRing::start`], with the given storage engine.
    pub fn start_on(&mut self, name: &str, backend: Arc<dyn Backend>) {
        let store = self.store(name, backend);
        self.open(name, self.ring.clone(), store, BootKind::Founded);
    }

    /// Starts a node that bootstraps a separate cluster.
    pub fn start_alone(&mut self, name: &str) {
        let ring = Ring::found(
            ClusterId(self.ring.cluster.0 + 1),
            "alone",
            self.ring.partitions,
            self.ring.replicas,
            name.into(),
            Member::for_test(1, Status::Valid),
        );
        let store = self.store(name, Arc::new(Memory::new()));
        self.open(name, Arc::new(ring), store, BootKind::Founded);
    }

    fn store(&mut self, name: &str, backend: Arc<dyn Backend>) -> Arc<dyn Store> {
        let faults = self.faults.entry(name.into()).or_default();
        Arc::new(Direct::new(backend, faults.clone()))
    }

    /// Returns the handle for injecting disk faults into a node.
    pub fn faults(&self, name: &str) -> &Faults {
        &self.faults[&NodeName::from(name)]
    }

    /// Kills a node and restarts it with its stored data. Messages in flight to it are lost.
    pub fn restart(&mut self, name: &str) {
        let before = self.hosts.remove(&NodeName::from(name));
        let before = before.expect("the node is running");
        self.net
            .queue
            .lock()
            .retain(|(_, to, _)| to.as_str() != name);
        let store = before.store().clone();
        self.open(name, self.ring.clone(), store, BootKind::Intact);
    }

    fn open(&mut self, name: &str, ring: Arc<Ring>, store: Arc<dyn Store>, beginning: BootKind) {
        let me = NodeName::from(name);
        let env = Arc::new(NodeWorld {
            me: me.clone(),
            net: self.net.clone(),
        });
        self.boots += 1;
        let settings = Settings {
            boot: self.boots << 8,
            ..self.settings.clone()
        };
        let host = Host::open(
            me.clone(),
            ring,
            (self.services)(),
            store,
            env.clone(),
            settings,
            beginning,
        )
        .expect("an in-memory store opens");
        host.start(env);
        for (other, running) in &self.hosts {
            running.set_liveness(&me, true);
            host.set_liveness(other, true);
            running.heard_ring(&me, self.ring.id());
            host.heard_ring(other, self.ring.id());
        }
        self.hosts.insert(me, host);
    }

    /// Returns the ring in which `name` has joined and its handoffs are pending. Does not adopt it.
    pub fn joined(&self, name: &str) -> Ring {
        let incarnation = self.ring.members.len() as u128 + 1;
        let joining = Member::for_test(incarnation, Status::Joining);
        let staged = stage_join(&self.ring, name.into(), joining, false)
            .expect("the node is not a member yet");
        commit(&staged, None, 0).expect("the join is staged")
    }

    /// Starts a node, joins it to the cluster and advances time until its handoffs complete. Does
    /// nothing if it is already a member. Panics if the handoffs time out.
    pub fn join(&mut self, name: &str) {
        self.join_on(name, Arc::new(Memory::new()));
    }

    /// Like [`TestRing::join`], with the given storage engine.
    pub fn join_on(&mut self, name: &str, backend: Arc<dyn Backend>) {
        if self.ring.members.contains_key(&NodeName::from(name)) {
            return;
        }
        self.start_on(name, backend);
        self.adopt(self.joined(name));
        let end_ms = self.now_ms() + TIMEOUT_MS;
        while !self.ring.moves.is_empty() {
            assert!(self.now_ms() < end_ms, "the handoffs timed out");
            self.pass(TICK_MS);
            self.complete_ready();
        }
    }

    /// Makes every node adopt `ring` and learn that the others have adopted it.
    pub fn adopt(&mut self, ring: Ring) {
        self.ring = Arc::new(ring);
        for host in self.hosts.values() {
            host.adopt(self.ring.clone());
        }
        for host in self.hosts.values() {
            for node in self.hosts.keys() {
                host.heard_ring(node, self.ring.id());
            }
        }
    }

    /// Makes `name` route by `ring` without notifying its replicas, as happens briefly during
    /// adoption.
    pub fn half_adopt(&self, name: &str, ring: &Ring) {
        self.host(name).route_by(Arc::new(ring.clone()));
    }

    /// Completes all ready handoffs in one epoch. Returns whether there were any.
    pub fn complete_ready(&mut self) -> bool {
        let mut ring = (*self.ring).clone();
        let mut completed = false;
        for (partition, attempt) in std::mem::take(&mut *self.net.ready.lock()) {
            let handoff = ring.moves.get(&partition);
            if handoff.is_some_and(|handoff| handoff.attempt == attempt) {
                completed |= moves::complete(&mut ring, partition);
            }
        }
        if completed {
            ring.epoch.0 += 1;
            self.adopt(ring);
        }
        completed
    }

    /// Returns the host of node `name`.
    pub fn host(&self, name: &str) -> &Arc<Host> {
        &self.hosts[&NodeName::from(name)]
    }

    /// Sends a command to node `name` as an owner of the given service and slot, and advances time
    /// until it replies. If it names another owner as the executor, that one is asked instead.
    /// Panics on timeout.
    pub fn ask(
        &mut self,
        name: &str,
        destination: (ServiceId, Slot),
        command: Command,
        body: Bytes,
    ) -> (Answer, Bytes) {
        let mut reply = self.ask_as(
            Role::Owner,
            name,
            destination,
            command.clone(),
            body.clone(),
        );
        let end_ms = self.now_ms() + TIMEOUT_MS;
        while reply.0 == Answer::Busy && !reply.1.is_empty() {
            assert!(self.now_ms() < end_ms, "the request timed out");
            self.pass(TICK_MS);
            let executor = String::from_utf8_lossy(&reply.1).into_owned();
            reply = self.ask_as(
                Role::Owner,
                &executor,
                destination,
                command.clone(),
                body.clone(),
            );
        }
        reply
    }

    /// Like [`TestRing::ask`], with the given role.
    pub fn ask_as(
        &mut self,
        role: Role,
        name: &str,
        (service, slot): (ServiceId, Slot),
        command: Command,
        body: Bytes,
    ) -> (Answer, Bytes) {
        self.requests += 1;
        let id = RequestId(self.requests);
        let route = Route {
            id,
            service,
            slot,
            ring: self.ring.id(),
            role,
            within_ms: TIMEOUT_MS as u32,
        };
        if let Some(answered) = self.host(name).ask_here(route, command, body) {
            return answered;
        }
        let end_ms = self.now_ms() + TIMEOUT_MS;
        loop {
            if let Some(answered) = self.net.answers.lock().remove(&id) {
                return answered;
            }
            assert!(self.now_ms() < end_ms, "the request timed out");
            self.pass(TICK_MS);
        }
    }

    /// Removes and returns the reply to a command that was passed to [`Host::ask_here`].
    pub fn reply_to(&self, id: RequestId) -> Option<Answer> {
        let reply = self.net.answers.lock().remove(&id);
        reply.map(|(reply, _)| reply)
    }

    /// Returns the simulated monotonic time in milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.net.now_ms.load(Ordering::Relaxed)
    }

    /// Sets all wall clocks to `ahead_ms` ahead of [`TestRing::now_ms`]. The initial offset is 0.
    pub fn set_clocks(&self, ahead_ms: u64) {
        self.net.ahead_ms.store(ahead_ms, Ordering::Relaxed);
    }

    /// Has exactly these nodes find that their peers contradict their wall clocks.
    #[doc(hidden)]
    pub fn dispute_clocks(&self, nodes: &[NodeName]) {
        *self.net.disputed_clocks.lock() = nodes.to_vec();
    }

    /// Makes each step appear to take `us` microseconds, so that a node's background work
    /// needs several ticks.
    pub fn steps_take(&self, us: u64) {
        self.net.step_us.store(us, Ordering::Relaxed);
    }

    /// Advances time by one tick without delivering messages.
    pub fn tick(&self) {
        self.net.now_ms.fetch_add(TICK_MS, Ordering::Relaxed);
        for host in self.hosts.values() {
            host.tick();
        }
        self.run_background();
    }

    /// Advances time by `ms` and delivers all messages.
    pub fn pass(&self, ms: u64) {
        for _ in 0..ms.div_ceil(TICK_MS) {
            self.tick();
            while let Some(message) = self.next() {
                self.arrive(message);
            }
        }
    }

    /// Removes and returns the next message in flight.
    pub fn next(&self) -> Option<InFlightMessage> {
        self.net.queue.lock().pop_front()
    }

    /// Delivers a message.
    pub fn arrive(&self, (from, to, message): InFlightMessage) {
        self.hosts[&to].message(&from, message);
    }
}
