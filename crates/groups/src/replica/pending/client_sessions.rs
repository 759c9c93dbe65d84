//! Executes a client's write once, although its attempts arrive through different coordinators.
//!
//! Only the leader deduplicates, before it appends. An earlier attempt is then either pending at
//! the leader or recorded in the applied sessions. Replicas apply every logged write, so eviction
//! cannot make them decide differently.

use std::collections::BTreeSet;

use bytes::Bytes;
use rkv_messages::groups::GroupReply;
use rkv_raft::{CLIENT_SESSION_TTL_MS, DedupResult, Fault, Proposal, Sessions, WriteId};
use rkv_types::Format;

use super::{LeaderRequest, PendingRequests};
use crate::coordinator::LATER_BOOT;
use crate::replica::context::ReplicaContext;
use crate::replica::timeline::Timeline;
use crate::request::client_writes::{self, no_session};

/// Returns a rejection. It makes a coordinator send the writes of a batch one by one.
fn rejection(reason: &str) -> GroupReply {
    let text = no_session(reason);
    GroupReply::Refused { text }
}

impl LeaderRequest {
    /// Returns the proposal that logs `body` and records the request in its sessions.
    pub(crate) fn proposal(&self, body: Bytes) -> Proposal {
        let (id, body) = match &self.client_writes[..] {
            [] => (self.id.clone(), body),
            [(id, _)] => (id.logged(), body),
            _ => (
                self.id.clone(),
                client_writes::encode(&self.client_writes, &body),
            ),
        };
        Proposal::Command { id: Some(id), body }
    }

    /// Returns the request if its coordinator has not had it executed and the log time is known.
    /// Otherwise completes it.
    pub(crate) fn unless_executed(
        self,
        sessions: &Sessions,
        timeline: &Timeline,
        env: &mut ReplicaContext<'_>,
    ) -> Option<LeaderRequest> {
        match sessions.look(&self.id) {
            DedupResult::Open => {}
            _ if env.fault.active() == Fault::SessionForgotten => {}
            DedupResult::Done(replies) => {
                self.reply(GroupReply::Done, replies, env);
                return None;
            }
            DedupResult::Closed if sessions.has_later_boot(&self.id) => {
                let text = LATER_BOOT.to_owned();
                self.reply(GroupReply::Refused { text }, Bytes::new(), env);
                return None;
            }
            // The coordinator has already completed the request.
            DedupResult::Closed => return None,
        }
        if timeline.awaits_clock() {
            self.retry_later(env);
            return None;
        }
        Some(self)
    }

    /// Returns the reply to a request that must not be executed, because one of its writes may
    /// have been or cannot be recorded.
    pub(crate) fn session_reply(
        &self,
        sessions: &Sessions,
        format: Format,
        unix_ms: u64,
    ) -> Option<(GroupReply, Bytes)> {
        let writes = &self.client_writes;
        writes.iter().find_map(|(id, _)| {
            let reason = match sessions.look_client(id) {
                DedupResult::Done(reply) if writes.len() == 1 => {
                    return Some((GroupReply::Done, reply));
                }
                DedupResult::Done(_) => "the batch repeats an executed write",
                DedupResult::Closed => "the session has expired, or the reply is too large to keep",
                DedupResult::Open if format < Format::V2 => "the shard is not in data format 2",
                // A timestamp from the future would close other clients' writes when it is evicted.
                DedupResult::Open if unix_ms.abs_diff(id.issued_ms) > CLIENT_SESSION_TTL_MS => {
                    "the session has expired, or the nodes' clocks differ"
                }
                DedupResult::Open => return None,
            };
            Some((rejection(reason), Bytes::new()))
        })
    }

    pub(crate) fn has_client_writes(&self) -> bool {
        !self.client_writes.is_empty()
    }
}

impl PendingRequests {
    /// Returns the reply to a new request if another attempt of one of its writes is pending.
    pub(crate) fn duplicate_reply(&self, request: &LeaderRequest) -> Option<GroupReply> {
        let writes = &request.client_writes;
        let is_pending = |id: &WriteId| self.client_writes.contains(id);
        match &writes[..] {
            [] => None,
            [(id, _)] => is_pending(id).then_some(GroupReply::Busy),
            _ => {
                let ids: BTreeSet<&WriteId> = writes.iter().map(|(id, _)| id).collect();
                let is_repeated = ids.len() < writes.len() || ids.into_iter().any(is_pending);
                is_repeated.then(|| rejection("the batch repeats a pending write"))
            }
        }
    }
}
