//! Active expiry in format 2: decides when the leader takes a step on the expiry index, and logs
//! the step's writes.

use std::ops::Range;

use rkv_raft::{Event, Proposal, RequestId};
use rkv_types::{Context, Format, ReadError};

use super::LeaderState;
use crate::evaluate::notifications::Notification;
use crate::evaluate::outcome::Outcome;
use crate::reclaim::expiry_index::{ExpiryIndex, Step};
use crate::replica::{Replica, ReplicaContext};
use crate::state::State;
use crate::stats::leader::ScriptCalls;
use crate::store::overlay::Layered;

/// The pause once no more keys are due, which batches their deletion into few log entries.
const PAUSE_MS: u64 = 100;
/// The pause after a failed read.
const RETRY_MS: u64 = 1_000;
/// A key that expires later sets no timer, so that the group can rest. Must exceed the longest
/// interval between maintenance runs.
const TIMER_HORIZON_MS: u64 = 5_000;
/// Number of slots after which the progress of the backfill is logged.
const CHECKPOINT_SLOTS: u16 = 1_024;

/// The state of expiry that a node's groups share.
#[derive(Debug, Default)]
pub(crate) struct NodeExpiry {
    /// No group takes a step before this time, so the driver handles its events between any two.
    next_step_at: u64,
    /// The number of keys that this node has expired as a leader.
    pub(crate) expired_keys: u64,
}

/// A leader's view of the index and the timing of its steps.
#[derive(Debug, Default)]
pub(crate) struct IndexedExpiry {
    pub(crate) index: ExpiryIndex,
    /// When to take the next step.
    pub(crate) due: Option<u64>,
    paused_until: u64,
    /// The log index of the last step's writes. The next step waits until they are applied.
    appended: u64,
}

impl LeaderState {
    /// Returns the time from `log_ms` until the index needs a step; `None` if that is not soon.
    pub(crate) fn next_expiry_step(&self, log_ms: u64) -> Option<u64> {
        if self.shard.format() < Format::V2 || self.has_machine || self.is_importing {
            return None;
        }
        let index = &self.indexed_expiry.index;
        if !index.is_counted() || self.unindexed().is_some() {
            return Some(0);
        }
        let delay = index.earliest()?.saturating_sub(log_ms);
        (delay <= TIMER_HORIZON_MS).then_some(delay)
    }

    /// Returns the slots that may have TTLs without an index entry.
    fn unindexed(&self) -> Option<Range<u16>> {
        Some(self.shard.first_unindexed()?..self.shard.end)
    }

    /// Records the appended writes of a step.
    fn has_expired(&mut self, index: u64, outcome: Outcome, step: Step, state: &State) {
        self.has_swept(index, outcome, state);
        self.eviction.forget(&step.keys);
        for key in &step.keys {
            self.changed.note_expiry(key, index);
            self.waiting.note(key);
        }
        if !step.events.is_empty() {
            let events = Notification::Events(step.events);
            self.notifications.insert(index, vec![events]);
        }
        self.sweep.notes.extend(step.outcome.dropped);
        self.stats.note(&step.outcome.moved);
        self.indexed_expiry.appended = index;
    }
}

impl Replica {
    /// Returns the mean expiry time of the keys with a TTL, if this leader has counted them.
    pub(crate) fn mean_expiry_ms(&self) -> Option<u64> {
        let index = &self.leader_state.as_ref()?.indexed_expiry.index;
        Some(
            self.clock_offset()
                .to_unix(index.totals()?.mean_expiry_ms()?),
        )
    }

    /// Returns the number of hashes with field TTLs, if this leader has counted them.
    pub(crate) fn hashes_with_ttls(&self) -> Option<u64> {
        let index = &self.leader_state.as_ref()?.indexed_expiry.index;
        Some(index.totals()?.hashes)
    }

    /// Returns the progress of this leader's backfill, while it is incomplete.
    pub(crate) fn indexed_percent(&self) -> Option<u8> {
        let leader_state = self.leader_state.as_ref().filter(|it| !it.has_machine)?;
        let shard = Some(&leader_state.shard).filter(|it| it.format() >= Format::V2)?;
        let done = usize::from(shard.first_unindexed()? - shard.first);
        u8::try_from(100 * done / shard.slots().len()).ok()
    }

