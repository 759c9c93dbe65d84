//! Passes claims and calls between two nodes that cannot reach each other, and passes the replies
//! back.

use std::collections::BTreeMap;

use rkv_messages::message::{Answer, RequestId};
use rkv_messages::service::VnodeRequest;
use rkv_ring::NodeName;
use rkv_storage::stall_factor;

use super::Turn;
use super::owners::Owners;
use crate::replica_store::MAX_QUEUED_WRITES;
use crate::reply::{PendingReply, ReplyTo};

/// How long after an owner's reply to a claim calls are passed to it. A call that reaches a crashed
/// node has an unknown outcome, whereas one that is rejected here can be retried.
const MAX_SILENCE_MS: u64 = 500;

/// The requests that this owner has passed on.
#[derive(Default)]
pub(super) struct Relay {
    /// The destination and the deadline of each reply.
    pending: BTreeMap<RequestId, (ReplyTo, u64)>,
    /// The time of each owner's last reply to a claim.
    heard_ms: BTreeMap<NodeName, u64>,
}

impl Relay {
    /// Sends `request` to the owner `to`, or rejects it as busy.
    pub(super) fn pass_on(
        &mut self,
        turn: &mut Turn<'_>,
        to: &NodeName,
        request: &VnodeRequest,
        pending: PendingReply,
    ) {
        let (now_ms, owners) = (turn.cx.now_ms, Owners::of(turn.cx.view, turn.id));
        let is_recent =
            |heard_ms: &u64| now_ms <= heard_ms + stall_factor::scale_ms(MAX_SILENCE_MS);
        let may_pass = match request {
            VnodeRequest::RelayedClaim { .. } => true,
            VnodeRequest::Call { .. } | VnodeRequest::CallWith { .. } | VnodeRequest::Admin(_) => {
                self.heard_ms.get(to).is_some_and(is_recent)
            }
            _ => false,
        };
        if !may_pass
            || !owners.live_peers().any(|peer| peer == to)
            || self.pending.len() >= MAX_QUEUED_WRITES
        {
            return turn.reply(pending.to, Answer::Busy);
        }
        let (id, timeout_ms) = (turn.ids.fresh(), pending.until_ms.saturating_sub(now_ms));
        self.pending.insert(id, (pending.to, pending.until_ms));
        turn.effects
            .push(owners.request_within(to, id, request, timeout_ms));
    }

    /// Passes a reply back. Returns `false` if `id` is not that of a relayed request.
    pub(super) fn handle_reply(
        &mut self,
        turn: &mut Turn<'_>,
        id: RequestId,
        reply: &Answer,
    ) -> bool {
        let pending = self.pending.remove(&id);
        pending
            .map(|(to, _)| turn.reply(to, reply.clone()))
            .is_some()
    }

    pub(super) fn record_contact(&mut self, peer: &NodeName, now_ms: u64) {
        self.heard_ms.insert(peer.clone(), now_ms);
    }

    /// Forgets the requests whose senders no longer wait.
    pub(super) fn expire(&mut self, now_ms: u64) {
        self.pending.retain(|_, (_, until_ms)| now_ms <= *until_ms);
    }
}
