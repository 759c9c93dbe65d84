//! Seeded simulation of Pub/Sub barriers, the event fence and subscriber counts.
//!
//! Two to four nodes run [`ClusterPubSub`], [`Peers`] and [`Subscription`] over ordered links with
//! random delays. Clients subscribe, unsubscribe and disconnect, while every node publishes and
//! commits writes as the leader of a shard. One node may stall or be cut off. `history` checks the
//! clients' observations against CONSISTENCY.md.
//!
//! Raft, restarts and races between the threads of one node are not simulated.
//! `FIRST=n SEEDS=1` replays a seed.

mod history;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_groups::Published;
use rkv_messages::redis::{RedisMessage, split};
use rkv_resp::Protocol;
use rkv_ring::NodeName;
use rkv_testkit::{EventQueue, Rng, seeds_by_each_tier};

use self::history::{
    Call, Fault, History, MAX_DELAY_MS, Moment, Outage, Publication, Reception, Source,
};
use super::Kind;
use super::cluster::{ClusterPubSub, TICK};
use super::subscription::Subscription;
use crate::clients::client::Client;
use crate::cluster::peers::Peers;
use crate::cluster::peers::link::Link;

const CHANNEL: Bytes = Bytes::from_static(b"channel");
/// The time that a run continues after the last command, for replies and deliveries.
const SETTLE_MS: u64 = 600;

enum Event {
    Tick(u64),
    Timer(Box<dyn FnOnce() + Send>),
    /// The next message from this peer arrives.
    Arrival(usize),
    /// The failure detector reports these peers as live.
    Liveness(Vec<NodeName>),
    Publish,
    Subscribe,
    /// The subscription with this index ends.
    Unsubscribe(usize),
}

enum Effect {
    Send(NodeName, RedisMessage, Bytes),
    Timer(Duration, Box<dyn FnOnce() + Send>),
    Published { id: usize, count: Option<u64> },
    Subscribed(usize),
}

struct SimulatedLink {
    peers: Vec<NodeName>,
    live: Mutex<Vec<NodeName>>,
    effects: Mutex<Vec<Effect>>,
}

impl SimulatedLink {
    fn emit(&self, effect: Effect) {
        self.effects.lock().push(effect);
    }
}

impl Link for SimulatedLink {
    fn all(&self) -> Vec<NodeName> {
        self.peers.clone()
    }

    fn live(&self) -> Vec<NodeName> {
        self.live.lock().clone()
    }

    fn live_supporting(&self, _: u16) -> Vec<NodeName> {
        self.live()
    }

    fn send(&self, to: &NodeName, message: RedisMessage, body: Bytes) {
        self.emit(Effect::Send(to.clone(), message, body));
    }

    fn after(&self, delay: Duration, expire: impl FnOnce() + Send + 'static) {
        self.emit(Effect::Timer(delay, Box::new(expire)));
    }
}

struct Node {
    link: Arc<SimulatedLink>,
    peers: Arc<Peers<SimulatedLink>>,
    pubsub: Arc<ClusterPubSub<SimulatedLink>>,
    /// The messages in flight from each node, with their arrival times.
    inbound: Vec<VecDeque<(u64, RedisMessage, Bytes)>>,
}

impl Node {
    fn new(me: &NodeName, names: &[NodeName], seed: u64) -> Node {
        let others = Vec::from_iter(names.iter().filter(|it| *it != me).cloned());
        let link = Arc::new(SimulatedLink {
            peers: others.clone(),
            live: Mutex::new(others),
            effects: Mutex::default(),
        });
        let peers = Arc::new(Peers::new(link.clone()));
        Node {
            pubsub: Arc::new(ClusterPubSub::new(Some(peers.clone()), seed)),
            inbound: vec![VecDeque::new(); names.len()],
            link,
            peers,
        }
    }

