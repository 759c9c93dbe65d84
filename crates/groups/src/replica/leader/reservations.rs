//! Reserves a key for the first client in its queue while that client's claim is in transit.
//!
//! Requests that could take the element are deferred meanwhile, which keeps the order first come,
//! first served. Pushes and reads continue. See `presence` for the protocol.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use rkv_messages::groups::GroupMessage;
use rkv_raft::{CommandId, Fault, RequestId};

use super::LeaderRequest;
use crate::evaluate::Evaluated;
use crate::replica::presence::Presence;
use crate::replica::{Replica, ReplicaContext};
use crate::request::Request;
use crate::request::slots::keys_of;

/// How long a key stays reserved for a client whose node does not answer.
const CLAIM_TIMEOUT_MS: u64 = 500;

/// The writes that cannot take an element from a woken client.
const HARMLESS_WRITES: [&str; 7] = ["lpush", "lpushx", "rpush", "rpushx", "zadd", "xadd", "xack"];

/// The reserved keys, and the requests that wait for them.
#[derive(Default)]
pub(crate) struct Reservations {
    keys: BTreeSet<Bytes>,
    /// The token and the request of each wake-up, oldest first.
    wake_ups: VecDeque<(u64, RequestId)>,
    deferred: Vec<RequestId>,
    /// Whether a key has been released since the deferred requests were last tried.
    has_released: bool,
}

impl Reservations {
    /// Returns when the oldest wake-up times out.
    pub(crate) fn due(&self) -> Option<u64> {
        let oldest = self.wake_ups.front();
        oldest.map(|(sent_ms, _)| sent_ms + CLAIM_TIMEOUT_MS)
    }

    pub(crate) fn contains(&self, key: &Bytes) -> bool {
        self.keys.contains(key)
    }

    pub(crate) fn reserve(&mut self, key: &Bytes) {
        self.keys.insert(key.clone());
    }

    pub(crate) fn release(&mut self, key: &Bytes) {
        self.has_released |= self.keys.remove(key);
    }

    /// Returns whether a request may write to a reserved key, other than by adding to it.
    pub(crate) fn conflict_with(&self, request: &Request) -> bool {
        let conflicts = |args: &Vec<Bytes>| {
            let keys = keys_of(args).unwrap_or_default();
            keys.into_iter().any(|key| self.contains(key))
                && !rkv_types::command::find(args)
                    .is_ok_and(|spec| !spec.writes || HARMLESS_WRITES.contains(&spec.name))
        };
        !self.keys.is_empty() && request.commands.iter().any(conflicts)
    }

    pub(crate) fn defer(&mut self, request: RequestId) {
        self.deferred.push(request);
    }

    /// Takes the deferred requests, in order, if some of them may be able to run.
    pub(crate) fn take_deferred(&mut self) -> Vec<RequestId> {
        match std::mem::take(&mut self.has_released) {
            true => std::mem::take(&mut self.deferred),
            false => Vec::new(),
        }
    }

    pub(crate) fn into_deferred(self) -> Vec<RequestId> {
        self.deferred
    }

    /// Removes the oldest wake-up if its time is over, whether or not it was answered.
    fn pop_overdue(&mut self, now: u64) -> Option<(u64, RequestId)> {
        self.due().filter(|due| *due <= now)?;
        self.wake_ups.pop_front()
    }
}

impl LeaderRequest {
    /// Returns whether `evaluated` consumes an element for a client that may be gone. The leader's
    /// own node needs no round trip to know.
    pub(crate) fn needs_claim(&self, evaluated: &Evaluated, env: &ReplicaContext<'_>) -> bool {
        !(self.presence.permits_pop()
            || evaluated.is_nothing
            || evaluated.is_error
            || env.coordinator.has_client(self.id())
            || env.fault == Fault::PopWithoutClaim)
    }
}

impl Replica {
    /// Sends a wake-up for a blocked request, unless it needs none. Returns whether it did.
    pub(crate) fn wake(&mut self, request: RequestId, env: &mut ReplicaContext<'_>) -> bool {
        let (Some(leader_state), Some(blocked)) =
            (&mut self.leader_state, self.asked.get_mut(&request))
        else {
            return false;
        };
        let Some(token) = blocked.presence.wake(env.now) else {
            return false;
        };
        let wake_ups = &mut leader_state.waiting.reservations.wake_ups;
        wake_ups.push_back((token, request));
        let (group, id) = (self.of, blocked.id().clone());
        let wake = GroupMessage::Wake { group, id, token };
        env.out.send(blocked.from.clone(), wake, Bytes::new());
        true
    }

    /// Handles a [`GroupMessage::Claim`].
    pub(crate) fn claim(&mut self, id: &CommandId, token: u64) {
        if let Some(leader_state) = &mut self.leader_state
            && let Some((request, blocked)) = self.asked.iter_mut().find(|(_, it)| it.is(id))
            && blocked.presence.hear(Some(token))
        {
            leader_state.waiting.revisit(*request);
        }
    }

    /// Skips the blocked requests of each node that has left a wake-up unanswered, so that a dead
    /// node delays a queue only once.
    pub(crate) fn expire_wake_ups(&mut self, now: u64) {
        let Some(waiting) = self.leader_state.as_mut().map(|it| &mut it.waiting) else {
            return;
        };
        while let Some((token, request)) = waiting.reservations.pop_overdue(now) {
            let unanswered = self.asked.get(&request);
            let unanswered = unanswered.filter(|it| it.presence == Presence::Woken { token });
            let Some(node) = unanswered.map(|it| it.from.clone()) else {
                continue;
            };
            for (request, blocked) in &mut self.asked {
                if blocked.from == node && waiting.holds(*request) {
                    blocked.presence.suspect();
                    waiting.revisit_reserved(*request);
                }
            }
        }
    }
}
