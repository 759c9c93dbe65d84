//! Coordinates requests, from the first message to the last reply.
//!
//! Any node can coordinate. Puts and gets that arrive together start as a batch, which only counts
//! replies. One that meets anything unusual gets a state machine (`rkv_quorum::Put` or `Get`). The
//! coordinator sends its messages, feeds it the replies and calls the caller back exactly once.
//!
//! ```text
//! caller --put/get--> Coordinator --commands--> Router --> local and remote vnodes
//!    ^                  |     ^                                       |
//!    +------done--------+     +----------------replies----------------+
//! ```
//!
//! A state machine steps under the lock of its table. Its effects run after the lock is released,
//! so the messages of two steps may be reordered, just as they may be in the network.
//!
//! - `request`: the parameters and inputs of a request.
//! - `operation`: a put or get as its caller submits it.
//! - `batch`, `batch_replies`: the start of a batch, and its replies.
//! - `page`: the read of a few elements, which only a batch can carry.
//! - `reread`: repeats a get that has overlapped its key's expiry.
//! - `in_flight`: a request with a state machine.
//! - `table`: all in-flight batches and requests.
//! - `joint_quorums`: additional write quorums while a keyspace's n changes.
//! - `suspicion`: how long requests wait for suspected nodes.
//! - `owner_order`: which owners a read queries first, and when it hedges.
//! - `translate`: conversion to and from wire messages.

mod batch;
mod batch_replies;
mod in_flight;
mod joint_quorums;
mod operation;
mod owner_order;
mod page;
mod request;
mod reread;
mod suspicion;
mod table;
mod translate;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rkv_messages::message::{Answer, Command, RequestId, Role};
use rkv_messages::rebuilding;
use rkv_quorum::{
    Clock, Get, GetOutcome, Object, PutOutcome, PutPolicy, ReplicaRequestId, Timestamp, WriteOp,
};
use rkv_ring::{NodeName, Preflist, Slot};
use rkv_vnode::Router;
use rkv_vnode::router::Route;
use smallvec::SmallVec;

use crate::environment::Done;
use crate::error::KvError;
use crate::limits::NodeLimits;
use crate::metrics::per_thread::PerThread;
use crate::metrics::{Counters, Op, RequestResult, SAMPLE_INTERVAL};
use crate::peers::PeerVersions;
use crate::replica::KV;
use crate::stall::StallDetector;

use batch::Waiting;
use in_flight::{Completion, InFlight, Machine, ONLY_SUB_REQUEST, Output};
use joint_quorums::JointQuorums;
use request::Event;
use suspicion::ClosedConnections;
use table::Table;
use translate::{wire_id, wire_role, within};

pub use crate::limits::MAX_REQUEST_BYTES;
pub(crate) use in_flight::OnSuspicion;
pub(crate) use operation::{Operation, ReadMode};
pub(crate) use owner_order::{OwnerOrder, ReadKind, SharedOrder};
pub(crate) use page::PageReplies;
pub use request::{KeyLocation, Now, Reply, RequestTiming, VnodeCommand};

#[doc(hidden)]
pub use crate::compat::coordinate_names::*;

/// Number of independently locked request tables.
const SHARDS: usize = 16;
/// Maximum number of in-flight requests. Further requests fail immediately with BUSY.
pub const MAX_REQUESTS: usize = 32_768;
/// Number of low bits of a request ID that identify the sub-request ([`ReplicaRequestId`]).
const SUB_REQUEST_BITS: u32 = 12;
/// Number of high bits of a request number that hold the index of an operation in its batch.
const INDEX_BITS: u32 = 8;
/// Number of the remaining bits, which also select the table. An ID's top bit belongs to vnodes.
const SEQUENCE_BITS: u32 = 63 - INDEX_BITS - SUB_REQUEST_BITS;
/// The sub-request number of fire-and-forget commands: hints and read repairs.
const FIRE_AND_FORGET: ReplicaRequestId = ReplicaRequestId((1 << SUB_REQUEST_BITS) - 1);
/// Timeout that replicas apply to fire-and-forget commands.
const FIRE_AND_FORGET_TIMEOUT_MS: u32 = 5_000;

