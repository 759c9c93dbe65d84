//! A small deterministic network simulator for the membership state machine.
//!
//! It has one clock and one seed. It performs effects one at a time, can crash a node between any
//! two of them, and restarts the node from its persisted state. Messages can be lost, duplicated,
//! delayed and reordered. A checker inspects every adopted ring.

#![allow(
    dead_code,
    unreachable_pub,
    reason = "each test module uses only a part of this simulator"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rkv_ring::boot;
use rkv_ring::claimant;
use rkv_ring::cluster::{
    AdminReply, AdminRequest, Body, Cluster, ClusterMessage, Config, Effect, Event, Fault,
    GossipState, Identity, Rejoin, Stored, Target,
};
use rkv_ring::{
    Addresses, AdminError, Ballot, ClusterId, Epoch, Incarnation, Member, NodeName, Partition,
    PartitionCount, Ring, RingDigest, Status,
};
use rkv_testkit::EventQueue;

pub const DETECTION_MS: u64 = 2_000;
const TICK_MS: u64 = 100;

/// The probabilities of the injected faults.
#[derive(Debug, Clone, Copy, Default)]
pub struct Faults {
    pub loss: f64,
    pub duplicate: f64,
    /// Delay of a message by up to [`Faults::late_ms`].
    pub late: f64,
    pub late_ms: u64,
    /// A crash before an effect.
    pub crash: f64,
    /// A possibly false suspicion, per tick and node.
    pub false_suspicion: f64,
}

/// A high rate of all faults.
pub const STORM: Faults = Faults {
    loss: 0.05,
    duplicate: 0.1,
    late: 0.5,
    late_ms: 1_500,
    crash: 0.05,
    false_suspicion: 0.1,
};

pub struct Node {
    pub identity: Identity,
    pub disk: Stored,
    /// `None` while it is down.
    pub machine: Option<Cluster>,
    pub left: bool,
    /// The previous incarnation of its data directory.
    pub former: Option<Incarnation>,
    pub warnings: Vec<String>,
    told: Vec<GossipState>,
    down_since: u64,
    up_at: Option<u64>,
}

enum SimEvent {
    Tick(NodeName),
    Arrive {
        from: NodeName,
        to: NodeName,
        message: Box<ClusterMessage>,
    },
}

type Answer = Result<AdminReply, AdminError>;

pub struct Network {
    pub now: u64,
    pub faults: Faults,
    pub nodes: BTreeMap<NodeName, Node>,
    pub answers: BTreeMap<u64, Answer>,
    /// Links that drop all messages, as (from, to).
    pub cut: BTreeSet<(NodeName, NodeName)>,
    /// Nodes that cannot save a ring. Their state machines are stalled, but they appear to be
    /// alive.
    pub stalled: BTreeSet<NodeName>,
    /// Messages are dropped if their debug text starts with one of these.
    pub dropped_messages: Vec<&'static str>,
    /// The ring of each (cluster, lineage, epoch) that was chosen.
    pub chosen: BTreeMap<(ClusterId, u64, Epoch), (RingDigest, Arc<Ring>)>,
    pub violations: Vec<String>,
    /// The nodes that have durably accepted a value, by parent digest and ballot.
    votes: BTreeMap<(RingDigest, Ballot), BTreeSet<NodeName>>,
    rng: ChaCha8Rng,
    queue: EventQueue<SimEvent>,
    asked: u64,
    /// A partition whose handoff never becomes ready.
    pub held: Option<Partition>,
    /// The configuration of the nodes that start from now on.
    pub config: Config,
    /// The nodes that report `old_version` as their highest ring version.
    pub old: BTreeSet<NodeName>,
    pub old_version: u16,
    /// Overrides the ring version that join requests claim to support.
    pub joiner_reads: Option<u16>,
}

pub fn name(text: &str) -> NodeName {
    NodeName::from(text)
}

pub fn identity(node: &str) -> Identity {
    let number = node.bytes().fold(0u128, |sum, b| sum * 256 + u128::from(b));
    Identity {
        name: name(node),
        incarnation: Incarnation(number),
        boot: 1,
        addresses: Addresses {
            peer: format!("{node}:7379"),
            redis: format!("{node}:6379"),
            http: format!("{node}:8098"),
        },
        zone: None,
        weight: 1.0,
    }
}

