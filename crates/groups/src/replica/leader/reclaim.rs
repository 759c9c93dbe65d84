//! Logs the leader's background writes: expiry, eviction, purges and relocations.
//!
//! Each component computes a bounded step. It is appended like any other entry, and the next one
//! waits until it has been applied.

use rkv_changes::Cause;
use rkv_messages::groups::MemoryReport;
use rkv_ring::keyspace::Eviction;
use rkv_types::{Context, Format, KeyEvent, ReadError};

use super::Leader;
use super::eviction::{LeaderEviction, Pressure};
use super::expiry_scan::MAX_SCAN_PAGES;
use crate::evaluate::memory_status::MemoryStatus;
use crate::evaluate::notifications::Notification;
use crate::evaluate::outcome::Outcome;
use crate::reclaim::eviction::Victim;
use crate::reclaim::expiry_index::Step;
use crate::replica::raft_node::RaftNode;
use crate::replica::request_context::RequestContext;
use crate::state::State;
use crate::stats::leader::ScriptCalls;
use crate::store::overlay::Layered;

/// The pause once no more keys are due, which batches their deletion into few log entries, and
/// after a step that could not be appended.
const PAUSE_MS: u64 = 100;
/// The pause after a failed read.
const RETRY_MS: u64 = 1_000;

impl Leader {
    /// Takes the background steps that are due.
    pub(crate) fn step_background(&mut self, cx: &mut RequestContext<'_, '_>) {
        self.follow_format(cx);
        self.change_retention.step(self.may_write(), cx);
        self.purge(cx);
        self.step_expiry(cx);
        self.step_eviction(cx);
        self.relocate(cx);
    }

    /// Sets the timers for the next background steps.
    pub(crate) fn schedule_background(&mut self, cx: &mut RequestContext<'_, '_>) {
        self.schedule_expiry(cx);
        self.schedule_eviction(cx);
        self.change_retention.schedule(self.may_write(), cx);
    }

    /// Runs the periodic scans of a Redis keyspace: for unfinished purges, and in format 1 for
    /// expired keys.
    pub(crate) fn scan(&mut self, cx: &mut RequestContext<'_, '_>) {
        if self.has_machine || cx.state.running.is_some() || !self.owns_data() {
            return;
        }
        self.sweep.find_unfinished(self.shard.slots(), cx.state);
        if !self.may_write() || self.format() > Format::V1 {
            return;
        }
        for _ in 0..MAX_SCAN_PAGES {
            let (last_index, now_ms) = (cx.raft.last(), cx.log_time_ms());
            let scan = |table: &Layered<'_>| self.expiry_scan.next_page(table, last_index, now_ms);
            let (keys, continues) = cx.state.read_under(&self.unapplied.layer, scan);
            if keys.is_empty() {
                return;
            }
            let evaluated = self.evaluate_unlink(keys, cx);
            if evaluated
                .and_then(|it| self.append_internal(it, Cause::Expiry, cx))
                .is_none()
                || !continues
            {
                return;
            }
        }
    }

    /// Returns whether nothing is left to purge and no key is about to expire.
    pub(crate) fn is_idle(&self, last_index: u64, log_ms: u64) -> bool {
        let is_expiry_idle = match self.format() {
            Format::V1 => self.expiry_scan.is_idle(last_index, log_ms),
            Format::V2 => self.expiry_delay(log_ms).is_none(),
        };
        (self.sweep.is_idle(&self.shard) || !self.owns_data()) && is_expiry_idle
    }

    // ---- purges and relocations -----------------------------------------------------------------

    /// Returns the number of deleted collections and ranges that this leader has yet to purge.
    pub(crate) fn pending_purges(&self) -> usize {
        self.sweep.backlog()
    }

    fn purge(&mut self, cx: &mut RequestContext<'_, '_>) {
        if self.may_write()
            && let Some(outcome) = self
                .sweep
                .next_page(&self.unapplied, cx.state, cx.env.frozen)
            && let Some(index) = cx.raft.propose_internal(cx.env.now, outcome.encode())
        {
            self.record_writes(index, outcome, cx.state);
            self.sweep.record_page(index);
        }
    }

    /// Returns whether all elements are in their key's slot as of the last appended entry, which a
    /// split requires. If not, starts to move them.
    pub(crate) fn prepare_split(&mut self, state: &State) -> bool {
        let check = |table: &Layered<'_>| self.relocation.check(table);
        !self.shard.is_whole() || state.read_under(&self.unapplied.layer, check)
    }

    fn relocate(&mut self, cx: &mut RequestContext<'_, '_>) {
        let is_due =
            self.relocation.is_due(cx.state.applied.index) && self.may_write() && self.owns_data();
        // The copy needs space on the replicas.
        if !is_due || cx.space.rejection().is_some() {
            return;
        }
        let (now_ms, last_id) = (cx.log_time_ms(), self.unapplied.last_id);
        let next_page = |table: &Layered<'_>| self.relocation.next_page(table, now_ms, last_id);
        if let Some((outcome, dropped)) = cx.state.read_under(&self.unapplied.layer, next_page)
            && let Some(index) = cx.raft.propose_internal(cx.env.now, outcome.encode())
        {
            self.record_writes(index, outcome, cx.state);
            self.sweep.add(dropped);
            self.relocation.record_page(index);
        }
    }

