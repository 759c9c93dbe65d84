//! Decides when the next operation starts and whether it is recorded.
//!
//! The logic is pure except for counters that all workers share; the caller passes the time. In a
//! closed loop, an operation starts when its worker is free. In an open loop, operation n is due at
//! n / rate and goes to the next free worker. Its latency counts from its due time, so that a
//! stalled target is visible (no coordinated omission). Operations that were due but never started
//! are counted too.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::plan::{Mode, RunLength};

const NANOS: u128 = 1_000_000_000;

/// The schedule of one round.
#[derive(Debug)]
pub(crate) struct Schedule {
    begin: Instant,
    /// The end of the warm-up.
    record_from: Instant,
    end: Option<Instant>,
    count: Option<u64>,
    rate: Option<u64>,
    /// In an open loop, the next unclaimed operation. In a closed loop, the number of recorded
    /// operations claimed.
    taken: AtomicU64,
    /// Number of recorded operations that have started.
    begun: AtomicU64,
    stopped: OnceLock<Instant>,
}

/// The scheduled start of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Turn {
    /// The time from which its latency counts. In an open loop this may be in the future.
    pub(crate) from: Instant,
    pub(crate) is_recorded: bool,
}

impl Schedule {
    pub(crate) fn new(begin: Instant, warmup: Duration, extent: RunLength, mode: Mode) -> Schedule {
        let record_from = begin + warmup;
        let (end, count) = match extent {
            RunLength::Duration(duration) => (Some(record_from + duration), None),
            RunLength::Count(count) => (None, Some(count)),
        };
        let rate = match mode {
            Mode::Max => None,
            Mode::Rate(rate) => Some(rate),
        };
        Schedule {
            begin,
            record_from,
            end,
            count,
            rate,
            taken: AtomicU64::new(0),
            begun: AtomicU64::new(0),
            stopped: OnceLock::new(),
        }
    }

    /// Returns when recording starts.
    pub(crate) fn record_from(&self) -> Instant {
        self.record_from
    }

    /// Returns whether this is an open loop.
    pub(crate) fn is_open(&self) -> bool {
        self.rate.is_some()
    }

    /// Stops the round: no further operations start.
    pub(crate) fn stop(&self, now: Instant) {
        let _ = self.stopped.set(now);
    }

    /// Returns when the round was stopped, if it was.
    pub(crate) fn stopped_at(&self) -> Option<Instant> {
        self.stopped.get().copied()
    }

    /// Returns whether the round was stopped or its time is up.
    pub(crate) fn is_over(&self, now: Instant) -> bool {
        self.stopped.get().is_some() || self.end.is_some_and(|end| now >= end)
    }

    /// Claims the next operation. Returns `None` if the round is over.
    pub(crate) fn next(&self, now: Instant) -> Option<Turn> {
        if self.is_over(now) {
            return None;
        }
        let Some(rate) = self.rate else {
            return self.next_when_free(now);
        };
        let ticket = self.taken.fetch_add(1, Ordering::Relaxed);
        self.turn(ticket, rate)
    }

    /// Claims one more operation for the current batch. Returns `None` if none is due yet or the
    /// round is over.
    pub(crate) fn another(&self, now: Instant) -> Option<Turn> {
        let Some(rate) = self.rate else {
            return self.next(now);
        };
        let mut ticket = self.taken.load(Ordering::Relaxed);
        loop {
            let turn = self.turn(ticket, rate).filter(|turn| turn.from <= now)?;
            let (next, order) = (ticket + 1, Ordering::Relaxed);
            match self.taken.compare_exchange(ticket, next, order, order) {
                Ok(_) => return Some(turn),
                Err(theirs) => ticket = theirs,
            }
        }
    }

    /// Counts recorded operations that are starting now.
    pub(crate) fn begin(&self, operations: u64) {
        self.begun.fetch_add(operations, Ordering::Relaxed);
    }

    /// Returns the number of recorded operations of an open loop that were due before `now` but
    /// never started.
    pub(crate) fn not_begun(&self, now: Instant) -> u64 {
        let Some(rate) = self.rate else { return 0 };
        let until = self.stopped.get().copied().unwrap_or(now);
        let until = self.end.map_or(until, |end| until.min(end));
        let due = self.due_before(until, rate);
        let due = due.saturating_sub(self.first_recorded(rate));
        let due = match self.count {
            // With a count, all operations are expected to start, however late.
            Some(count) if self.stopped.get().is_none() => count,
            Some(count) => due.min(count),
            None => due,
        };
        due.saturating_sub(self.begun.load(Ordering::Relaxed))
    }

    fn next_when_free(&self, now: Instant) -> Option<Turn> {
        let is_recorded = now >= self.record_from;
        if let Some(count) = self.count.filter(|_| is_recorded)
            && self.taken.fetch_add(1, Ordering::Relaxed) >= count
        {
            return None;
        }
        Some(Turn {
            from: now,
            is_recorded,
        })
    }