fn q(partitions: u16) -> PartitionCount {
    PartitionCount::new(partitions).unwrap()
}

/// Returns a settled ring of valid members with round-robin replica sets.
pub fn settled_ring(nodes: &[&str], partitions: u16) -> Ring {
    let first = Stored::found(&identity(nodes[0]), ClusterId(7), "test", q(partitions), 3);
    let mut ring = Ring::clone(&first.ring);
    for node in &nodes[1..] {
        let identity = identity(node);
        let member = Member {
            incarnation: identity.incarnation,
            status: Status::Valid,
            addresses: identity.addresses,
            zone: None,
            weight: 1.0,
        };
        ring.members.insert(name(node), member);
    }
    let owner = |p: usize, place: usize| name(nodes[(p + place) % nodes.len()]);
    for (p, row) in ring.rows.iter_mut().enumerate() {
        *row = (0..3).map(|place| owner(p, place)).collect();
    }
    ring
}

impl Network {
    pub fn new(seed: u64, fault: Fault) -> Network {
        Network {
            now: 0,
            faults: Faults::default(),
            nodes: BTreeMap::new(),
            answers: BTreeMap::new(),
            cut: BTreeSet::new(),
            stalled: BTreeSet::new(),
            dropped_messages: Vec::new(),
            chosen: BTreeMap::new(),
            violations: Vec::new(),
            votes: BTreeMap::new(),
            rng: ChaCha8Rng::seed_from_u64(seed),
            queue: EventQueue::default(),
            asked: 0,
            held: None,
            old: BTreeSet::new(),
            old_version: 1,
            joiner_reads: None,
            config: Config {
                detection_ms: DETECTION_MS,
                fault,
                ..Config::default()
            },
        }
    }

    /// Shortens the timeouts, so that more events overlap.
    pub fn shorten_timeouts(&mut self) {
        self.config.detection_ms = 300;
        self.config.epoch_interval_ms = 100;
        let nodes: Vec<NodeName> = self.nodes.keys().cloned().collect();
        for node in nodes {
            self.start(&node);
        }
    }

    /// Creates a network of single-node clusters.
    pub fn of_singles(nodes: &[&str]) -> Network {
        let mut network = Network::new(1, Fault::None);
        for node in nodes {
            network.add_single(node, 16);
        }
        network
    }

    /// Creates a network with one cluster of these members.
    pub fn of_cluster(nodes: &[&str], seed: u64, fault: Fault) -> Network {
        let ring = settled_ring(nodes, 16);
        let mut network = Network::new(seed, fault);
        for node in nodes {
            network.add(identity(node), Stored::fresh(ring.clone()));
        }
        network
    }

    pub fn add_single(&mut self, node: &str, partitions: u16) {
        let identity = identity(node);
        let cluster = ClusterId(identity.incarnation.0);
        let stored = Stored::found(&identity, cluster, "test", q(partitions), 3);
        self.add(identity, stored);
    }

    pub fn add(&mut self, identity: Identity, disk: Stored) {
        let node = identity.name.clone();
        let ring = disk.ring.clone();
        self.nodes.insert(
            node.clone(),
            Node {
                identity,
                disk,
                machine: None,
                left: false,
                former: None,
                warnings: Vec::new(),
                told: Vec::new(),
                down_since: self.now,
                up_at: None,
            },
        );
        self.observe(&ring);
        self.start(&node);
        self.schedule(TICK_MS, SimEvent::Tick(node));
    }

    pub fn start(&mut self, node: &NodeName) {
        let seed = self.rng.random();
        let comeback = self.nodes[node].former.map(|from| Rejoin {
            from,
            until_ms: u64::MAX,
        });
        let config = Config {
            seed,
            comeback,
            ..self.config.clone()
        };
        let now = self.now;
        let state = self.nodes.get_mut(node).unwrap();
        state.identity.boot = boot::next(state.identity.boot, 0);
        state.up_at = None;
        let machine = Cluster::new(state.identity.clone(), state.disk.clone(), config, now);
        state.told.push(machine.gossip_state());
        state.machine = Some(machine);
    }

