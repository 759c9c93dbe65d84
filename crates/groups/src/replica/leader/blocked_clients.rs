//! The queue of blocked clients, as of BLPOP: first come, first served.
//!
//! The queue is not replicated. Coordinators poll their blocked requests and resend them to a new
//! leader; a request that is no longer polled is dropped. Every reply goes through the log, a
//! timeout too: that proves leadership and keeps a delayed duplicate from taking an element.
//!
//! A request of another node is woken and must claim its element (`presence`, `reservations`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use rkv_messages::groups::GroupReply;
use rkv_raft::{CommandId, Event, Fault, Proposal, RequestId};
use rkv_resp::Reply;
use rkv_ring::{NodeName, Slot};

use super::reservations::Reservations;
use super::{LeaderRequest, LeaderState};
use crate::evaluate::Evaluated;
use crate::evaluate::outcome::Outcome;
use crate::replica::evaluator::Attempt;
use crate::replica::{Replica, ReplicaContext};
use crate::request::{ReplyBuffer, Request};

/// A request that has not been polled for this long has lost its coordinator and its client.
const POLL_TIMEOUT_MS: u64 = 8_000;
/// The interval at which a timeout is retried while one of the request's keys is reserved.
const TIMEOUT_RETRY_MS: u64 = 10;
/// The number of further requests that are woken in advance for each one that is served. The number
/// of elements is unknown, and this serves many of them in a logarithmic number of round trips.
const WAKE_UPS_PER_POP: usize = 2;

/// The blocked requests.
#[derive(Default)]
pub(crate) struct BlockedClients {
    all: BTreeMap<RequestId, Waits>,
    by_key: BTreeMap<Bytes, BTreeSet<RequestId>>,
    /// The next wake-up time of each request.
    dues: BTreeSet<(u64, RequestId)>,
    /// Changed keys on which a request is blocked.
    changed: BTreeSet<Bytes>,
    pub(crate) reservations: Reservations,
}

struct Waits {
    keys: Vec<Bytes>,
    until_ms: u64,
    heard_ms: u64,
    due: u64,
}

impl BlockedClients {
    pub(crate) fn due(&self) -> Option<u64> {
        let timeout = self.dues.first().map(|(due, _)| *due);
        let changed = (!self.changed.is_empty()).then_some(0);
        let all = [timeout, changed, self.reservations.due()];
        all.into_iter().flatten().min()
    }

    /// Returns whether a new request must wait for the claim of a blocked one.
    pub(crate) fn must_defer(&self, request: &Request) -> bool {
        self.reservations.conflict_with(request)
    }

    /// Returns the requests that are blocked on `key`, in order.
    fn queue(&self, key: &Bytes) -> impl Iterator<Item = RequestId> {
        self.by_key.get(key).into_iter().flatten().copied()
    }

    /// Returns whether one of a request's keys may yet have an element for it.
    fn is_undecided(&self, request: RequestId) -> bool {
        let mut keys = self.all.get(&request).into_iter().flat_map(|it| &it.keys);
        keys.any(|key| self.reservations.contains(key) || self.changed.contains(key))
    }

    /// Has the queues of a request's keys served again.
    pub(crate) fn revisit(&mut self, request: RequestId) {
        let keys = self.all.get(&request).into_iter().flat_map(|it| &it.keys);
        self.changed.extend(keys.cloned());
    }

    /// Like [`BlockedClients::revisit`], but only for keys that may be reserved for the request.
    pub(crate) fn revisit_reserved(&mut self, request: RequestId) {
        let keys = self.all.get(&request).into_iter().flat_map(|it| &it.keys);
        let reserved = keys.filter(|key| self.reservations.contains(key));
        self.changed.extend(reserved.cloned());
    }

    pub(crate) fn holds(&self, request: RequestId) -> bool {
        self.all.contains_key(&request)
    }

    fn add(&mut self, now: u64, request: RequestId, keys: Vec<Bytes>, waits_ms: u64) {
        for key in &keys {
            self.by_key.entry(key.clone()).or_default().insert(request);
        }
        let until_ms = now.saturating_add(waits_ms);
        let waits = Waits {
            keys,
            until_ms,
            heard_ms: now,
            due: until_ms.min(now + POLL_TIMEOUT_MS),
        };
        self.dues.insert((waits.due, request));
        self.all.insert(request, waits);
    }

