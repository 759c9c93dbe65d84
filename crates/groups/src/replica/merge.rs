//! Merges a shard with its right neighbour by copying the neighbour's keys, so only small shards
//! are merged.
//!
//! The right group seals itself: it stops serving and sends its state on request. The left group's
//! log alone decides, with one entry that absorbs the state or one that declines, whichever comes
//! first. The right group unseals only when it learns that the merge was declined, and is deleted
//! when it learns that it was absorbed.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::groups::{GroupMessage, ShardMessage};
use rkv_messages::items::{ItemsWriter, read_items};
use rkv_raft::message::transfer_allowance_ms;
use rkv_raft::{GroupId, Sessions};
use rkv_ring::NodeName;
use rkv_storage::Batch;
use rkv_types::key_layout::{replot, slot_of};
use rkv_types::{KeyPrefix, Table as _};
use serde::{Deserialize, Serialize};

use super::{Replica, ReplicaContext};
use crate::evaluate::outcome::Outcome;
use crate::replica::timeline::MAX_SKEW_MS;
use crate::shard::Shard;
use crate::shard::entry::ShardEntry;
use crate::store::layout::{self, METADATA_KEY_BYTES, METADATA_SLOT, Note};
use crate::store::overlay::StoredTable;
use crate::task::{ShouldYield, TaskLength};

/// Maximum size of an absorbed state, which must fit into one log entry.
const MAX_BYTES: usize = 16 << 20;
/// Minimum interval between transfers of a sealed state, in addition to its time on a slow link.
const RESEND_MS: u64 = 300;

/// The state of a sealed group.
#[derive(Debug)]
pub(crate) struct Content {
    head: Head,
    entries: Bytes,
}

/// The metadata of that state.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) shard: Shard,
    pub(super) keys: i64,
    pub(super) last_id: u64,
    /// The log's time in the sealed group.
    #[serde(default)]
    pub(super) time_ms: u64,
    /// Its state machine and the highest command version so far.
    #[serde(default)]
    pub(super) machine: Option<(String, u32)>,
}

impl Content {
    /// Encodes the state for the network.
    fn encode(&self) -> Bytes {
        let head = rmp_serde::to_vec_named(&self.head).expect("a plain structure");
        let mut out = ItemsWriter::new();
        out.push(&head, &self.entries);
        out.finish()
    }

    /// Decodes the output of [`Content::encode`].
    pub(crate) fn decode(body: Bytes) -> Option<Content> {
        let (head, entries) = read_items(body).ok()?.pop()?;
        let head = rmp_serde::from_slice(&head).ok()?;
        Some(Content { head, entries })
    }
}

impl Replica {
    /// Returns the shard as of the last applied entry.
    pub(crate) fn shard(&self) -> &Shard {
        &self.state.shard
    }

    /// Returns the shard as of the last appended entry; `None` on a follower.
    pub(crate) fn appended_shard(&self) -> Option<&Shard> {
        self.leader_state
            .as_ref()
            .map(|leader_state| &leader_state.shard)
    }

    /// Returns how long this replica has known its group to be sealed.
    pub(crate) fn sealed_for(&self, now: u64) -> u64 {
        now.saturating_sub(self.sealed_at)
    }

    /// Proposes to stop serving until the left neighbour has decided.
    pub(crate) fn seal(&mut self, left: u64, wish: u32, env: &mut ReplicaContext<'_>) {
        let is_open = |shard: &Shard| shard.sealed.is_none();
        if !self.may_step() || !self.appended_shard().is_some_and(is_open) {
            return;
        }
        if self.append_step(&ShardEntry::Seal { left, wish }, &Bytes::new(), env)
            && let Some(leader_state) = &mut self.leader_state
        {
            leader_state.shard.seal(left, wish, self.group.last());
            self.redirect_blocked(env);
        }
    }