/// Drives the requests that this node coordinates.
pub struct Coordinator {
    me: NodeName,
    router: Router,
    clock: Arc<Clock>,
    counters: Counters,
    shards: Vec<Mutex<Table>>,
    waiting: PerThread<Arc<Mutex<Waiting>>>,
    next: AtomicU64,
    in_flight: AtomicUsize,
    max_bytes: usize,
    sparing_from: usize,
    order: SharedOrder,
    closed: ClosedConnections,
    joint: JointQuorums,
    versions: PeerVersions,
    stalls: StallDetector,
}

impl Coordinator {
    /// Creates a coordinator. `boot` seeds the request IDs, so that they differ between boots.
    pub fn new(me: NodeName, router: Router, clock: Arc<Clock>, boot: u64) -> Coordinator {
        Coordinator {
            order: SharedOrder::new(me.clone()),
            me,
            router,
            clock,
            counters: Counters::default(),
            shards: (0..SHARDS).map(|_| Mutex::default()).collect(),
            waiting: PerThread::default(),
            next: AtomicU64::new(boot),
            in_flight: AtomicUsize::new(0),
            max_bytes: MAX_REQUEST_BYTES,
            sparing_from: NodeLimits::default().sparing_from,
            closed: ClosedConnections::default(),
            joint: JointQuorums::default(),
            versions: PeerVersions::default(),
            stalls: StallDetector::default(),
        }
    }

    /// Replaces the default limits.
    pub(crate) fn with_limits(mut self, limits: NodeLimits) -> Coordinator {
        self.max_bytes = limits.in_flight_bytes;
        self.sparing_from = limits.sparing_from;
        self
    }

    /// Returns the total size of the keys and values of in-flight requests.
    pub fn in_flight_bytes(&self) -> usize {
        self.shards.iter().map(|table| table.lock().bytes()).sum()
    }

    /// Returns a request ID that is unique within this boot.
    pub fn fresh_id(&self) -> RequestId {
        wire_id(self.fresh_number(), ONLY_SUB_REQUEST)
    }

    fn fresh_number(&self) -> u64 {
        self.next.fetch_add(1, Ordering::Relaxed) % (1 << SEQUENCE_BITS)
    }

    /// Returns the number of in-flight requests.
    pub fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// Returns the numbers of the single commands that await the reply of another node.
    #[doc(hidden)]
    pub fn remote_calls(&self) -> BTreeSet<u64> {
        let calls = self.select(|request| {
            matches!(&request.machine, Machine::Ask(to, ..) if *to != self.me).then_some(())
        });
        calls.into_iter().map(|(number, ())| number).collect()
    }

    /// Returns the monotonic time.
    pub(crate) fn now(&self) -> Now {
        Now::at_us(self.router.now_us())
    }

    /// Returns whether input that is read now may have waited through a stall of this process.
    pub fn has_just_stalled(&self) -> bool {
        self.stalls.has_just_stalled(self.now().ms())
    }

    pub(crate) fn joint_quorums(&self) -> &JointQuorums {
        &self.joint
    }

    pub(crate) fn versions(&self) -> &PeerVersions {
        &self.versions
    }

    /// Returns the body with which a full read of `slot` queries the owners after it has read
    /// `fallbacks`. `None` if the members do not support that, so that the read can only wait until
    /// enough owners have caught up.
    pub(crate) fn full_read_body(&self, slot: Slot, fallbacks: &[NodeName]) -> Option<Bytes> {
        let view = self.router.view();
        let preflist = view.preflist(view.ring().partition_of(slot));
        let is_supported = self.versions.allow_full_read(&view, preflist);
        is_supported.then(|| rebuilding::request(fallbacks))
    }

    pub(crate) fn order(&self) -> &SharedOrder {
        &self.order
    }

    /// Returns the round-trip time within which this node reaches a majority of the live members.
    #[doc(hidden)]
    pub fn majority_round_trip_us(&self) -> u64 {
        self.order.load().majority_round_trip_us()
    }

    /// Returns how long a get that starts now relies on `owner` before it hedges.
    #[doc(hidden)]
    pub fn hedge_ms(&self, owner: &NodeName) -> u64 {
        let order = self.order.load();
        order.hedge_ms(ReadKind::Record, owner, self.now().ms())
    }

