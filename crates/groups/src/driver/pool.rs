//! The threads that help the holder of the turn with a concurrent round.
//!
//! The caller takes items like any helper, and waits only for those that a helper has started. A
//! helper that wakes up late therefore delays nothing.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use rkv_storage::Store;

use crate::groups::{Executor, ReplicaStep};

/// The size of the commands or entries that justify waking a thread: about 70 µs of short SETs.
const BYTES_PER_HELPER: usize = 4 << 10;
/// A helper that is this many rounds behind is not invited to another.
const MAX_INVITATIONS: usize = 4;

type Invitation = Arc<dyn Fn() + Send + Sync>;

/// The helpers. They start on demand, and exit when the pool is dropped.
#[derive(Default)]
pub(super) struct Pool {
    helpers: Vec<SyncSender<Invitation>>,
    pub(super) max_helpers: usize,
    /// The store, if it is in memory. Steps then apply their own batches.
    volatile_store: Option<Arc<dyn Store>>,
    /// The rounds of the current turn.
    pub(super) usage: PoolUsage,
}

/// Totals over some rounds.
#[derive(Debug, Default)]
pub(super) struct PoolUsage {
    /// The highest number of helpers of a round.
    pub(super) helpers: usize,
    pub(super) elapsed: Duration,
    /// The sum of each round's longest item, which more threads would not shorten.
    pub(super) longest: Duration,
}

struct Round<T, F> {
    slots: Vec<Mutex<Slot<T>>>,
    next: AtomicUsize,
    work: F,
}

struct Slot<T> {
    item: Option<T>,
    /// Set once the item has been processed.
    elapsed: Option<Duration>,
}

impl<T, F: Fn(&mut T)> Round<T, F> {
    fn help(&self) {
        while let Some(slot) = self.slots.get(self.next.fetch_add(1, Ordering::Relaxed)) {
            drop(self.complete(slot));
        }
    }

    /// Processes an item, or waits for the thread that does.
    fn complete<'a>(&self, slot: &'a Mutex<Slot<T>>) -> MutexGuard<'a, Slot<T>> {
        let mut slot = slot.lock().expect("another thread of the round panicked");
        if slot.elapsed.is_none() {
            let started = Instant::now();
            slot.item.iter_mut().for_each(&self.work);
            slot.elapsed = Some(started.elapsed());
        }
        slot
    }
}

impl Pool {
    pub(super) fn new(store: &Arc<dyn Store>) -> Pool {
        Pool {
            volatile_store: store.is_volatile().then(|| store.clone()),
            ..Pool::default()
        }
    }

    /// Calls `work` once for each item, on this thread and up to `helpers` others. Returns the items
    /// in the same order. Panics if any call does.
    pub(super) fn for_each<T: Send + 'static>(
        &mut self,
        items: Vec<T>,
        helpers: usize,
        work: impl Fn(&mut T) + Send + Sync + 'static,
    ) -> Vec<T> {
        let helpers = helpers.min(items.len().saturating_sub(1));
        let slots = items.into_iter().map(|item| Slot {
            item: Some(item),
            elapsed: None,
        });
        let round = Arc::new(Round {
            slots: slots.map(Mutex::new).collect(),
            next: AtomicUsize::new(0),
            work,
        });
        let shared = round.clone();
        self.invite(helpers, Arc::new(move || shared.help()));
        let (started, mut longest) = (Instant::now(), None);
        round.help();
        let items = Vec::from_iter(round.slots.iter().filter_map(|slot| {
            let mut slot = round.complete(slot);
            longest = longest.max(slot.elapsed);
            slot.item.take()
        }));
        let elapsed = started.elapsed();
        self.usage.helpers = self.usage.helpers.max(helpers);
        self.usage.elapsed += elapsed;
        // A helper may have started during the invitations, which count as serial time.
        self.usage.longest += longest.unwrap_or_default().min(elapsed);
        items
    }

    fn invite(&mut self, helpers: usize, invitation: Invitation) {
        while self.helpers.len() < helpers.min(self.max_helpers) {
            let (sender, invitations) = sync_channel::<Invitation>(MAX_INVITATIONS);
            let thread = std::thread::Builder::new().name("rkv-shards".to_owned());
            match thread.spawn(move || invitations.iter().for_each(|help| help())) {
                Ok(_) => self.helpers.push(sender),
                Err(error) => {
                    tracing::warn!(%error, "failed to start a thread for shards; using fewer cores");
                    self.max_helpers = self.helpers.len();
                }
            }
        }
        for helper in self.helpers.iter().take(helpers) {
            // The other threads take over its share.
            let _ = helper.try_send(invitation.clone());
        }
    }
}

impl Executor for Pool {
    fn helpers_for(&self, bytes: usize) -> usize {
        (bytes / BYTES_PER_HELPER).min(self.max_helpers)
    }

    fn run(&mut self, steps: Vec<ReplicaStep>, helpers: usize) -> Vec<ReplicaStep> {
        let store = self.volatile_store.clone();
        self.for_each(steps, helpers, move |step| {
            let store = store.as_deref();
            while step.advance() || store.is_some_and(|it| step.write(|batch| it.apply(batch))) {}
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;

    use super::*;

    fn pool(max_helpers: usize) -> Pool {
        Pool {
            max_helpers,
            ..Pool::default()
        }
    }

    #[test]
    fn each_item_is_processed_once_and_keeps_its_position() {
        let mut pool = pool(3);
        for count in 0..200 {
            let items = pool.for_each((0..count).collect(), count % 5, |it| *it += 1);
            assert_eq!(items, Vec::from_iter(1..=count));
        }
        assert_eq!(pool.helpers.len(), 3);
    }

    #[test]
    fn round_does_not_wait_for_a_helper_that_has_not_started() {
        let (mut pool, barrier) = (pool(1), Arc::new(Barrier::new(2)));
        let blocked = barrier.clone();
        pool.invite(1, Arc::new(move || _ = blocked.wait()));
        for _ in 0..2 * MAX_INVITATIONS {
            assert_eq!(pool.for_each(vec![1, 2], 1, |it| *it += 1), [2, 3]);
        }
        barrier.wait();
    }

    #[test]
    #[should_panic(expected = "another thread of the round panicked")]
    fn panic_of_a_helper_reaches_the_caller() {
        let (caller, both) = (std::thread::current().id(), Barrier::new(2));
        pool(1).for_each(vec![(); 2], 1, move |()| {
            both.wait();
            assert_eq!(std::thread::current().id(), caller);
        });
    }
}
