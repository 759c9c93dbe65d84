//! Runs the source and the target of a handoff against each other, over a channel that loses,
//! duplicates and reorders messages, while a client writes to the source.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, Message, RequestId, Role};
use rkv_ring::{Epoch, Member, Ring, Status, moves};
use rkv_storage::{Space, Store, StoreKey};

use crate::actor::{Actor, Event, Request};
use crate::effect::Effect;
use crate::fault::Fault;
use crate::fixtures::{Fixture, ID};
use crate::phase::Phase;
use crate::reply::ReplyTo;
use crate::service::{Context, Decision, Merged, Vnode};
use crate::view::View;

const SOURCE: usize = 0;
const TARGET: usize = 1;
const NAMES: [&str; 2] = ["a", "b"];
/// The number of keys before the handoff, which fill several pages.
const KEYS: u64 = 400;
/// The length of a round.
const ROUND_MS: u64 = 50;

/// Keeps the highest value of each key.
struct Highest;

impl Vnode for Highest {
    fn handle_command(&mut self, _: &Context<'_>, command: Command, value: Bytes) -> Decision {
        let Command::Put { key, .. } = command else {
            unreachable!("the client only writes");
        };
        Decision::Write {
            key,
            value,
            answer: Answer::Stored,
            known: None,
        }
    }

    fn merge(&self, stored: Option<&Bytes>, incoming: &Bytes) -> Merged {
        match stored < Some(incoming) {
            true => Merged::Changed(incoming.clone()),
            false => Merged::Unchanged,
        }
    }
}

/// Two nodes, the channel between them, a client and the claimant.
struct Pair {
    nodes: [(Fixture, Actor); 2],
    /// The messages in transit, with their recipients.
    channel: Vec<(usize, Message)>,
    random: u64,
    /// The key and value of each write, by its request ID.
    writes: Vec<(Bytes, Bytes)>,
    acknowledged: BTreeMap<Bytes, Bytes>,
    /// The attempt that the source has reported as ready, and as failed.
    ready: Option<u32>,
    broken: Option<u32>,
    aborted_sessions: usize,
}

impl Pair {
    /// Fills the replica of `a`, and lists its handoff to `b`.
    fn new(seed: u64, fault: Fault) -> Pair {
        let mut ring = Ring::clone(Fixture::new(&["a"]).view.ring());
        let member = Member::for_test(2, Status::Valid);
        ring.members.insert("b".into(), member);
        let node = |phase| {
            let mut fixture = Fixture::new(&["a"]);
            fixture.settings.fault = fault;
            let vnode = Box::new(Highest);
            let actor = Actor::new(ID, ring.cluster, ring.partitions, phase, vnode, seed);
            (fixture, actor)
        };
        let mut pair = Pair {
            nodes: [node(Phase::Serving), node(Phase::Absent)],
            channel: Vec::new(),
            random: seed,
            writes: Vec::new(),
            acknowledged: BTreeMap::new(),
            ready: None,
            broken: None,
            aborted_sessions: 0,
        };
        pair.adopt(ring);
        (0..KEYS).for_each(|number| pair.write(number));
        pair.next_epoch(|ring| {
            let mut target = ring.rows.clone();
            target[ID.partition.index()] = vec!["b".into()];
            moves::set_target(ring, target);
            moves::start(ring);
        });
        pair
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random = xxhash_rust::xxh3::xxh3_64(&self.random.to_le_bytes());
        self.random % limit
    }

    fn next_epoch(&mut self, change: impl FnOnce(&mut Ring)) {
        let mut ring = Ring::clone(self.nodes[SOURCE].0.view.ring());
        ring.epoch = Epoch(ring.epoch.0 + 1);
        change(&mut ring);
        self.adopt(ring);
    }

    fn adopt(&mut self, ring: Ring) {
        let ring = Arc::new(ring);
        for node in [TARGET, SOURCE] {
            let view = View::new(NAMES[node].into(), ring.clone());
            self.nodes[node].0.view = view.with_node(&NAMES[1 - node].into(), true);
            self.step(node, Event::View);
        }
    }

