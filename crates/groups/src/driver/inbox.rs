//! The queue of orders for the driver thread or an inline caller.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub(super) struct Inbox<T> {
    waiting: Mutex<Waiting<T>>,
    came: Condvar,
}

struct Waiting<T> {
    orders: VecDeque<T>,
    /// Whether the driver thread is asleep and has not been notified.
    sleeps: bool,
    /// Whether it must run even if the queue is empty.
    is_called: bool,
}

impl<T> Default for Inbox<T> {
    fn default() -> Inbox<T> {
        let waiting = Waiting {
            orders: VecDeque::new(),
            sleeps: false,
            is_called: false,
        };
        Inbox {
            waiting: Mutex::new(waiting),
            came: Condvar::new(),
        }
    }
}

impl<T> Inbox<T> {
    fn lock(&self) -> MutexGuard<'_, Waiting<T>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues an order and wakes the driver thread.
    pub(super) fn send(&self, order: T) {
        let mut waiting = self.lock();
        waiting.orders.push_back(order);
        self.wake(waiting);
    }

    /// Queues an order without waking the thread. The caller will process it soon.
    pub(super) fn leave(&self, order: T) {
        self.lock().orders.push_back(order);
    }

    /// Makes the driver thread run.
    pub(super) fn call(&self) {
        let mut waiting = self.lock();
        waiting.is_called = true;
        self.wake(waiting);
    }

    /// Notifies the thread at most once per sleep, because that is a system call. The lock is
    /// released first, since the thread needs it immediately.
    fn wake(&self, mut waiting: MutexGuard<'_, Waiting<T>>) {
        let sleeps = std::mem::take(&mut waiting.sleeps);
        drop(waiting);
        if sleeps {
            self.came.notify_one();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lock().orders.is_empty()
    }

    /// Removes and returns up to `max` of the oldest orders.
    pub(super) fn take(&self, max: usize) -> VecDeque<T> {
        self.take_if_all(max, |_| true).unwrap_or_default()
    }

    /// Like [`Inbox::take`], but takes nothing and returns `None` unless all of those orders
    /// satisfy the predicate.
    pub(super) fn take_if_all(&self, max: usize, is: impl Fn(&T) -> bool) -> Option<VecDeque<T>> {
        let orders = &mut self.lock().orders;
        orders.iter().take(max).all(is).then(|| {
            let behind = orders.split_off(orders.len().min(max));
            std::mem::replace(orders, behind)
        })
    }

    /// Sleeps until an order is sent, the thread is called, or `max` has elapsed.
    pub(super) fn wait(&self, max: Duration) {
        let mut waiting = self.lock();
        if waiting.orders.is_empty() && !waiting.is_called {
            waiting.sleeps = true;
            let woken = self.came.wait_timeout(waiting, max);
            waiting = woken.unwrap_or_else(PoisonError::into_inner).0;
            waiting.sleeps = false;
        }
        waiting.is_called = false;
    }
}
