//! Coordinates requests: carries each from its first message to its last answer.
//!
//! Any node coordinates. The state machine of a request (`rkv_quorum::Put`, `Get`) decides; the coordinator sends its
//! messages, feeds it the answers, and calls the caller back once. A machine steps under the lock of its table. Everything else happens
//! after that lock is released, so the messages of two steps may overtake each other, as they may in the network.
//!
//! Its parts: `asked` the request as it was asked · `in_flight` one request in flight · `translate` conversion to and from wire messages.

mod asked;
mod in_flight;
mod translate;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use rkv_messages::message::{Answer, Command, RequestId, Role};
use rkv_quorum::{Ask, Clock, Draft, Get, GetOutcome, Object, Put, PutOutcome, PutPolicy, Stamp};
use rkv_ring::{NodeName, Preflist};
use rkv_vnode::Router;
use rkv_vnode::router::Route;
use smallvec::SmallVec;

use crate::engine::Done;
use crate::error::KvError;
use crate::figures::{Counters, End, Op, SAMPLED};
use crate::replica::KV;

use in_flight::{Event, InFlight, Machine, ONLY_ASK, Output, Table};
use translate::{number_and_ask, wire_id, wire_role, within};

pub use asked::{Now, Place, Question, Reply, Times};

/// Requests are spread over this many tables.
const SHARDS: usize = 16;
/// At most this many are under way; one more is answered with BUSY at once.
pub const MOST_REQUESTS: usize = 32_768;
/// At most so many bytes of keys and values, but always one in each table.
pub const MOST_REQUEST_BYTES: usize = 512 << 20;
/// So long an owner that was slow to answer a get that spared others is relied on by none.
const SLOW_MS: u64 = 1_000;
/// Low bits of a request id that number the asks of one request.
const ASK_BITS: u32 = 12;
/// The ask whose answer nobody waits for: hints and repairs after the fact.
const UNHEARD: Ask = Ask((1 << ASK_BITS) - 1);
/// How long a replica may take over those.
const UNHEARD_WITHIN_MS: u32 = 5_000;

/// Carries the requests of one node.
pub struct Coordinator {
    me: NodeName,
    router: Router,
    clock: Arc<Clock>,
    counters: Counters,
    shards: Vec<Mutex<Table>>,
    next: AtomicU64,
    in_flight: AtomicUsize,
    /// Nodes that were slow of late, until when they count as that.
    slow: ArcSwap<BTreeMap<NodeName, u64>>,
}

impl Coordinator {
    /// A coordinator whose request ids begin at a place that differs in each boot.
    pub fn new(me: NodeName, router: Router, clock: Arc<Clock>, boot: u64) -> Coordinator {
        Coordinator {
            me,
            router,
            clock,
            counters: Counters::default(),
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            next: AtomicU64::new(boot & (u64::MAX >> (ASK_BITS + 2))),
            in_flight: AtomicUsize::new(0),
            slow: ArcSwap::default(),
        }
    }

    /// A request id that no other request of this boot has.
    pub fn fresh_id(&self) -> RequestId {
        wire_id(self.fresh_number(), ONLY_ASK)
    }

