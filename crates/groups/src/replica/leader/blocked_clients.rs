//! The queue of blocked clients, as of BLPOP: first come, first served.
//!
//! The queue is not replicated. Coordinators poll their blocked requests and resend them to a new
//! leader; a request that is no longer polled is dropped. A timeout goes through the log or
//! `unlogged`: both prove leadership and keep a delayed duplicate from taking an element.
//!
//! A request of another node is woken and must claim its element (`pending/presence` and
//! `reservations`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};

use bytes::Bytes;
use rkv_messages::groups::GroupMessage;
use rkv_raft::{CommandId, GroupId, RequestId};
use rkv_ring::{NodeName, Slot};

use super::reservations::Reservations;
use crate::replica::context::ReplicaContext;
use crate::replica::pending::presence::Presence;
use crate::replica::pending::{LeaderRequest, PendingRequests};
use crate::request::Request;

/// A request that has not been polled for this long has lost its coordinator and its client.
const POLL_TIMEOUT_MS: u64 = 8_000;
/// The interval at which a timeout is retried while one of the request's keys is reserved.
const TIMEOUT_RETRY_MS: u64 = 10;

/// The blocked requests.
#[derive(Default)]
pub(crate) struct BlockedClients {
    all: BTreeMap<RequestId, Waits>,
    by_key: BTreeMap<Bytes, Queue>,
    /// The requests that may have a wake-up or a claim.
    woken: BTreeSet<RequestId>,
    /// The next wake-up time of each request.
    timers: BTreeSet<(u64, RequestId)>,
    /// Changed keys on which a request is blocked.
    changed: BTreeSet<Bytes>,
    reservations: Reservations,
}

/// The requests that are blocked on one key.
#[derive(Default)]
struct Queue {
    all: BTreeSet<RequestId>,
    /// Those of XREAD and XREADGROUP.
    stream_readers: BTreeSet<RequestId>,
}

struct Waits {
    keys: Vec<Bytes>,
    until_ms: u64,
    heard_ms: u64,
    /// The time at which the request is evaluated again without a change, or `u64::MAX`.
    revisit_ms: u64,
    due: u64,
}

impl BlockedClients {
    pub(super) fn due(&self) -> Option<u64> {
        let timeout = self.timers.first().map(|(due, _)| *due);
        let changed = (!self.changed.is_empty()).then_some(0);
        let all = [timeout, changed, self.reservations.due()];
        all.into_iter().flatten().min()
    }

    pub(super) fn into_all(self) -> impl Iterator<Item = RequestId> {
        let deferred = self.reservations.into_deferred();
        self.all.into_keys().chain(deferred)
    }

    // ---- the queues -----------------------------------------------------------------------------

    /// Queues a blocking request. If its keys `have_data`, it is woken in its turn.
    pub(super) fn block(
        &mut self,
        now: u64,
        mut request: LeaderRequest,
        have_data: bool,
        pending: &mut PendingRequests,
    ) -> Option<RequestId> {
        let (keys, waits_ms) = request.body.as_ref().and_then(Request::waits_for)?;
        request.presence.revoke();
        let is_group = request
            .body
            .as_ref()
            .is_some_and(Request::is_of_stream_group);
        let reads_stream = is_group || !request.traits.is_write;
        let id = pending.add(request);
        for key in &keys {
            let queue = self.by_key.entry(key.clone()).or_default();
            queue.all.insert(id);
            queue.stream_readers.extend(reads_stream.then_some(id));
        }
        self.add(now, id, keys, waits_ms);
        if have_data {
            self.revisit(id);
        }
        Some(id)
    }

    /// Has a request evaluated again after a delay, if there is one, even if its keys do not change.
    pub(super) fn revisit_after(&mut self, now: u64, request: RequestId, delay_ms: Option<u64>) {
        if let Some(delay_ms) = delay_ms
            && let Some(waits) = self.all.get_mut(&request)
        {
            self.timers.remove(&(waits.due, request));
            waits.revisit_ms = now.saturating_add(delay_ms.max(1));
            waits.due = waits.due.min(waits.revisit_ms);
            self.timers.insert((waits.due, request));
        }
    }

    fn add(&mut self, now: u64, request: RequestId, keys: Vec<Bytes>, waits_ms: u64) {
        let until_ms = now.saturating_add(waits_ms);
        let waits = Waits {
            keys,
            until_ms,
            heard_ms: now,
            revisit_ms: u64::MAX,
            due: until_ms.min(now + POLL_TIMEOUT_MS),
        };
        self.timers.insert((waits.due, request));
        self.all.insert(request, waits);
    }

    /// Returns the first request that is blocked on `key`, or the one that follows `after`. With
    /// `skips_pops`, only the readers of streams count.
    pub(super) fn next_in_queue(
        &self,
        key: &Bytes,
        after: Option<RequestId>,
        skips_pops: bool,
    ) -> Option<RequestId> {
        let queue = self.by_key.get(key)?;
        let ids = match skips_pops {
            true => &queue.stream_readers,
            false => &queue.all,
        };
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        ids.range((start, Bound::Unbounded)).next().copied()
    }

