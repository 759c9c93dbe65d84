//! Simulates many nodes, each running the real [`Cluster`] state machine and its driver.
//!
//! Membership, consensus and their messages are production code. Two parts are modelled: a
//! data-centre network with rate-limited links, and the handoff of small replicas. Stored data is
//! not simulated, because the replicas of a thousand nodes do not fit into one process.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rkv_ring::cluster::{
    AdminReply, AdminRequest, Cluster, ClusterMessage, Config, Event, GossipState, Identity,
    Stored, Target,
};
use rkv_ring::driver::{RingDriver, RingIo, RingStore};
use rkv_ring::{Addresses, AdminError, ClusterId, Incarnation, NodeName, PartitionCount, Ring};
use rkv_testkit::EventQueue;

use crate::large::network::Network;
use crate::large::transfers::{self, Transfers};

/// How long each node runs alone before it requests to join.
const ALONE_MS: u64 = 1_000;
const TICK_MS: u64 = 200;
/// The gossip interval, and the number of peers that each round reports on.
const GOSSIP_MS: u64 = 1_000;
const GOSSIP_OF: usize = 8;
/// Time to save a ring, by which dependent messages are delayed.
const SAVE_MS: u64 = 5;
/// Interval at which conditions are polled.
const POLL_MS: u64 = 100;

/// The parameters of a simulation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Options {
    /// The seed for all randomness.
    pub(crate) seed: u64,
    /// The final number of nodes.
    pub(crate) nodes: usize,
    /// Q.
    pub(crate) partitions: u16,
    /// Maximum send rate and maximum receive rate of each node.
    pub(crate) bytes_per_s: u64,
}

/// The results of a simulation. Times are simulated and measured from the join requests.
#[derive(Debug, Clone, Default)]
pub(crate) struct Outcome {
    /// When the first node's ring listed all nodes.
    pub(crate) listed_ms: u64,
    /// When each node routed by a ring in which all are full members.
    pub(crate) members_ms: u64,
    /// When all nodes had the same ring and no transfer remained.
    pub(crate) settled_ms: u64,
    /// Number of rings chosen.
    pub(crate) epochs: u64,
    /// Number of membership messages.
    pub(crate) messages: u64,
    /// Their total size.
    pub(crate) bytes: u64,
    /// Maximum bytes sent by any node.
    pub(crate) most_sent: u64,
    /// Maximum bytes received by any node.
    pub(crate) most_received: u64,
    /// Number of replicas transferred.
    pub(crate) moves: u64,
    /// The peak size of the encoded ring.
    pub(crate) document: usize,
    /// Its final size.
    pub(crate) settled_document: usize,
    /// The ring with all joins staged, before the commit.
    pub(crate) staged: Option<Arc<Ring>>,
}

/// A scheduled simulation event.
enum SimEvent {
    Deliver {
        from: usize,
        to: usize,
        message: Box<ClusterMessage>,
    },
    Tick(usize),
    Gossip(usize),
    /// The transfer of a small replica completed.
    Moved(usize, transfers::Session),
    /// A node retries starting its transfers.
    Move(usize),
}

/// An output of the driver, recorded during a step.
enum Output {
    Send(Target, ClusterMessage),
    Adopt(Arc<Ring>),
    Answer(Result<AdminReply, AdminError>),
    Publish(GossipState),
}

#[derive(Default)]
struct Outputs(RefCell<Vec<Output>>);

impl RingIo for Outputs {
    fn send(&self, to: Target, message: ClusterMessage) {
        self.0.borrow_mut().push(Output::Send(to, message));
    }

    fn adopt(&self, ring: Arc<Ring>) {
        self.0.borrow_mut().push(Output::Adopt(ring));
    }

    fn answer(&self, _id: u64, result: Result<AdminReply, AdminError>) {
        self.0.borrow_mut().push(Output::Answer(result));
    }

    fn publish(&self, facts: GossipState) {
        self.0.borrow_mut().push(Output::Publish(facts));
    }

    fn left(&self) {}

    fn warn(&self, _text: String) {}

    fn not_saved(&self, _why: &str) {}

    fn saved_again(&self) {}
}

/// A disk that never fails. Its latency is modelled by delaying the effects that follow a save.
struct Disk(Arc<std::sync::atomic::AtomicBool>);

impl RingStore for Disk {
    fn save(&mut self, _stored: &Stored) -> Result<(), String> {
        self.0.store(true, std::sync::atomic::Ordering::Relaxed);
        Ok(())
    }
}

struct Node {
    name: NodeName,
    keeper: RingDriver,
    has_saved: Arc<std::sync::atomic::AtomicBool>,
    facts: GossipState,
}