    fn fresh_number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed) & (u64::MAX >> (ASK_BITS + 1))
    }

    /// Requests under way.
    pub fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// What is counted of requests.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Makes a get that is about to begin spare owners, if at least `many` other requests are under way.
    pub fn spare(&self, get: &mut Get, many: usize, now_ms: u64) {
        if self.in_flight() >= many {
            let turn = self.next.load(Ordering::Relaxed) as usize;
            let slow = self.slow.load();
            get.spare(&self.me, turn, |node| {
                slow.get(node).is_some_and(|until_ms| now_ms < *until_ms)
            });
        }
    }

    /// Begins a put.
    pub fn put(
        &self,
        (draft, stamp): (Draft, Stamp),
        policy: PutPolicy,
        preflist: &Arc<Preflist>,
        place: Place,
        times: Times,
        done: Done<Result<PutOutcome, KvError>>,
    ) {
        let op = match draft {
            Draft::Tombstone | Draft::Part { body: None, .. } => Op::Delete,
            _ => Op::Put,
        };
        let bytes = place.key.len() + draft.bytes();
        let put = Put::new(policy, preflist, draft, stamp, self.me.clone());
        let request = InFlight {
            machine: Machine::Put(put, Some(done)),
            op,
            place,
            times,
            bytes,
            first_asks: 0,
        };
        self.begin(Box::new(request), policy.w);
    }

    /// Begins a get that needs `r` answers.
    pub fn get(
        &self,
        get: Get,
        r: u8,
        place: Place,
        times: Times,
        done: Done<Result<GetOutcome, KvError>>,
    ) {
        let request = InFlight {
            machine: Machine::Get(get, Some(done)),
            op: Op::Get,
            bytes: place.key.len(),
            place,
            times,
            first_asks: 0,
        };
        self.begin(Box::new(request), r);
    }

    /// Sends one command to `to`'s vnode of a service and waits for its answer; `None`: none came in time, or `to` was
    /// lost.
    pub fn ask(&self, to: &NodeName, question: Question, now: Now, done: Done<Option<Reply>>) {
        let (slot, key) = (question.slot, Bytes::new());
        let until_ms = now.ms() + question.timeout_ms;
        let request = InFlight {
            machine: Machine::Ask(to.clone(), Some(done)),
            op: Op::Other,
            place: Place { slot, key },
            times: Times { now, until_ms },
            bytes: 0,
            first_asks: 0,
        };
        let number = self.fresh_number();
        if !self.admit(number, Box::new(request), 1) {
            return;
        }
        let id = wire_id(number, ONLY_ASK);
        let route = Route {
            id,
            service: question.service,
            slot,
            ring: question.ring,
            role: Role::Owner,
            within_ms: within(until_ms, now.ms()),
        };
        let Question { command, body, .. } = question;
        if let Some((answer, body)) = self.router.deliver(&self.me, to, route, command, body) {
            self.answered(id, to, answer, body, now);
        }
    }

    // ---- what happens ----------------------------------------------------------------------------------------------

    /// A replica answered.
    pub fn answered(&self, id: RequestId, from: &NodeName, answer: Answer, body: Bytes, now: Now) {
        let (number, ask) = number_and_ask(id);
        if ask != UNHEARD {
            self.handle(number, Event::Answer(from.clone(), ask, answer, body), now);
        }
    }

    /// `node` cannot be reached any more; of these requests it is known that they never left.
    pub fn node_lost(&self, node: &NodeName, undelivered: &[RequestId], now_ms: u64) {
        let lost = self.select(|request| {
            let of_node = request.awaited().into_iter().filter(|(to, _)| *to == node);
            of_node.map(|(_, ask)| ask).collect::<SmallVec<[Ask; 2]>>()
        });
        for (number, ask) in lost {
            let sent = !undelivered.contains(&wire_id(number, ask));
            let event = Event::Unreachable(node.clone(), ask, sent);
            self.handle(number, event, Now::at_ms(now_ms));
        }
    }

    /// A ring was adopted: requests that go by another are routed anew.
    pub fn rerouted(&self, now_ms: u64) {
        let current = self.router.view().id();
        let behind = self.select(|it| (it.ring()? != current).then_some(it.place.slot));
        // Read after the requests: it is no older than what any of them is routed by.
        let view = self.router.view();
        for (number, slot) in behind {
            let preflist = view.preflist(view.ring().partition_of(slot));
            self.handle(number, Event::Preflist(preflist), Now::at_ms(now_ms));
        }
    }

    /// Time passed. A request that looked at the ring just before another was adopted, and began just after, was not
    /// there to be routed anew: it is now.
    pub fn tick(&self, now_ms: u64) {
        self.rerouted(now_ms);
        for (number, ()) in self.select(|it| it.is_due(now_ms).then_some(())) {
            self.handle(number, Event::Tick, Now::at_ms(now_ms));
        }
    }

    // ---- carrying ----------------------------------------------------------------------------------------------------

    /// Takes a request's first step. Its messages leave once it is in the table, where their answers find it.
    fn begin(&self, mut request: Box<InFlight>, quorum: u8) {
        let (number, op, times) = (self.fresh_number(), request.op, request.times);
        let mut output = Output::default();
        request.step(times.now.ms(), Event::Begin, &self.clock, &mut output);
        request.first_asks = output.sends.len() as u32;
        if output.is_finished || self.admit(number, request, quorum) {
            self.carry_out(number, op, times, &mut output, times.now);
        }
    }

    /// Puts a request into its table. False: that is full, and the caller was told at once, so that it can go elsewhere or slow down.
    fn admit(&self, number: u64, request: Box<InFlight>, quorum: u8) -> bool {
        let mut table = self.shard(number).lock();
        if table.has_room() {
            table.insert(number, request);
            self.in_flight.fetch_add(1, Ordering::Relaxed);
            return true;
        }
        drop(table);
        self.counters.ended(request.op, End::Busy);
        if let Some(completion) = request.busy(quorum) {
            completion.call_back();
        }
        false
    }

    /// Hands an event to a request, if that is still in flight.
    fn handle(&self, number: u64, event: Event<'_>, now: Now) {
        let mut table = self.shard(number).lock();
        let Some(request) = table.get_mut(number) else {
            return;
        };
        let (op, times) = (request.op, request.times);
        if number.is_multiple_of(SAMPLED)
            && let Event::Answer(node, ask, ..) = &event
            && (1..=request.first_asks).contains(&ask.0)
            && *node != self.me
        {
            let us = now.us().saturating_sub(times.now.us());
            self.counters.answered(node, us);
        }
        let mut output = Output::default();
        request.step(now.ms(), event, &self.clock, &mut output);
        let finished = output.is_finished.then(|| table.remove(number));
        drop(table);
        if finished.is_some() {
            self.in_flight.fetch_sub(1, Ordering::Relaxed);
        }
        self.carry_out(number, op, times, &mut output, now);
    }

    fn carry_out(&self, number: u64, op: Op, times: Times, output: &mut Output, now: Now) {
        if let Some(slow) = &output.hedged {
            self.hedged(slow, now.ms());
        }
        if !output.sends.is_empty() {
            self.send(number, times, output, now);
        }
        if let Some(completion) = output.completion.take() {
            let end = completion.end(|| self.router.wall_ms());
            self.count(number, op, times.now, end, now);
            completion.call_back();
        }
    }

    /// Delivers a step's commands. What this node's own copy answers at once is handled when all have left.
    fn send(&self, number: u64, times: Times, output: &mut Output, now: Now) {
        let encoded = output.objects.iter().map(Object::encode).map(Bytes::from);
        let bodies: SmallVec<[Bytes; 1]> = encoded.collect();
        let mut at_once: SmallVec<[Event<'_>; 1]> = SmallVec::new();
        for send in output.sends.drain(..) {
            let route = Route {
                id: wire_id(number, send.ask),
                service: KV,
                slot: send.slot,
                ring: send.ring,
                role: wire_role(send.role),
                within_ms: match send.ask {
                    UNHEARD => UNHEARD_WITHIN_MS,
                    _ => within(times.until_ms, now.ms()),
                },
            };
            if matches!(send.command, Command::Repair { .. }) {
                self.counters.repaired();
            }
            let (to, command) = (send.to, send.command);
            let body = send.object.map_or_else(Bytes::new, |at| bodies[at].clone());
            if let Some((answer, body)) = self.router.deliver(&self.me, &to, route, command, body)
                && send.ask != UNHEARD
            {
                at_once.push(Event::Answer(to, send.ask, answer, body));
            }
        }
        for answer in at_once {
            self.handle(number, answer, now);
        }
    }

    /// A get has asked the owners that it spared, because these were slow or for another reason.
    fn hedged(&self, nodes: &[NodeName], now_ms: u64) {
        self.counters.hedged();
        if nodes.is_empty() {
            return;
        }
        self.slow.rcu(|slow| {
            let mut slow = BTreeMap::clone(slow);
            slow.retain(|_, until_ms| now_ms < *until_ms);
            slow.extend(nodes.iter().map(|node| (node.clone(), now_ms + SLOW_MS)));
            slow
        });
    }

    /// A request has ended. One that ends in the call that began it is timed now and then: see [`crate::figures`].
    fn count(&self, number: u64, op: Op, began: Now, end: End, now: Now) {
        self.counters.ended(op, end);
        if now > began {
            self.counters.took(op, end, now.us() - began.us(), 1);
        } else if number.is_multiple_of(SAMPLED) {
            let us = self.router.now_us().saturating_sub(began.us());
            self.counters.took(op, end, us, SAMPLED);
        }
    }

    fn shard(&self, number: u64) -> &Mutex<Table> {
        &self.shards[number as usize % SHARDS]
    }

    /// All that `pick` finds in the requests in flight, each with its request's number.
    fn select<I: IntoIterator>(&self, pick: impl Fn(&InFlight) -> I) -> Vec<(u64, I::Item)> {
        let mut picked = Vec::new();
        for shard in &self.shards {
            for (number, request) in shard.lock().iter() {
                picked.extend(pick(request).into_iter().map(|it| (number, it)));
            }
        }
        picked
    }
}

#[cfg(test)]
mod sparing_tests;
#[cfg(test)]
mod tests;
