//! Decides when a pass starts and how fast it reads, and collects its findings. Performs no I/O.
//!
//! All waits run on the monotonic clock. The wall clock only measures how long the node was
//! stopped, and can only shorten a wait, so a wrong clock never postpones a pass.

#[cfg(test)]
mod tests;

use bytes::Bytes;
use rkv_groups::{ScrubRequest, ShardScrub, ShardScrubState};
use rkv_messages::scrub::{ScrubPass, ScrubPhase, ScrubReport};
use rkv_storage::ScrubStep;
use serde::{Deserialize, Serialize};

use crate::settings::ScrubSettings;

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
/// Passes that are due when their nodes start are spread over this time.
const STARTUP_SPREAD_MS: u64 = 10 * MINUTE_MS;
/// Maximum delay before a failed pass is repeated.
const FAILED_PASS_DELAY_MS: u64 = HOUR_MS;
/// Delay before a failed read is retried.
const RETRY_MS: u64 = 1_000;
/// Number of consecutive failed reads that end a pass.
const MAX_FAILURES: u32 = 10;
/// A step reads this many milliseconds' worth of the rate, within [`STEP_BYTES`].
const STEP_MS: u64 = 125;
/// Minimum and maximum size of a step.
const STEP_BYTES: (u64, u64) = (64 << 10, 4 << 20);
/// Maximum length of each list of findings.
const MAX_FINDINGS: usize = 16;

/// A reading of both clocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Now {
    pub(super) monotonic_ms: u64,
    pub(super) wall_ms: u64,
}

/// What the scrubber's thread does next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Wait for this long, or until a request arrives.
    Wait { ms: u64 },
    /// Store the [`Schedule::checkpoint`].
    Save,
    /// Announce the pass to the Raft groups, verify the small files, and call
    /// [`Schedule::files_verified`].
    Begin(ScrubRequest),
    /// Verify a part of the store, and call [`Schedule::store_verified`].
    Verify { cursor: Bytes, max_bytes: u64 },
    /// Pass the request to the Raft groups, and call [`Schedule::shards_polled`].
    Compare(ScrubRequest),
}

/// The state that survives a restart. Durations are as of `saved_ms`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Checkpoint {
    saved_ms: u64,
    /// The time until the next periodic pass.
    wait_ms: u64,
    /// The time since the last complete pass, or since the node first started.
    age_ms: u64,
    has_completed: bool,
    pass: Option<Pass>,
    earlier_request: Option<ScrubPass>,
}

/// A running or ended pass.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Pass {
    progress: ScrubPass,
    /// Identifies the pass to the Raft groups.
    id: u64,
    /// The requested rate. A periodic pass follows the settings instead.
    bytes_per_s: Option<u64>,
    cursor: Bytes,
    #[serde(skip)]
    has_begun: bool,
    /// The earliest time of the next step, in microseconds, because fast steps are short.
    #[serde(skip)]
    step_at_us: u64,
    #[serde(skip)]
    failures: u32,
    /// Since when all unfinished comparisons have been blocked.
    #[serde(skip)]
    blocked_since_ms: Option<u64>,
}

impl Pass {
    fn is_running(&self) -> bool {
        self.progress.phase != ScrubPhase::Ended
    }

    fn is_requested(&self) -> bool {
        self.progress.number > 0
    }

    /// Returns the interval between polls of the comparisons, and how long they may be blocked.
    fn poll_and_patience_ms(&self) -> (u64, u64) {
        match self.is_requested() {
            true => (100, 2_000),
            false => (1_000, HOUR_MS),
        }
    }
}

/// The scrubber's state.
pub(super) struct Schedule {
    interval_ms: u64,
    bytes_per_s: u64,
    /// When the next periodic pass starts.
    due_at: u64,
    /// A time, and the [`Checkpoint::age_ms`] at that time.
    age: (u64, u64),
    has_completed: bool,
    pass: Option<Pass>,
    earlier_request: Option<ScrubPass>,
    /// `None` if the state has changed in a way that should be saved now.
    saved_at: Option<u64>,
    /// The ID of the next periodic pass. It starts from the wall clock, to differ between boots.
    next_id: u64,
    total_read_bytes: u64,
    total_corruptions: u64,
}

impl Schedule {
    /// Continues from a checkpoint. `stagger` is any number that differs between nodes.
    pub(super) fn new(
        settings: ScrubSettings,
        checkpoint: Option<Checkpoint>,
        stagger: u64,
        now: Now,
    ) -> Schedule {
        let interval_ms = settings.interval.as_millis() as u64;
        let share_of = |span_ms: u64| stagger.checked_rem(span_ms).unwrap_or(0);
        let checkpoint = checkpoint.unwrap_or_else(|| Checkpoint {
            saved_ms: now.wall_ms,
            wait_ms: u64::MAX,
            ..Checkpoint::default()
        });
        let stopped_ms = now.wall_ms.saturating_sub(checkpoint.saved_ms);
        let wait_ms = match checkpoint.wait_ms.saturating_sub(stopped_ms) {
            0 => share_of(interval_ms.min(STARTUP_SPREAD_MS)),
            // No pass was scheduled, or the interval has been shortened.
            wait_ms if wait_ms > interval_ms => share_of(interval_ms),
            wait_ms => wait_ms,
        };
        let is_kept = |pass: &Pass| interval_ms > 0 || pass.is_requested() || !pass.is_running();
        let age_ms = checkpoint.age_ms.saturating_add(stopped_ms);
        Schedule {
            interval_ms,
            bytes_per_s: settings.bytes_per_s,
            due_at: now.monotonic_ms + wait_ms,
            age: (now.monotonic_ms, age_ms),
            has_completed: checkpoint.has_completed,
            pass: checkpoint.pass.filter(is_kept),
            earlier_request: checkpoint.earlier_request,
            saved_at: (interval_ms == 0).then_some(now.monotonic_ms),
            next_id: now.wall_ms,
            total_read_bytes: 0,
            total_corruptions: 0,
        }
    }

