//! The stall detector: times the steps of the threads that requests share, and names the slow ones.
//!
//! A step that takes a millisecond or more is counted by its kind. One that takes [`STALL`] is also
//! logged, with the CPU time of its thread. A step that used little of that has waited: for the
//! disk, a lock or a CPU, or because the process was paused.
//!
//! The counts belong to the process. They are defined here because this is the lowest crate with
//! such a thread.

use std::cell::Cell;
use std::time::{Duration, Instant};

use nix::time::ClockId;
use parking_lot::Mutex;

/// The duration from which a step is logged.
pub const STALL: Duration = Duration::from_millis(50);
/// Shorter steps are not counted, so that they write no shared memory.
const MIN_COUNTED: Duration = Duration::from_millis(1);
/// The upper bounds of the buckets, apart from the last one, which is unbounded.
pub const BUCKET_BOUNDS_US: [u64; 6] = [2_500, 10_000, 50_000, 250_000, 1_000_000, 5_000_000];
/// The minimum interval between two log lines about one kind of step.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum age of a thread's CPU time when a step begins. Reading it is a system call.
const MAX_SAMPLE_AGE: Duration = Duration::from_millis(10);

/// What a step does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StepKind {
    /// A replica executes a command.
    Command,
    /// The replicas execute the commands of one message.
    Batch,
    /// A replica handles a message that has no page of entries.
    Message,
    /// Replicas handle completed writes.
    Completion,
    /// A replica runs its timers.
    Timers,
    /// Replicas apply a new ring.
    Ring,
    /// A replica reads, merges or deletes one page.
    Slice,
    /// The node runs all its timers.
    Tick,
    /// The writer applies a group of jobs, without the sync.
    Commit,
    /// The driver of the Raft groups takes a turn.
    RaftTurn,
}

impl StepKind {
    /// All kinds.
    pub const ALL: [StepKind; 10] = [
        StepKind::Command,
        StepKind::Batch,
        StepKind::Message,
        StepKind::Completion,
        StepKind::Timers,
        StepKind::Ring,
        StepKind::Slice,
        StepKind::Tick,
        StepKind::Commit,
        StepKind::RaftTurn,
    ];

    /// Returns the name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            StepKind::Command => "command",
            StepKind::Batch => "batch",
            StepKind::Message => "message",
            StepKind::Completion => "completion",
            StepKind::Timers => "timers",
            StepKind::Ring => "ring",
            StepKind::Slice => "slice",
            StepKind::Tick => "tick",
            StepKind::Commit => "commit",
            StepKind::RaftTurn => "raft_turn",
        }
    }

    /// Returns the steps of this kind that have taken a millisecond or more.
    pub fn slow_steps(self) -> SlowSteps {
        *SLOW_STEPS[self as usize].lock()
    }
}

/// A histogram of the slow steps of one kind.
#[derive(Debug, Clone, Copy)]
pub struct SlowSteps {
    /// The number of steps per bucket of [`BUCKET_BOUNDS_US`]. The counts are not cumulative.
    pub counts: [u64; BUCKET_BOUNDS_US.len() + 1],
    /// Their total duration.
    pub total_us: u64,
    logged_at: Option<Instant>,
}

impl SlowSteps {
    const NONE: SlowSteps = SlowSteps {
        counts: [0; _],
        total_us: 0,
        logged_at: None,
    };

    /// Counts a step that ended at `now`. Returns whether to log it.
    fn record(&mut self, now: Instant, elapsed: Duration) -> bool {
        let elapsed_us = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        self.counts[BUCKET_BOUNDS_US.partition_point(|bound| *bound < elapsed_us)] += 1;
        self.total_us = self.total_us.saturating_add(elapsed_us);
        let is_due = self.logged_at.is_none_or(|at| now >= at + LOG_INTERVAL);
        let should_log = elapsed >= STALL && is_due;
        if should_log {
            self.logged_at = Some(now);
        }
        should_log
    }
}

static SLOW_STEPS: [Mutex<SlowSteps>; StepKind::ALL.len()] =
    [const { Mutex::new(SlowSteps::NONE) }; _];