    pub fn crash(&mut self, node: &NodeName) {
        let state = self.nodes.get_mut(node).unwrap();
        state.machine = None;
        state.down_since = self.now;
    }

    /// Restarts the node with an empty data directory, as a single-node cluster.
    pub fn wipe(&mut self, node: &str) {
        let node = name(node);
        self.crash(&node);
        let state = self.nodes.get_mut(&node).unwrap();
        state.identity.incarnation.0 += 1 << 64;
        let cluster = ClusterId(state.identity.incarnation.0);
        let partitions = state.disk.ring.partitions;
        state.disk = Stored::found(&state.identity, cluster, "test", partitions, 3);
        let ring = state.disk.ring.clone();
        self.observe(&ring);
        self.start(&node);
    }

    pub fn ring(&self, node: &str) -> &Arc<Ring> {
        self.nodes[&name(node)]
            .machine
            .as_ref()
            .expect("it is up")
            .ring()
    }

    /// Returns the latest chosen ring of `cluster`.
    pub fn latest(&self, cluster: ClusterId) -> &Arc<Ring> {
        let rings = self
            .chosen
            .range((cluster, 0, Epoch(0))..=(cluster, u64::MAX, Epoch(u64::MAX)));
        let (_, (_, ring)) = rings.last().expect("the cluster exists");
        ring
    }

    pub fn random(&mut self, below: usize) -> usize {
        self.rng.random_range(0..below)
    }

    /// Sends an operator request to `node`. Returns the key of its reply in [`Network::answers`].
    pub fn ask(&mut self, node: &str, request: AdminRequest) -> u64 {
        self.asked += 1;
        let id = self.asked;
        self.deliver(&name(node), Event::Admin { id, request });
        id
    }

    /// Sends an operator request and waits for the reply.
    pub fn answer(&mut self, node: &str, request: AdminRequest) -> Answer {
        let id = self.ask(node, request);
        self.run_until(10_000, |network| network.answers.contains_key(&id));
        self.answers[&id].clone()
    }

    /// Delivers `event` to `node`, if it is up, and performs the resulting effects.
    pub fn deliver(&mut self, node: &NodeName, event: Event) {
        if self.stalled.contains(node) {
            return;
        }
        let now = self.now;
        let mut effects = Vec::new();
        match self
            .nodes
            .get_mut(node)
            .and_then(|state| state.machine.as_mut())
        {
            Some(machine) => machine.step(now, event, &mut effects),
            None => return,
        }
        for effect in effects {
            if self.faults.crash > 0.0 && self.rng.random_bool(self.faults.crash) {
                self.crash(node);
                let back = self.rng.random_range(10..300);
                self.nodes.get_mut(node).unwrap().up_at = Some(now + back);
                return;
            }
            self.carry(node, effect);
        }
    }

    fn carry(&mut self, node: &NodeName, effect: Effect) {
        match effect {
            Effect::Send { to, message } => self.post(node, &to, message),
            Effect::Persist(stored) => {
                self.count(node, &stored);
                self.nodes.get_mut(node).unwrap().disk = stored;
            }
            Effect::Adopt(ring) => {
                if self.nodes[node].disk.ring != ring {
                    self.violations
                        .push(format!("{node} routes by a ring not on disk"));
                }
                self.observe(&ring);
            }
            Effect::Answer { id, result } => {
                if self.answers.insert(id, result).is_some() {
                    self.violations
                        .push(format!("request {id} was answered twice"));
                }
            }
            Effect::Publish(facts) => self.nodes.get_mut(node).unwrap().told.push(facts),
            Effect::Left => self.nodes.get_mut(node).unwrap().left = true,
            Effect::Superseded { may_return } => {
                let state = self.nodes.get_mut(node).unwrap();
                if may_return {
                    state.former = Some(state.identity.incarnation);
                    state.identity.incarnation.0 += 1 << 64;
                    self.start(node);
                } else {
                    state.left = true;
                }
            }
            Effect::Warn(text) => self.nodes.get_mut(node).unwrap().warnings.push(text),
        }
    }

