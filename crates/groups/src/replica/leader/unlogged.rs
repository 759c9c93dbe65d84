//! Replies to requests that have changed nothing, without a log entry and therefore without a sync.
//!
//! Such a request is a read of the state as of the last appended entry. Its reply waits for a read
//! barrier, and until that entry is applied. If the leadership ends first, the request is retried.
//!
//! No session records the request, so another attempt of it would be executed, and a pop that has
//! found nothing could then take an element. A request that may write therefore skips the log only
//! if it has never left this node; see [`LeaderRequest::may_skip_log`].

use std::collections::VecDeque;

use bytes::Bytes;
use rkv_raft::{Event, RequestId};

use crate::replica::pending::LeaderRequest;
use crate::replica::request_context::RequestContext;

/// The replies that wait for their barrier or for earlier entries, in the order of their IDs.
#[derive(Default)]
pub(crate) struct UnloggedReplies {
    queue: VecDeque<UnloggedReply>,
}

struct UnloggedReply {
    id: RequestId,
    /// The last entry that the evaluation has seen.
    index: u64,
    has_passed_barrier: bool,
    replies: Bytes,
}

impl UnloggedReplies {
    /// Returns whether an evaluation without effects needs no entry. `expired_ms` is the latest
    /// expiry time of the keys that it has treated as missing. The log must reach that time, or the
    /// clock of another leader could revive them.
    pub(super) fn accepts(
        request: &LeaderRequest,
        expired_ms: Option<u64>,
        cx: &RequestContext<'_, '_>,
    ) -> bool {
        expired_ms <= Some(cx.state.applied.time_ms)
            && !cx.env.guard.is_tainted()
            && request.may_skip_log(cx.env)
    }

    /// Queues the replies of a request that has just been evaluated, and starts its barrier.
    pub(super) fn add(
        &mut self,
        mut request: LeaderRequest,
        replies: Bytes,
        cx: &mut RequestContext<'_, '_>,
    ) {
        (request.body, request.writes) = (None, 0);
        let id = cx.pending.add(request);
        self.queue.push_back(UnloggedReply {
            id,
            index: cx.raft.last(),
            has_passed_barrier: false,
            replies,
        });
        cx.raft.take(cx.env.now, Event::Read { request: id });
    }

    /// Records that a request has passed the read barrier. Returns whether it is queued here.
    pub(crate) fn pass_barrier(&mut self, id: RequestId) -> bool {
        let position = self.queue.binary_search_by_key(&id, |it| it.id);
        position
            .map(|at| self.queue[at].has_passed_barrier = true)
            .is_ok()
    }

    /// Sends the replies that are ready. All of Raft's effects must have been executed, because the
    /// entries of a new leader can be applied before the change of role.
    pub(crate) fn send_ready(&mut self, cx: &mut RequestContext<'_, '_>) {
        while let Some(first) = self.queue.front()
            && first.index <= cx.state.applied.index
            && (first.has_passed_barrier || cx.pending.get(first.id).is_none())
            && let Some(UnloggedReply { id, replies, .. }) = self.queue.pop_front()
        {
            match cx.pending.remove(id) {
                Some(request) if request.may_skip_log(cx.env) => request.done(replies, cx.env),
                // The coordinator has moved on, and its next attempt decides the result.
                Some(request) => request.retry_later(cx.env),
                None => {}
            }
        }
    }

    pub(super) fn into_all(self) -> impl Iterator<Item = RequestId> {
        self.queue.into_iter().map(|it| it.id)
    }
}
