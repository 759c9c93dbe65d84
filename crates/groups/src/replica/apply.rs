//! Applies committed entries to the state.

use bytes::Bytes;
use rkv_messages::groups::LARGE_BODY_BYTES;
use rkv_raft::{Content, Entry, GroupId, Proposal, RequestId};
use rkv_storage::{Batch, Op};
use rkv_types::Write;
use rkv_types::key_layout::{put_replotted, slot_of};

use super::digests::Window;
use super::{Replica, ReplicaContext};
use crate::evaluate::notifications;
use crate::evaluate::outcome::Outcome;
use crate::machine::stop::Stop;
use crate::request::client_writes;
use crate::shard::entry::ShardEntry;
use crate::store::detached;
use crate::store::prefix_map::PrefixMap;
use crate::store::write_queue::{After, has_shareable_value};

/// Returns the store operations for an entry's writes. Removes any writes to other groups' slots.
pub(super) fn store_ops<'a>(
    group: GroupId,
    prefix_map: &PrefixMap,
    writes: &'a mut Vec<Write>,
) -> impl Iterator<Item = Op> + use<'a> {
    let bytes = writes.iter().map(|(key, _)| key.len()).sum();
    let mut keys = Vec::with_capacity(bytes);
    writes.retain(|(key, _)| {
        let Some(prefix) = prefix_map.prefix_at(slot_of(key).0) else {
            tracing::error!(
                group = group.number,
                "ignored a write to another group's slots"
            );
            return false;
        };
        put_replotted(&mut keys, key, prefix);
        true
    });
    let mut keys = Bytes::from(keys);
    writes.iter().map(move |(key, value)| {
        let key = keys.split_to(key.len());
        match value {
            Some(value) => Op::Put(key, value.clone()),
            None => Op::Delete(key),
        }
    })
}

impl Replica {
    /// Applies any entry but a state machine command.
    pub(super) fn apply(
        &mut self,
        index: u64,
        entry: Entry,
        request: Option<RequestId>,
        env: &mut ReplicaContext<'_>,
    ) {
        self.state.applied.index = index;
        self.state.applied.time_ms = entry.time_ms;
        let mut batch = Batch::default();
        let (mut replies, mut delays_reply) = (None, false);
        match entry.content {
            Content::Proposal(Proposal::Command { body, .. }) if ShardEntry::is_one(&body) => {
                let Some((step, entries)) = ShardEntry::decode(body) else {
                    return self.cannot_read(index);
                };
                self.note_change();
                self.reject_calls(env);
                self.take_step(step, entries, &mut batch, env);
            }
            Content::Proposal(Proposal::Command { body, .. }) if Window::is_in(&body) => {
                self.start_digest(body, env);
            }
            Content::Proposal(Proposal::Command { id, body }) => {
                let bytes = body.len();
                let Some((client_writes, body)) = client_writes::decode(body) else {
                    return self.cannot_read(index);
                };
                let outcome = self.apply_prepared_writes(env).or_else(|| {
                    // The leader still has the writes from its evaluation.
                    let leader_state = self.leader_state.as_mut();
                    let writes = leader_state.and_then(|it| it.above.layer.take(index));
                    Outcome::decode(body, writes.filter(|it| !has_shareable_value(it)))
                });
                let Some(outcome) = outcome else {
                    return self.cannot_read(index);
                };
                if let Some(id) = &id {
                    // A slice would retain the whole entry.
                    let kept = match outcome.replies.len() > LARGE_BODY_BYTES.max(bytes / 2) {
                        true => outcome.replies.clone(),
                        false => detached(&outcome.replies),
                    };
                    let changes = self.state.sessions.note(id, kept);
                    self.state.write_sessions(changes, &mut batch);
                    self.note_client_writes(&client_writes, &outcome.replies, &mut batch);
                }
                replies = Some(outcome.replies.clone());
                self.make(index, outcome, &mut batch, env);
                let leader_state = self.leader_state.as_mut();
                if let Some(all) = leader_state.and_then(|it| it.notifications.remove(&index)) {
                    delays_reply = (env.subscribers)
                        .is_some_and(|it| notifications::delays_reply(&all, &**it));
                    env.out.notify(self.of, all);
                }
            }
            Content::Proposal(Proposal::EndLife { node, boot }) => {
                let changes = self.state.sessions.end_life(&node, boot);
                self.state.write_sessions(changes, &mut batch);
            }
            Content::Proposal(Proposal::Clock(clock)) => {
                self.apply_clock(env.now, clock, &mut batch)
            }
            Content::Members(members) => self.notify_members(&members),
            Content::Begin | Content::Proposal(Proposal::Time) => {}
        }
        self.update_machine_keys(index);
        match self.state.is_in_memory() {
            true => self.has_logged(0),
            false => self.write_queue.write_all(batch.ops.into_vec(), true),
        }
        let asked = request.and_then(|request| self.asked.remove(&request));
        if let Some(asked) = asked {
            asked.done(replies.unwrap_or_default(), env);
            if delays_reply {
                env.out.delay_last_message();
            }
        }
    }

    pub(super) fn make(
        &mut self,
        index: u64,
        outcome: Outcome,
        batch: &mut Batch,
        env: &mut ReplicaContext<'_>,
    ) {
        if outcome.empties {
            self.empty(batch, env);
        }
        let applied = &mut self.state.applied;
        applied.keys += outcome.keys;
        applied.last_id = applied.last_id.max(outcome.last_id);
        if let Some(leader_state) = &mut self.leader_state {
            let dropped = leader_state.above.layer.drop_through(index);
            self.free(dropped, env);
        }
        self.before_writing(&outcome.writes, env);
        let state = &mut self.state;
        let mut writes = outcome.writes;
        let ops = store_ops(self.of, &state.prefix_map, &mut writes);
        batch.ops.extend(ops);
        state.fresh.write(index, writes);
    }

    /// Deletes all keys by switching to a new prefix.
    pub(super) fn empty(&mut self, batch: &mut Batch, env: &mut ReplicaContext<'_>) {
        self.abandon(self.state.prefix_map.keys());
        self.state.move_to(env.prefixes.allocate(), batch);
        self.state.applied.keys = 0;
        self.note_change();
    }

    pub(super) fn cannot_read(&mut self, index: u64) {
        self.stop(Stop::bad_entry(index, "it cannot be decoded"));
    }

    /// Records the applied index in the same batch as the applied writes.
    pub(super) fn note_applied(&mut self) {
        let index = self.state.applied.index;
        if self.has_ended || index == self.noted || self.state.is_in_memory() {
            return;
        }
        self.noted = index;
        let mut batch = Batch::default();
        self.state.note_applied(&mut batch);
        self.write_queue.write(batch.ops, true);
        let prefix_map = self.state.prefix_map.clone();
        self.write_queue.then(After::Applied { index, prefix_map });
    }
}