/// The innermost step of a thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CurrentStep {
    /// What it does.
    pub kind: StepKind,
    /// The background job, for a slice.
    pub job: Option<&'static str>,
    /// Distinguishes it from the thread's other steps.
    pub number: u64,
}

struct ThreadState {
    current: Cell<Option<CurrentStep>>,
    steps: Cell<u64>,
    /// A recent time, and the thread's CPU time then.
    cpu_sample: Cell<Option<(Instant, Duration)>>,
}

thread_local!(static THREAD: ThreadState = const {
    ThreadState {
        current: Cell::new(None),
        steps: Cell::new(0),
        cpu_sample: Cell::new(None),
    }
});

/// Returns the step that this thread is in, so that a test's store can count its reads.
pub fn current() -> Option<CurrentStep> {
    THREAD.with(|thread| thread.current.get())
}

fn thread_cpu_time() -> Duration {
    let time = ClockId::CLOCK_THREAD_CPUTIME_ID.now();
    time.map(Duration::from).unwrap_or_default()
}

/// A step in progress, which ends when this is dropped. Steps may nest.
#[must_use]
pub struct Step {
    kind: StepKind,
    partition: Option<u16>,
    /// The background job, for a slice.
    job: Option<&'static str>,
    began: Instant,
    cpu_before: Duration,
    outer: Option<CurrentStep>,
}

impl Step {
    /// Begins a step, which may belong to the replica of one partition.
    pub fn begin(kind: StepKind, partition: Option<u16>) -> Step {
        Step::new(kind, partition, None)
    }

    /// Begins a slice of the background job that has this name.
    pub fn begin_slice(job: &'static str, partition: u16) -> Step {
        Step::new(StepKind::Slice, Some(partition), Some(job))
    }

    fn new(kind: StepKind, partition: Option<u16>, job: Option<&'static str>) -> Step {
        let began = Instant::now();
        THREAD.with(|thread| {
            let sample = thread.cpu_sample.get();
            let sample = sample.filter(|(expires, _)| began < *expires);
            let sample = sample.unwrap_or_else(|| (began + MAX_SAMPLE_AGE, thread_cpu_time()));
            thread.cpu_sample.set(Some(sample));
            let number = thread.steps.replace(thread.steps.get() + 1);
            Step {
                kind,
                partition,
                job,
                began,
                cpu_before: sample.1,
                outer: thread
                    .current
                    .replace(Some(CurrentStep { kind, job, number })),
            }
        })
    }

    #[cold]
    fn record(&self, now: Instant) {
        let elapsed = now - self.began;
        if SLOW_STEPS[self.kind as usize].lock().record(now, elapsed) {
            let cpu_time = thread_cpu_time().saturating_sub(self.cpu_before);
            tracing::info!(
                target: "rkv_storage::steps",
                step = self.kind.name(),
                job = self.job,
                partition = self.partition,
                elapsed_ms = elapsed.as_millis() as u64,
                cpu_ms = cpu_time.min(elapsed).as_millis() as u64,
                "a slow step may have delayed requests"
            );
        }
    }
}

impl Drop for Step {
    fn drop(&mut self) {
        THREAD.with(|thread| thread.current.set(self.outer));
        let now = Instant::now();
        if now - self.began >= MIN_COUNTED {
            self.record(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slow_step_is_counted_and_stalls_are_logged_at_a_limited_rate() {
        let (mut steps, start) = (SlowSteps::NONE, Instant::now());
        assert!(!steps.record(start, Duration::from_millis(10)));
        assert!(steps.record(start, STALL));
        assert!(!steps.record(start + LOG_INTERVAL / 2, Duration::from_secs(9)));
        assert!(steps.record(start + LOG_INTERVAL, Duration::from_secs(1)));
        assert_eq!(steps.counts, [0, 1, 1, 0, 1, 0, 1]);
        assert_eq!(steps.total_us, 10_060_000);
    }

    #[test]
    fn outer_step_continues_after_an_inner_one() {
        let _tick = Step::begin(StepKind::Tick, None);
        let outer = current().unwrap();
        let inner = Step::begin(StepKind::Timers, Some(3));
        assert!(current().is_some_and(|it| it.kind == StepKind::Timers && it != outer));
        drop(inner);
        assert_eq!(current(), Some(outer));
    }
}