    /// Returns the request counters.
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Restricts a get that has not started yet to r owners if at least `many` other requests are
    /// in flight.
    pub fn spare(&self, get: &mut Get, many: usize, now_ms: u64) {
        if self.in_flight() >= many {
            let turn = self.next.load(Ordering::Relaxed) as usize;
            let order = self.order.load();
            get.prefer(
                |owners| order.sort(owners, turn, now_ms),
                |owner| order.hedge_ms(ReadKind::Record, owner, now_ms),
            );
        }
    }

    /// Starts a put outside of any batch.
    pub fn put(
        &self,
        (write_op, stamp): (WriteOp, Timestamp),
        policy: PutPolicy,
        preflist: &Arc<Preflist>,
        location: KeyLocation,
        times: RequestTiming,
        done: Done<Result<PutOutcome, KvError>>,
    ) {
        let operation = Operation::put(location, (write_op, stamp), policy, done);
        self.start_alone(operation, preflist, times);
    }

    /// Starts a get that needs `r` replies, outside of any batch.
    pub fn get(
        &self,
        mut get: Get,
        r: u8,
        location: KeyLocation,
        times: RequestTiming,
        done: Done<Result<GetOutcome, KvError>>,
    ) {
        get.await_suspects(|node| !self.closed.contains(node));
        let request = InFlight {
            machine: Machine::Get(Box::new(get), Some(done), Vec::new()),
            op: Op::Get,
            bytes: location.key.len(),
            location,
            times,
            first_sub_requests: 0,
            reread: None,
        };
        self.begin(Box::new(request), r);
    }

    /// Sends one command to a vnode on `to`. Calls `done` with the reply, or with `None` if the
    /// request times out, `to` becomes unreachable or suspected, or the request table is full.
    pub fn call_owner(
        &self,
        to: &NodeName,
        call: VnodeCommand,
        now: Now,
        done: Done<Option<Reply>>,
    ) {
        self.call_as((to, Role::Owner), OnSuspicion::Abandon, call, now, done);
    }

    /// Like [`Coordinator::call_owner`], but addresses the node in the given role.
    pub(crate) fn call_as(
        &self,
        (to, role): (&NodeName, Role),
        on_suspicion: OnSuspicion,
        call: VnodeCommand,
        now: Now,
        done: Done<Option<Reply>>,
    ) {
        let (slot, key) = (call.slot, Bytes::new());
        let until_ms = now.ms() + call.timeout_ms;
        let request = InFlight {
            machine: Machine::Ask(to.clone(), on_suspicion, Some(done)),
            op: Op::Other,
            location: KeyLocation { slot, key },
            times: RequestTiming { now, until_ms },
            bytes: 0,
            first_sub_requests: 0,
            reread: None,
        };
        let number = self.fresh_number();
        if !self.admit(number, Box::new(request), 1) {
            return;
        }
        let id = wire_id(number, ONLY_SUB_REQUEST);
        let route = Route {
            id,
            service: call.service,
            slot,
            ring: call.ring,
            role,
            within_ms: within(until_ms, now.ms()),
        };
        let VnodeCommand { command, body, .. } = call;
        if let Some((reply, body)) = self.router.deliver(&self.me, to, route, command, body) {
            self.answered(id, to, reply, body, now);
        }
    }

    // ---- events ----

    /// Handles a replica's reply.
    pub fn answered(&self, id: RequestId, from: &NodeName, reply: Answer, body: Bytes, now: Now) {
        self.answered_all(from, &mut std::iter::once((id, reply, body)), now);
    }

    /// Handles the loss of `node`. `undelivered` lists the requests that are known not to have been
    /// sent.
    pub fn node_lost(&self, node: &NodeName, undelivered: &[RequestId], now_ms: u64) {
        let undelivered = BTreeSet::from_iter(undelivered);
        self.detach_awaiting(node);
        let lost = self.select(|request| {
            let of_node = request.awaited().into_iter().filter(|(to, _)| *to == node);
            of_node
                .map(|(_, sub_request)| sub_request)
                .collect::<SmallVec<[ReplicaRequestId; 2]>>()
        });
        for (number, sub_request) in lost {
            let sent = !undelivered.contains(&wire_id(number, sub_request));
            let event = Event::Unreachable(node.clone(), sub_request, sent);
            self.handle(number, event, Now::at_ms(now_ms));
        }
    }