    /// Returns whether the request was blocked here.
    pub(super) fn remove(&mut self, request: RequestId) -> bool {
        self.revisit_reserved(request);
        let Some(waits) = self.all.remove(&request) else {
            return false;
        };
        self.timers.remove(&(waits.due, request));
        self.woken.remove(&request);
        for key in &waits.keys {
            if let Some(queue) = self.by_key.get_mut(key) {
                queue.all.remove(&request);
                queue.stream_readers.remove(&request);
                if queue.all.is_empty() {
                    self.by_key.remove(key);
                }
            }
        }
        true
    }

    /// Records a poll by the coordinator, which may end the wait early. Returns whether the request
    /// is blocked here.
    pub(crate) fn record_poll(
        &mut self,
        now: u64,
        request: RequestId,
        presence: &mut Presence,
        has_timed_out: bool,
    ) -> bool {
        if presence.hear(None) {
            self.revisit(request);
        }
        let Some(waits) = self.all.get_mut(&request) else {
            return false;
        };
        waits.heard_ms = now;
        if has_timed_out {
            self.timers.remove(&(waits.due, request));
            (waits.until_ms, waits.due) = (now, now);
            self.timers.insert((now, request));
        }
        true
    }

    /// Records that a key has changed.
    pub(super) fn record_change(&mut self, key: &Bytes) {
        if self.by_key.contains_key(key) {
            self.changed.insert(key.clone());
        }
    }

    /// Records that all keys have been deleted.
    pub(super) fn record_flush(&mut self) {
        self.changed.extend(self.by_key.keys().cloned());
    }

    /// Has the queues of a request's keys served again.
    fn revisit(&mut self, request: RequestId) {
        let keys = self.all.get(&request).into_iter().flat_map(|it| &it.keys);
        self.changed.extend(keys.cloned());
    }

    /// Like [`BlockedClients::revisit`], but only for keys that may be reserved for the request.
    fn revisit_reserved(&mut self, request: RequestId) {
        let keys = self.all.get(&request).into_iter().flat_map(|it| &it.keys);
        let reserved = keys.filter(|key| self.reservations.contains(key));
        self.changed.extend(reserved.cloned());
    }

    /// Returns whether one of a request's keys may yet have an element for it.
    fn is_undecided(&self, request: RequestId) -> bool {
        let mut keys = self.all.get(&request).into_iter().flat_map(|it| &it.keys);
        keys.any(|key| self.reservations.contains(key) || self.changed.contains(key))
    }

    /// Takes the next changed key, and releases its reservation.
    pub(super) fn next_changed(&mut self) -> Option<Bytes> {
        let key = self.changed.pop_first()?;
        self.reservations.release(&key);
        Some(key)
    }

    /// Removes the next request that has timed out (`true`) or is no longer polled (`false`).
    pub(super) fn next_over(&mut self, now: u64) -> Option<(RequestId, bool)> {
        loop {
            let (due, request) = *self.timers.first().filter(|(due, _)| *due <= now)?;
            if let Some(waits) = self.all.get_mut(&request)
                && waits.revisit_ms <= now.min(waits.until_ms)
            {
                waits.revisit_ms = u64::MAX;
                self.revisit(request);
            }
            let is_undecided = self.is_undecided(request);
            let waits = self.all.get_mut(&request)?;
            if now >= waits.until_ms && !is_undecided {
                return self.remove(request).then_some((request, true));
            } else if now >= waits.heard_ms + POLL_TIMEOUT_MS {
                return self.remove(request).then_some((request, false));
            }
            waits.due = match now >= waits.until_ms {
                true => now + TIMEOUT_RETRY_MS,
                false => waits
                    .until_ms
                    .min(waits.revisit_ms)
                    .min(waits.heard_ms + POLL_TIMEOUT_MS),
            };
            let next = (waits.due, request);
            self.timers.remove(&(due, request));
            self.timers.insert(next);
        }
    }

    /// Redirects the requests that are blocked on a key outside `slots`.
    pub(super) fn redirect_outside(
        &mut self,
        slots: &Range<u16>,
        pending: &mut PendingRequests,
        env: &mut ReplicaContext<'_>,
    ) {
        let is_here = |key: &Bytes| slots.contains(&Slot::of(key).0);
        let outside = self
            .all
            .iter()
            .filter(|(_, it)| !it.keys.iter().all(is_here));
        for id in Vec::from_iter(outside.map(|(id, _)| *id)) {
            self.remove(id);
            pending.redirect(id, env);
        }
    }

    /// Cancels a blocking request whose client has disconnected.
    pub(crate) fn cancel(&mut self, id: RequestId, pending: &mut PendingRequests) {
        if self.remove(id) {
            pending.remove(id);
        }
    }

    /// Cancels the blocked requests of a failed node.
    pub(crate) fn cancel_all_of(&mut self, node: &NodeName, pending: &mut PendingRequests) {
        for id in Vec::from_iter(pending.coordinated_by(node).map(|(id, _)| id)) {
            self.cancel(id, pending);
        }
    }

    // ---- claims ---------------------------------------------------------------------------------

