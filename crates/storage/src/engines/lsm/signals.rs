//! Wakes the compaction threads, at once or at the end of a burst of writes.

use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

#[derive(Default)]
pub(super) struct Signals {
    pending: Mutex<Pending>,
    signalled: Condvar,
}

#[derive(Default)]
pub(super) struct Pending {
    pub(super) tables_changed: bool,
    pub(super) check_garbage: bool,
    is_closing: bool,
    /// The end of the last burst of writes.
    burst_end: Option<Instant>,
    /// Whether a compaction waits for `burst_end`.
    has_postponed: bool,
}

impl Signals {
    fn signal(&self, set: impl FnOnce(&mut Pending)) {
        set(&mut self.pending.lock());
        self.signalled.notify_all();
    }

    pub(super) fn tables_changed(&self) {
        self.signal(|pending| pending.tables_changed = true);
    }

    pub(super) fn check_garbage(&self) {
        self.signal(|pending| pending.check_garbage = true);
    }

    /// Records a burst of writes that ends after `gap`, unless it is extended again.
    pub(super) fn extend_burst(&self, gap: Duration) {
        self.signal(|pending| pending.burst_end = Some(Instant::now() + gap));
    }

    /// Returns whether a burst is in progress. If so, both threads run again when it ends. Only they
    /// may call this.
    pub(super) fn postpone(&self) -> bool {
        let mut pending = self.pending.lock();
        let is_burst = pending.burst_end.is_some_and(|end| Instant::now() < end);
        pending.has_postponed |= is_burst;
        is_burst
    }

    pub(super) fn close(&self) {
        self.signal(|pending| pending.is_closing = true);
    }

    /// Waits for a signal and clears it. Returns `false` on shutdown.
    pub(super) fn wait(&self, signal: Signal) -> bool {
        let mut pending = self.pending.lock();
        while !pending.is_closing && !std::mem::take(signal(&mut pending)) {
            match pending.burst_end.filter(|_| pending.has_postponed) {
                None => self.signalled.wait(&mut pending),
                Some(end) if Instant::now() < end => {
                    _ = self.signalled.wait_until(&mut pending, end)
                }
                Some(_) => {
                    pending.has_postponed = false;
                    (pending.tables_changed, pending.check_garbage) = (true, true);
                    self.signalled.notify_all();
                }
            }
        }
        !pending.is_closing
    }
}

pub(super) type Signal = fn(&mut Pending) -> &mut bool;
