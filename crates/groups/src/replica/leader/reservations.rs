//! Reserves a key for the first client in its queue while that client's claim is in transit.
//!
//! Requests that could take the element are deferred meanwhile, which keeps the order first come,
//! first served. Pushes and reads continue. See `pending/presence` for the protocol.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use rkv_raft::RequestId;

use crate::request::Request;
use crate::request::slots::keys_of;

/// How long a key stays reserved for a client whose node does not answer.
const CLAIM_TIMEOUT_MS: u64 = 500;
/// The writes that cannot take an element from a woken client.
const HARMLESS_WRITES: [&str; 7] = ["lpush", "lpushx", "rpush", "rpushx", "zadd", "xadd", "xack"];

/// The reserved keys, and the requests that wait for them.
#[derive(Default)]
pub(super) struct Reservations {
    keys: BTreeSet<Bytes>,
    /// The token and the request of each wake-up, oldest first.
    wake_ups: VecDeque<(u64, RequestId)>,
    deferred: Vec<RequestId>,
    /// Whether a key has been released since the deferred requests were last tried.
    has_released: bool,
}

impl Reservations {
    /// Returns when the oldest wake-up times out.
    pub(super) fn due(&self) -> Option<u64> {
        let oldest = self.wake_ups.front();
        oldest.map(|(sent_ms, _)| sent_ms + CLAIM_TIMEOUT_MS)
    }

    pub(super) fn contains(&self, key: &Bytes) -> bool {
        self.keys.contains(key)
    }

    pub(super) fn reserve(&mut self, key: &Bytes) {
        self.keys.insert(key.clone());
    }

    pub(super) fn release(&mut self, key: &Bytes) {
        self.has_released |= self.keys.remove(key);
    }

    /// Returns whether a request may write to a reserved key, other than by adding to it.
    pub(super) fn conflict_with(&self, request: &Request) -> bool {
        let conflicts = |args: &Vec<Bytes>| {
            let keys = keys_of(args).unwrap_or_default();
            keys.into_iter().any(|key| self.contains(key))
                && !rkv_types::command::find(args)
                    .is_ok_and(|spec| !spec.writes || HARMLESS_WRITES.contains(&spec.name))
        };
        !self.keys.is_empty() && request.commands.iter().any(conflicts)
    }

    pub(super) fn defer(&mut self, request: RequestId) {
        self.deferred.push(request);
    }

    /// Takes the deferred requests, in order, if some of them may be able to run.
    pub(super) fn take_deferred(&mut self) -> Vec<RequestId> {
        match std::mem::take(&mut self.has_released) {
            true => std::mem::take(&mut self.deferred),
            false => Vec::new(),
        }
    }

    pub(super) fn into_deferred(self) -> Vec<RequestId> {
        self.deferred
    }

    pub(super) fn record_wake_up(&mut self, token: u64, request: RequestId) {
        self.wake_ups.push_back((token, request));
    }

    /// Removes the oldest wake-up if its time is over, whether or not it was answered.
    pub(super) fn pop_overdue(&mut self, now: u64) -> Option<(u64, RequestId)> {
        self.due().filter(|due| *due <= now)?;
        self.wake_ups.pop_front()
    }
}