    /// Reserves `key` for a request that is being woken.
    pub(super) fn reserve(&mut self, key: &Bytes) {
        self.reservations.reserve(key);
    }

    pub(super) fn is_reserved(&self, key: &Bytes) -> bool {
        self.reservations.contains(key)
    }

    /// Returns whether a new request must wait for the claim of a blocked one.
    pub(super) fn must_defer(&self, request: &Request) -> bool {
        self.reservations.conflict_with(request)
    }

    /// Postpones a request until a reserved key is released.
    pub(super) fn defer(&mut self, id: RequestId) {
        self.reservations.defer(id);
    }

    /// See [`Reservations::take_deferred`].
    pub(super) fn take_deferred(&mut self) -> Vec<RequestId> {
        self.reservations.take_deferred()
    }

    /// Sends a wake-up for a blocked request, unless it needs none. Returns whether it did.
    pub(super) fn wake(
        &mut self,
        group: GroupId,
        id: RequestId,
        request: &mut LeaderRequest,
        env: &mut ReplicaContext<'_>,
    ) -> bool {
        let Some(token) = request.presence.wake(env.now) else {
            return false;
        };
        self.woken.insert(id);
        self.reservations.record_wake_up(token, id);
        let (to, id) = (request.coordinator().clone(), request.id().clone());
        env.out
            .send(to, GroupMessage::Wake { group, id, token }, Bytes::new());
        true
    }

    /// Handles a [`GroupMessage::Claim`].
    pub(crate) fn claim(&mut self, id: &CommandId, token: u64, pending: &mut PendingRequests) {
        if let Some((id, request)) = pending.find(id)
            && request.presence.hear(Some(token))
        {
            self.revisit(id);
        }
    }

    /// Discards the claims for which `key` had no element, unless another key may have one.
    pub(super) fn revoke_unused_claims(&mut self, key: &Bytes, pending: &mut PendingRequests) {
        let Some(queue) = self.by_key.get(key) else {
            return;
        };
        let woken = queue.all.intersection(&self.woken).copied();
        for id in Vec::from_iter(woken.filter(|id| !self.is_undecided(*id))) {
            if let Some(request) = pending.get_mut(id) {
                request.presence.revoke();
                // The claim of an unresponsive node may still arrive.
                if !request.presence.is_unresponsive() {
                    self.woken.remove(&id);
                }
            }
        }
    }

    /// Skips the blocked requests of each node that has left a wake-up unanswered, so that a dead
    /// node delays a queue only once.
    pub(super) fn expire_wake_ups(&mut self, now: u64, pending: &mut PendingRequests) {
        while let Some((token, id)) = self.reservations.pop_overdue(now) {
            let unanswered = pending
                .get(id)
                .filter(|it| it.presence == Presence::Woken { token });
            let Some(node) = unanswered.map(|it| it.coordinator().clone()) else {
                continue;
            };
            for (id, request) in pending.coordinated_by(&node) {
                if self.all.contains_key(&id) {
                    request.presence.suspect();
                    self.revisit_reserved(id);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::{GROUP, TestNode, arrival};

    fn blocked_on_q(waits_ms: u64) -> (BlockedClients, PendingRequests, RequestId) {
        let (mut blocked, mut pending) = (BlockedClients::default(), PendingRequests::default());
        let mut pop = LeaderRequest::decode(arrival(1, "blpop q 0", Some(waits_ms)), 0);
        pop.presence = Presence::Unknown;
        blocked.block(0, pop, false, &mut pending);
        let id = blocked.next_in_queue(&"q".into(), None, false).unwrap();
        (blocked, pending, id)
    }

    #[test]
    fn timeout_waits_until_a_changed_key_has_been_served() {
        let (mut blocked, _, id) = blocked_on_q(100);
        blocked.record_change(&"q".into());
        assert_eq!(blocked.next_over(100), None);
        assert_eq!(blocked.next_changed(), Some("q".into()));
        assert_eq!(blocked.next_over(100 + TIMEOUT_RETRY_MS), Some((id, true)));
    }

    #[test]
    fn request_that_is_no_longer_polled_is_dropped() {
        let (mut blocked, _, id) = blocked_on_q(60_000);
        assert!(blocked.record_poll(1_000, id, &mut Presence::Unknown, false));
        assert_eq!(blocked.next_over(POLL_TIMEOUT_MS), None);
        assert_eq!(
            blocked.next_over(1_000 + POLL_TIMEOUT_MS),
            Some((id, false))
        );
    }

    #[test]
    fn unanswered_wake_up_releases_the_reserved_key() {
        let (mut blocked, mut pending, id) = blocked_on_q(60_000);
        blocked.reserve(&"q".into());
        assert!(blocked.wake(
            GROUP,
            id,
            pending.get_mut(id).unwrap(),
            &mut TestNode::new().env()
        ));
        blocked.expire_wake_ups(blocked.due().unwrap(), &mut pending);
        assert!(pending.get(id).unwrap().presence.is_unresponsive());
        assert!(blocked.next_changed().is_some() && !blocked.is_reserved(&"q".into()));
    }
}
