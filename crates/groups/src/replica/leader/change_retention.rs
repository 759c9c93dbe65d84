//! Starts, stops and trims the shard's change log, by proposing [`Retain`] entries.
//!
//! The ring only requests a log, and an entry starts it. At most one such entry is unapplied, so
//! each is computed from the applied state.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_changes::events::{self, STANDBY_PREFIX};
use rkv_changes::{Cause, ChangedKeys, Position};
use rkv_raft::Fault;
use rkv_ring::Epoch;
use rkv_types::KeyEvent;
use rkv_types::store::key_layout::slot_of;

use crate::changes::retention::{Consumer, Demand, Mark, Retain};
use crate::changes::trim::{self, MAX_TRIMMED_ROWS};
use crate::evaluate::outcome::Outcome;
use crate::event::View;
use crate::log_names::log_shard;
use crate::replica::request_context::RequestContext;
use crate::replica::timeline::MAX_SKEW_MS;
use crate::shard::entry::ShardEntry;
use crate::state::State;

/// Interval at which a log within its bound is trimmed.
const INTERVAL_MS: u64 = 1_000;
/// An acknowledgement trims a log of this size immediately, before the store flushes its rows.
const EAGER_TRIM_BYTES: u64 = 1 << 20;
/// No clock shows a later time than this, which is in the year 4199.
const MAX_TIME_MS: u64 = 1 << 46;

/// The leader's control of the retention.
pub(super) struct ChangeRetention {
    /// Whether the log is wanted as of the last appended entry.
    is_on: bool,
    /// The acknowledgements that this leader has received.
    acknowledged: BTreeMap<String, Position>,
    /// The lead that the shard needs.
    lead_ms: u64,
    /// Whether a reader has met a corrupt row that no other replica can replace.
    is_damaged: bool,
    /// The ring of the last review.
    ring: Option<(u64, Epoch)>,
    /// The index of the last proposed entry.
    proposed: u64,
    review_at: u64,
    /// Whether that review needs a timer.
    is_scheduled: bool,
}

impl ChangeRetention {
    pub(super) fn new(state: &State) -> ChangeRetention {
        ChangeRetention {
            is_on: state
                .shard
                .retention
                .as_ref()
                .is_some_and(|it| it.demand.needs_log()),
            acknowledged: BTreeMap::new(),
            lead_ms: 0,
            is_damaged: false,
            ring: None,
            proposed: 0,
            review_at: 0,
            is_scheduled: false,
        }
    }

    /// Sets the timer at the end of a turn, in which entries may have been applied.
    pub(super) fn schedule(&mut self, may_write: bool, cx: &RequestContext<'_, '_>) {
        let state = cx.state;
        self.is_scheduled = may_write
            && state.applied.index >= self.proposed
            && state.recent_changes.are_complete()
            && (state.change_bytes(cx.raft.group_id()) > 0 || self.lead_ms > state.change_ms(0));
    }

    pub(super) fn due(&self) -> Option<u64> {
        self.is_scheduled.then_some(self.review_at)
    }

    /// Adds the changed keys, and the events for a standby, to an outcome that is about to be logged.
    /// Returns whether it did.
    pub(super) fn describe(
        &self,
        outcome: &mut Outcome,
        cause: Cause,
        (keys, key_events): (&[Bytes], &[KeyEvent]),
        view: Option<&View>,
    ) -> bool {
        let is_needed = self.is_on && outcome.changes();
        if is_needed {
            let has_elements = outcome.writes.iter().any(|(key, _)| !slot_of(key).1);
            outcome.changed = ChangedKeys::encode(cause, if has_elements { keys } else { &[] });
            let is_standby = |name: &String| name.starts_with(STANDBY_PREFIX);
            // Every member that supports branches can decode an entry with events.
            let is_wanted =
                |it: &View| it.has_change_branches && it.change_consumers.iter().any(is_standby);
            if !key_events.is_empty() && view.is_some_and(is_wanted) {
                outcome.events = events::encode(
                    key_events
                        .iter()
                        .map(|it| [it.name.as_bytes(), &it.key[..]]),
                );
            }
        }
        is_needed
    }

    /// Returns the reasons to retain records, according to the newer of the ring and the log.
    pub(super) fn demand(&self, cx: &RequestContext<'_, '_>) -> Demand {
        let (group_id, retention) = (cx.raft.group_id(), cx.state.shard.retention.as_ref());
        let mut demand = retention.map(|it| it.demand.clone()).unwrap_or_default();
        let view = cx.env.view.filter(|view| Some(view.ring) > demand.ring);
        let ring_group = cx
            .env
            .ring_group(group_id)
            .filter(|it| it.machine.is_none());
        if let Some((view, ring_group)) = view.zip(ring_group) {
            let retention_s = ring_group.policy.change_retention_s.unwrap_or(0);
            let names = match ring_group.is_quorum_log() {
                true => &view.quorum_consumers,
                false => &view.change_consumers,
            };
            if retention_s != demand.retention_s || !demand.consumers.keys().eq(names) {
                (demand.ring, demand.retention_s) = (Some(view.ring), retention_s);
                demand.consumers.retain(|name, _| names.contains(name));
                let added = Consumer {
                    added_ms: cx.change_time_ms(),
                    acknowledged: None,
                };
                for name in names {
                    demand.consumers.entry(name.clone()).or_insert(added);
                }
            }
        }
        let is_recording = cx.state.recording(group_id).is_some();
        for (name, consumer) in &mut demand.consumers {
            let latest = consumer
                .acknowledged
                .max(self.acknowledged.get(name).copied());
            consumer.acknowledged = latest.filter(|_| is_recording);
        }
        demand
    }

