//! Merges a shard with its right neighbour by copying the neighbour's keys, so only small shards are merged.
//!
//! The right group seals itself: it serves nothing, and hands out its state. The left one's log takes that in with one entry, or
//! declines, whichever comes first: it alone decides. The right group opens again only when shown that it was declined, and goes when
//! shown that it was taken in.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::items::{ItemsWriter, read_items};
use rkv_raft::Sessions;
use rkv_storage::Batch;
use rkv_types::place::{replot, slot_of};
use rkv_types::{Place, Table as _};
use serde::{Deserialize, Serialize};

use super::{Around, Replica};
use crate::layout::{self, NOTE_BYTES, NOTES_SLOT, Note};
use crate::outcome::Outcome;
use crate::shard::Shard;
use crate::step::Step;

/// What is taken in must fit into one entry of the log.
const MOST_BYTES: usize = 16 << 20;

/// The state of a sealed group.
#[derive(Debug)]
pub(crate) struct Content {
    head: Head,
    entries: Bytes,
}

/// What is known of it beside its entries.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Head {
    pub(super) shard: Shard,
    pub(super) keys: i64,
    pub(super) last_id: u64,
    /// The log's time there.
    #[serde(default)]
    pub(super) time_ms: u64,
    /// Its machine, and the highest version of its commands so far.
    #[serde(default)]
    pub(super) machine: Option<(String, u32)>,
}

impl Content {
    /// As it travels.
    pub(crate) fn encode(&self) -> Bytes {
        let head = rmp_serde::to_vec_named(&self.head).expect("a plain structure");
        let mut out = ItemsWriter::new();
        out.push(&head, &self.entries);
        out.finish()
    }

    /// Reads what [`Content::encode`] wrote.
    pub(crate) fn decode(body: Bytes) -> Option<Content> {
        let (head, entries) = read_items(body).ok()?.pop()?;
        let head = rmp_serde::from_slice(&head).ok()?;
        Some(Content { head, entries })
    }
}

impl Replica {
    /// As its log has it.
    pub(crate) fn shard(&self) -> &Shard {
        &self.state.shard
    }

    /// As this leader has appended it.
    pub(crate) fn shard_ahead(&self) -> Option<&Shard> {
        self.ahead.as_ref().map(|ahead| &ahead.shard)
    }

    /// How long its group has served nothing, as this replica knows.
    pub(crate) fn sealed_for(&self, now: u64) -> u64 {
        now.saturating_sub(self.sealed_at)
    }

    /// The group stops serving, and waits for its left neighbour.
    pub(crate) fn seal(&mut self, left: u64, wish: u32, around: &mut Around<'_>) {
        let is_open = |shard: &Shard| shard.sealed.is_none();
        if !self.may_step() || !self.shard_ahead().is_some_and(is_open) {
            return;
        }
        if self.append_step(&Step::Seal { left, wish }, &Bytes::new(), around)
            && let Some(ahead) = &mut self.ahead
        {
            ahead.shard.seal(left, wish, self.group.last());
            self.send_away(around);
        }
    }

    /// The left neighbour has declined: the group serves again.
    pub(crate) fn unseal(&mut self, wish: u32, around: &mut Around<'_>) {
        let is_sealed = |shard: &Shard| shard.sealed.is_some_and(|seal| seal.wish == wish);
        if !self.may_step() || !self.shard_ahead().is_some_and(is_sealed) {
            return;
        }
        if self.append_step(&Step::Unseal { wish }, &Bytes::new(), around)
            && let Some(ahead) = &mut self.ahead
        {
            ahead.shard.unseal(wish, self.group.log_time_ms(around.now));
        }
    }

    /// Declines to take a neighbour in, once for all.
    pub(crate) fn decline(&mut self, wish: u32, around: &mut Around<'_>) {
        let is_open = |shard: &Shard| shard.sealed.is_none() && !shard.fates.contains_key(&wish);
        if !self.may_step() || !self.shard_ahead().is_some_and(is_open) {
            return;
        }
        if self.append_step(&Step::Decline { wish }, &Bytes::new(), around)
            && let Some(ahead) = &mut self.ahead
        {
            ahead.shard.decide(wish, false);
        }
    }

