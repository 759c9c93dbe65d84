//! Evaluates reads on a thread that also serves sockets.
//!
//! Those sockets wait meanwhile. A thread that spends much of its time in slow reads, as with a slow
//! disk, therefore leaves all reads to the driver for a while.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rkv_groups::local_reads::{ColdKey, LocalRead};
use rkv_groups::{Driver, EncodedRequest};

/// A read that takes this long has waited for the disk or for a CPU.
const SLOW_READ: Duration = Duration::from_millis(3);
/// Slow reads that fill half of this time suspend local reads for the same time.
const WINDOW: Duration = Duration::from_millis(100);
/// Each fast read offsets this much of them: a thread that is merely preempted makes progress.
const FAST_READ_CREDIT: Duration = Duration::from_micros(250);

thread_local! {
    static SLOW_READS: RefCell<SlowReads> = RefCell::default();
}

/// The recent slow reads of one thread.
#[derive(Default)]
struct SlowReads {
    /// The start of the current window, and the time of its slow reads.
    window: Option<(Instant, Duration)>,
    suspended_until: Option<Instant>,
}

impl SlowReads {
    fn record(&mut self, started: Instant, took: Duration) {
        if took < SLOW_READ {
            if let Some((_, total)) = &mut self.window {
                *total = total.saturating_sub(FAST_READ_CREDIT);
            }
            return;
        }
        self.window.take_if(|(start, _)| started >= *start + WINDOW);
        let (_, total) = self.window.get_or_insert((started, Duration::ZERO));
        *total += took;
        if *total >= WINDOW / 2 {
            self.suspended_until = Some(started + took + WINDOW);
        }
    }

    fn is_suspended(&mut self, now: impl FnOnce() -> Instant) -> bool {
        self.suspended_until.take_if(|until| now() >= *until);
        self.suspended_until.is_some()
    }
}

/// Returns whether this thread leaves its reads to the driver.
pub(super) fn is_suspended() -> bool {
    SLOW_READS.with_borrow_mut(|it| it.is_suspended(Instant::now))
}

/// The reason why a local read has no replies.
pub(super) enum Unserved {
    /// It may succeed once this key is fetched.
    Cold(ColdKey),
    /// It must go to the driver.
    Abandoned,
}

/// Returns the replies to a read. Passes its budget steps to `record_cost`.
pub(super) fn serve(
    driver: &Driver,
    mut read: LocalRead,
    request: &mut EncodedRequest,
    record_cost: impl FnOnce(u64),
) -> Result<Bytes, Unserved> {
    let started = Instant::now();
    record_cost(read.evaluate(request));
    SLOW_READS.with_borrow_mut(|it| it.record(started, started.elapsed()));
    let cold_key = read.take_cold_key();
    let replies = read.validate().inspect(|_| driver.report_local_read());
    replies.ok_or_else(|| cold_key.map_or(Unserved::Abandoned, Unserved::Cold))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_frequent_slow_reads_suspend_a_thread() {
        let (mut reads, mut now) = (SlowReads::default(), Instant::now());
        for _ in 0..30 {
            reads.record(now, SLOW_READ);
            (0..20).for_each(|_| reads.record(now, Duration::ZERO));
        }
        assert!(!reads.is_suspended(|| now));
        for _ in 0..10 {
            now += WINDOW;
            reads.record(now, WINDOW / 4);
            assert!(!reads.is_suspended(|| now));
        }
        reads.record(now + WINDOW / 4, WINDOW / 4);
        assert!(reads.is_suspended(|| now + WINDOW));
        assert!(!reads.is_suspended(|| now + 2 * WINDOW));
    }
}