    /// Counts a vote. A ring is chosen once a majority has durably accepted it at one ballot, even
    /// if no node knows that yet.
    fn count(&mut self, node: &NodeName, stored: &Stored) {
        let Some(accepted) = &stored.acceptor.accepted else {
            return;
        };
        let ballot = (stored.ring.digest(), accepted.ballot.clone());
        let votes = self.votes.entry(ballot).or_default();
        votes.insert(node.clone());
        if claimant::is_majority(&stored.ring, votes) {
            self.observe(&accepted.ring);
        }
    }

    /// Checks that each epoch has only one ring, and that its parent is the previous ring.
    fn observe(&mut self, ring: &Arc<Ring>) {
        let (id, digest) = (ring.id(), ring.digest());
        let key = |epoch| (id.cluster, id.lineage, epoch);
        let (known, _) = self
            .chosen
            .entry(key(id.epoch))
            .or_insert_with(|| (digest, ring.clone()));
        if *known != digest {
            self.violations
                .push(format!("two rings were chosen for epoch {}", id.epoch));
        }
        if let Some((before, _)) = self.chosen.get(&key(Epoch(id.epoch.0 - 1)))
            && ring.parent != *before
        {
            self.violations
                .push(format!("epoch {} does not follow the one before", id.epoch));
        }
    }

    /// Returns the running node that has `address`, or else the node that its host names.
    fn node_at(&self, address: &str) -> NodeName {
        let mut running = self.nodes.iter().filter(|(_, node)| node.machine.is_some());
        match running.find(|(_, node)| node.identity.addresses.peer == address) {
            Some((found, _)) => found.clone(),
            None => name(address.split(':').next().unwrap_or_default()),
        }
    }

    fn post(&mut self, from: &NodeName, to: &Target, mut message: ClusterMessage) {
        if let Body::JoinRequest(request) = &mut message.body {
            request.reads = self.joiner_reads.unwrap_or(request.reads);
        }
        let to = match to {
            Target::Node(node) => node.clone(),
            Target::Address(address) => self.node_at(address),
        };
        let text = format!("{:?}", message.body);
        if self
            .dropped_messages
            .iter()
            .any(|word| text.starts_with(word))
        {
            return;
        }
        let copies = 1 + usize::from(self.rng.random_bool(self.faults.duplicate));
        for _ in 0..copies {
            if self.rng.random_bool(self.faults.loss) {
                continue;
            }
            let is_late = self.rng.random_bool(self.faults.late);
            let most = if is_late { self.faults.late_ms } else { 20 };
            let delay = self.rng.random_range(1..=most);
            let (from, to) = (from.clone(), to.clone());
            let message = Box::new(message.clone());
            self.schedule(delay, SimEvent::Arrive { from, to, message });
        }
    }

    fn schedule(&mut self, delay: u64, sim_event: SimEvent) {
        self.queue.push(self.now + delay, sim_event);
    }

    /// Runs for `ms`, or until `done` holds. Returns whether it holds.
    pub fn run_until(&mut self, ms: u64, done: impl Fn(&Network) -> bool) -> bool {
        let end = self.now + ms;
        while !done(self) {
            let Some((at, event)) = self.queue.pop_until(end) else {
                self.now = end;
                return false;
            };
            self.now = at;
            match event {
                SimEvent::Tick(node) => self.tick(node),
                SimEvent::Arrive { from, to, message } => {
                    if !self.cut.contains(&(from.clone(), to.clone())) {
                        let message = *message;
                        self.deliver(&to, Event::Message { from, message });
                    }
                }
            }
        }
        true
    }

    pub fn run(&mut self, ms: u64) {
        self.run_until(ms, |_| false);
    }