    pub(super) fn is_running(&self) -> bool {
        self.pass.as_ref().is_some_and(Pass::is_running)
    }

    /// Starts pass `number` in place of a running one, unless the request is a duplicate.
    pub(super) fn request(&mut self, number: u64, bytes_per_s: u64) {
        let passes = self.pass.iter().map(|pass| &pass.progress);
        let last = passes.chain(&self.earlier_request).map(|it| it.number);
        if number > last.max().unwrap_or(0) {
            self.earlier_request = None;
            self.start(number, number, Some(bytes_per_s));
        }
    }

    fn start(&mut self, number: u64, id: u64, bytes_per_s: Option<u64>) {
        tracing::info!(requested = number > 0, "starting a scrub");
        let mut pass = Pass {
            id,
            bytes_per_s,
            ..Pass::default()
        };
        pass.progress.number = number;
        (self.pass, self.saved_at) = (Some(pass), None);
    }

    /// Returns the next action, after starting a periodic pass if one is due.
    pub(super) fn next_action(&mut self, now_ms: u64) -> Action {
        let is_periodic = self.interval_ms > 0;
        if is_periodic && now_ms >= self.due_at && !self.is_running() {
            if let Some(pass) = self.pass.take().filter(Pass::is_requested) {
                self.earlier_request = Some(pass.progress);
            }
            (self.due_at, self.next_id) = (now_ms + self.interval_ms, self.next_id + 1);
            self.start(0, self.next_id, None);
        }
        let save_interval_ms = match self.is_running() {
            true => MINUTE_MS,
            false => HOUR_MS,
        };
        if (self.saved_at).is_none_or(|at| now_ms >= at + save_interval_ms) {
            self.saved_at = Some(now_ms);
            return Action::Save;
        }
        let Some(pass) = self.pass.as_ref().filter(|pass| pass.is_running()) else {
            // The report is refreshed after each wait.
            let ms = match is_periodic {
                true => (self.due_at - now_ms).min(MINUTE_MS),
                false => MINUTE_MS,
            };
            return Action::Wait { ms };
        };
        let (id, bytes_per_s) = (pass.id, self.rate());
        let ms = (pass.step_at_us / 1_000).saturating_sub(now_ms);
        match pass.progress.phase {
            _ if !pass.has_begun => Action::Begin(ScrubRequest { id, bytes_per_s: 0 }),
            _ if ms > 0 => Action::Wait { ms },
            ScrubPhase::Verifying => Action::Verify {
                cursor: pass.cursor.clone(),
                max_bytes: (bytes_per_s / 1_000 * STEP_MS).clamp(STEP_BYTES.0, STEP_BYTES.1),
            },
            ScrubPhase::Comparing | ScrubPhase::Ended => {
                Action::Compare(ScrubRequest { id, bytes_per_s })
            }
        }
    }

    /// Returns the rate of the current pass in bytes per second.
    fn rate(&self) -> u64 {
        let requested = self.pass.as_ref().and_then(|pass| pass.bytes_per_s);
        requested.unwrap_or(self.bytes_per_s).max(1)
    }

    /// Records the corruption that [`Action::Begin`] has found.
    pub(super) fn files_verified(&mut self, corrupt: Vec<String>) {
        self.record_corruption(corrupt);
        if let Some(pass) = &mut self.pass {
            pass.has_begun = true;
        }
    }

    fn record_corruption(&mut self, corrupt: Vec<String>) {
        let Some(pass) = self.pass.as_mut().filter(|_| !corrupt.is_empty()) else {
            return;
        };
        self.total_corruptions += corrupt.len() as u64;
        pass.progress.corruptions += corrupt.len() as u64;
        let room = MAX_FINDINGS.saturating_sub(pass.progress.corrupt.len());
        for finding in corrupt.into_iter().take(room) {
            tracing::error!(%finding, "the scrub has found corruption");
            pass.progress.corrupt.push(finding);
            // The repair may restart the node.
            self.saved_at = None;
        }
    }

