//! A fake environment for nodes that share a process.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use rkv_messages::message::{Lane, Message};
use rkv_ring::cluster::{ClusterMessage, Event, GossipState, Target};
use rkv_ring::{NodeName, Ring};
use rkv_vnode::World;

use crate::Environment;

/// The Unix time at which a virtual clock starts.
const VIRTUAL_EPOCH_MS: u64 = 1_000_000;

/// A message that has been sent, with its sender and its recipient.
pub type InTransit = (NodeName, NodeName, Message);

type Task = Box<dyn FnOnce() + Send>;

/// The clock of some nodes, the messages between them, and the links that are cut. The test takes
/// the messages and delivers them.
#[derive(Default)]
pub struct TestNetwork {
    /// The origin of the monotonic clock; `None` if time is virtual.
    started: Option<Instant>,
    /// The virtual time.
    now_ms: AtomicU64,
    /// The sum of the steps of the virtual wall clock.
    stepped_ms: AtomicI64,
    nodes: Mutex<BTreeSet<NodeName>>,
    in_transit: Mutex<VecDeque<InTransit>>,
    cut_links: Mutex<BTreeSet<(NodeName, NodeName)>>,
    /// The delays that the lanes to each node report.
    send_delays_ms: Mutex<BTreeMap<(NodeName, Lane), u64>>,
    /// The deferred tasks, during [`TestNetwork::in_one_turn`].
    turn: Mutex<Option<Vec<Task>>>,
}

impl TestNetwork {
    /// Creates a network whose time passes only in [`TestNetwork::advance`].
    pub fn with_virtual_time() -> Arc<TestNetwork> {
        Arc::default()
    }

    /// Creates a network that uses the clocks of the host.
    pub fn with_real_time() -> Arc<TestNetwork> {
        Arc::new(TestNetwork {
            started: Some(Instant::now()),
            ..TestNetwork::default()
        })
    }

    /// Returns the environment of the node `name`. Only messages to attached nodes are kept.
    pub fn attach(self: &Arc<Self>, name: NodeName) -> TestEnvironment {
        self.nodes.lock().insert(name.clone());
        TestEnvironment {
            name,
            network: self.clone(),
            ring_driver: None,
            is_strict: false,
        }
    }

    /// Returns the monotonic time in milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.now_us() / 1_000
    }

    /// Steps the virtual wall clock, but not the monotonic clock.
    #[cfg(test)]
    pub(crate) fn step_wall_clock(&self, ms: i64) {
        self.stepped_ms.fetch_add(ms, Ordering::Relaxed);
    }

    fn now_us(&self) -> u64 {
        match self.started {
            Some(started) => 1_000 + started.elapsed().as_micros() as u64,
            None => 1_000 * self.now_ms.load(Ordering::Relaxed),
        }
    }

    /// Advances the virtual time.
    pub fn advance(&self, ms: u64) {
        self.now_ms.fetch_add(ms, Ordering::Relaxed);
    }

    /// Calls `requests`, so that the operations that it starts on a node share a batch.
    #[doc(hidden)]
    pub fn in_one_turn<T>(&self, requests: impl FnOnce() -> T) -> T {
        *self.turn.lock() = Some(Vec::new());
        let result = requests();
        let tasks = self.turn.lock().take();
        tasks.into_iter().flatten().for_each(|task| task());
        result
    }

    /// Cuts the links for which `is_cut` returns `true`, and restores all others.
    pub fn cut_links(&self, is_cut: impl Fn(&NodeName, &NodeName) -> bool) {
        let nodes = self.nodes.lock();
        let links = nodes
            .iter()
            .flat_map(|from| nodes.iter().map(|to| (from.clone(), to.clone())));
        *self.cut_links.lock() = links.filter(|(from, to)| is_cut(from, to)).collect();
    }

    /// Sets the delay that `lane` to the node `to` reports. Messages are unaffected.
    #[cfg(test)]
    pub(crate) fn set_send_delay(&self, to: &str, lane: Lane, delay_ms: u64) {
        self.send_delays_ms
            .lock()
            .insert((to.into(), lane), delay_ms);
    }

    /// Returns whether messages from `from` reach `to`.
    pub fn is_linked(&self, from: &NodeName, to: &NodeName) -> bool {
        !self.cut_links.lock().contains(&(from.clone(), to.clone()))
    }

    /// Removes the oldest message to a node for which `is_receiving` returns `true`. A message on a
    /// cut link is lost when its turn comes.
    pub fn take(&self, is_receiving: impl Fn(&NodeName) -> bool) -> Option<InTransit> {
        let mut in_transit = self.in_transit.lock();
        loop {
            let at = in_transit.iter().position(|(_, to, _)| is_receiving(to))?;
            let (from, to, message) = in_transit.remove(at)?;
            if self.is_linked(&from, &to) {
                return Some((from, to, message));
            }
        }
    }
}

/// The environment of one node of a [`TestNetwork`]. The default has real clocks and no peers.
pub struct TestEnvironment {
    name: NodeName,
    network: Arc<TestNetwork>,
    ring_driver: Option<Sender<Event>>,
    is_strict: bool,
}

impl Default for TestEnvironment {
    fn default() -> TestEnvironment {
        TestNetwork::with_real_time().attach("".into())
    }
}

impl TestEnvironment {
    /// Sends the events for the ring driver to `events`, instead of discarding them.
    pub fn with_ring_driver(mut self, events: Sender<Event>) -> TestEnvironment {
        self.ring_driver = Some(events);
        self
    }

    /// Makes the node panic if it logs a warning, or sends to a node that is not attached.
    pub fn strict(mut self) -> TestEnvironment {
        self.is_strict = true;
        self
    }
}

impl World for TestEnvironment {
    fn now_ms(&self) -> u64 {
        self.network.now_ms()
    }

    fn now_us(&self) -> u64 {
        self.network.now_us()
    }

    fn wall_ms(&self) -> u64 {
        if self.network.started.is_none() {
            let stepped_ms = self.network.stepped_ms.load(Ordering::Relaxed);
            return (VIRTUAL_EPOCH_MS + self.now_ms()).saturating_add_signed(stepped_ms);
        }
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        since.map_or(0, |since| since.as_millis() as u64)
    }

    fn defer(&self, task: Task) {
        if let Some(tasks) = &mut *self.network.turn.lock() {
            return tasks.push(task);
        }
        task();
    }

    fn send(&self, to: &NodeName, message: Message) {
        if self.network.nodes.lock().contains(to) {
            let sent = (self.name.clone(), to.clone(), message);
            return self.network.in_transit.lock().push_back(sent);
        }
        assert!(!self.is_strict, "{to} is not attached: {message:?}");
    }
}

impl Environment for TestEnvironment {
    fn tell_keeper(&self, event: Event) {
        if let Some(events) = &self.ring_driver {
            // Fails once the ring driver has exited.
            let _ = events.send(event);
        }
    }

    fn send_delay_ms(&self, to: &NodeName, lane: Lane) -> u64 {
        let delays_ms = self.network.send_delays_ms.lock();
        delays_ms.get(&(to.clone(), lane)).copied().unwrap_or(0)
    }

    fn warn(&self, text: String) {
        assert!(!self.is_strict, "{text}");
    }

    fn send_cluster(&self, _: Target, _: ClusterMessage) {}
    fn publish(&self, _: GossipState) {}
    fn adopted(&self, _: &Arc<Ring>) {}
    fn left(&self) {}
}