    /// Delivers `event`, and completes the writes that it causes.
    fn step(&mut self, node: usize, event: Event) {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let (fixture, actor) = &mut self.nodes[node];
            let mut effects = Vec::new();
            actor.step(&fixture.cx(), event, &mut effects);
            for effect in effects {
                events.extend(self.perform(node, effect));
            }
        }
    }

    fn perform(&mut self, node: usize, effect: Effect) -> Option<Event> {
        let store = &self.nodes[node].0.store;
        match effect {
            Effect::Write { token, batch, .. } => {
                let result = store.apply(&batch);
                return Some(Event::Landed { token, result });
            }
            Effect::Answer {
                to: ReplyTo::Local(id),
                answer: Answer::Stored,
                ..
            } => {
                let (key, value) = self.writes[id.0 as usize].clone();
                let highest = self.acknowledged.entry(key).or_default();
                *highest = value.max(highest.clone());
            }
            Effect::Send { message, .. } => self.channel.push((1 - node, *message)),
            Effect::MoveReady { attempt, .. } => self.ready = Some(attempt),
            Effect::MoveBroken { attempt } => self.broken = Some(attempt),
            Effect::Warn(_) => self.aborted_sessions += 1,
            _ => {}
        }
        None
    }

    /// Writes a value that is higher than all earlier ones.
    fn write(&mut self, key_number: u64) {
        let key = StoreKey::entry(Space::Data, ID.service.0, 0, 0, &key_number.to_be_bytes());
        let id = self.writes.len() as u64;
        let body = Bytes::copy_from_slice(&id.to_be_bytes());
        self.writes.push((key.clone(), body.clone()));
        let hint_for = Vec::new();
        let request = Request {
            to: ReplyTo::Local(RequestId(id)),
            role: Role::Owner,
            command: Command::Put { key, hint_for },
            body,
            within_ms: 10_000,
        };
        self.step(SOURCE, Event::Command(request));
    }

    /// Writes one key, and delivers most of the messages in transit, in random order.
    fn run_round(&mut self, loss_percent: u64) {
        let key_number = self.below(2 * KEYS);
        self.write(key_number);
        for _ in 0..self.channel.len() {
            let at = self.below(self.channel.len() as u64) as usize;
            let (to, message) = self.channel.swap_remove(at);
            if self.below(100) < 10 {
                self.channel.push((to, message.clone()));
            }
            if self.below(100) >= loss_percent {
                let (from, message) = (NAMES[1 - to].into(), Box::new(message));
                self.step(to, Event::Message { from, message });
            }
        }
        for node in [SOURCE, TARGET] {
            self.nodes[node].0.now_ms += ROUND_MS;
            self.step(node, Event::Tick);
        }
    }

    /// Runs until the claimant completes the handoff. The claimant is slow, and may act on a report
    /// of readiness although the session has failed since.
    fn complete(&mut self, loss_percent: u64) {
        for _ in 0..100_000 {
            self.run_round(loss_percent);
            if self.below(60) > 0 {
                continue;
            }
            let attempt = self.nodes[SOURCE].0.view.ring().moves[&ID.partition].attempt;
            if self.broken == Some(attempt) && self.below(2) == 0 {
                self.next_epoch(|ring| assert!(moves::cancel(ring, ID.partition)));
            } else if self.ready == Some(attempt) {
                return self.next_epoch(|ring| assert!(moves::complete(ring, ID.partition)));
            }
        }
        panic!("the handoff did not complete");
    }

    /// Returns the number of keys whose acknowledged value the target lacks.
    fn lost_writes(&self) -> usize {
        let store = &self.nodes[TARGET].0.store;
        let is_lost =
            |(key, value): &(&Bytes, &Bytes)| store.get(key).unwrap().as_ref() < Some(value);
        self.acknowledged.iter().filter(is_lost).count()
    }
}

#[test]
fn new_owner_has_every_acknowledged_write() {
    let mut aborted_sessions = 0;
    for seed in 0..24 {
        let loss_percent = [0, 2, 10][seed as usize % 3];
        let mut pair = Pair::new(seed, Fault::None);
        pair.complete(loss_percent);
        assert_eq!(pair.lost_writes(), 0, "seed {seed}");
        assert!(pair.acknowledged.len() as u64 >= KEYS, "seed {seed}");
        assert_eq!(*pair.nodes[TARGET].1.phase(), Phase::Serving, "seed {seed}");
        let source_phase = pair.nodes[SOURCE].1.phase();
        assert!(
            matches!(source_phase, Phase::Draining { .. }),
            "seed {seed}"
        );
        aborted_sessions += pair.aborted_sessions;
    }
    assert!(aborted_sessions > 0, "no session had to be resumed");
}

#[test]
#[cfg(debug_assertions)]
fn source_that_does_not_wait_for_the_target_loses_writes() {
    let loses_writes = |seed| {
        let mut pair = Pair::new(seed, Fault::AckBeforeForward);
        pair.complete(2);
        pair.lost_writes() > 0
    };
    assert!((0..24).any(loses_writes));
}
