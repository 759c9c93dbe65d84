//! Logs the leader's background writes: expiry, eviction, purges and relocations.
//!
//! Each component computes a bounded step. It is appended like any other entry, and the next one
//! waits until it has been applied.

use rkv_changes::Cause;
use rkv_types::{Context, Format, KeyEvent, ReadError};

use super::Leader;
use super::expiry_scan::MAX_SCAN_PAGES;
use crate::evaluate::notifications::Notification;
use crate::evaluate::outcome::Outcome;
use crate::reclaim::eviction::Victim;
use crate::reclaim::expiry_index::Step;
use crate::replica::request_context::RequestContext;
use crate::stats::leader::ScriptCalls;
use crate::store::overlay::Layered;

/// The pause once no more keys are due, which batches their deletion into few log entries, and
/// after a step that could not be appended.
const PAUSE_MS: u64 = 100;
/// The pause after a failed read.
const RETRY_MS: u64 = 1_000;
/// The interval at which a step checks whether its dry run has ended.
const DRY_RUN_POLL_MS: u64 = 2;

impl Leader {
    /// Takes the background steps that are due.
    pub(crate) fn step_background(&mut self, cx: &mut RequestContext<'_, '_>) {
        self.follow_format(cx);
        self.change_retention.step(self.may_write(), cx);
        // The blocks of a dry run may not stay cached until the next periodic scan.
        if self.reclaimer.dry_runs.marker_scan.has_started() && self.tail.owns_data() {
            self.find_unfinished_purges(cx);
        }
        self.purge(cx);
        self.step_expiry(cx);
        self.step_eviction(cx);
        self.relocate(cx);
    }

    /// Sets the timers for the next background steps.
    pub(crate) fn schedule_background(&mut self, cx: &mut RequestContext<'_, '_>) {
        self.reclaimer
            .schedule_expiry(&self.tail, self.may_write(), cx);
        self.reclaimer
            .schedule_eviction(&self.tail, self.may_write(), cx);
        self.change_retention.schedule(self.may_write(), cx);
    }