    fn turn(&self, ticket: u64, rate: u64) -> Option<Turn> {
        let nanos = u128::from(ticket) * NANOS / u128::from(rate);
        let from = self.begin + Duration::from_nanos(u64::try_from(nanos).ok()?);
        let is_late = self.end.is_some_and(|end| from >= end);
        let is_beyond = self
            .count
            .is_some_and(|count| ticket >= self.first_recorded(rate) + count);
        (!is_late && !is_beyond).then_some(Turn {
            from,
            is_recorded: from >= self.record_from,
        })
    }

    fn first_recorded(&self, rate: u64) -> u64 {
        self.due_before(self.record_from, rate)
    }

    /// Returns the number of operations due before `moment`, which is also the index of the next.
    fn due_before(&self, moment: Instant, rate: u64) -> u64 {
        let nanos = moment.saturating_duration_since(self.begin).as_nanos();
        (nanos * u128::from(rate)).div_ceil(NANOS) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    fn open(warmup: Duration, extent: RunLength, rate: u64) -> (Schedule, Instant) {
        let begin = Instant::now();
        (
            Schedule::new(begin, warmup, extent, Mode::Rate(rate)),
            begin,
        )
    }

    /// Claims and starts all operations that are due at `now`, like a worker.
    fn serve(schedule: &Schedule, now: Instant) -> Vec<Turn> {
        let mut turns = Vec::new();
        while let Some(turn) = schedule.another(now) {
            schedule.begin(u64::from(turn.is_recorded));
            turns.push(turn);
        }
        turns
    }

    /// Verifies that a stall is not recorded as a single slow operation (coordinated omission).
    #[test]
    fn latency_counts_from_due_time() {
        let second = RunLength::Duration(MILLI * 1000);
        let (schedule, begin) = open(Duration::ZERO, second, 1000);
        let first = schedule.next(begin).unwrap();
        schedule.begin(1);
        assert_eq!((first.from, first.is_recorded), (begin, true));
        // The first operation takes half a second. All that became due meanwhile then start late.
        let back = begin + MILLI * 500;
        let turns = serve(&schedule, back);
        let late: Vec<Duration> = turns.iter().map(|turn| back - turn.from).collect();
        assert_eq!(turns.len(), 500);
        assert_eq!((late[0], late[499]), (MILLI * 499, Duration::ZERO));
        assert_eq!(schedule.another(back), None);
        // The next is due in a millisecond, and each is claimed only once.
        assert_eq!(schedule.next(back).unwrap().from, back + MILLI);
        assert_eq!(schedule.next(back).unwrap().from, back + MILLI * 2);
    }

    #[test]
    fn unstarted_operations_are_counted() {
        let (schedule, begin) = open(MILLI * 100, RunLength::Duration(MILLI * 1000), 1000);
        let warm = serve(&schedule, begin + MILLI * 300);
        assert_eq!(warm.iter().filter(|turn| turn.is_recorded).count(), 201);
        assert_eq!(warm.len(), 301);
        let end = begin + MILLI * 1100;
        assert!(!schedule.is_over(end - MILLI) && schedule.is_over(end));
        assert_eq!(schedule.next(end), None);
        assert_eq!(schedule.not_begun(end + MILLI * 50), 1000 - 201);
    }

    #[test]
    fn operations_due_after_stop_are_not_counted() {
        let (schedule, begin) = open(Duration::ZERO, RunLength::Count(1000), 1000);
        serve(&schedule, begin + MILLI * 9);
        schedule.stop(begin + MILLI * 20);
        assert_eq!(schedule.next(begin + MILLI * 20), None);
        assert_eq!(schedule.not_begun(begin + MILLI * 500), 10);
    }

    #[test]
    fn open_loop_completes_count_however_late() {
        let (schedule, begin) = open(MILLI * 10, RunLength::Count(30), 1000);
        let turns = serve(&schedule, begin + MILLI * 5000);
        assert_eq!(turns.iter().filter(|turn| turn.is_recorded).count(), 30);
        assert_eq!(turns.len(), 40);
        assert_eq!(schedule.next(begin + MILLI * 5000), None);
        assert_eq!(schedule.not_begun(begin + MILLI * 5000), 0);
    }

    #[test]
    fn closed_loop_records_count_after_warmup() {
        let begin = Instant::now();
        let schedule = Schedule::new(begin, MILLI * 10, RunLength::Count(2), Mode::Max);
        let at = |now| schedule.next(now).map(|turn| (turn.from, turn.is_recorded));
        let (warm, recorded) = (begin + MILLI, begin + MILLI * 10);
        assert_eq!(at(warm), Some((warm, false)));
        assert_eq!(at(recorded), Some((recorded, true)));
        assert_eq!(at(recorded), Some((recorded, true)));
        assert_eq!(at(recorded), None);
        assert_eq!(schedule.not_begun(recorded), 0);
    }
}
