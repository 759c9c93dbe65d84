//! Answers the polls of nodes whose clients cache keys.
//!
//! A poll passes the read barrier like any read, so its reply covers every write that was
//! acknowledged before the poll was sent. If there is nothing to report, it waits for a change.

use bytes::Bytes;
use rkv_messages::groups::GroupReply;
use rkv_raft::RequestId;

use super::LeaderRequest;
use crate::replica::{Replica, ReplicaContext};
use crate::request::change_log::{ChangeLog, Cursor, Poll};

/// How long a poll waits for a change. Less than the coordinator's timeout for one attempt.
const WAIT_MS: u64 = 400;
/// Changes are kept for at least this long, unless the log is full. The log is dropped if it is not
/// polled for this long.
const RETENTION_MS: u64 = 5_000;

/// The polls that wait at a leader.
#[derive(Default)]
pub(crate) struct ChangePolls {
    waiting: Vec<(RequestId, Poll, u64)>,
    polled_at: u64,
    /// A time and the applied index then. Older changes are discarded [`RETENTION_MS`] later.
    checkpoint: (u64, u64),
}

impl ChangePolls {
    pub(crate) fn due(&self) -> Option<u64> {
        self.waiting.iter().map(|(_, _, until)| *until).min()
    }

    pub(crate) fn into_all(self) -> impl Iterator<Item = RequestId> {
        self.waiting.into_iter().map(|(request, ..)| request)
    }
}

impl Replica {
    /// Accepts a poll that has passed the read barrier. [`Replica::answer_polls`] answers it.
    pub(crate) fn accept_poll(
        &mut self,
        asked: LeaderRequest,
        poll: Poll,
        env: &mut ReplicaContext<'_>,
    ) {
        if !self.leads() {
            return asked.redirect(env);
        }
        let (request, last) = (self.note(asked), self.group.last());
        if let Some(leader_state) = &mut self.leader_state {
            let log = &mut leader_state.changed.log;
            log.get_or_insert_with(|| ChangeLog::new(last));
            let polls = &mut leader_state.change_polls;
            polls.polled_at = env.now;
            polls.waiting.push((request, poll, env.now + WAIT_MS));
        }
    }

    /// Answers the polls that need not wait any longer.
    pub(crate) fn answer_polls(&mut self, env: &mut ReplicaContext<'_>) {
        let Some(leader_state) = &mut self.leader_state else {
            return;
        };
        let (Some(log), polls) = (
            &mut leader_state.changed.log,
            &mut leader_state.change_polls,
        ) else {
            return;
        };
        let slots = (self.state.shard.first, self.state.shard.end);
        let applied = Cursor {
            group: (self.of.number, self.of.generation),
            index: self.state.applied.index,
        };
        // Entries that were appended before the log began must be applied first.
        let is_covered = applied.index >= log.since();
        let now = env.now;
        let is_due = |(_, poll, until): &mut (RequestId, Poll, u64)| {
            now >= *until || is_covered && (!poll.waits || log.has_news(poll, slots, applied))
        };
        for (request, poll, _) in polls.waiting.extract_if(.., is_due) {
            match self.asked.remove(&request) {
                Some(asked) if is_covered => {
                    asked.answer(GroupReply::Done, log.page(&poll, slots, applied), env);
                }
                Some(asked) => asked.answer(GroupReply::Busy, Bytes::new(), env),
                None => {}
            }
        }
        if now >= polls.polled_at + RETENTION_MS {
            leader_state.changed.log = None;
        } else if now >= polls.checkpoint.0 + RETENTION_MS {
            let (_, index) = std::mem::replace(&mut polls.checkpoint, (now, applied.index));
            log.discard_through(index);
        }
    }
}
