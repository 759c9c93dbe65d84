//! Makes the writes of committed entries in the state.

use bytes::Bytes;
use rkv_raft::{Content, Entry, Proposal, RequestId};
use rkv_storage::{Batch, Op};
use rkv_types::place::{put_replotted, slot_of};

use super::{Around, Replica};
use crate::journal::After;
use crate::machine::command::Command;
use crate::outcome::Outcome;
use crate::state::detached;
use crate::step::Step;

impl Replica {
    pub(super) fn apply(
        &mut self,
        index: u64,
        entry: Entry,
        request: Option<RequestId>,
        around: &mut Around<'_>,
    ) {
        if self.has_ended {
            // It has stopped at the entry before.
            return;
        }
        let content = match entry.content {
            Content::Proposal(Proposal::Command { id, body }) if Command::is_in(&body) => {
                let at = (index, entry.time_ms);
                return self.carry_out_command(at, (id, body), request, around);
            }
            content => content,
        };
        self.state.applied.index = index;
        self.state.applied.time_ms = entry.time_ms;
        let mut batch = Batch::default();
        let mut replies = None;
        match content {
            Content::Proposal(Proposal::Command { body, .. }) if Step::is_one(&body) => {
                let Some((step, entries)) = Step::decode(body) else {
                    return self.cannot_read(index);
                };
                self.take_step(step, entries, &mut batch, around);
            }
            Content::Proposal(Proposal::Command { id, body }) => {
                // Who leads has evaluated it.
                let ahead = self.ahead.as_mut();
                let writes = ahead.and_then(|ahead| ahead.above.layer.take(index));
                let Some(outcome) = Outcome::decode(body, writes) else {
                    return self.cannot_read(index);
                };
                if let Some(id) = &id {
                    let kept = detached(&outcome.replies);
                    let changes = self.state.sessions.note(id, kept);
                    self.state.write_sessions(changes, &mut batch);
                }
                replies = Some(outcome.replies.clone());
                self.make(index, outcome, &mut batch, around);
                if let Some(events) = self.ahead.as_mut().and_then(|it| it.events.remove(&index)) {
                    around.out.notify(self.of, events);
                }
            }
            Content::Proposal(Proposal::EndLife { node, boot }) => {
                let changes = self.state.sessions.end_life(&node, boot);
                self.state.write_sessions(changes, &mut batch);
            }
            Content::Members(members) => self.tell_members(&members),
            Content::Begin | Content::Proposal(Proposal::Time) => {}
        }
        self.has_carried_out(index);
        match self.state.is_in_memory() {
            true => self.has_logged(0, around),
            false => self.journal.write_all(batch.ops.into_vec(), true),
        }
        let asked = request.and_then(|request| self.asked.remove(&request));
        if let Some(asked) = asked {
            asked.done(replies.unwrap_or_default(), around);
        }
    }

    pub(super) fn make(
        &mut self,
        index: u64,
        outcome: Outcome,
        batch: &mut Batch,
        around: &mut Around<'_>,
    ) {
        if outcome.empties {
            self.empty(batch, around);
        }
        let (state, applied) = (&mut self.state, outcome.last_id);
        state.applied.keys += outcome.keys;
        state.applied.last_id = state.applied.last_id.max(applied);
        if let Some(ahead) = &mut self.ahead {
            ahead.above.layer.shown_upto(index);
        }
        let bytes = outcome.writes.iter().map(|(key, _)| key.len()).sum();
        let mut keys = Vec::with_capacity(bytes);
        let mut writes = outcome.writes;
        writes.retain(|(key, _)| {
            let Some(plot) = state.ground.plot_at(slot_of(key).0) else {
                tracing::error!(group = self.of.number, "a write to slots of another group");
                return false;
            };
            put_replotted(&mut keys, key, plot);
            true
        });
        let mut keys = Bytes::from(keys);
        batch.ops.extend(writes.iter().map(|(key, value)| {
            let place = keys.split_to(key.len());
            match value {
                Some(value) => Op::Put(place, value.clone()),
                None => Op::Delete(place),
            }
        }));
        state.fresh.write(index, writes);
    }

    /// Everything is deleted: the state goes on in another plot.
    fn empty(&mut self, batch: &mut Batch, around: &mut Around<'_>) {
        self.abandon(self.state.ground.keys());
        self.state.move_to(around.plots.allot(), batch);
        self.state.applied.keys = 0;
    }

    pub(super) fn cannot_read(&mut self, index: u64) {
        self.stop(super::Stop::bad_entry(index, "it cannot be decoded"));
    }

    /// Notes how far the state is, in the batch that brings it there.
    pub(super) fn note_applied(&mut self) {
        let index = self.state.applied.index;
        if self.has_ended || index == self.noted || self.state.is_in_memory() {
            return;
        }
        self.noted = index;
        let mut batch = Batch::default();
        self.state.note_applied(&mut batch);
        self.journal.write(batch.ops, true);
        let ground = self.state.ground.clone();
        self.journal.then(After::Applied { index, ground });
    }
}
