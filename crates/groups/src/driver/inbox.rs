//! Shares the [`Scheduler`] between threads, and performs its sleeps and notifications.

use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::lock;
use super::scheduler::{Scheduler, ThreadStep};

pub(super) struct Inbox<T> {
    scheduler: Mutex<Scheduler<T>>,
    notified: Condvar,
}

impl<T> Default for Inbox<T> {
    fn default() -> Inbox<T> {
        Inbox {
            scheduler: Mutex::new(Scheduler::new()),
            notified: Condvar::new(),
        }
    }
}

impl<T> Inbox<T> {
    /// Calls `step` on the scheduler, and wakes the driver thread if necessary.
    pub(super) fn schedule<R>(&self, step: impl FnOnce(&mut Scheduler<T>) -> R) -> R {
        let mut scheduler = lock(&self.scheduler);
        let (result, must_notify) = (step(&mut scheduler), scheduler.take_notification());
        // The thread needs the lock immediately.
        drop(scheduler);
        if must_notify {
            self.notified.notify_one();
        }
        result
    }

    /// Queues an order for the driver thread.
    pub(super) fn send(&self, order: T) {
        self.schedule(|it| it.send(order));
    }

    /// Blocks the driver thread until it has the turn. The driver's clock showed `clock_ms` at the
    /// instant `read_at`.
    pub(super) fn await_turn(&self, (clock_ms, read_at): (u64, Instant)) {
        let mut scheduler = lock(&self.scheduler);
        loop {
            let now = clock_ms + read_at.elapsed().as_millis() as u64;
            let ThreadStep::SleepUntil(until) = scheduler.step_thread(now) else {
                return;
            };
            let woken = self
                .notified
                .wait_timeout(scheduler, Duration::from_millis(until - now));
            scheduler = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}