    /// Records a poll by the coordinator, which may end the wait early. Returns whether the request
    /// is blocked here.
    pub(crate) fn heard(&mut self, now: u64, request: RequestId, has_timed_out: bool) -> bool {
        let Some(waits) = self.all.get_mut(&request) else {
            return false;
        };
        waits.heard_ms = now;
        if has_timed_out {
            self.dues.remove(&(waits.due, request));
            (waits.until_ms, waits.due) = (now, now);
            self.dues.insert((now, request));
        }
        true
    }

    fn remove(&mut self, request: RequestId) -> Option<Waits> {
        self.revisit_reserved(request);
        let waits = self.all.remove(&request)?;
        self.dues.remove(&(waits.due, request));
        for key in &waits.keys {
            if let Some(others) = self.by_key.get_mut(key) {
                others.remove(&request);
                if others.is_empty() {
                    self.by_key.remove(key);
                }
            }
        }
        Some(waits)
    }

    /// Records that a key has changed.
    pub(crate) fn note(&mut self, key: &Bytes) {
        if self.by_key.contains_key(key) {
            self.changed.insert(key.clone());
        }
    }

    /// Records that all keys have been deleted.
    pub(crate) fn note_flush(&mut self) {
        self.changed.extend(self.by_key.keys().cloned());
    }

    /// Removes the next request that has timed out (`true`) or is no longer polled (`false`).
    fn next_over(&mut self, now: u64) -> Option<(RequestId, bool)> {
        loop {
            let (due, request) = *self.dues.first().filter(|(due, _)| *due <= now)?;
            let is_undecided = self.is_undecided(request);
            let waits = self.all.get_mut(&request)?;
            if now >= waits.until_ms && !is_undecided {
                return self.remove(request).map(|_| (request, true));
            } else if now >= waits.heard_ms + POLL_TIMEOUT_MS {
                return self.remove(request).map(|_| (request, false));
            }
            waits.due = match now >= waits.until_ms {
                true => now + TIMEOUT_RETRY_MS,
                false => waits.until_ms.min(waits.heard_ms + POLL_TIMEOUT_MS),
            };
            let next = (waits.due, request);
            self.dues.remove(&(due, request));
            self.dues.insert(next);
        }
    }

    /// Removes and returns the requests that are blocked on a key outside `slots`.
    pub(crate) fn outside(&mut self, slots: &Range<u16>) -> Vec<RequestId> {
        let is_here = |key: &Bytes| slots.contains(&Slot::of(key).0);
        let waiting = self.all.iter();
        let outside = waiting.filter(|(_, waits)| !waits.keys.iter().all(is_here));
        let outside: Vec<RequestId> = outside.map(|(request, _)| *request).collect();
        outside.iter().for_each(|it| drop(self.remove(*it)));
        outside
    }

    pub(crate) fn into_all(self) -> impl Iterator<Item = RequestId> {
        let deferred = self.reservations.into_deferred();
        self.all.into_keys().chain(deferred)
    }
}

/// The progress of serving the queue of one key.
#[derive(Default)]
struct Pass {
    /// Whether later pops would find nothing. Only the readers of consumer groups are still
    /// evaluated, because they get an error.
    is_missing: bool,
    /// Whether later requests that consume must wait for the claim of an earlier one.
    is_reserved: bool,
    /// How many of those may be woken in advance.
    spare_wake_ups: usize,
}

