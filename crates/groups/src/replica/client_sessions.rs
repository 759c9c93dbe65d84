//! Executes a client's write once, although its attempts arrive through different coordinators.
//!
//! Only the leader deduplicates, before it appends. An earlier attempt is then either pending at
//! the leader or recorded in the applied sessions. Replicas apply every logged write, so eviction
//! cannot make them decide differently.

use std::collections::BTreeSet;

use bytes::Bytes;
use rkv_messages::groups::GroupReply;
use rkv_raft::{CLIENT_SESSION_TTL_MS, CommandId, DedupResult, Fault, WriteId};
use rkv_storage::Batch;
use rkv_types::Format;

use super::leader::LeaderRequest;
use super::{Replica, ReplicaContext};
use crate::coordinator::request_batch::take_replies;
use crate::request::client_writes::{self, ClientWrites, no_session};

/// Returns a rejection. It makes a coordinator send the writes of a batch one by one.
fn rejection(reason: &str) -> GroupReply {
    let text = no_session(reason);
    GroupReply::Refused { text }
}

impl LeaderRequest {
    /// Returns the ID and the body of the request's log entry.
    pub(super) fn entry(&self, body: Bytes) -> (Option<CommandId>, Bytes) {
        match &self.client_writes[..] {
            [] => (Some(self.id().clone()), body),
            [(id, _)] => (Some(id.logged()), body),
            _ => {
                let body = client_writes::encode(&self.client_writes, &body);
                (Some(self.id().clone()), body)
            }
        }
    }
}

impl Replica {
    /// Returns the reply to a new request if another attempt of one of its writes is pending.
    pub(super) fn pending_duplicate(&self, writes: &ClientWrites) -> Option<GroupReply> {
        let pending = self.asked.values().flat_map(|it| &it.client_writes);
        let mut pending = pending.map(|(id, _)| id);
        match &writes[..] {
            [] => None,
            [(id, _)] => pending.any(|it| it == id).then_some(GroupReply::Busy),
            _ => {
                let ids: BTreeSet<&WriteId> = writes.iter().map(|(id, _)| id).collect();
                let is_repeated = ids.len() < writes.len() || pending.any(|it| ids.contains(it));
                is_repeated.then(|| rejection("the batch repeats a pending write"))
            }
        }
    }

    /// Returns the reply to a request that must not be executed, because one of its writes may
    /// have been or cannot be recorded.
    pub(super) fn session_reply(
        &self,
        request: &LeaderRequest,
        env: &ReplicaContext<'_>,
    ) -> Option<(GroupReply, Bytes)> {
        let writes = &request.client_writes;
        if writes.is_empty() || env.fault == Fault::SessionForgotten {
            return None;
        }
        let now_ms = self.clock_offset().to_unix(self.group.log_time_ms(env.now));
        let format = self.appended_shard()?.format();
        writes.iter().find_map(|(id, _)| {
            let reason = match self.state.sessions.look_client(id) {
                DedupResult::Done(reply) if writes.len() == 1 => {
                    return Some((GroupReply::Done, reply));
                }
                DedupResult::Done(_) => "the batch repeats an executed write",
                DedupResult::Closed => "the session has expired, or the reply is too large to keep",
                DedupResult::Open if format < Format::V2 => "the shard is not in data format 2",
                // A timestamp from the future would close other clients' writes when it is evicted.
                DedupResult::Open if now_ms.abs_diff(id.issued_ms) > CLIENT_SESSION_TTL_MS => {
                    "the session has expired, or the nodes' clocks differ"
                }
                DedupResult::Open => return None,
            };
            Some((rejection(reason), Bytes::new()))
        })
    }

    /// Records the replies of the applied entry's batch, and evicts old sessions.
    pub(super) fn note_client_writes(
        &mut self,
        writes: &ClientWrites,
        replies: &Bytes,
        batch: &mut Batch,
    ) {
        let unix_ms = self.applied_unix_ms();
        let (sessions, mut replies) = (&mut self.state.sessions, replies.clone());
        let mut changes = Vec::with_capacity(writes.len());
        for (id, commands) in writes {
            changes.push(sessions.note_client(id, &take_replies(&mut replies, *commands)));
        }
        changes.extend(sessions.evict_clients(unix_ms));
        self.state.write_sessions(changes, batch);
    }
}
