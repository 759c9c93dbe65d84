//! Answers the polls of nodes whose clients cache keys.
//!
//! A poll passes the read barrier like any read, so its reply covers every write that was
//! acknowledged before the poll was sent. If there is nothing to report, it waits for a change.

use rkv_raft::RequestId;

use crate::replica::context::ReplicaContext;
use crate::replica::pending::PendingRequests;
use crate::request::invalidations::{Cursor, InvalidationLog, Poll};

/// How long a poll waits for a change. Less than the coordinator's timeout for one attempt.
const WAIT_MS: u64 = 400;
/// Changes are kept for at least this long, unless the log is full. The log is dropped if it is not
/// polled for this long.
const RETENTION_MS: u64 = 5_000;

/// The polls that wait at a leader.
#[derive(Default)]
pub(super) struct InvalidationPolls {
    waiting: Vec<(RequestId, Poll, u64)>,
    polled_at: u64,
    /// A time and the applied index then. Older changes are discarded [`RETENTION_MS`] later.
    checkpoint: (u64, u64),
}

impl InvalidationPolls {
    pub(super) fn due(&self) -> Option<u64> {
        self.waiting.iter().map(|(_, _, until)| *until).min()
    }

    pub(super) fn into_all(self) -> impl Iterator<Item = RequestId> {
        self.waiting.into_iter().map(|(request, ..)| request)
    }

    pub(super) fn add(&mut self, now: u64, id: RequestId, poll: Poll) {
        self.polled_at = now;
        self.waiting.push((id, poll, now + WAIT_MS));
    }

    /// Replies to the polls that need not wait any longer, and discards old changes.
    pub(super) fn reply(
        &mut self,
        invalidations: &mut Option<InvalidationLog>,
        slots: (u16, u16),
        applied: Cursor,
        pending: &mut PendingRequests,
        env: &mut ReplicaContext<'_>,
    ) {
        let Some(log) = invalidations else {
            return;
        };
        // Entries that were appended before the log began must be applied first.
        let is_covered = applied.index >= log.since();
        let now = env.now;
        let is_due = |(_, poll, until): &mut (RequestId, Poll, u64)| {
            now >= *until || is_covered && (!poll.waits || log.has_news(poll, slots, applied))
        };
        for (id, poll, _) in self.waiting.extract_if(.., is_due) {
            match pending.remove(id) {
                Some(request) if is_covered => request.done(log.page(&poll, slots, applied), env),
                Some(request) => request.retry_later(env),
                None => {}
            }
        }
        if now >= self.polled_at + RETENTION_MS {
            *invalidations = None;
        } else if now >= self.checkpoint.0 + RETENTION_MS {
            let (_, index) = std::mem::replace(&mut self.checkpoint, (now, applied.index));
            log.discard_through(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::{TestNode, request};
    use rkv_messages::groups::GroupReply;

    #[test]
    fn poll_waits_for_a_change_and_an_unpolled_log_is_dropped() {
        let (mut node, mut pending) = (TestNode::new(), PendingRequests::default());
        let (mut polls, mut log) = (InvalidationPolls::default(), Some(InvalidationLog::new(1)));
        let (slots, at) = ((0, 100), |index| Cursor {
            group: (1, 1),
            index,
        });
        let poll = Poll {
            slots,
            waits: true,
            after: Some(at(1)),
        };
        polls.add(node.now, pending.add(request(1, "ping")), poll);
        polls.reply(&mut log, slots, at(1), &mut pending, &mut node.env());
        assert_eq!(
            (node.replies(), polls.due()),
            (vec![], Some(node.now + WAIT_MS))
        );

        log.as_mut().unwrap().record(2, Some(b"key"));
        polls.reply(&mut log, slots, at(2), &mut pending, &mut node.env());
        assert_eq!(node.replies(), [(1, GroupReply::Done)]);
        node.now += RETENTION_MS;
        polls.reply(&mut log, slots, at(2), &mut pending, &mut node.env());
        assert!(log.is_none());
    }
}