    // ---- expiry in format 2 ---------------------------------------------------------------------

    /// Returns the data time up to which keys are deleted. Without that right, the leader still loads
    /// and counts the index.
    fn expiry_clock_ms(&self, log_ms: u64) -> u64 {
        match self.owns_data() {
            true => self.shard.mirror.data_ms(log_ms),
            false => 0,
        }
    }

    fn expiry_delay(&self, log_ms: u64) -> Option<u64> {
        let is_indexed = self.format() >= Format::V2 && !self.has_machine && !self.is_importing;
        is_indexed.then(|| {
            self.indexed_expiry
                .delay(&self.shard, self.expiry_clock_ms(log_ms))
        })?
    }

    fn schedule_expiry(&mut self, cx: &mut RequestContext<'_, '_>) {
        if self.keys() == 0 && !self.indexed_expiry.index().is_counted() {
            self.indexed_expiry.index_mut().clear();
        }
        let delay = self.expiry_delay(cx.log_time_ms());
        let delay = delay.filter(|_| self.may_write());
        let at = delay.map(|delay| cx.env.expiry.next_step_at.max(cx.env.now + delay));
        self.indexed_expiry.schedule(at, cx.state.applied.index);
        let expired_keys = self.indexed_expiry.index_mut().take_expired();
        cx.stats.count_expired(expired_keys, cx.env);
    }

    /// Takes the next step on the expiry index if it is due.
    pub(super) fn step_expiry(&mut self, cx: &mut RequestContext<'_, '_>) {
        self.schedule_expiry(cx);
        let now = cx.env.now;
        if self.indexed_expiry.due().is_none_or(|due| due > now) {
            return;
        }
        cx.env.expiry.next_step_at = now + 1;
        let pause = self.take_expiry_step(cx).unwrap_or_else(|error| {
            tracing::warn!(
                target: "rkv_groups::replica::indexed_expiry",
                %error, "failed to read the expiry index; will retry"
            );
            RETRY_MS
        });
        self.indexed_expiry.pause_until(now + pause);
    }

    /// Takes one step and returns the pause before the next.
    fn take_expiry_step(&mut self, cx: &mut RequestContext<'_, '_>) -> Result<u64, ReadError> {
        let context = Context {
            now_ms: self.expiry_clock_ms(cx.log_time_ms()),
            last_id: self.unapplied.last_id,
            format: Format::V2,
            ..Context::default()
        };
        // The backfill adds data, so it waits while the stores are full.
        let (classes, may_backfill) = (cx.env.classes, cx.space.rejection().is_none());
        let step = cx.state.read_under(&self.unapplied.layer, |table| {
            self.indexed_expiry
                .next_step(table, &self.shard, context, classes, may_backfill)
        });
        let Some((step, has_more)) = step? else {
            return Ok(0);
        };
        if !self.log_expiry_step(step, cx) {
            return Ok(PAUSE_MS);
        }
        let earliest = self.indexed_expiry.index().earliest();
        let is_behind = earliest.is_some_and(|at| at <= context.now_ms);
        if let Some(indexed_to) = self.indexed_expiry.backfill_checkpoint(&self.shard) {
            self.log_upgrade(indexed_to, cx);
        }
        Ok(if has_more || is_behind { 0 } else { PAUSE_MS })
    }

    /// Appends the writes of a step, if it has any. Returns `false` if they cannot be appended now.
    fn log_expiry_step(&mut self, mut step: Step, cx: &mut RequestContext<'_, '_>) -> bool {
        let mut outcome = Outcome {
            keys: step.outcome.moved.iter().map(|(_, change)| change).sum(),
            last_id: step.outcome.last_id,
            writes: std::mem::take(&mut step.outcome.writes),
            ..Outcome::default()
        };
        if !outcome.changes() {
            self.indexed_expiry.index_mut().commit(&mut step);
            return true;
        }
        self.change_retention
            .describe(&mut outcome, Cause::Expiry, &step.keys);
        let Some(index) = cx.raft.propose_internal(cx.env.now, outcome.encode()) else {
            return false;
        };
        self.indexed_expiry.index_mut().commit(&mut step);
        cx.stats.count(step.counts, &ScriptCalls::default(), cx.env);
        self.record_writes(index, outcome, cx.state);
        self.eviction.forget(&step.keys);
        for key in &step.keys {
            self.changed.record_expiry(key, index);
            self.blocked.record_change(key);
        }
        if !step.events.is_empty() {
            let events = Notification::Events(step.events);
            self.notifications.insert(index, vec![events]);
        }
        self.sweep.add(step.outcome.dropped);
        self.stats.record(&step.outcome.moved);
        self.indexed_expiry.record_step(index);
        true
    }