    /// Records the result of an [`Action::Verify`] that began at `started_ms`.
    pub(super) fn store_verified(&mut self, started_ms: u64, result: Result<ScrubStep, String>) {
        let bytes_per_s = self.rate();
        let Some(pass) = &mut self.pass else {
            return;
        };
        let step = match result {
            Ok(step) => step,
            Err(error) => {
                pass.failures += 1;
                pass.step_at_us = (started_ms + RETRY_MS) * 1_000;
                if pass.failures >= MAX_FAILURES {
                    pass.progress.error = Some(format!("failed to read the store: {error}"));
                    self.end(started_ms);
                }
                return;
            }
        };
        pass.failures = 0;
        self.total_read_bytes += step.read_bytes;
        let progress = &mut pass.progress;
        progress.read_bytes += step.read_bytes;
        let total_bytes = progress.read_bytes.saturating_add(step.remaining_bytes);
        progress.percent = (progress.read_bytes * 100 / total_bytes.max(1)) as u8;
        match step.next {
            Some(cursor) => {
                // A step that reads nothing still pauses.
                let pause_us = step.read_bytes.max(1 << 12) * 1_000_000 / bytes_per_s;
                pass.step_at_us = pass.step_at_us.max(started_ms * 1_000) + pause_us;
                pass.cursor = cursor;
            }
            None => (progress.phase, progress.percent) = (ScrubPhase::Comparing, 0),
        }
        self.record_corruption(step.corrupt);
    }

    /// Records the state of the comparisons, and ends the pass once none can make progress.
    pub(super) fn shards_polled(&mut self, now_ms: u64, shards: &[ShardScrub]) {
        let Some(pass) = &mut self.pass else {
            return;
        };
        let (poll_ms, patience_ms) = pass.poll_and_patience_ms();
        pass.step_at_us = (now_ms + poll_ms) * 1_000;
        if shards.iter().any(|shard| shard.id != pass.id) {
            // The Raft groups have not seen the request yet.
            return;
        }
        let progress = &mut pass.progress;
        (progress.compared_shards, progress.skipped_shards) = (0, 0);
        progress.diverged.clear();
        let (mut percents, mut blocked, mut is_active) = (Vec::new(), Vec::new(), false);
        for shard in shards {
            match &shard.state {
                ShardScrubState::NotLed => {}
                ShardScrubState::OldFormat => progress.skipped_shards += 1,
                ShardScrubState::Running { percent } => {
                    percents.push(usize::from(*percent));
                    is_active = true;
                }
                ShardScrubState::Blocked { reason } => blocked.push(reason.clone()),
                ShardScrubState::Compared { divergence } => {
                    percents.push(100);
                    progress.compared_shards += 1;
                    progress.diverged.extend(divergence.clone());
                }
            }
        }
        progress.diverged.truncate(MAX_FINDINGS);
        progress.percent = (percents.iter().sum::<usize>() / percents.len().max(1)) as u8;
        if is_active {
            pass.blocked_since_ms = None;
        } else if blocked.is_empty()
            || now_ms >= *pass.blocked_since_ms.get_or_insert(now_ms) + patience_ms
        {
            blocked.truncate(MAX_FINDINGS);
            progress.uncompared = blocked;
            self.end(now_ms);
        }
    }

    fn end(&mut self, now_ms: u64) {
        let Some(Pass { progress, .. }) = &mut self.pass else {
            return;
        };
        (progress.phase, self.saved_at) = (ScrubPhase::Ended, None);
        if let Some(error) = &progress.error {
            tracing::error!(%error, "the scrub has failed");
            self.due_at = self.due_at.min(now_ms + FAILED_PASS_DELAY_MS);
            return;
        }
        tracing::info!(
            read_bytes = progress.read_bytes,
            corruptions = progress.corruptions,
            compared_shards = progress.compared_shards,
            uncompared = ?progress.uncompared,
            "the scrub is complete"
        );
        (progress.percent, self.age, self.has_completed) = (100, (now_ms, 0), true);
    }

    fn age_ms(&self, now_ms: u64) -> u64 {
        let (at_ms, age_ms) = self.age;
        age_ms.saturating_add(now_ms.saturating_sub(at_ms))
    }

    pub(super) fn checkpoint(&self, now: Now) -> Checkpoint {
        Checkpoint {
            saved_ms: now.wall_ms,
            wait_ms: match self.interval_ms {
                0 => u64::MAX,
                _ => self.due_at.saturating_sub(now.monotonic_ms),
            },
            age_ms: self.age_ms(now.monotonic_ms),
            has_completed: self.has_completed,
            pass: self.pass.clone(),
            earlier_request: self.earlier_request.clone(),
        }
    }

    pub(super) fn report(&self, now: Now) -> ScrubReport {
        let age_ms = self.age_ms(now.monotonic_ms);
        ScrubReport {
            interval_s: self.interval_ms / 1_000,
            completed_ms: (self.has_completed).then(|| now.wall_ms.saturating_sub(age_ms)),
            // The first pass may start after one interval, and take another.
            is_overdue: self.interval_ms > 0 && age_ms > 2 * self.interval_ms,
            total_read_bytes: self.total_read_bytes,
            total_corruptions: self.total_corruptions,
            pass: self.pass.as_ref().map(|pass| pass.progress.clone()),
            earlier_request: self.earlier_request.clone(),
        }
    }
}
