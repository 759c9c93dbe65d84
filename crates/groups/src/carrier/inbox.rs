//! Orders that wait for whoever carries them out next.

use std::collections::VecDeque;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub(super) struct Inbox<T> {
    waiting: Mutex<Waiting<T>>,
    came: Condvar,
}

struct Waiting<T> {
    orders: VecDeque<T>,
    /// The thread sleeps, and nobody has woken it.
    sleeps: bool,
    /// It is to look, whatever has come.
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

    /// For the thread.
    pub(super) fn send(&self, order: T) {
        let mut waiting = self.lock();
        waiting.orders.push_back(order);
        self.wake(waiting);
    }

    /// For somebody who looks soon: the thread is not woken.
    pub(super) fn leave(&self, order: T) {
        self.lock().orders.push_back(order);
    }

    /// Has the thread look.
    pub(super) fn call(&self) {
        let mut waiting = self.lock();
        waiting.is_called = true;
        self.wake(waiting);
    }

    /// Wakes the thread once for each sleep, since that is a system call; and without the lock, which it needs at once.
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

    /// Whether all are of this kind.
    pub(super) fn has_only(&self, is: impl Fn(&T) -> bool) -> bool {
        self.lock().orders.iter().all(is)
    }

    /// The oldest, at most so many.
    pub(super) fn take(&self, most: usize) -> VecDeque<T> {
        let orders = &mut self.lock().orders;
        let behind = orders.split_off(orders.len().min(most));
        std::mem::replace(orders, behind)
    }

    /// The thread sleeps until something is sent, or it is called, or for so long.
    pub(super) fn wait(&self, most: Duration) {
        let mut waiting = self.lock();
        if waiting.orders.is_empty() && !waiting.is_called {
            waiting.sleeps = true;
            let woken = self.came.wait_timeout(waiting, most);
            waiting = woken.unwrap_or_else(PoisonError::into_inner).0;
            waiting.sleeps = false;
        }
        waiting.is_called = false;
    }
}
