//! Decides which thread runs the driver. A pure state machine; `inbox` adds the lock and the sleep.
//!
//! One thread at a time has the *turn*: the driver thread, or a caller that runs it inline. Every
//! queued order has a runner: the holder of the turn or of a guard, or else the driver thread.

use std::collections::VecDeque;

/// Number of threads that can each hold a guard. Further threads share a slot.
pub(super) const GUARD_SLOTS: u32 = u32::BITS;

/// The queued orders, and the threads that are responsible for them.
pub(super) struct Scheduler<T> {
    orders: VecDeque<T>,
    is_in_turn: bool,
    /// Whether the next turn belongs to the driver thread.
    is_thread_needed: bool,
    /// The time until which the driver thread sleeps; `None` if it is awake or has been notified.
    sleeps_until: Option<u64>,
    /// The next timer, as of the latest turn.
    due: u64,
    /// One bit for each unused guard.
    guards: u32,
}

/// The next step of the driver thread.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ThreadStep {
    Turn,
    SleepUntil(u64),
}

impl<T> Scheduler<T> {
    pub(super) fn new() -> Scheduler<T> {
        Scheduler {
            orders: VecDeque::new(),
            is_in_turn: false,
            is_thread_needed: true,
            sleeps_until: None,
            due: 0,
            guards: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.orders.is_empty()
    }

    /// Gives the next turn to the driver thread.
    pub(super) fn request_thread(&mut self) {
        self.is_thread_needed = true;
    }

    /// Queues an order for the driver thread.
    pub(super) fn send(&mut self, order: T) {
        self.orders.push_back(order);
        self.request_thread();
    }

    /// Queues an order, and returns whether the caller has got the turn for it.
    pub(super) fn send_and_begin(&mut self, order: T) -> bool {
        self.orders.push_back(order);
        self.begin_inline()
    }

    /// Queues an order for the guard in `slot`. Returns whether the caller now holds that guard;
    /// `false` if it was already taken.
    pub(super) fn send_guarded(&mut self, order: T, slot: u32) -> bool {
        self.orders.push_back(order);
        let is_new = self.guards & (1 << slot) == 0;
        self.guards |= 1 << slot;
        is_new
    }

    /// Gives up a guard, and returns whether its holder has got the turn.
    pub(super) fn use_guard(&mut self, slot: u32) -> bool {
        self.guards &= !(1 << slot);
        !self.is_empty() && self.begin_inline()
    }

    /// Gives up a guard, and leaves its orders to the driver thread.
    pub(super) fn drop_guard(&mut self, slot: u32) {
        self.guards &= !(1 << slot);
        self.request_thread();
    }

    fn begin_inline(&mut self) -> bool {
        !self.is_thread_needed && !std::mem::replace(&mut self.is_in_turn, true)
    }

    /// Removes up to `max` of the oldest orders for the holder of the turn. Takes nothing and
    /// returns `None` unless all of them satisfy the predicate.
    pub(super) fn take_if_all(
        &mut self,
        max: usize,
        is: impl Fn(&T) -> bool,
    ) -> Option<VecDeque<T>> {
        self.orders.iter().take(max).all(is).then(|| {
            let mut later = self.orders.split_off(self.orders.len().min(max));
            // Growing the queue would copy its orders while the inbox is locked.
            later.reserve(self.orders.len().saturating_sub(later.len()));
            std::mem::replace(&mut self.orders, later)
        })
    }

    /// Ends a caller's turn. `due` is the next timer, or `None` if the driver thread must take
    /// over. Returns whether the caller has the next turn too.
    pub(super) fn end_inline(&mut self, due: Option<u64>) -> bool {
        self.end_turn(due.unwrap_or(0));
        self.is_thread_needed |= due.is_none();
        !self.is_empty() && self.begin_inline()
    }

    /// Ends a turn of the driver thread, which must call [`Scheduler::step_thread`] again.
    pub(super) fn end_turn(&mut self, due: u64) {
        (self.is_in_turn, self.due) = (false, due);
    }

    /// Returns the next step of the driver thread, which is awake.
    pub(super) fn step_thread(&mut self, now: u64) -> ThreadStep {
        self.is_thread_needed |= now >= self.due || !(self.is_in_turn || self.is_empty());
        let until = match (self.is_thread_needed, self.is_in_turn) {
            (true, false) => {
                (self.is_thread_needed, self.is_in_turn) = (false, true);
                self.sleeps_until = None;
                return ThreadStep::Turn;
            }
            (true, true) => u64::MAX,
            (false, _) => self.due,
        };
        self.sleeps_until = Some(until);
        ThreadStep::SleepUntil(until)
    }

    /// Returns whether the driver thread must be notified, at most once per sleep. Call it after
    /// every change.
    pub(super) fn take_notification(&mut self) -> bool {
        let must_wake = |until: &mut u64| self.is_thread_needed || self.due < *until;
        !self.is_in_turn && self.sleeps_until.take_if(must_wake).is_some()
    }
}

#[cfg(test)]
mod simulation;
