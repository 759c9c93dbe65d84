//! An index of a handler's timers and messages, by the time at which each should run next.
//!
//! Every replica builds it while it counts its entries, and updates it with each write. A new
//! executor thus need not scan the tombstones that finished timers and messages leave.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::service::scheduled::{Kind, due_ms};

/// The delay after the first failure. It doubles with each further one, up to 64 times this.
const RETRY_DELAY_MS: u64 = 100;
const MAX_DOUBLINGS: u32 = 6;

#[derive(Debug, Clone, Copy)]
enum State {
    /// Waits for its due time. The number orders those of equal time by their arrival.
    Waiting(u64),
    Running,
    /// Waits until this monotonic time, after a failure.
    BackingOff(u64),
}

#[derive(Debug, Clone, Copy)]
struct Item {
    due_ms: u64,
    failures: u32,
    state: State,
}

/// The timers, or the messages, of one replica.
#[derive(Debug, Default)]
pub(crate) struct DueQueue {
    /// By store key.
    items: BTreeMap<Bytes, Item>,
    waiting: BTreeMap<(u64, u64), Bytes>,
    backing_off: BTreeSet<(u64, Bytes)>,
    arrivals: u64,
}

impl DueQueue {
    /// Returns the number of items that were taken, and were neither written nor retried since.
    pub(crate) fn running(&self) -> usize {
        self.items.len() - self.waiting.len() - self.backing_off.len()
    }

    /// Returns whether an item has failed, or is due by the Unix time `wall_ms`.
    pub(crate) fn has_work_by(&self, wall_ms: u64) -> bool {
        let first = self.waiting.first_key_value();
        !self.backing_off.is_empty() || first.is_some_and(|((due_ms, _), _)| *due_ms <= wall_ms)
    }

    /// Marks the next due item as running, and returns its store key.
    pub(crate) fn take_due(&mut self, now_ms: u64, wall_ms: u64) -> Option<Bytes> {
        while self
            .backing_off
            .first()
            .is_some_and(|(until_ms, _)| *until_ms <= now_ms)
        {
            let (_, key) = self.backing_off.pop_first()?;
            let item = *self.items.get(&key)?;
            self.enqueue(key, item.due_ms, item.failures);
        }
        let first = self.waiting.first_entry()?;
        let key = (first.key().0 <= wall_ms).then(|| first.remove())?;
        self.items.get_mut(&key)?.state = State::Running;
        Some(key)
    }

    /// Has a running item run again after a delay. Returns the number of its failures.
    fn retry(&mut self, key: &Bytes, now_ms: u64) -> u32 {
        let Some(
            item @ Item {
                state: State::Running,
                ..
            },
        ) = self.items.get_mut(key)
        else {
            return 0;
        };
        let until_ms = now_ms + (RETRY_DELAY_MS << item.failures.min(MAX_DOUBLINGS));
        item.failures = item.failures.saturating_add(1);
        item.state = State::BackingOff(until_ms);
        self.backing_off.insert((until_ms, key.clone()));
        item.failures
    }

    fn enqueue(&mut self, key: Bytes, due_ms: u64, failures: u32) {
        self.arrivals += 1;
        let state = State::Waiting(self.arrivals);
        self.waiting.insert((due_ms, self.arrivals), key.clone());
        self.items.insert(
            key,
            Item {
                due_ms,
                failures,
                state,
            },
        );
    }

    fn remove(&mut self, key: &Bytes) {
        let Some(item) = self.items.remove(key) else {
            return;
        };
        match item.state {
            State::Waiting(arrival) => drop(self.waiting.remove(&(item.due_ms, arrival))),
            State::BackingOff(until_ms) => drop(self.backing_off.remove(&(until_ms, key.clone()))),
            State::Running => {}
        }
    }
}

/// The timers and messages of one replica.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    /// Set for the replicas of a handler. The store keys of other services mean something else.
    pub(crate) is_enabled: bool,
    pub(crate) timers: DueQueue,
    pub(crate) messages: DueQueue,
}

impl Schedule {
    /// Returns an empty index for the same replica.
    pub(super) fn emptied(&self) -> Schedule {
        Schedule {
            is_enabled: self.is_enabled,
            ..Schedule::default()
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.timers.items.len() + self.messages.items.len()
    }

    fn queue_of(&mut self, key: &[u8]) -> Option<&mut DueQueue> {
        match Kind::of(key)? {
            Kind::Timer => Some(&mut self.timers),
            Kind::Message => Some(&mut self.messages),
            Kind::Receipt => None,
        }
    }

    /// Records the current entry under a data key.
    #[inline]
    pub(crate) fn observe(&mut self, key: &Bytes, entry: Option<&Bytes>) {
        if self.is_enabled
            && let Some(queue) = self.queue_of(key)
        {
            queue.remove(key);
            if let Some(due_ms) = entry.and_then(due_ms) {
                // The key may share its buffer with a whole page or message.
                queue.enqueue(Bytes::copy_from_slice(key), due_ms, 0);
            }
        }
    }

    /// Like [`Schedule::observe`], for an entry that a count has read. One that is indexed already
    /// keeps its state, because it may be running.
    pub(super) fn observe_stored(&mut self, key: &Bytes, entry: &Bytes) {
        let queue = self.queue_of(key);
        let indexed = queue.and_then(|queue| queue.items.get(key).map(|item| item.due_ms));
        if indexed.is_none() || indexed != due_ms(entry) {
            self.observe(key, Some(entry));
        }
    }

    /// Has a running timer or message run again after a delay. Returns the number of its failures.
    pub(crate) fn retry(&mut self, key: &Bytes, now_ms: u64) -> u32 {
        self.queue_of(key)
            .map_or(0, |queue| queue.retry(key, now_ms))
    }

    /// Adds the items of `other` whose store keys are in `from..to`.
    pub(super) fn inherit(&mut self, other: &Schedule, (from, to): (Bytes, Bytes)) {
        for (queue, other) in [
            (&mut self.timers, &other.timers),
            (&mut self.messages, &other.messages),
        ] {
            for (key, item) in other.items.range::<Bytes, _>(&from..&to) {
                queue.enqueue(key.clone(), item.due_ms, 0);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_item_backs_off_without_blocking_later_ones() {
        let mut queue = DueQueue::default();
        let [early, late] = ["early", "late"].map(Bytes::from);
        queue.enqueue(late.clone(), 20, 0);
        queue.enqueue(early.clone(), 10, 0);
        assert_eq!(queue.take_due(0, 9), None);
        assert_eq!(queue.take_due(0, 20), Some(early.clone()));
        assert_eq!(queue.retry(&early, 0), 1);
        assert_eq!(queue.take_due(99, 20), Some(late));
        assert_eq!(queue.take_due(100, 20), Some(early.clone()));
        assert_eq!(queue.retry(&early, 100), 2);
        assert_eq!(queue.take_due(299, 20), None);
        queue.remove(&early);
        assert_eq!((queue.take_due(300, 20), queue.running()), (None, 1));
    }
}