    /// Reroutes the requests that do not use the current ring. Call it after adopting a ring.
    pub fn rerouted(&self, now_ms: u64) {
        let current = self.router.view().id();
        self.detach_if(|_, votes| votes.preflist().ring != current);
        let behind = self.select(|it| (it.ring()? != current).then_some(it.location.slot));
        // Read the view after the requests, so that it is at least as new as any of their rings.
        let view = self.router.view();
        for (number, slot) in behind {
            let preflist = view.preflist(view.ring().partition_of(slot));
            self.handle(number, Event::Preflist(preflist), Now::at_ms(now_ms));
        }
    }

    /// Processes timeouts. Also reroutes requests that read the ring just before an adoption but
    /// entered the table just after it.
    pub fn tick(&self, now_ms: u64) {
        self.stalls.tick(now_ms);
        // A thread that is blocked, or whose runtime has stopped, never ends its turn.
        self.waiting.all().for_each(|it| self.start_waiting(it));
        self.detach_if(|batch, votes| {
            batch.began.ms().saturating_add(votes.patience_ms()) <= now_ms
        });
        self.rerouted(now_ms);
        self.review_suspects(now_ms);
        for (number, ()) in self.select(|it| it.is_due(now_ms).then_some(())) {
            self.handle(number, Event::Tick, Now::at_ms(now_ms));
        }
    }

    // ---- driver ----

    /// Runs a request's first step. Its messages are sent only after it is in the table, so that
    /// replies can find it.
    fn begin(&self, mut request: Box<InFlight>, quorum: u8) {
        let (number, op, times) = (self.fresh_number(), request.op, request.times);
        let mut output = Output::default();
        request.step(times.now.ms(), Event::Begin, &self.clock, &mut output);
        request.first_sub_requests = output.sends.len() as u32;
        if output.is_finished || self.admit(number, request, quorum) {
            self.execute(number, op, times, &mut output, times.now);
        }
    }

    /// Inserts a request into its table. If the table is full, fails the request immediately, so
    /// that the caller can back off or use another node, and returns `false`.
    fn admit(&self, number: u64, request: Box<InFlight>, quorum: u8) -> bool {
        if let Some(mut table) = self.table_with_room(number) {
            table.insert(number, request);
            self.in_flight.fetch_add(1, Ordering::Relaxed);
            return true;
        }
        self.counters.completed(request.op, RequestResult::Busy);
        if let Some(completion) = request.busy(quorum) {
            completion.call_back();
        }
        false
    }

