//! Many nodes that each run the program's own [`Cluster`] under its own keeper.
//!
//! Who is listed, which ring is chosen and when, and what is said for it are the program's. Two things are models: the network, a
//! data centre in which each node sends and receives at a limited rate, and the moves of copies with little in them. What nodes store
//! is not simulated: a thousand with all their copies do not fit into one process.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rkv_ring::cluster::{
    AdminReply, AdminRequest, Cluster, ClusterMessage, Config, Event, Facts, Identity, Stored,
    Target,
};
use rkv_ring::keeper::{Keeper, Outward, RingStore};
use rkv_ring::{Addresses, ClusterId, Incarnation, NodeName, PartitionCount, Refusal, Ring};

use crate::large::network::Network;
use crate::large::transfers::{self, Transfers};

/// How long each is alone before it asks.
const ALONE_MS: u64 = 1_000;
const TICK_MS: u64 = 200;
/// How often a node hears by gossip how some others are, and of how many.
const GOSSIP_MS: u64 = 1_000;
const GOSSIP_OF: usize = 8;
/// What saving a ring takes: what depends on it leaves so much later.
const SAVE_MS: u64 = 5;
/// How often it is looked whether something has come true.
const LOOK_MS: u64 = 100;

/// Who joins, and over what.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Options {
    /// All that is random comes from it.
    pub(crate) seed: u64,
    /// How many nodes there are in the end.
    pub(crate) nodes: usize,
    /// Q.
    pub(crate) partitions: u16,
    /// What a node sends in a second at most, and what it receives.
    pub(crate) bytes_per_s: u64,
}

/// How it went. Times are simulated and count from when all asked.
#[derive(Debug, Clone, Default)]
pub(crate) struct Outcome {
    /// When the ring of the node that they join listed all.
    pub(crate) listed_ms: u64,
    /// When each node routed by a ring in which all are full members.
    pub(crate) members_ms: u64,
    /// When each node had the same ring, and nothing was to be moved.
    pub(crate) settled_ms: u64,
    /// Rings that were chosen.
    pub(crate) epochs: u64,
    /// Messages about rings.
    pub(crate) messages: u64,
    /// Their bytes.
    pub(crate) bytes: u64,
    /// What the node that sent the most sent of them.
    pub(crate) most_sent: u64,
    /// What the node that received the most received.
    pub(crate) most_received: u64,
    /// Copies that were moved.
    pub(crate) moves: u64,
    /// The longest that a ring document was, encoded.
    pub(crate) document: usize,
    /// How long it is in the end.
    pub(crate) settled_document: usize,
    /// The ring that listed all, before the commit.
    pub(crate) staged: Option<Arc<Ring>>,
}

/// What can happen next.
enum Happening {
    Deliver {
        from: usize,
        to: usize,
        message: Box<ClusterMessage>,
    },
    Tick(usize),
    Gossip(usize),
    /// A copy with little in it was sent.
    Moved(usize, transfers::Session),
    /// A node looks again whether it may send a copy.
    Move(usize),
}

/// What a node wished for in a step.
enum Wish {
    Send(Target, ClusterMessage),
    Adopt(Arc<Ring>),
    Answer(Result<AdminReply, Refusal>),
    Publish(Facts),
}

#[derive(Default)]
struct Wishes(RefCell<Vec<Wish>>);

impl Outward for Wishes {
    fn send(&self, to: Target, message: ClusterMessage) {
        self.0.borrow_mut().push(Wish::Send(to, message));
    }

    fn adopt(&self, ring: Arc<Ring>) {
        self.0.borrow_mut().push(Wish::Adopt(ring));
    }

    fn answer(&self, _id: u64, result: Result<AdminReply, Refusal>) {
        self.0.borrow_mut().push(Wish::Answer(result));
    }

    fn publish(&self, facts: Facts) {
        self.0.borrow_mut().push(Wish::Publish(facts));
    }

    fn left(&self) {}

    fn warn(&self, _text: String) {}

    fn not_saved(&self, _why: &str) {}

    fn saved_again(&self) {}
}

/// A disk that takes everything. That it takes time is told by the effects that follow.
struct Disk(Arc<std::sync::atomic::AtomicBool>);

impl RingStore for Disk {
    fn save(&mut self, _stored: &Stored) -> Result<(), String> {
        self.0.store(true, std::sync::atomic::Ordering::Relaxed);
        Ok(())
    }
}

struct Node {
    name: NodeName,
    keeper: Keeper,
    has_saved: Arc<std::sync::atomic::AtomicBool>,
    facts: Facts,
}

/// Many nodes.
pub(crate) struct Large {
    options: Options,
    rng: ChaCha8Rng,
    now_us: u64,
    queue: BTreeMap<(u64, u64), Happening>,
    queued: u64,
    nodes: Vec<Node>,
    by_name: BTreeMap<NodeName, usize>,
    by_address: BTreeMap<String, usize>,
    network: Network,
    transfers: Transfers,
    /// Answers to the operator of the first node that were not looked at yet.
    answers: Vec<Result<AdminReply, Refusal>>,
    outcome: Outcome,
}