    /// Records an acknowledgement. Returns `false` if there is no such consumer.
    pub(super) fn acknowledge(
        &mut self,
        name: String,
        position: Position,
        cx: &RequestContext<'_, '_>,
    ) -> bool {
        let is_listed = self.demand(cx).consumers.contains_key(&name);
        if is_listed {
            let latest = self.acknowledged.entry(name).or_default();
            *latest = position.max(*latest);
            if cx.state.change_bytes(cx.raft.group_id()) >= EAGER_TRIM_BYTES {
                self.review_at = cx.env.now;
            }
        }
        is_listed
    }

    /// Takes a lead if another shard's time is further ahead than skewed clocks explain.
    pub(super) fn catch_up_with(&mut self, time_ms: u64, cx: &RequestContext<'_, '_>) {
        if time_ms < MAX_TIME_MS
            && time_ms > cx.change_time_ms().max(cx.log_time_ms() + self.lead_ms) + MAX_SKEW_MS
        {
            (self.lead_ms, self.review_at) = (time_ms - cx.log_time_ms(), cx.env.now);
        }
    }

    /// Records that a row is corrupt. A replica with other voters is rebuilt instead.
    pub(super) fn record_damage(&mut self, cx: &RequestContext<'_, '_>) {
        self.is_damaged |= !cx.raft.has_other_voter();
    }

    /// Proposes the next entry if one is due.
    pub(super) fn step(&mut self, may_write: bool, cx: &mut RequestContext<'_, '_>) {
        let (now, state, ring) = (cx.env.now, cx.state, cx.env.view.map(|view| view.ring));
        if ring == self.ring && state.shard.retention.is_none()
            || !may_write
            || state.applied.index < self.proposed
        {
            return;
        }
        let group_id = cx.raft.group_id();
        let bytes = state.change_bytes(group_id);
        let max_bytes = cx.env.change_bytes;
        let awaits_id = self.is_on && state.awaits_branch_id();
        let is_due = awaits_id || ring != self.ring || now >= self.review_at || bytes > max_bytes;
        let Some(rows) = is_due.then(|| state.change_rows(group_id)).flatten() else {
            return;
        };
        (self.ring, self.review_at) = (ring, now + INTERVAL_MS);

        let logged = state.shard.retention.clone().unwrap_or_default();
        let mut retain = Retain {
            demand: self.demand(cx),
            generation: group_id.generation,
            floor: logged.floor,
            lead_ms: self.lead_ms,
            ..Retain::default()
        };
        self.acknowledged
            .retain(|name, _| retain.demand.consumers.contains_key(name));
        let released = match cx.env.fault.active() {
            Fault::UnacknowledgedTrimmed => Position::at_ms(cx.change_time_ms()),
            _ => trim::released(&retain.demand, cx.change_time_ms()),
        };
        if let Err(error) = trim::trim(&mut retain, &rows, released, max_bytes) {
            log_shard!(warn, group_id, %error, "failed to read the change log to trim it");
            if matches!(error, rkv_storage::Error::Corrupt(_)) {
                self.record_damage(cx);
            }
            if !self.is_damaged {
                return;
            }
        }
        if std::mem::take(&mut self.is_damaged) {
            trim::discard(&mut retain, &rows);
        }

        let last = rows.tracks.iter().map(|it| it.tail.last).max();
        let mut consumers = logged
            .demand
            .consumers
            .values()
            .zip(retain.demand.consumers.values());
        let starts_branches =
            logged.branches.is_none() && cx.env.view.is_some_and(|view| view.has_change_branches);
        let needs_seed = retain.demand.needs_log() && (starts_branches || state.awaits_branch_id());
        let is_needed = needs_seed
            || !retain.starts.is_empty()
            || retain.lead_ms > logged.lead_ms
            || retain.demand.ring != logged.demand.ring
            || retain.demand.needs_log() && state.recording(group_id).is_none()
            || consumers.any(|(old, new)| old != new && old.acknowledged < last);
        if !is_needed {
            return;
        }
        retain.branch_seed = needs_seed.then(|| cx.evaluator.next_seed());
        let trimmed = |(group, start): &(u64, Mark)| {
            let track = rows.tracks.iter().find(|it| it.group == *group)?;
            Some(start.row - track.start.row)
        };
        let has_more = retain.starts.iter().filter_map(trimmed).sum::<u64>() >= MAX_TRIMMED_ROWS;
        let is_on = retain.demand.needs_log();
        match cx
            .raft
            .propose_internal(now, ShardEntry::Retain(retain).encode(&Bytes::new()))
        {
            Some(index) => (self.proposed, self.is_on) = (index, is_on),
            None => self.ring = None,
        }
        if has_more && self.proposed > state.applied.index {
            self.review_at = now;
        }
    }
}