    /// Sets the timer for the next step.
    pub(crate) fn schedule_expiry(&mut self, env: &mut ReplicaContext<'_>) {
        let Some(leader_state) = &mut self.leader_state else {
            return;
        };
        if leader_state.keys() == 0 && !leader_state.indexed_expiry.index.is_counted() {
            leader_state.indexed_expiry.index.clear();
        }
        let is_applied = leader_state.indexed_expiry.appended <= self.state.applied.index;
        let delay = leader_state.next_expiry_step(self.group.log_time_ms(env.now));
        let delay = delay.filter(|_| is_applied && leader_state.may_write());
        let expiry = &mut leader_state.indexed_expiry;
        let earliest = expiry.paused_until.max(env.expiry.next_step_at);
        expiry.due = delay.map(|delay| earliest.max(env.now + delay));
        let expired_keys = expiry.index.take_expired();
        env.expiry.expired_keys += expired_keys;
        self.memory.expired_keys += expired_keys;
    }

    /// Takes the next step if it is due.
    pub(crate) fn step_expiry(&mut self, env: &mut ReplicaContext<'_>) {
        self.schedule_expiry(env);
        let due = self
            .leader_state
            .as_ref()
            .and_then(|it| it.indexed_expiry.due);
        if due.is_none_or(|due| due > env.now) {
            return;
        }
        env.expiry.next_step_at = env.now + 1;
        let pause = self.take_expiry_step(env).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read the expiry index; will retry");
            RETRY_MS
        });
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.indexed_expiry.paused_until = env.now + pause;
        }
    }

    /// Takes one step and returns the pause before the next.
    fn take_expiry_step(&mut self, env: &mut ReplicaContext<'_>) -> Result<u64, ReadError> {
        let Some(leader_state) = &mut self.leader_state else {
            return Ok(0);
        };
        let (slots, unindexed) = (leader_state.shard.slots(), leader_state.unindexed());
        let layers = &[&leader_state.above.layer, &self.state.fresh];
        let stored = self.state.table();
        let table = Layered { layers, stored };
        let index = &mut leader_state.indexed_expiry.index;
        if !index.is_loaded(&slots) {
            let next_used = |slot| table.next_used_slot(slot);
            return index.load(&table, next_used, slots).map(|()| 0);
        } else if unindexed.is_none() && !index.is_counted() {
            index.count(&table)?;
        }
        let context = Context {
            now_ms: self.group.log_time_ms(env.now),
            last_id: leader_state.above.last_id,
            format: Format::V2,
            ..Context::default()
        };
        // The backfill adds data, so it waits while the stores are full.
        let backfill = unindexed
            .clone()
            .filter(|_| self.space.rejection().is_none());
        let has_more = backfill.is_some() || unindexed.is_none() && !index.is_counted();
        let step = index.step(&table, context, env.classes, backfill)?;
        if !self.log_expiry_step(step, env) {
            return Ok(PAUSE_MS);
        }
        let Some(index) = self
            .leader_state
            .as_ref()
            .map(|it| &it.indexed_expiry.index)
        else {
            return Ok(0);
        };
        let is_behind = index.earliest().is_some_and(|at| at <= context.now_ms);
        let indexed_to = index.backfilled_to();
        if unindexed.is_some_and(|it| indexed_to >= it.end.min(it.start + CHECKPOINT_SLOTS)) {
            self.log_upgrade(indexed_to, env);
        }
        Ok(if has_more || is_behind { 0 } else { PAUSE_MS })
    }

    /// Appends the writes of a step, if it has any. Returns `false` if they cannot be appended now.
    fn log_expiry_step(&mut self, mut step: Step, env: &ReplicaContext<'_>) -> bool {
        let outcome = Outcome {
            keys: step.outcome.moved.iter().map(|(_, change)| change).sum(),
            last_id: step.outcome.last_id,
            writes: std::mem::take(&mut step.outcome.writes),
            ..Outcome::default()
        };
        let before = self.group.last();
        if outcome.changes() {
            let (id, body) = (None, outcome.encode());
            // No client waits for this proposal.
            let (request, proposal) = (RequestId(0), Proposal::Command { id, body });
            self.take(env.now, Event::Propose { request, proposal });
        }
        let index = self.group.last();
        let is_rejected = outcome.changes() && index == before;
        let Some(leader_state) = self.leader_state.as_mut().filter(|_| !is_rejected) else {
            return false;
        };
        leader_state.indexed_expiry.index.commit(&mut step);
        if index > before {
            self.memory.counts += step.counts;
            env.stats.add(step.counts, &ScriptCalls::default());
            leader_state.has_expired(index, outcome, step, &self.state);
        }
        true
    }
}