    /// Proposes to serve again, after the left neighbour has declined.
    pub(crate) fn unseal(&mut self, wish: u32, env: &mut ReplicaContext<'_>) {
        let is_sealed = |shard: &Shard| shard.sealed.is_some_and(|seal| seal.wish == wish);
        if !self.may_step() || !self.appended_shard().is_some_and(is_sealed) {
            return;
        }
        if self.append_step(&ShardEntry::Unseal { wish }, &Bytes::new(), env)
            && let Some(leader_state) = &mut self.leader_state
        {
            leader_state
                .shard
                .unseal(wish, self.group.log_time_ms(env.now));
        }
    }

    /// Proposes to decline a merge. The decision is final.
    pub(crate) fn decline(&mut self, wish: u32, env: &mut ReplicaContext<'_>) {
        let is_open = |shard: &Shard| shard.sealed.is_none() && !shard.fates.contains_key(&wish);
        if !self.may_step() || !self.appended_shard().is_some_and(is_open) {
            return;
        }
        if self.append_step(&ShardEntry::Decline { wish }, &Bytes::new(), env)
            && let Some(leader_state) = &mut self.leader_state
        {
            leader_state.shard.decide(wish, false);
        }
    }

    /// Reads this sealed group's state in a task and sends it to node `to`, for its left neighbour.
    ///
    /// Only the leader does so, and only once the state is fully stored. Requests are ignored while
    /// an earlier copy may be in transit.
    pub(crate) fn send_sealed_state(
        &mut self,
        to: NodeName,
        (left, wish): (GroupId, u32),
        env: &mut ReplicaContext<'_>,
    ) {
        let shard = &self.state.shard;
        let is_stored = shard.sealed.is_some_and(|seal| {
            (seal.left, seal.wish) == (left.number, wish) && seal.index <= self.shown.0
        });
        let sent = self.sealed_state_sent;
        let is_in_transit = sent.is_some_and(|(sent, until)| sent == wish && env.now < until);
        if !self.leads() || !is_stored || is_in_transit {
            return;
        }
        self.sealed_state_sent = Some((wish, u64::MAX));
        let head = Head {
            shard: shard.clone(),
            keys: self.state.applied.keys,
            last_id: self.state.applied.last_id,
            time_ms: self.state.applied.time_ms,
            machine: self
                .machine()
                .map(|(name, version)| (name.to_owned(), version)),
        };
        let (store, prefix_map) = (self.state.store.clone(), self.state.prefix_map.clone());
        let (sessions, location) = (self.state.sessions.clone(), prefix_map.clone());
        let right = self.of;
        let read = move |_: ShouldYield<'_>| {
            let stored = StoredTable::new(&*store, &prefix_map);
            let entries = read_entries(right, stored, head.shard.first, &sessions)?;
            Some(Content { head, entries }.encode())
        };
        self.spawn(TaskLength::Long, env, read, move |replica, body, env| {
            // A removal or a snapshot may have deleted keys during the read.
            let is_intact = !replica.has_ended && Arc::ptr_eq(&replica.state.prefix_map, &location);
            let body = body.filter(|_| is_intact);
            let transfer_ms = transfer_allowance_ms(body.as_ref().map_or(0, Bytes::len));
            replica.sealed_state_sent = Some((wish, env.now + RESEND_MS + transfer_ms));
            if let Some(body) = body {
                let message = ShardMessage::Content { right, left, wish };
                env.out.send(to, GroupMessage::Shard(message), body);
            }
        });
    }

    /// Proposes to absorb the right neighbour, if it is still adjacent.
    pub(crate) fn absorb(
        &mut self,
        wish: u32,
        right: u64,
        content: Content,
        env: &mut ReplicaContext<'_>,
    ) {
        let Content { head, entries } = content;
        let Some(leader_state) = self.leader_state.as_ref().filter(|_| self.may_step()) else {
            return;
        };
        let is_behind = self.group.log_time_ms(env.now) < head.time_ms;
        // Stored expiry times of one timeline would be wrong in another.
        let is_other_timeline = head.shard.clock.is_detached
            || self.clock_offset().0.abs_diff(head.shard.clock.offset_ms) > MAX_SKEW_MS;
        if leader_state.shard.fates.contains_key(&wish) || is_behind && !is_other_timeline {
            // Time must not go back for its keys. The clock soon catches up, and the state is
            // resent.
            return;
        } else if is_other_timeline || !leader_state.shard.can_absorb(wish, head.shard.first) {
            return self.decline(wish, env);
        }
        let Some((mut outcome, _)) = read(&head, &entries) else {
            return;
        };
        outcome.last_id = outcome.last_id.max(leader_state.above.last_id);
        let step = ShardEntry::Absorb {
            wish,
            right,
            shard: head.shard.clone(),
            keys: head.keys,
            last_id: head.last_id,
            machine: head.machine.clone(),
        };
        if self.append_step(&step, &entries, env)
            && let Some(leader_state) = &mut self.leader_state
        {
            let (index, time_ms) = (self.group.last(), self.group.log_time_ms(env.now));
            leader_state.shard.absorb(wish, time_ms, right, &head.shard);
            leader_state.has_machine |= head.machine.is_some();
            leader_state.has_taken_in(index, outcome);
        }
    }

    /// Applies a committed merge.
    pub(super) fn take_in(
        &mut self,
        wish: u32,
        right: u64,
        head: &Head,
        entries: Bytes,
        batch: &mut Batch,
        env: &mut ReplicaContext<'_>,
    ) {
        let (index, shard) = (self.state.applied.index, &head.shard);
        let Some((outcome, sessions)) = read(head, &entries) else {
            return self.cannot_read(index);
        };
        if !self.state.shard.can_absorb(wish, shard.first) {
            return self.state.shard.decide(wish, false);
        }
        if let Some((machine, version)) = &head.machine
            && let Err(why) = self.runs(machine, *version)
        {
            // A program that has the state machine must apply this entry again.
            self.state.applied.index = index - 1;
            return self.record_and_stop(&why);
        }
        let time_ms = self.state.applied.time_ms;
        self.state.shard.absorb(wish, time_ms, right, shard);
        let mut prefix_map = (*self.state.prefix_map).clone();
        prefix_map.extend(shard.end, env.prefixes.allocate());
        self.state.prefix_map = Arc::new(prefix_map);
        let changes = self.state.sessions.take_in(sessions);
        self.state.write_sessions(changes, batch);
        self.make(index, outcome, batch, env);
    }
}