impl Large {
    /// Nodes that each are a cluster of their own.
    pub(crate) fn new(options: Options) -> Large {
        let mut large = Large {
            rng: ChaCha8Rng::seed_from_u64(options.seed),
            now_us: 0,
            queue: BTreeMap::new(),
            queued: 0,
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
            facts: machine.facts(),
            keeper: Keeper::new(machine, Box::new(Disk(Arc::clone(&has_saved)))),
            has_saved,
        });
        let jitter_us = self.rng.random_range(0..1_000 * TICK_MS);
        self.push(jitter_us, Happening::Tick(number));
        let jitter_us = self.rng.random_range(0..1_000 * GOSSIP_MS);
        self.push(jitter_us, Happening::Gossip(number));
    }

    /// All others ask the first at once to be let in, and one plan is committed.
    ///
    /// # Errors
    /// What has not come true within `within_ms`.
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
            // Refused: asked again.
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

    fn push(&mut self, after_us: u64, happening: Happening) {
        self.queued += 1;
        self.queue
            .insert((self.now_us + after_us, self.queued), happening);
    }

    fn pass(&mut self, ms: u64) {
        let end_us = self.now_us + 1_000 * ms;
        while let Some(next) = self.queue.first_entry()
            && next.key().0 <= end_us
        {
            let ((at_us, _), happening) = next.remove_entry();
            self.now_us = at_us;
            self.happen(happening);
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
                    "not within the time: {what}; epoch {}, {} members, {} partitions are on their way, {} moves were made, {} MB sent",
                    ring.epoch,
                    ring.members.len(),
                    ring.next.len(),
                    self.transfers.done,
                    self.network.bytes / 1_000_000
                ));
            }
            self.pass(LOOK_MS);
        }
        Ok(())
    }

    fn ask(&mut self, node: usize, request: AdminRequest) {
        let id = self.queued + 1;
        self.step(node, Event::Admin { id, request });
    }

    fn happen(&mut self, happening: Happening) {
        match happening {
            Happening::Deliver { from, to, message } => {
                let from = self.nodes[from].name.clone();
                let message = *message;
                self.step(to, Event::Message { from, message });
            }
            Happening::Tick(node) => {
                self.step(node, Event::Tick);
                self.push(1_000 * TICK_MS, Happening::Tick(node));
            }
            Happening::Gossip(node) => {
                self.hear_some(node);
                self.push(1_000 * GOSSIP_MS, Happening::Gossip(node));
            }
            Happening::Moved(node, session) => self.moved(node, session),
            Happening::Move(node) => {
                self.transfers.looks_again(node);
                self.move_copies(node);
            }
        }
    }

    fn hear_some(&mut self, node: usize) {
        for _ in 0..GOSSIP_OF {
            let other = self.rng.random_range(0..self.nodes.len());
            if other != node {
                let (of, facts) = (self.nodes[other].name.clone(), self.nodes[other].facts);
                self.step(node, Event::Up(of.clone()));
                self.step(node, Event::Facts { node: of, facts });
            }
        }
    }

    /// One event at a node, and what becomes of what it wishes for.
    fn step(&mut self, node: usize, event: Event) {
        let (now_ms, wishes) = (self.now_ms(), Wishes::default());
        self.nodes[node].keeper.step(now_ms, event, &wishes);
        let has_saved = &self.nodes[node].has_saved;
        let has_saved = has_saved.swap(false, std::sync::atomic::Ordering::Relaxed);
        let after_us = if has_saved { 1_000 * SAVE_MS } else { 0 };
        for wish in wishes.0.into_inner() {
            match wish {
                Wish::Send(to, message) => self.send(node, &to, message, after_us),
                Wish::Adopt(ring) => self.adopted(node, &ring),
                Wish::Answer(result) if node == 0 => self.answers.push(result),
                Wish::Answer(_) => {}
                Wish::Publish(facts) => self.nodes[node].facts = facts,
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
        self.push(
            at_us - self.now_us,
            Happening::Deliver { from, to, message },
        );
    }

    fn adopted(&mut self, node: usize, ring: &Arc<Ring>) {
        if node == 0 {
            self.outcome.document = self.outcome.document.max(ring.encode().len());
        }
        let name = &self.nodes[node].name;
        self.transfers.adopted(node, name, ring);
        self.move_copies(node);
    }

    /// Begins as many sessions as the node may.
    fn move_copies(&mut self, node: usize) {
        let ring = self.ring(node).clone();
        let by_name = &self.by_name;
        let (begun, again) = self.transfers.begin(node, &ring, |name| by_name[name]);
        for session in begun {
            self.push(
                1_000 * transfers::SESSION_MS,
                Happening::Moved(node, session),
            );
        }
        if again {
            self.push(1_000 * transfers::FULL_MS, Happening::Move(node));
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