    fn receive(&self, from: &NodeName, message: RedisMessage, texts: Vec<Bytes>) {
        match message {
            RedisMessage::Answer { number, count } => {
                self.peers.answered(from, number, count, texts)
            }
            // The probe of a lagging peer.
            RedisMessage::Listeners { number, .. } => self.peers.responder(from, number)(0, &[]),
            _ => self.pubsub.receive(from, &message, &texts, || {
                self.pubsub.local.publish(false, &CHANNEL, &texts[0]);
            }),
        }
    }

    fn publish(&self, id: usize, source: Source) {
        let (text, link) = (Bytes::from(id.to_string()), self.link.clone());
        let reply = move |count| link.emit(Effect::Published { id, count });
        let subscribers = self.pubsub.subscribers();
        let count = match source {
            Source::Command => {
                return (self.pubsub).publish(false, &[CHANNEL, text], move |it| reply(Some(it)));
            }
            Source::Script => {
                subscribers.publish(Published {
                    command: None,
                    is_sharded: false,
                    channel: CHANNEL,
                    text,
                });
                Some(subscribers.count(false, &CHANNEL))
            }
            Source::KeyspaceEvent => {
                self.pubsub.local.publish(false, &CHANNEL, &text);
                self.peers.broadcast(&RedisMessage::Events, &[text]);
                None
            }
        };
        match subscribers.delays_reply(source == Source::Script) {
            true => subscribers.after_delivery(Box::new(move || reply(count))),
            false => reply(count),
        }
    }

    /// Replies to SUBSCRIBE or UNSUBSCRIBE.
    fn confirm(&self, reply: impl FnOnce() + Send + 'static) {
        match self.pubsub.announce_subscribers() {
            true => self.pubsub.confirm_subscribers(reply),
            false => reply(),
        }
    }
}

struct Simulator {
    rng: Rng,
    now: Moment,
    /// The time of the last command.
    end_ms: u64,
    /// The pending events, each with its node.
    queue: EventQueue<(usize, Event)>,
    names: Vec<NodeName>,
    nodes: Vec<Node>,
    subscriptions: BTreeMap<usize, Subscription<SimulatedLink>>,
    history: History,
}

impl Simulator {
    fn new(seed: u64, fault: Option<Fault>) -> Simulator {
        let mut rng = Rng(seed);
        let size = 2 + rng.below(3);
        let names = Vec::from_iter((0..size).map(|it| NodeName::from(it.to_string().as_str())));
        let nodes = Vec::from_iter(names.iter().map(|it| Node::new(it, &names, rng.draw())));
        let mut queue = EventQueue::default();
        for node in 0..nodes.len() {
            queue.push(rng.below(250), (node, Event::Tick(0)));
            queue.push(0, (node, Event::Publish));
        }
        // The fence matters only while a single node has subscribers, so most clients share one.
        for _ in 0..=rng.below(3) {
            let node = if rng.chance(750) { 0 } else { rng.below(size) };
            queue.push(rng.below(100), (node as usize, Event::Subscribe));
        }
        let mut sim = Simulator {
            rng,
            now: Moment::default(),
            end_ms: 1_000,
            queue,
            names,
            nodes,
            subscriptions: BTreeMap::new(),
            history: History::default(),
        };
        if let Some(fault) = fault {
            sim.schedule_outage(fault);
        }
        sim
    }

    fn schedule_outage(&mut self, fault: Fault) {
        let start_ms = self.rng.below(300);
        let outage = Outage {
            fault,
            node: self.rng.below(self.nodes.len() as u64) as usize,
            period_ms: start_ms..start_ms + 100 + self.rng.below(1_800),
        };
        for (index, node) in self.nodes.iter().enumerate() {
            let suspected_ms = start_ms + 800 + self.rng.below(800);
            if suspected_ms < outage.period_ms.end {
                let mut live = node.link.all();
                live.retain(|it| index != outage.node && *it != self.names[outage.node]);
                self.queue
                    .push(suspected_ms, (index, Event::Liveness(live)));
                let cleared_ms = outage.period_ms.end + 10 + self.rng.below(100);
                self.queue
                    .push(cleared_ms, (index, Event::Liveness(node.link.all())));
            }
        }
        self.end_ms = outage.recovered_ms() + 400;
        self.history.outage = Some(outage);
    }