/// Reads the keys from `slot` onwards and adds the sessions. `None` if they cannot be read or are
/// too large.
fn read_entries(
    group: GroupId,
    stored: StoredTable<'_>,
    mut slot: u16,
    sessions: &Sessions,
) -> Option<Bytes> {
    let mut entries = ItemsWriter::new();
    while let Some(next) = stored.next_slot(KeyPrefix::default(), slot).ok()? {
        for (from, to) in layout::slot_ranges(next, stored.prefix_map.prefix_at(next)?) {
            for (key, value) in stored.store.page(&from, &to, usize::MAX, MAX_BYTES).ok()? {
                entries.push(&replot(&key, 0), &value);
            }
        }
        if entries.bytes() > MAX_BYTES {
            tracing::warn!(
                group = group.number,
                "cannot merge a shard: it is too large"
            );
            return None;
        }
        slot = next + 1;
    }
    for (key, value) in sessions.rows() {
        entries.push(&layout::note(0, Note::Session, &key), &value);
    }
    Some(entries.finish())
}

/// Decodes an absorbed state into its writes and its sessions.
fn read(head: &Head, entries: &Bytes) -> Option<(Outcome, Sessions)> {
    let (mut writes, mut sessions) = (Vec::new(), Sessions::default());
    for (key, value) in read_items(entries.clone()).ok()? {
        match slot_of(&key).0 {
            METADATA_SLOT if !sessions.load(key.get(METADATA_KEY_BYTES..)?, value.clone()) => {
                return None;
            }
            METADATA_SLOT => {}
            _ => writes.push((key, Some(value))),
        }
    }
    let outcome = Outcome {
        keys: head.keys,
        last_id: head.last_id,
        writes,
        ..Outcome::default()
    };
    Some((outcome, sessions))
}