    /// Runs the periodic scans of a Redis keyspace: for unfinished purges, and in format 1 for
    /// expired keys.
    pub(crate) fn scan(&mut self, cx: &mut RequestContext<'_, '_>) {
        if self.tail.has_machine || cx.state.running.is_some() || !self.tail.owns_data() {
            return;
        }
        self.find_unfinished_purges(cx);
        if !self.may_write() || self.tail.format() > Format::V1 {
            return;
        }
        for _ in 0..MAX_SCAN_PAGES {
            let (last_index, now_ms) = (cx.raft.last(), cx.log_time_ms());
            let scan = &mut self.reclaimer.expiry_scan;
            let next_page = |table: &Layered<'_>| scan.next_page(table, last_index, now_ms);
            let (keys, continues) = self.tail.read(cx.state, next_page);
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

    // ---- purges and relocations -----------------------------------------------------------------

    fn find_unfinished_purges(&mut self, cx: &mut RequestContext<'_, '_>) {
        let (sweep, slots) = (&mut self.reclaimer.sweep, self.tail.shard.slots());
        let dry_run = &mut self.reclaimer.dry_runs.marker_scan;
        if let Some(reads) = sweep.reads_of_next_scan(slots.clone())
            && dry_run.poll(cx, || reads).is_some()
        {
            sweep.find_unfinished(slots, cx.state);
        }
    }

    fn purge(&mut self, cx: &mut RequestContext<'_, '_>) {
        let (unapplied, storage) = (&self.tail.unapplied, cx.env.storage);
        if self.may_write()
            && let Some(reads) = self.reclaimer.sweep.reads_of_next_page(cx.state, storage)
            && self.reclaimer.dry_runs.purge.poll(cx, || reads).is_some()
            && let Some(outcome) = self.reclaimer.sweep.next_page(unapplied, cx.state, storage)
            && let Some(index) = cx.raft.propose_internal(cx.env.now, outcome.encode())
        {
            self.record_writes(index, outcome, cx.state);
            self.reclaimer.sweep.record_page(index);
        }
    }

    fn relocate(&mut self, cx: &mut RequestContext<'_, '_>) {
        let is_due = self.reclaimer.relocation.is_due(cx.state.applied.index)
            && self.may_write()
            && self.tail.owns_data();
        // The copy needs space on the replicas.
        if !is_due || cx.space.rejection().is_some() {
            return;
        }
        let (now_ms, last_id) = (cx.log_time_ms(), self.tail.unapplied.last_id);
        let next_page =
            |table: &Layered<'_>| self.reclaimer.relocation.next_page(table, now_ms, last_id);
        if let Some((outcome, dropped)) = self.tail.read(cx.state, next_page)
            && let Some(index) = cx.raft.propose_internal(cx.env.now, outcome.encode())
        {
            self.record_writes(index, outcome, cx.state);
            self.reclaimer.sweep.add(dropped);
            self.reclaimer.relocation.record_page(index);
        }
    }

    // ---- expiry in format 2 ---------------------------------------------------------------------

    /// Takes the next step on the expiry index if it is due.
    pub(super) fn step_expiry(&mut self, cx: &mut RequestContext<'_, '_>) {
        self.reclaimer
            .schedule_expiry(&self.tail, self.may_write(), cx);
        let now = cx.env.now;
        if self.reclaimer.expiry.due().is_none_or(|due| due > now) {
            return;
        }
        cx.env.activity.expiry.record_step(now);
        let pause = self.take_expiry_step(cx).unwrap_or_else(|error| {
            tracing::warn!(
                target: "rkv_groups::replica::indexed_expiry",
                %error, "failed to read the expiry index; will retry"
            );
            RETRY_MS
        });
        self.reclaimer.expiry.pause_until(now + pause);
    }

    /// Takes one step and returns the pause before the next.
    fn take_expiry_step(&mut self, cx: &mut RequestContext<'_, '_>) -> Result<u64, ReadError> {
        let mut context = Context {
            now_ms: self.tail.expiry_clock_ms(cx.log_time_ms()),
            last_id: self.tail.unapplied.last_id,
            format: Format::V2,
            ..Context::default()
        };
        // The backfill adds data, so it waits while the stores are full.
        let (classes, may_backfill) = (cx.env.settings.classes, cx.space.rejection().is_none());
        let expiry = &mut self.reclaimer.expiry;
        let copy = || {
            let (mut expiry, shard) = (expiry.clone(), self.tail.shard.clone());
            move |table: &Layered<'_>| {
                drop(expiry.next_step(table, &shard, context, classes, may_backfill))
            }
        };
        let Some(log_ms) = self.reclaimer.dry_runs.expiry.poll(cx, copy) else {
            return Ok(DRY_RUN_POLL_MS);
        };
        context.now_ms = self.tail.expiry_clock_ms(log_ms);
        let step = self.tail.read(cx.state, |table| {
            expiry.next_step(table, &self.tail.shard, context, classes, may_backfill)
        });
        let Some((step, has_more)) = step? else {
            return Ok(0);
        };
        if !self.log_expiry_step(step, cx) {
            return Ok(PAUSE_MS);
        }
        let earliest = self.reclaimer.expiry.index.earliest();
        let is_behind = earliest.is_some_and(|at| at <= context.now_ms);
        if let Some(indexed_to) = self.reclaimer.expiry.backfill_checkpoint(&self.tail.shard) {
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
            self.reclaimer.expiry.index.commit(&mut step);
            return true;
        }
        self.change_retention.describe(
            &mut outcome,
            Cause::Expiry,
            (&step.keys, &step.events),
            cx.env.view,
        );
        let Some(index) = cx.raft.propose_internal(cx.env.now, outcome.encode()) else {
            return false;
        };
        self.reclaimer.expiry.index.commit(&mut step);
        cx.stats.count(step.counts, &ScriptCalls::default(), cx.env);
        self.record_writes(index, outcome, cx.state);
        self.reclaimer.eviction.forget(&step.keys);
        for key in &step.keys {
            self.changed.record_expiry(key, index);
            self.blocked.record_change(key);
        }
        if !step.events.is_empty() {
            let events = Notification::Events(step.events);
            self.notifications.insert(index, vec![events]);
        }
        self.reclaimer.sweep.add(step.outcome.dropped);
        self.stats.record(&step.outcome.moved);
        self.reclaimer.expiry.record_step(index);
        true
    }

    // ---- eviction -------------------------------------------------------------------------------

    /// Evicts one batch of keys if the shard is over its limit.
    pub(super) fn evict_before_write(&mut self, cx: &mut RequestContext<'_, '_>) {
        if self.reclaimer.must_evict_first(&self.tail, cx) && self.may_write() {
            self.take_eviction_step(cx);
        }
    }

    pub(super) fn step_eviction(&mut self, cx: &mut RequestContext<'_, '_>) {
        self.reclaimer
            .schedule_eviction(&self.tail, self.may_write(), cx);
        let due = self.reclaimer.eviction.due();
        if due.is_some_and(|due| due <= cx.env.now) {
            cx.env.activity.eviction.record_step(cx.env.now);
            self.take_eviction_step(cx);
        }
    }

    fn take_eviction_step(&mut self, cx: &mut RequestContext<'_, '_>) {
        let now_ms = self.tail.shard.mirror.data_ms(cx.log_time_ms());
        let (eviction, keys) = (&mut self.reclaimer.eviction, self.tail.key_count());
        let copy = || {
            let mut copy = eviction.plan_step();
            move |table: &Layered<'_>| drop(copy.choose_victims(table, keys, now_ms))
        };
        if self.reclaimer.dry_runs.eviction.poll(cx, copy).is_none() {
            return eviction.pause_until(cx.env.now + DRY_RUN_POLL_MS);
        }
        let choose = |table: &Layered<'_>| eviction.choose_victims(table, keys, now_ms);
        let pause = match self.tail.read(cx.state, choose) {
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
        self.reclaimer.eviction.pause_until(cx.env.now + pause);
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
        if cx.env.settings.classes.is_on() && cx.env.settings.classes.has(b'e') {
            let name = "evicted";
            let events = evicted.into_iter().map(|key| KeyEvent { name, key });
            evaluated.events.extend(events);
        }
        let index = self.append_internal(evaluated, Cause::Eviction, cx)?;
        self.reclaimer.eviction.record_step(index);
        cx.stats.count_evicted(count, cx.env);
        Some(())
    }
}