    fn run(mut self) -> History {
        while let Some((ms, (node, event))) = self.queue.pop_until(self.end_ms + SETTLE_MS) {
            self.now = Moment {
                ms,
                step: self.now.step + 1,
            };
            if let Some(outage) = self.outage_of(node, Fault::Stall) {
                // A node resumes with its timers and sockets ready in any order.
                let resumed_ms = outage.period_ms.end + self.rng.below(5);
                self.queue.push(resumed_ms, (node, event));
                continue;
            }
            self.step(node, event);
            let effects = std::mem::take(&mut *self.nodes[node].link.effects.lock());
            effects.into_iter().for_each(|it| self.execute(node, it));
        }
        for (id, subscription) in &self.subscriptions {
            self.history.receptions[*id].received = received(subscription);
        }
        self.history
    }

    /// Returns the outage if `node` currently has this fault.
    fn outage_of(&self, node: usize, fault: Fault) -> Option<&Outage> {
        let outage = self.history.outage.as_ref();
        outage.filter(|it| {
            (it.node, it.fault) == (node, fault) && it.period_ms.contains(&self.now.ms)
        })
    }

    /// Schedules a client's next command, after a pause below one of `limits_ms`.
    fn schedule_command(&mut self, node: usize, limits_ms: &[u64], event: Event) {
        let limit_ms = *self.rng.pick(limits_ms);
        let at = self.now.ms + self.rng.below(limit_ms);
        if at < self.end_ms {
            self.queue.push(at, (node, event));
        }
    }

    fn step(&mut self, index: usize, event: Event) {
        let node = &mut self.nodes[index];
        let call = Call {
            node: index,
            started: self.now,
            replied: Moment::NEVER,
        };
        match event {
            Event::Tick(tick) => {
                node.pubsub.tick(tick);
                let at = self.now.ms + TICK.as_millis() as u64;
                self.queue.push(at, (index, Event::Tick(tick + 1)));
            }
            Event::Timer(expire) => expire(),
            Event::Arrival(from) => {
                let (_, message, body) = node.inbound[from].pop_front().unwrap();
                node.receive(&self.names[from], message, split(body).unwrap());
            }
            Event::Liveness(live) => *node.link.live.lock() = live,
            Event::Publish => {
                let source = match self.rng.below(8) {
                    0 => Source::Command,
                    1 => Source::Script,
                    _ => Source::KeyspaceEvent,
                };
                node.publish(self.history.publications.len(), source);
                self.history.publications.push(Publication {
                    call,
                    source,
                    count: None,
                });
                self.schedule_command(index, &[10, 80], Event::Publish);
            }
            Event::Subscribe => {
                let (id, link) = (self.history.receptions.len(), node.link.clone());
                let client = Client::new(id as u64, SocketAddr::from(([127, 0, 0, 1], 1)), 0);
                let mut subscription = Subscription::new(node.pubsub.clone(), Arc::new(client));
                subscription.add(Kind::Channel, &[CHANNEL], Protocol::Resp2);
                node.confirm(move || link.emit(Effect::Subscribed(id)));
                self.subscriptions.insert(id, subscription);
                self.history.receptions.push(Reception {
                    call,
                    ended_at: Moment::NEVER,
                    received: Vec::new(),
                });
            }
            Event::Unsubscribe(id) => {
                let mut subscription = self.subscriptions.remove(&id).unwrap();
                let reception = &mut self.history.receptions[id];
                (reception.ended_at, reception.received) = (self.now, received(&subscription));
                // Otherwise the client disconnects.
                if self.rng.chance(700) {
                    subscription.remove(Kind::Channel, &[], Protocol::Resp2);
                    node.confirm(|| {});
                }
                self.schedule_command(index, &[60, 200], Event::Subscribe);
            }
        }
    }