impl Replica {
    /// Queues a blocking request. If its keys `have_data`, it is woken in its turn.
    pub(crate) fn block(&mut self, mut asked: LeaderRequest, have_data: bool, now: u64) {
        let Some((keys, waits_ms)) = asked.request.as_ref().and_then(Request::waits_for) else {
            return;
        };
        asked.presence.revoke();
        let request = self.note(asked);
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.waiting.add(now, request, keys, waits_ms);
            if have_data {
                leader_state.waiting.revisit(request);
            }
        }
    }

    /// Postpones a request until a reserved key is released.
    pub(crate) fn defer(&mut self, asked: LeaderRequest) {
        let request = self.note(asked);
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.waiting.reservations.defer(request);
        }
    }

    /// Serves the requests blocked on changed keys, completes those that have timed out, and then
    /// logs the requests that were deferred for them.
    pub(crate) fn serve_waiting(&mut self, env: &mut ReplicaContext<'_>) {
        while (self.leader_state.as_ref()).is_some_and(LeaderState::serves_blocked) {
            self.expire_wake_ups(env.now);
            let Some(waiting) = self.leader_state.as_mut().map(|it| &mut it.waiting) else {
                return;
            };
            // Changed keys come first: a timeout asserts that the keys are empty.
            if let Some(key) = waiting.changed.pop_first() {
                waiting.reservations.release(&key);
                self.serve_from(&key, None, Pass::default(), env);
            } else if let Some((request, has_timed_out)) = waiting.next_over(env.now) {
                match self.asked.remove(&request).filter(|_| has_timed_out) {
                    // It was skipped, so its keys may not be empty. The coordinator sends it again.
                    Some(asked) if asked.presence.is_unresponsive() => {
                        asked.answer(GroupReply::Busy, Bytes::new(), env);
                    }
                    Some(asked) => self.time_out(asked, env),
                    None => tracing::debug!("dropped a blocked request that is no longer polled"),
                }
            } else {
                for request in waiting.reservations.take_deferred() {
                    if let Some(asked) = self.asked.remove(&request) {
                        self.log(asked, env);
                    }
                }
                return;
            }
        }
    }

    /// Logs the writes of a request that has just blocked: XREADGROUP creates its consumer, or
    /// updates its seen time. No key counts as changed, because there is no new data.
    pub(crate) fn log_consumer(&mut self, mut evaluated: Evaluated, env: &mut ReplicaContext<'_>) {
        evaluated.changed.clear();
        let (id, body) = (None, evaluated.outcome.encode());
        // No client waits for this proposal.
        let (request, proposal) = (RequestId(0), Proposal::Command { id, body });
        let before = self.group.last();
        self.take(env.now, Event::Propose { request, proposal });
        let index = self.group.last();
        if let Some(leader_state) = self.leader_state.as_mut().filter(|_| index > before) {
            leader_state.has_appended(index, evaluated);
        }
    }

    fn time_out(&mut self, asked: LeaderRequest, env: &mut ReplicaContext<'_>) {
        let mut replies = ReplyBuffer::default();
        if let Some(request) = &asked.request {
            replies.push(&Reply::NullArray, request.protocol);
        }
        let replies = replies.encode();
        if env.fault == Fault::EmptyWaitWithoutBarrier {
            return asked.answer(GroupReply::Done, replies, env);
        }
        let mut outcome = Outcome {
            replies,
            ..Outcome::default()
        };
        self.propose(asked, &mut outcome, None, env);
    }

    /// Evaluates the requests that are blocked on `key`, from the first or the one that follows
    /// `after`. Stops at one that needs a worker.
    fn serve_from(
        &mut self,
        key: &Bytes,
        after: Option<RequestId>,
        mut pass: Pass,
        env: &mut ReplicaContext<'_>,
    ) {
        let waiting = self.leader_state.as_ref().map(|it| &it.waiting);
        let queue = waiting.into_iter().flat_map(|it| it.queue(key));
        for id in Vec::from_iter(queue.filter(|id| Some(*id) > after)) {
            let Some(blocked) = self.asked.get_mut(&id) else {
                continue;
            };
            blocked.presence.expire(env.now);
            if blocked.presence.is_unresponsive() {
                continue;
            }
            if pass.is_reserved && blocked.traits.is_write {
                if pass.spare_wake_ups > 0 && self.wake(id, env) {
                    pass.spare_wake_ups -= 1;
                }
                continue;
            }
            let request = blocked.request.as_ref();
            let request = request.filter(|it| !pass.is_missing || it.is_of_stream_group());
            let Some(mut request) = request.cloned() else {
                continue;
            };
            let result = match self.evaluate_inline(&mut request, false, env) {
                Attempt::Done(result) => result,
                Attempt::TooLong => return self.start_job(vec![id], Some(key.clone()), env),
            };
            self.serve_one(key, id, result, &mut pass, env);
        }
        self.revoke_unused_claims(key);
    }

    /// Discards the claims for which `key` had no element, unless another key may have one.
    fn revoke_unused_claims(&mut self, key: &Bytes) {
        let Some(waiting) = self.leader_state.as_ref().map(|it| &it.waiting) else {
            return;
        };
        for id in waiting.queue(key).filter(|id| !waiting.is_undecided(*id)) {
            if let Some(blocked) = self.asked.get_mut(&id) {
                blocked.presence.revoke();
            }
        }
    }

    /// Handles a worker's result for a request that is blocked on `key`, and serves the later ones.
    pub(crate) fn resume_serving(
        &mut self,
        key: &Bytes,
        id: RequestId,
        result: Result<Evaluated, String>,
        env: &mut ReplicaContext<'_>,
    ) {
        let waiting = self.leader_state.as_ref().map(|it| &it.waiting);
        let mut pass = Pass {
            is_reserved: waiting.is_some_and(|it| it.reservations.contains(key)),
            ..Pass::default()
        };
        self.serve_one(key, id, result, &mut pass, env);
        self.serve_from(key, Some(id), pass, env);
    }

    /// Completes or wakes a request that is blocked on `key` if `result` has something for it.
    fn serve_one(
        &mut self,
        key: &Bytes,
        id: RequestId,
        result: Result<Evaluated, String>,
        pass: &mut Pass,
        env: &mut ReplicaContext<'_>,
    ) {
        let (Some(leader_state), Some(blocked)) = (&mut self.leader_state, self.asked.get(&id))
        else {
            return;
        };
        // Reads consume nothing, and each stream consumer group has its own position.
        let is_group = (blocked.request.as_ref()).is_some_and(Request::is_of_stream_group);
        match &result {
            Ok(it) if it.is_nothing => pass.is_missing |= !is_group && blocked.traits.is_write,
            // Stay blocked if the key has another type. Only a consumer group's reader gets that
            // error.
            Ok(it) if it.is_error && !is_group && !it.ready.contains(key) => {}
            Ok(it) if blocked.needs_claim(it, env) => {
                leader_state.waiting.reservations.reserve(key);
                pass.is_reserved = true;
                self.wake(id, env);
            }
            _ => {
                pass.spare_wake_ups += WAKE_UPS_PER_POP * usize::from(blocked.traits.is_write);
                let served = leader_state.waiting.remove(id);
                if let (Some(_), Some(asked)) = (served, self.asked.remove(&id)) {
                    match result {
                        Ok(evaluated) => drop(self.append(asked, evaluated, env)),
                        Err(text) => asked.refuse(&text, env),
                    }
                }
            }
        }
    }

    /// Cancels a blocking request whose client has disconnected.
    pub(crate) fn forget(&mut self, id: &CommandId) {
        let Some((&request, asked)) = self.asked.iter_mut().find(|(_, it)| it.is(id)) else {
            return;
        };
        // A request that has not blocked yet may be part of a job, so it cannot be removed.
        asked.presence.revoke();
        let waited = self
            .leader_state
            .as_mut()
            .and_then(|it| it.waiting.remove(request));
        if waited.is_some() {
            self.asked.remove(&request);
        }
    }

    /// Cancels the blocked requests of a failed node.
    pub(crate) fn forget_all_of(&mut self, node: &NodeName) {
        let Some(leader_state) = &mut self.leader_state else {
            return;
        };
        let of_it = |(request, asked): (&RequestId, &LeaderRequest)| {
            (asked.from == *node && leader_state.waiting.holds(*request)).then_some(*request)
        };
        let gone: Vec<RequestId> = self.asked.iter().filter_map(of_it).collect();
        for request in gone {
            leader_state.waiting.remove(request);
            self.asked.remove(&request);
        }
    }
}