/// The simulated cluster.
pub(crate) struct Large {
    options: Options,
    rng: ChaCha8Rng,
    now_us: u64,
    queue: EventQueue<SimEvent>,
    nodes: Vec<Node>,
    by_name: BTreeMap<NodeName, usize>,
    by_address: BTreeMap<String, usize>,
    network: Network,
    transfers: Transfers,
    /// Unprocessed replies to the first node's operator.
    answers: Vec<Result<AdminReply, AdminError>>,
    outcome: Outcome,
}

impl Large {
    /// Creates the nodes, each as a single-node cluster.
    pub(crate) fn new(options: Options) -> Large {
        let mut large = Large {
            rng: ChaCha8Rng::seed_from_u64(options.seed),
            now_us: 0,
            queue: EventQueue::default(),
            nodes: Vec::new(),
            by_name: BTreeMap::new(),
            by_address: BTreeMap::new(),
            network: Network::new(options.nodes, options.bytes_per_s),
            transfers: Transfers::new(options.nodes),
            answers: Vec::new(),
            outcome: Outcome::default(),
            options,
        };
        for number in 0..options.nodes {
            large.add(number);
        }
        large
    }

    fn add(&mut self, number: usize) {
        let host = format!("10.{}.{}.{}", number >> 16, number >> 8 & 255, number & 255);
        let me = Identity {
            name: format!("node-{:05}", number + 1).into(),
            incarnation: Incarnation(self.rng.random()),
            boot: 1,
            addresses: Addresses {
                peer: format!("{host}:7379"),
                redis: format!("{host}:6379"),
                http: format!("{host}:8098"),
            },
            zone: None,
            weight: 1.0,
        };
        let q = PartitionCount::new(self.options.partitions).expect("a power of two");
        let cluster = ClusterId(self.rng.random());
        let stored = Stored::found(&me, cluster, "large", q, 3);
        let config = Config {
            seed: self.rng.random(),
            ..Config::default()
        };
        self.by_name.insert(me.name.clone(), number);
        self.by_address.insert(me.addresses.peer.clone(), number);
        let name = me.name.clone();
        let machine = Cluster::new(me, stored, config, 0);
        let has_saved = Arc::default();
        self.nodes.push(Node {
            name,
            facts: machine.gossip_state(),
            keeper: RingDriver::new(machine, Box::new(Disk(Arc::clone(&has_saved)))),
            has_saved,
        });
        let jitter_us = self.rng.random_range(0..1_000 * TICK_MS);
        self.push(jitter_us, SimEvent::Tick(number));
        let jitter_us = self.rng.random_range(0..1_000 * GOSSIP_MS);
        self.push(jitter_us, SimEvent::Gossip(number));
    }

    /// Joins all other nodes to the first concurrently, commits once and waits for the ring to
    /// settle.
    ///
    /// # Errors
    ///
    /// Fails with the condition that was not reached within `within_ms`.
    pub(crate) fn join_at_once(mut self, within_ms: u64) -> Result<Outcome, String> {
        self.pass(ALONE_MS);
        let began = self.now_ms();
        let until = began + within_ms;
        let peer = self.nodes[0].keeper.machine().ring().members[&self.nodes[0].name]
            .addresses
            .peer
            .clone();
        for node in 1..self.nodes.len() {
            let request = AdminRequest::Join { peer: peer.clone() };
            self.ask(node, request);
        }
        let all = self.nodes.len();
        self.until(until, "all are listed", |it| {
            it.ring(0).members.len() == all
        })?;
        self.outcome.listed_ms = self.now_ms() - began;
        self.outcome.staged = Some(self.ring(0).clone());
        self.answers.clear();
        self.commit();
        self.until(until, "all are members", |it| {
            // Retry a rejected commit.
            if it.answers.drain(..).any(|answer| answer.is_err()) && !it.ring(0).staged.is_empty() {
                it.commit();
            }
            let is_in =
                |node: usize| it.ring(node).members.len() == all && it.ring(node).staged.is_empty();
            (0..all).all(is_in)
        })?;
        self.outcome.members_ms = self.now_ms() - began;
        self.until(until, "all is settled", |it| {
            let first = it.ring(0);
            let is_like = |node: usize| it.ring(node).id() == first.id();
            first.moves.is_empty() && first.next.is_empty() && (1..all).all(is_like)
        })?;
        let ring = self.ring(0);
        Ok(Outcome {
            settled_ms: self.now_ms() - began,
            epochs: ring.epoch.0,
            settled_document: ring.encode().len(),
            messages: self.network.messages,
            bytes: self.network.bytes,
            most_sent: self.network.most_sent(),
            most_received: self.network.most_received(),
            moves: self.transfers.done,
            ..self.outcome
        })
    }

    fn commit(&mut self) {
        let request = AdminRequest::Commit {
            plan: None,
            wall_ms: self.now_ms(),
        };
        self.ask(0, request);
    }

    fn now_ms(&self) -> u64 {
        self.now_us / 1_000
    }

    fn ring(&self, node: usize) -> &Arc<Ring> {
        self.nodes[node].keeper.machine().ring()
    }