    /// Returns the number of keys with a TTL, as of the last scan unless the index is counted.
    pub(crate) fn keys_with_ttl(&self) -> u64 {
        let totals = self.indexed_expiry.index().totals();
        let totals = totals.filter(|_| self.format() > Format::V1);
        totals.map_or(self.expiry_scan.keys_with_ttl(), |totals| totals.keys)
    }

    /// Returns the mean expiry time of the keys with a TTL, once they have been counted.
    pub(crate) fn mean_expiry_ms(&self) -> Option<u64> {
        let data_ms = self.indexed_expiry.index().totals()?.mean_expiry_ms()?;
        Some(self.shard.mirror.log_ms(data_ms))
    }

    /// Returns the progress of the index's backfill, while it is incomplete.
    pub(crate) fn indexed_percent(&self) -> Option<u8> {
        let shard =
            Some(&self.shard).filter(|it| !self.has_machine && it.format() >= Format::V2)?;
        let done = usize::from(shard.first_unindexed()? - shard.first);
        u8::try_from(100 * done / shard.slots().len()).ok()
    }

    // ---- eviction -------------------------------------------------------------------------------

    pub(super) fn pressure(&self) -> Pressure {
        Pressure {
            keys: self.key_count(),
            is_purging: self.sweep.backlog() > 0,
            is_importing: self.is_importing || !self.owns_data(),
        }
    }

    /// Adds what only the leader knows to a replica's report.
    pub(crate) fn complete_report(&self, report: &mut MemoryReport) {
        let mut status = MemoryStatus::default();
        self.eviction.describe(&mut status, self.pressure());
        report.used_bytes = status.used_bytes;
        let totals = self.indexed_expiry.index().totals();
        report.hashes_with_ttls = totals.map_or(0, |totals| totals.hashes);
    }

    /// Adapts eviction to the settings, the slots and the number of keys.
    pub(crate) fn follow_eviction(&mut self, now: u64, settings: Eviction, raft: &RaftNode) {
        let (slots, keys) = (self.shard.slots(), self.key_count());
        match self.has_machine {
            true => self.eviction = LeaderEviction::default(),
            false => self.eviction.follow(settings, slots, keys, || {
                self.shard.mirror.data_ms(raft.log_time_ms(now))
            }),
        }
    }

    /// Evicts one batch of keys if the shard is over its limit.
    pub(super) fn evict_before_write(&mut self, cx: &mut RequestContext<'_, '_>) {
        self.follow_eviction(cx.env.now, cx.evaluator.eviction(), cx.raft);
        if self.eviction.is_urgent(cx.env.now, self.pressure()) && self.may_write() {
            self.take_eviction_step(cx);
        }
    }

    fn schedule_eviction(&mut self, cx: &RequestContext<'_, '_>) {
        self.follow_eviction(cx.env.now, cx.evaluator.eviction(), cx.raft);
        let (earliest, applied_index) = (cx.env.eviction.next_step_at, cx.state.applied.index);
        self.eviction
            .schedule(earliest, applied_index, self.may_write(), self.pressure());
    }

    fn step_eviction(&mut self, cx: &mut RequestContext<'_, '_>) {
        self.schedule_eviction(cx);
        if self.eviction.due().is_some_and(|due| due <= cx.env.now) {
            cx.env.eviction.next_step_at = cx.env.now + 1;
            self.take_eviction_step(cx);
        }
    }

    fn take_eviction_step(&mut self, cx: &mut RequestContext<'_, '_>) {
        let (keys, now_ms) = (
            self.key_count(),
            self.shard.mirror.data_ms(cx.log_time_ms()),
        );
        let choose = |table: &Layered<'_>| self.eviction.choose_victims(table, keys, now_ms);
        let pause = match cx.state.read_under(&self.unapplied.layer, choose) {
            Ok(victims) if victims.is_empty() => return,
            Ok(victims) => self.log_evictions(victims, cx).map_or(PAUSE_MS, |()| 0),
            Err(error) => {
                tracing::warn!(
                    target: "rkv_groups::replica::eviction",
                    %error, "failed to read keys for eviction; will retry"
                );
                RETRY_MS
            }
        };
        self.eviction.pause_until(cx.env.now + pause);
    }

    /// Appends the deletion of `victims`; `None` if it cannot be appended now.
    fn log_evictions(
        &mut self,
        victims: Vec<Victim>,
        cx: &mut RequestContext<'_, '_>,
    ) -> Option<()> {
        let keys = victims.iter().map(|victim| victim.key.clone());
        let mut evaluated = self.evaluate_unlink(keys, cx)?;
        let evicted = victims.into_iter().filter(|victim| !victim.has_expired);
        let evicted = Vec::from_iter(evicted.map(|victim| victim.key));
        let count = evicted.len() as u64;
        evaluated.events.retain(|event| event.name != "del");
        if cx.env.classes.is_on() && cx.env.classes.has(b'e') {
            let name = "evicted";
            let events = evicted.into_iter().map(|key| KeyEvent { name, key });
            evaluated.events.extend(events);
        }
        let index = self.append_internal(evaluated, Cause::Eviction, cx)?;
        self.eviction.record_step(index);
        cx.stats.count_evicted(count, cx.env);
        Some(())
    }
}