    /// Delivers failure detector results, gossip from one peer, vnode reports and a tick to `node`.
    fn tick(&mut self, node: NodeName) {
        self.schedule(TICK_MS, SimEvent::Tick(node.clone()));
        if self.nodes[&node].up_at.is_some_and(|at| self.now >= at) {
            self.start(&node);
        }
        let others: Vec<NodeName> = self.nodes.keys().filter(|n| **n != node).cloned().collect();
        for other in &others {
            let state = &self.nodes[other];
            let is_cut = self.cut.contains(&(other.clone(), node.clone()));
            let unheard = self.now - state.down_since;
            let incarnation = state.identity.incarnation;
            let known = self.nodes[&node].machine.as_ref().map(|m| m.ring());
            let listed = known.and_then(|ring| ring.members.get(other));
            let is_other = listed.is_some_and(|member| member.incarnation != incarnation);
            let is_dead = is_cut
                || is_other
                || (state.machine.is_none() && unheard >= self.config.detection_ms);
            let is_false_suspicion = self.faults.false_suspicion > 0.0
                && self.rng.random_bool(self.faults.false_suspicion);
            let event = if is_dead || is_false_suspicion {
                Event::Down
            } else {
                Event::Up
            };
            // With false suspicions enabled, correct them only occasionally.
            if self.faults.false_suspicion == 0.0
                || is_false_suspicion
                || self.rng.random_bool(0.05)
            {
                self.deliver(&node, event(other.clone()));
            }
        }
        if !others.is_empty() {
            let other = others[self.random(others.len())].clone();
            let told = &self.nodes[&other].told;
            let back = if self.faults.late > 0.0 {
                told.len().min(5)
            } else {
                1
            };
            let mut facts = told[told.len() - 1 - self.rng.random_range(0..back)];
            if self.old.contains(&other) {
                facts.reads = self.old_version;
            }
            let speaker = &self.nodes[&other];
            let addresses = speaker.identity.addresses.clone();
            let start = (speaker.identity.incarnation, speaker.identity.boot);
            let speaks = speaker.machine.is_some();
            if !self.cut.contains(&(other.clone(), node.clone())) {
                let at = other.clone();
                self.deliver(&node, Event::Facts { node: other, facts });
                if speaks {
                    let told = Event::Addresses {
                        node: at,
                        start,
                        addresses,
                    };
                    self.deliver(&node, told);
                }
            }
        }
        self.work(&node);
        self.deliver(&node, Event::Tick);
    }

    /// Simulates the vnodes of `node`: handoffs become ready or, under faults, break, and an
    /// exiting node is drained.
    fn work(&mut self, node: &NodeName) {
        let Some(machine) = &self.nodes[node].machine else {
            return;
        };
        let ring = machine.ring().clone();
        for (&partition, m) in ring.moves.iter().filter(|(_, m)| m.from == *node) {
            if self.held == Some(partition) {
                continue;
            }
            let event = if self.faults.loss > 0.0 && self.rng.random_bool(0.1) {
                Event::MoveBroken {
                    partition,
                    attempt: m.attempt,
                }
            } else {
                let incarnation_of = |node: &NodeName| ring.members[node].incarnation;
                Event::MoveReady {
                    partition,
                    attempt: m.attempt,
                    from: m.from.clone(),
                    to: m.to.clone(),
                    incarnations: (incarnation_of(&m.from), incarnation_of(&m.to)),
                }
            };
            self.deliver(node, event);
        }
        let incarnation = self.nodes[node].identity.incarnation;
        let listed = ring
            .members
            .get(node)
            .filter(|m| m.incarnation == incarnation);
        if listed.is_none_or(|m| m.status == Status::Exiting) {
            self.deliver(node, Event::Drained);
        }
    }

    /// With equal probability, heals all links, isolates a node in one or both directions, or does
    /// nothing.
    pub fn cut_at_random(&mut self) {
        match self.random(3) {
            0 => self.cut.clear(),
            1 => {
                let names: Vec<NodeName> = self.nodes.keys().cloned().collect();
                let node = names[self.random(names.len())].clone();
                let ways = self.random(3);
                for other in names {
                    if ways != 1 {
                        self.cut.insert((node.clone(), other.clone()));
                    }
                    if ways != 2 {
                        self.cut.insert((other, node.clone()));
                    }
                }
            }
            _ => {}
        }
    }

    /// Stops all faults, heals all links and restarts crashed nodes.
    pub fn heal(&mut self) {
        self.faults = Faults::default();
        self.cut.clear();
        let down: Vec<NodeName> = self
            .nodes
            .iter()
            .filter(|(_, s)| s.machine.is_none())
            .map(|(n, _)| n.clone())
            .collect();
        for node in down {
            self.start(&node);
        }
    }
}