    fn push(&mut self, after_us: u64, sim_event: SimEvent) {
        self.queue.push(self.now_us + after_us, sim_event);
    }

    fn pass(&mut self, ms: u64) {
        let end_us = self.now_us + 1_000 * ms;
        while let Some((at_us, sim_event)) = self.queue.pop_until(end_us) {
            self.now_us = at_us;
            self.deliver(sim_event);
        }
        self.now_us = end_us;
    }

    fn until(
        &mut self,
        end_ms: u64,
        what: &str,
        mut holds: impl FnMut(&mut Large) -> bool,
    ) -> Result<(), String> {
        while !holds(self) {
            if self.now_ms() >= end_ms {
                let ring = self.ring(0);
                return Err(format!(
                    "timed out waiting until {what}; epoch {}, {} members, {} partitions \
                     pending, {} transfers completed, {} MB sent",
                    ring.epoch,
                    ring.members.len(),
                    ring.next.len(),
                    self.transfers.done,
                    self.network.bytes / 1_000_000
                ));
            }
            self.pass(POLL_MS);
        }
        Ok(())
    }

    fn ask(&mut self, node: usize, request: AdminRequest) {
        let id = self.queue.scheduled() + 1;
        self.step(node, Event::Admin { id, request });
    }

    fn deliver(&mut self, sim_event: SimEvent) {
        match sim_event {
            SimEvent::Deliver { from, to, message } => {
                let from = self.nodes[from].name.clone();
                let message = *message;
                self.step(to, Event::Message { from, message });
            }
            SimEvent::Tick(node) => {
                self.step(node, Event::Tick);
                self.push(1_000 * TICK_MS, SimEvent::Tick(node));
            }
            SimEvent::Gossip(node) => {
                self.gossip(node);
                self.push(1_000 * GOSSIP_MS, SimEvent::Gossip(node));
            }
            SimEvent::Moved(node, session) => self.moved(node, session),
            SimEvent::Move(node) => {
                self.transfers.on_retry(node);
                self.move_copies(node);
            }
        }
    }

    fn gossip(&mut self, node: usize) {
        for _ in 0..GOSSIP_OF {
            let other = self.rng.random_range(0..self.nodes.len());
            if other != node {
                let (of, facts) = (self.nodes[other].name.clone(), self.nodes[other].facts);
                self.step(node, Event::Up(of.clone()));
                self.step(node, Event::Facts { node: of, facts });
            }
        }
    }

    /// Delivers an event to a node and performs the resulting effects.
    fn step(&mut self, node: usize, event: Event) {
        let (now_ms, outputs) = (self.now_ms(), Outputs::default());
        self.nodes[node].keeper.step(now_ms, event, &outputs);
        let has_saved = &self.nodes[node].has_saved;
        let has_saved = has_saved.swap(false, std::sync::atomic::Ordering::Relaxed);
        let after_us = if has_saved { 1_000 * SAVE_MS } else { 0 };
        for output in outputs.0.into_inner() {
            match output {
                Output::Send(to, message) => self.send(node, &to, message, after_us),
                Output::Adopt(ring) => self.adopted(node, &ring),
                Output::Answer(result) if node == 0 => self.answers.push(result),
                Output::Answer(_) => {}
                Output::Publish(facts) => self.nodes[node].facts = facts,
            }
        }
    }

    fn send(&mut self, from: usize, to: &Target, message: ClusterMessage, after_us: u64) {
        let to = match to {
            Target::Node(name) => self.by_name.get(name),
            Target::Address(address) => self.by_address.get(address),
        };
        let Some(&to) = to else {
            return;
        };
        let at_us = self
            .network
            .carry(self.now_us + after_us, (from, to), &message);
        let message = Box::new(message);
        self.push(at_us - self.now_us, SimEvent::Deliver { from, to, message });
    }

    fn adopted(&mut self, node: usize, ring: &Arc<Ring>) {
        if node == 0 {
            self.outcome.document = self.outcome.document.max(ring.encode().len());
        }
        let name = &self.nodes[node].name;
        self.transfers.adopted(node, name, ring);
        self.move_copies(node);
    }

    /// Starts as many transfers as the node's limits allow.
    fn move_copies(&mut self, node: usize) {
        let ring = self.ring(node).clone();
        let by_name = &self.by_name;
        let (begun, again) = self.transfers.begin(node, &ring, |name| by_name[name]);
        for session in begun {
            self.push(
                1_000 * transfers::SESSION_MS,
                SimEvent::Moved(node, session),
            );
        }
        if again {
            self.push(1_000 * transfers::FULL_MS, SimEvent::Move(node));
        }
    }

    fn moved(&mut self, node: usize, session: transfers::Session) {
        let ring = self.ring(node).clone();
        if let Some(event) = self.transfers.ended(node, &ring, session) {
            self.step(node, event);
        }
        self.move_copies(node);
    }
}
