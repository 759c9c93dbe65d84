//! Limits the memory of the queues, messages and timers of a node's services.
//!
//! **Invariant:** a partition that makes no progress takes only a part of each limit. Even at the
//! limit, a small command or message is admitted where none is waiting.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::scheduled::Destination;

/// The size up to which a command or message is small. A message in flight counts as this at least.
const SMALL_BYTES: usize = 4 << 10;
/// The number of partitions that must be blocked before they exhaust the limit of the queues.
const QUEUE_SHARES: usize = 8;
/// Limits on the messages in flight: to one partition, and to all.
const WINDOW_BYTES: usize = 1 << 20;
const MAX_IN_FLIGHT_BYTES: usize = 16 << 20;
/// The limits of a node without a memory budget.
const DEFAULT_QUEUE_BYTES: usize = 256 << 20;
const DEFAULT_SCHEDULE_BYTES: usize = 512 << 20;

/// The use and the limit of one kind of memory, in bytes.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    used: AtomicUsize,
    limit: AtomicUsize,
}

impl Meter {
    pub(crate) fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed)
    }

    pub(crate) fn limit(&self) -> usize {
        self.limit.load(Ordering::Relaxed)
    }
}

/// One replica's part of a [`Meter`]. It is released when dropped.
#[derive(Debug, Default)]
pub(crate) struct Charge {
    meter: Option<Arc<Meter>>,
    bytes: usize,
}

impl Charge {
    pub(crate) fn set(&mut self, meter: &Arc<Meter>, bytes: usize) {
        if bytes != self.bytes {
            let meter = self.meter.get_or_insert_with(|| meter.clone());
            // The addition wraps around, which subtracts a decrease.
            (meter.used).fetch_add(bytes.wrapping_sub(self.bytes), Ordering::Relaxed);
            self.bytes = bytes;
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        if let Some(meter) = &self.meter {
            meter.used.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

/// The bytes of the messages in flight.
#[derive(Debug, Default)]
struct Windows {
    total: usize,
    by_destination: BTreeMap<Destination, usize>,
}

/// A message's part of its destination's window. It is released when dropped.
#[derive(Debug)]
pub(crate) struct WindowPermit {
    windows: Arc<Mutex<Windows>>,
    destination: Destination,
    bytes: usize,
}

impl Drop for WindowPermit {
    fn drop(&mut self) {
        let mut windows = self.windows.lock();
        windows.total -= self.bytes;
        let used = windows.by_destination.entry(self.destination).or_default();
        *used -= self.bytes;
        if *used == 0 {
            windows.by_destination.remove(&self.destination);
        }
    }
}

/// The memory of all services of one node.
#[derive(Debug)]
pub struct ServiceMemory {
    /// The commands that wait, and the batches that are being replicated.
    pub(crate) queues: Arc<Meter>,
    /// The indexes of timers and messages.
    pub(crate) schedules: Arc<Meter>,
    windows: Arc<Mutex<Windows>>,
}

impl Default for ServiceMemory {
    fn default() -> ServiceMemory {
        let memory = ServiceMemory {
            queues: Arc::default(),
            schedules: Arc::default(),
            windows: Arc::default(),
        };
        memory.set_limits(DEFAULT_QUEUE_BYTES, DEFAULT_SCHEDULE_BYTES);
        memory
    }
}

impl ServiceMemory {
    /// Sets the limits. Waiting commands get half of `queue_bytes`, and messages in flight up to the
    /// other half, so that neither can block the other.
    pub fn set_limits(&self, queue_bytes: usize, schedule_bytes: usize) {
        self.queues.limit.store(queue_bytes / 2, Ordering::Relaxed);
        (self.schedules.limit).store(schedule_bytes, Ordering::Relaxed);
    }

    /// Returns the size of the waiting commands, and of the batches and messages in flight.
    pub fn queue_bytes(&self) -> usize {
        self.queues.used() + self.windows.lock().total
    }

    /// Returns the size of the indexes of timers and messages.
    pub fn schedule_bytes(&self) -> usize {
        self.schedules.used()
    }

    /// Returns whether a partition whose queues hold `queued_bytes` may add a command of `bytes`.
    pub(crate) fn may_queue(&self, queued_bytes: usize, bytes: usize) -> bool {
        let limit = self.queues.limit();
        match bytes <= SMALL_BYTES && queued_bytes <= SMALL_BYTES {
            true => true,
            false => queued_bytes < limit / QUEUE_SHARES && self.queues.used() < limit,
        }
    }

    /// Returns whether a message to another partition is in flight. Only an injected bug cares.
    pub(crate) fn has_messages_to_other_than(&self, destination: Destination) -> bool {
        let windows = self.windows.lock();
        windows
            .by_destination
            .keys()
            .any(|other| *other != destination)
    }

    /// Tries to admit a message of `bytes`. `is_first` is whether its replica has no other in flight
    /// to `destination`.
    pub(crate) fn take_window(
        &self,
        destination: Destination,
        bytes: usize,
        is_first: bool,
    ) -> Option<WindowPermit> {
        let mut windows = self.windows.lock();
        let used = windows.by_destination.get(&destination).copied();
        let has_room = used.unwrap_or(0) < WINDOW_BYTES
            && windows.total < self.queues.limit().min(MAX_IN_FLIGHT_BYTES);
        if !(has_room || (is_first && bytes <= SMALL_BYTES)) {
            return None;
        }
        let bytes = bytes.max(SMALL_BYTES);
        windows.total += bytes;
        *windows.by_destination.entry(destination).or_default() += bytes;
        Some(WindowPermit {
            windows: self.windows.clone(),
            destination,
            bytes,
        })
    }
}

#[cfg(test)]
mod tests {
    use rkv_ring::Partition;

    use super::*;

    fn destination(partition: u16) -> Destination {
        Destination {
            receiver: 1,
            partition: Partition(partition),
        }
    }

    #[test]
    fn blocked_destinations_leave_room_for_a_small_message_to_another() {
        let memory = ServiceMemory::default();
        memory.set_limits(16 << 20, 0);
        let take = |partition| memory.take_window(destination(partition), WINDOW_BYTES, true);
        let permits = Vec::from_iter(
            [0, 0, 1, 2, 3, 4, 5, 6, 7, 8]
                .map(take)
                .into_iter()
                .flatten(),
        );
        assert_eq!((permits.len(), memory.queue_bytes()), (8, 8 << 20));
        assert!(memory.take_window(destination(9), 10, true).is_some());
        assert!(memory.take_window(destination(9), 10, false).is_none());
        drop(permits);
        assert_eq!(memory.queue_bytes(), 0);
    }

    #[test]
    fn charge_follows_its_size_and_ends_with_its_replica() {
        let (meter, mut charge) = (Arc::default(), Charge::default());
        charge.set(&meter, 70);
        charge.set(&meter, 30);
        assert_eq!(meter.used(), 30);
        drop(charge);
        assert_eq!(meter.used(), 0);
    }
}