    fn execute(&mut self, node: usize, effect: Effect) {
        match effect {
            Effect::Send(to, message, body) => {
                let to = self.names.iter().position(|it| *it == to).unwrap();
                let is_cut_off = |node| self.outage_of(node, Fault::Partition).is_some();
                if is_cut_off(node) || is_cut_off(to) {
                    return;
                }
                let limit_ms = *self.rng.pick(&[3, 3, MAX_DELAY_MS]);
                let inbound = &mut self.nodes[to].inbound[node];
                let previous_ms = inbound.back().map_or(0, |(at, ..)| *at);
                let at = previous_ms.max(self.now.ms + self.rng.below(limit_ms));
                inbound.push_back((at, message, body));
                self.queue.push(at, (to, Event::Arrival(node)));
            }
            Effect::Timer(delay, expire) => {
                let at = self.now.ms + delay.as_millis() as u64;
                self.queue.push(at, (node, Event::Timer(expire)));
            }
            Effect::Published { id, count } => {
                let publication = &mut self.history.publications[id];
                (publication.call.replied, publication.count) = (self.now, count);
            }
            Effect::Subscribed(id) => {
                self.history.receptions[id].call.replied = self.now;
                let limits_ms: &[u64] = if self.rng.chance(50) {
                    &[4_000]
                } else {
                    &[20, 150]
                };
                self.schedule_command(node, limits_ms, Event::Unsubscribe(id));
            }
        }
    }
}

/// Returns the indexes of the publications that a subscriber has received.
fn received(subscription: &Subscription<SimulatedLink>) -> Vec<usize> {
    let backlog = subscription.subscriber().backlog.lock();
    let texts = backlog
        .messages
        .iter()
        .map(|it| String::from_utf8_lossy(&it.body));
    texts
        .map(|body| body.lines().last().unwrap().parse().unwrap())
        .collect()
}

fn sweep(fault: Option<Fault>, count: u64) {
    for seed in seeds_by_each_tier(count, 3 * count, 30 * count) {
        let history = Simulator::new(seed, fault).run();
        if let Err(violation) = history.check() {
            panic!("seed {seed}: {violation}; outage: {:?}", history.outage);
        }
    }
}

#[test]
fn subscribers_receive_later_messages_in_order_and_no_earlier_ones() {
    sweep(None, 150);
}

#[test]
fn stalled_node_weakens_only_its_own_guarantees_until_it_recovers() {
    sweep(Some(Fault::Stall), 100);
}

#[test]
fn cut_off_node_weakens_only_its_own_guarantees_until_it_recovers() {
    sweep(Some(Fault::Partition), 50);
}

#[test]
fn confirmation_lifts_the_fence_of_a_peer_that_it_did_not_wait_for() {
    let names = ["me", "fast", "suspected"].map(NodeName::from);
    let node = Node::new(&names[0], &names, 0);
    let client = Client::new(0, SocketAddr::from(([127, 0, 0, 1], 1)), 0);
    let mut subscription = Subscription::new(node.pubsub.clone(), Arc::new(client));
    subscription.add(Kind::Channel, &[CHANNEL], Protocol::Resp2);
    *node.link.live.lock() = vec![names[1].clone()];
    node.confirm(|| {});
    node.receive(&names[2], RedisMessage::Events, vec!["1".into()]);
    let effects = std::mem::take(&mut *node.link.effects.lock());
    for effect in effects {
        if let Effect::Send(to, RedisMessage::Barrier { number }, _) = effect
            && to == names[1]
        {
            node.receive(&to, RedisMessage::Answer { number, count: 0 }, Vec::new());
        }
    }
    node.receive(&names[2], RedisMessage::Events, vec!["2".into()]);
    assert_eq!(received(&subscription), [2]);
}