    /// All that this sealed group has, for the neighbour that is to take it in. None: the store does not show all of it yet.
    pub(crate) fn hand_out(&self, left: u64, wish: u32) -> Option<Content> {
        let shard = &self.state.shard;
        let seal = shard.sealed.filter(|it| (it.left, it.wish) == (left, wish));
        if self.has_ended || self.shown.0 < seal?.index {
            return None;
        }
        let (mut entries, mut slot) = (ItemsWriter::new(), shard.first);
        let place = Place::default();
        while let Some(next) = self.state.table().next_slot(place, slot).ok()? {
            for (from, to) in layout::stretches(next, self.state.ground.plot_at(next)?) {
                let found = self.state.store.page(&from, &to, usize::MAX, MOST_BYTES);
                for (key, value) in found.ok()? {
                    entries.push(&replot(&key, 0), &value);
                }
            }
            if entries.bytes() > MOST_BYTES {
                tracing::warn!(group = self.of.number, "a shard is too large to be merged");
                return None;
            }
            slot = next + 1;
        }
        for (key, value) in self.state.sessions.rows() {
            entries.push(&layout::note(0, Note::Session, &key), &value);
        }
        let head = Head {
            shard: shard.clone(),
            keys: self.state.applied.keys,
            last_id: self.state.applied.last_id,
            time_ms: self.state.applied.time_ms,
            machine: self
                .machine()
                .map(|(name, version)| (name.to_owned(), version)),
        };
        let entries = entries.finish();
        Some(Content { head, entries })
    }

    /// Takes the right neighbour in, if it is still that.
    pub(crate) fn absorb(
        &mut self,
        wish: u32,
        right: u64,
        content: Content,
        around: &mut Around<'_>,
    ) {
        let Content { head, entries } = content;
        let Some(ahead) = self.ahead.as_ref().filter(|_| self.may_step()) else {
            return;
        };
        let is_behind = self.group.log_time_ms(around.now) < head.time_ms;
        if ahead.shard.fates.contains_key(&wish) || is_behind {
            // Its keys must not see time go back: that comes within moments, and so does the state once more.
            return;
        } else if !ahead.shard.can_absorb(wish, head.shard.first) {
            return self.decline(wish, around);
        }
        let Some((mut outcome, _)) = read(&head, &entries) else {
            return;
        };
        outcome.last_id = outcome.last_id.max(ahead.above.last_id);
        let step = Step::Absorb {
            wish,
            right,
            shard: head.shard.clone(),
            keys: head.keys,
            last_id: head.last_id,
            machine: head.machine.clone(),
        };
        if self.append_step(&step, &entries, around)
            && let Some(ahead) = &mut self.ahead
        {
            let (index, time_ms) = (self.group.last(), self.group.log_time_ms(around.now));
            ahead.shard.absorb(wish, time_ms, right, &head.shard);
            ahead.has_machine |= head.machine.is_some();
            ahead.has_taken_in(index, outcome);
        }
    }

    /// The same on every replica.
    pub(super) fn take_in(
        &mut self,
        wish: u32,
        right: u64,
        head: &Head,
        entries: Bytes,
        batch: &mut Batch,
        around: &mut Around<'_>,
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
            // A program that has the machine must apply this entry again.
            self.state.applied.index = index - 1;
            return self.cannot_go_on(&why);
        }
        let time_ms = self.state.applied.time_ms;
        self.state.shard.absorb(wish, time_ms, right, shard);
        let mut ground = (*self.state.ground).clone();
        ground.extend(shard.end, around.plots.allot());
        self.state.ground = Arc::new(ground);
        let changes = self.state.sessions.take_in(sessions);
        self.state.write_sessions(changes, batch);
        self.make(index, outcome, batch, around);
    }
}

/// What is written when a group is taken in, and the sessions that it brings.
fn read(head: &Head, entries: &Bytes) -> Option<(Outcome, Sessions)> {
    let (mut writes, mut sessions) = (Vec::new(), Sessions::default());
    for (key, value) in read_items(entries.clone()).ok()? {
        match slot_of(&key).0 {
            NOTES_SLOT if !sessions.load(key.get(NOTE_BYTES..)?, value.clone()) => return None,
            NOTES_SLOT => {}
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