    /// Locks the table of the request `number`, unless it is full.
    fn table_with_room(&self, number: u64) -> Option<MutexGuard<'_, Table>> {
        let mut table = self.shard(number).lock();
        let mut has_memory = table.bytes() < self.max_bytes / SHARDS;
        if !has_memory {
            // One large value can exceed a table's share, so the total decides.
            drop(table);
            has_memory = self.in_flight_bytes() < self.max_bytes;
            table = self.shard(number).lock();
        }
        // So can a few large batches.
        let has_room = table.has_room() || self.in_flight() < MAX_REQUESTS;
        (has_memory && has_room).then_some(table)
    }

    /// Passes an event to a request, if it is still in flight.
    fn handle(&self, number: u64, event: Event<'_>, mut now: Now) {
        let mut table = self.shard(number).lock();
        let Some(request) = table.get_mut(number) else {
            return;
        };
        let (op, times) = (request.op, request.times);
        if number.is_multiple_of(SAMPLE_INTERVAL)
            && let Event::Answer(node, sub_request, ..) = &event
            && (1..=request.first_sub_requests).contains(&sub_request.0)
            && *node != self.me
        {
            let us = now.us().saturating_sub(times.now.us());
            self.counters.answered(node, us);
        }
        if let (Event::Preflist(preflist), Machine::Put(put, _)) = (&event, &mut request.machine) {
            self.joint
                .impose(put, &request.location.key, preflist, &self.clock, now.ms());
        }
        if let (Event::Answer(_, _, Answer::Newer(_) | Answer::Floor(_), _), Machine::Put(put, _)) =
            (&event, &mut request.machine)
        {
            // The reply may cause a restamp, and the process may have been paused since `now`.
            now = now.max(self.now());
            if let Some(end_ms) = self.stalls.last_stall_end_ms(now.ms()) {
                put.record_stall(end_ms);
            }
        }
        if let (Event::Answer(_, _, Answer::CatchingUp, _), Machine::Get(get, ..)) =
            (&event, &mut request.machine)
        {
            let view = self.router.view();
            get.allow_full_read(view.preflist(view.ring().partition_of(request.location.slot)));
        }
        let mut output = Output::default();
        request.step(now.ms(), event, &self.clock, &mut output);
        let reread = request.reread.take_if(|_| {
            let read_ms = now.ms().saturating_sub(times.now.ms());
            matches!(&output.completion, Some(Completion::Get(_, Ok(got))) if self.needs_reread(got, read_ms))
        });
        let finished = output.is_finished.then(|| table.remove(number));
        drop(table);
        if finished.is_some() {
            self.in_flight.fetch_sub(1, Ordering::Relaxed);
        }
        if let Some(reread) = reread
            && let Some(Completion::Get(done, _)) = output.completion.take()
        {
            self.reread(reread, done);
        }
        self.execute(number, op, times, &mut output, now);
    }

    fn execute(&self, number: u64, op: Op, times: RequestTiming, output: &mut Output, now: Now) {
        if output.has_hedged {
            self.counters.hedged();
        }
        if let Some(stragglers) = &output.stragglers {
            self.order
                .record_hedge(ReadKind::Record, stragglers, times.now.ms(), now.ms());
        }
        if !output.sends.is_empty() {
            self.send(number, times, output, now);
        }
        if let Some(completion) = output.completion.take() {
            if let Some(end) = completion.end(|| self.router.wall_ms()) {
                self.count(number, op, times.now, end, now);
            }
            completion.call_back();
        }
    }

    /// Sends a step's commands. Inline replies from the local replica are handled after all
    /// commands have been sent.
    fn send(&self, number: u64, times: RequestTiming, output: &mut Output, now: Now) {
        let encoded = output.objects.iter().map(Object::encode).map(Bytes::from);
        let bodies: SmallVec<[Bytes; 1]> = encoded.collect();
        let mut inline_events: SmallVec<[Event<'_>; 1]> = SmallVec::new();
        for send in output.sends.drain(..) {
            // A fallback comes from the list at the request's start. If it has been suspected
            // since, no further event would end the wait for it.
            if send.role == rkv_quorum::Role::Fallback
                && send.sub_request != FIRE_AND_FORGET
                && self.router.view().is_down(&send.to)
            {
                inline_events.push(Event::Unreachable(send.to, send.sub_request, false));
                continue;
            }
            let route = Route {
                id: wire_id(number, send.sub_request),
                service: KV,
                slot: send.slot,
                ring: send.ring,
                role: wire_role(send.role),
                within_ms: match send.sub_request {
                    FIRE_AND_FORGET => FIRE_AND_FORGET_TIMEOUT_MS,
                    _ => within(times.until_ms, now.ms()),
                },
            };
            if send.sub_request == FIRE_AND_FORGET && matches!(send.command, Command::Repair { .. })
            {
                self.counters.repaired();
            }
            let (to, command) = (send.to, send.command);
            let body = match (send.object, &output.read_fallbacks) {
                (Some(at), _) => bodies[at].clone(),
                (None, Some(fallbacks)) if send.role == rkv_quorum::Role::Owner => self
                    .full_read_body(send.slot, fallbacks)
                    .unwrap_or_default(),
                (None, _) => Bytes::new(),
            };
            if let Some((reply, body)) = self.router.deliver(&self.me, &to, route, command, body)
                && send.sub_request != FIRE_AND_FORGET
            {
                inline_events.push(Event::Answer(to, send.sub_request, reply, body));
            }
        }
        for event in inline_events {
            self.handle(number, event, now);
        }
    }

    /// Records a completed request. Requests that complete inline are timed by sampling; see
    /// [`crate::metrics`].
    fn count(&self, number: u64, op: Op, began: Now, end: RequestResult, now: Now) {
        self.counters.completed(op, end);
        if now > began {
            self.counters.took(op, end, now.us() - began.us(), 1);
        } else if number.is_multiple_of(SAMPLE_INTERVAL) {
            let us = self.router.now_us().saturating_sub(began.us());
            self.counters.took(op, end, us, SAMPLE_INTERVAL);
        }
    }

    fn shard(&self, number: u64) -> &Mutex<Table> {
        &self.shards[number as usize % SHARDS]
    }

    /// Returns all items that `pick` yields for the requests outside of batches, each with its
    /// request number.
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
