//! Decides whether the engine's reads are slow enough to be worth a handover to another thread.
//!
//! Each read that waits raises a score by its duration, in units of the cost of a handover. Every
//! other read lowers it by one. A read that was preempted or computed for long has not waited,
//! which its thread's voluntary context switches show. Counting those takes a system call, so it
//! begins only after one long read.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use crate::stall_factor;

/// The cost of a handover to a reader thread and back.
const HANDOVER: Duration = Duration::from_micros(25);
/// A shorter read was served from memory.
const MIN_WAIT: Duration = Duration::from_micros(75);
/// One read of this length makes reads slow, because no thread can afford another.
const STALL: Duration = Duration::from_secs(2);
/// The most that a shorter read adds, so that a single one changes nothing.
const MAX_READ_SCORE: u32 = 200;
/// The score after a long read that was not watched: the number of reads to watch.
const SUSPICION_SCORE: u32 = 32;
/// Reads are slow from this score until it has returned to 0.
const SLOW_SCORE: u32 = 512;
/// Above this score, a fetch counts as fast without being measured, so that only a sample is.
const SAMPLING_SCORE: u32 = 4_096;
const MAX_SCORE: u32 = 8_192;

/// The caller of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reader {
    Fetch,
    Other,
}

/// The recent waits of a store's reads. Concurrent updates may overwrite each other.
#[derive(Debug, Default)]
pub struct ReadLatency {
    score: AtomicU32,
    is_slow: AtomicBool,
    blocking_reads: AtomicU64,
}

/// Returns how often this thread has blocked, or `None` if the system does not say.
fn voluntary_switches() -> Option<impl PartialEq> {
    #[cfg(target_os = "linux")]
    {
        use nix::sys::resource::{UsageWho, getrusage};
        let usage = getrusage(UsageWho::RUSAGE_THREAD).ok()?;
        Some(usage.voluntary_context_switches())
    }
    #[cfg(not(target_os = "linux"))]
    None::<()>
}

impl ReadLatency {
    #[inline]
    pub(crate) fn is_slow(&self) -> bool {
        self.is_slow.load(Relaxed)
    }

    /// Returns the number of reads that have waited, apart from fetches.
    pub(crate) fn blocking_reads(&self) -> u64 {
        self.blocking_reads.load(Relaxed)
    }

    /// Runs a read of the engine, and records whether it has waited.
    pub(crate) fn measure<T>(&self, reader: Reader, read: impl FnOnce() -> T) -> T {
        if reader == Reader::Fetch && self.score.load(Relaxed) > SAMPLING_SCORE {
            self.record(None);
            return read();
        }
        let switches = (self.score.load(Relaxed) > 0).then(voluntary_switches);
        let started = Instant::now();
        let result = read();
        let elapsed = started.elapsed();
        match switches {
            None if elapsed < MIN_WAIT => {}
            None if elapsed >= stall_factor::scale(STALL) => self.record(Some(elapsed)),
            None => drop(self.score.fetch_max(SUSPICION_SCORE, Relaxed)),
            Some(before) => {
                let has_waited =
                    elapsed >= MIN_WAIT && (before.is_none() || before != voluntary_switches());
                if has_waited && reader == Reader::Other {
                    self.blocking_reads.fetch_add(1, Relaxed);
                }
                self.record(has_waited.then_some(elapsed));
            }
        }
        result
    }

    fn record(&self, wait: Option<Duration>) {
        let score = self.score.load(Relaxed);
        let score = match wait {
            Some(wait) if wait >= stall_factor::scale(STALL) => score.max(SAMPLING_SCORE),
            Some(wait) => {
                let handovers = wait.div_duration_f32(HANDOVER) as u32;
                MAX_SCORE.min(score + handovers.min(MAX_READ_SCORE))
            }
            None => score.saturating_sub(1),
        };
        self.score.store(score, Relaxed);
        let is_slow = score >= SLOW_SCORE || (self.is_slow() && score > 0);
        if is_slow != self.is_slow() {
            self.is_slow.store(is_slow, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    #[test]
    fn reads_are_slow_while_their_mean_wait_exceeds_a_handover() {
        let latency = ReadLatency::default();
        let is_slow_if_one_waits_in = |period: u32| {
            (0..20_000)
                .for_each(|read| latency.record((read % period == 0).then_some(MILLISECOND)));
            latency.is_slow()
        };
        assert!(!is_slow_if_one_waits_in(100));
        assert!(is_slow_if_one_waits_in(20));
        assert!(!is_slow_if_one_waits_in(100));
        latency.record(Some(STALL / 2));
        assert!(!latency.is_slow(), "one long read is not enough");
        latency.record(Some(STALL));
        assert!(latency.is_slow());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn long_read_counts_only_if_it_blocks() {
        let latency = ReadLatency::default();
        for _ in 0..30 {
            let started = Instant::now();
            latency.measure(Reader::Other, || while started.elapsed() < MILLISECOND {});
        }
        assert!(!latency.is_slow());
        (0..30).for_each(|_| latency.measure(Reader::Other, || std::thread::sleep(MILLISECOND)));
        assert!(latency.is_slow() && latency.blocking_reads() > 0);
    }
}
