//! An index of a handler's timers and messages, by the time at which each should run next.
//!
//! Every replica builds it while it counts its entries, and updates it with each write. A new
//! executor thus need not scan the tombstones that finished timers and messages leave.
//!
//! The timers share one queue. Messages have one per destination, so that a partition that accepts
//! none delays no other. The leader of a Raft partition keeps the same index, with a further queue
//! for the messages that it has accepted.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use rkv_ring::{PartitionCount, Slot};
use xxhash_rust::xxh3::xxh3_64;

use crate::service::failure::Cause;
use crate::service::resources::TimerClock;
use crate::service::scheduled::{CommandEntry, Destination, Kind, MessageIds, NEVER_MS, due_ms};
use crate::service::transaction::value_of;

/// The delay after the first failure. It doubles with each further one, up to 64 times this.
const RETRY_DELAY_MS: u64 = 100;
const MAX_DOUBLINGS: u32 = 6;
/// The estimated memory of an item, without its key.
const ITEM_BYTES: usize = 220;

/// Identifies a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum QueueId {
    Timers,
    Inbox,
    Messages(Destination),
}

#[derive(Debug, Clone, Copy)]
enum State {
    /// Waits for its due time. The number orders those of equal time by their arrival.
    Waiting(u64),
    Running,
    /// Waits until this monotonic time, after a failure.
    BackingOff(u64),
}

/// The failures of a timer or message since it was last written.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Failures {
    pub(crate) all: u16,
    /// Those that the handler has caused.
    pub(crate) by_handler: u16,
}

#[derive(Debug, Clone, Copy)]
struct Item {
    due_ms: u64,
    kind: Kind,
    /// The hash of a message's service, and the slot of its key.
    receiver: (u32, Slot),
    /// The length of its entry.
    bytes: u32,
    is_dead: bool,
    failures: Failures,
    state: State,
}

impl Item {
    /// Returns the item for an entry, or `None` for a tombstone.
    fn of(kind: Kind, entry: &Bytes) -> Option<Item> {
        let value = value_of(entry)?;
        let parsed = CommandEntry::parse(&value).unwrap_or_default();
        let service = xxh3_64(parsed.address.service.as_bytes()) as u32;
        Some(Item {
            due_ms: due_ms(entry)?,
            kind,
            receiver: (service, Slot::of(parsed.address.key)),
            bytes: u32::try_from(entry.len()).unwrap_or(u32::MAX),
            is_dead: parsed.is_dead(),
            failures: Failures::default(),
            state: State::Running,
        })
    }

    fn queue_id(&self, partitions: PartitionCount) -> QueueId {
        let (receiver, slot) = self.receiver;
        match self.kind {
            Kind::Message => QueueId::Messages(Destination {
                receiver,
                partition: partitions.partition_of(slot),
            }),
            Kind::Inbound => QueueId::Inbox,
            Kind::Timer | Kind::Receipt => QueueId::Timers,
        }
    }
}

/// The store keys of one queue's items, by their state.
#[derive(Debug, Default)]
struct Queue {
    waiting: BTreeMap<(u64, u64), Bytes>,
    backing_off: BTreeSet<(u64, Bytes)>,
    running: usize,
    /// The monotonic time before which no item starts, because the destination is unavailable.
    paused_until_ms: u64,
}

impl Queue {
    /// Returns the next item that may start.
    fn due(&self, clock: TimerClock) -> Option<&Bytes> {
        let retried = self
            .backing_off
            .first()
            .filter(|(until_ms, _)| *until_ms <= clock.now_ms);
        let first = self.waiting.first_key_value();
        let first = first.filter(|((due_ms, _), _)| *due_ms <= clock.wall_ms);
        let due = retried.map(|(_, key)| key).or(first.map(|(_, key)| key));
        due.filter(|_| self.paused_until_ms <= clock.now_ms)
    }

    fn insert(&mut self, key: &Bytes, item: &Item) {
        match item.state {
            State::Waiting(arrival) => {
                drop(self.waiting.insert((item.due_ms, arrival), key.clone()))
            }
            State::BackingOff(until_ms) => drop(self.backing_off.insert((until_ms, key.clone()))),
            State::Running => self.running += 1,
        }
    }

    fn remove(&mut self, key: &Bytes, item: &Item) {
        match item.state {
            State::Waiting(arrival) => drop(self.waiting.remove(&(item.due_ms, arrival))),
            State::BackingOff(until_ms) => drop(self.backing_off.remove(&(until_ms, key.clone()))),
            State::Running => self.running -= 1,
        }
    }

    fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.backing_off.is_empty() && self.running == 0
    }
}

/// The next item of a queue.
#[derive(Debug, Clone)]
pub(crate) struct DueItem {
    pub(crate) store_key: Bytes,
    /// The length of its entry.
    pub(crate) bytes: usize,
    /// The number of the queue's items that were taken, and were neither written nor retried since.
    pub(crate) running: usize,
}

/// The sizes of a [`Schedule`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ScheduleSize {
    /// The timers and the messages, without the dead letters.
    pub(crate) timers: usize,
    pub(crate) messages: usize,
    /// The accepted messages, likewise.
    pub(crate) inbound: usize,
    /// The estimated memory of the index.
    pub(crate) bytes: usize,
}

impl ScheduleSize {
    fn count_of(&mut self, kind: Kind) -> &mut usize {
        match kind {
            Kind::Message => &mut self.messages,
            Kind::Inbound => &mut self.inbound,
            Kind::Timer | Kind::Receipt => &mut self.timers,
        }
    }
}

/// The timers and messages of one replica.
#[derive(Debug)]
pub(crate) struct Schedule {
    /// Set for the replicas of a handler. The store keys of other services mean something else.
    pub(crate) is_enabled: bool,
    /// Whether the messages have [`MessageIds`], which then order them.
    pub(crate) is_numbered: bool,
    partitions: PartitionCount,
    /// By store key.
    items: BTreeMap<Bytes, Item>,
    dead: BTreeSet<Bytes>,
    /// The queues that have items.
    queues: BTreeMap<QueueId, Queue>,
    size: ScheduleSize,
    arrivals: u64,
}

/// The entries.
impl Schedule {
    pub(crate) fn new(partitions: PartitionCount) -> Schedule {
        Schedule {
            is_enabled: false,
            is_numbered: false,
            partitions,
            items: BTreeMap::new(),
            dead: BTreeSet::new(),
            queues: BTreeMap::new(),
            size: ScheduleSize::default(),
            arrivals: 0,
        }
    }

    /// Returns an empty index for the same replica.
    pub(super) fn emptied(&self) -> Schedule {
        Schedule {
            is_enabled: self.is_enabled,
            ..Schedule::new(self.partitions)
        }
    }

    /// Records the current entry under a data key.
    #[inline]
    pub(crate) fn observe(&mut self, key: &Bytes, entry: Option<&Bytes>) {
        if self.is_enabled
            && let Some(kind @ (Kind::Timer | Kind::Message | Kind::Inbound)) = Kind::of(key)
        {
            self.remove(key);
            if let Some(item) = entry.and_then(|entry| Item::of(kind, entry)) {
                // The key may share its buffer with a whole page or message.
                self.insert(Bytes::copy_from_slice(key), item);
            }
        }
    }

    /// Like [`Schedule::observe`], for an entry that a count has read. One that is indexed already
    /// keeps its state, because it may be running.
    pub(super) fn observe_stored(&mut self, key: &Bytes, entry: &Bytes) {
        let indexed = self.items.get(key).map(|item| item.due_ms);
        if indexed.is_none() || indexed != due_ms(entry) {
            self.observe(key, Some(entry));
        }
    }

    /// Adds the items of `other` whose store keys are in `from..to`.
    pub(super) fn inherit(&mut self, other: &Schedule, (from, to): (Bytes, Bytes)) {
        for (key, item) in other.items.range::<Bytes, _>(&from..&to) {
            self.insert(key.clone(), *item);
        }
    }

    fn insert(&mut self, key: Bytes, mut item: Item) {
        self.arrivals += 1;
        item.state = State::Waiting(match item.kind {
            Kind::Message | Kind::Inbound if self.is_numbered => MessageIds::number_of(&key),
            _ => self.arrivals,
        });
        let queue = self.queues.entry(item.queue_id(self.partitions));
        queue.or_default().insert(&key, &item);
        self.size.bytes += ITEM_BYTES + key.len();
        match item.is_dead {
            true => drop(self.dead.insert(key.clone())),
            false => *self.size.count_of(item.kind) += 1,
        }
        self.items.insert(key, item);
    }

    fn remove(&mut self, key: &Bytes) {
        let Some(item) = self.items.remove(key) else {
            return;
        };
        let queue_id = item.queue_id(self.partitions);
        let queue = self.queues.entry(queue_id).or_default();
        queue.remove(key, &item);
        if queue.is_empty() {
            self.queues.remove(&queue_id);
        }
        self.size.bytes -= ITEM_BYTES + key.len();
        match item.is_dead {
            true => drop(self.dead.remove(key)),
            false => *self.size.count_of(item.kind) -= 1,
        }
    }

    pub(crate) fn size(&self) -> ScheduleSize {
        self.size
    }

    pub(crate) fn dead_letters(&self) -> usize {
        self.dead.len()
    }

    /// Returns the first `limit` store keys in `range`, of all items or of the dead letters.
    pub(crate) fn keys(
        &self,
        range: Range<&Bytes>,
        is_dead_only: bool,
        limit: usize,
    ) -> Vec<Bytes> {
        match is_dead_only {
            _ if range.is_empty() => Vec::new(),
            true => self
                .dead
                .range::<Bytes, _>(range)
                .take(limit)
                .cloned()
                .collect(),
            false => {
                let items = self.items.range::<Bytes, _>(range).take(limit);
                items.map(|(key, _)| key.clone()).collect()
            }
        }
    }

    /// Returns `None` unless `key` is the store key of a timer or message.
    pub(crate) fn failures(&self, key: &Bytes) -> Option<Failures> {
        self.items.get(key).map(|item| item.failures)
    }
}

/// The executor's progress.
impl Schedule {
    /// Returns whether an item has failed, or is due by the Unix time `wall_ms`.
    pub(crate) fn has_work_by(&self, wall_ms: u64) -> bool {
        self.queues.values().any(|queue| {
            let first = queue.waiting.first_key_value();
            !queue.backing_off.is_empty()
                || first.is_some_and(|((due_ms, _), _)| *due_ms <= wall_ms)
        })
    }

    /// Returns the destinations for which a message may start.
    pub(crate) fn due_destinations(&self, clock: TimerClock) -> Vec<Destination> {
        let destination = |(id, queue): (&QueueId, &Queue)| match id {
            QueueId::Messages(destination) => queue.due(clock).map(|_| *destination),
            QueueId::Timers | QueueId::Inbox => None,
        };
        self.queues.iter().filter_map(destination).collect()
    }

    /// Returns the destinations that have messages.
    pub(crate) fn destinations(&self) -> impl Iterator<Item = Destination> {
        self.queues.keys().filter_map(|id| match id {
            QueueId::Messages(destination) => Some(*destination),
            QueueId::Timers | QueueId::Inbox => None,
        })
    }

    /// Returns the milliseconds until an item of a queue may start, or `None` if none will by
    /// itself.
    pub(crate) fn starts_in_ms(&self, id: QueueId, clock: TimerClock) -> Option<u64> {
        let queue = self.queues.get(&id)?;
        let due_ms = queue.waiting.keys().next().map(|(due_ms, _)| *due_ms);
        let due_ms = due_ms.filter(|due_ms| *due_ms != NEVER_MS);
        let waiting_ms = due_ms.map(|due_ms| due_ms.saturating_sub(clock.wall_ms));
        let backoff = queue.backing_off.first();
        let backoff_ms = backoff.map(|(until_ms, _)| until_ms.saturating_sub(clock.now_ms));
        let paused_ms = queue.paused_until_ms.saturating_sub(clock.now_ms);
        Some(
            waiting_ms
                .into_iter()
                .chain(backoff_ms)
                .min()?
                .max(paused_ms),
        )
    }

    /// Returns the store keys of a queue's waiting items in order, each with the length of its
    /// entry.
    pub(crate) fn waiting(&self, id: QueueId) -> impl Iterator<Item = (&Bytes, usize)> {
        let keys = self
            .queues
            .get(&id)
            .into_iter()
            .flat_map(|queue| queue.waiting.values());
        keys.filter_map(|key| Some((key, self.items.get(key)?.bytes as usize)))
    }

    /// Describes the item that [`Schedule::take_due`] would return.
    pub(crate) fn peek_due(&self, id: QueueId, clock: TimerClock) -> Option<DueItem> {
        let queue = self.queues.get(&id)?;
        let store_key = queue.due(clock)?;
        Some(DueItem {
            store_key: store_key.clone(),
            bytes: self.items.get(store_key)?.bytes as usize,
            running: queue.running,
        })
    }

    /// Marks the next due item of a queue as running, and returns its store key.
    pub(crate) fn take_due(&mut self, id: QueueId, clock: TimerClock) -> Option<Bytes> {
        let queue = self.queues.get_mut(&id)?;
        let key = queue.due(clock)?.clone();
        let item = self.items.get_mut(&key)?;
        queue.remove(&key, item);
        item.state = State::Running;
        queue.insert(&key, item);
        Some(key)
    }

    /// Has a running item run again after a delay, and returns its failures. Returns `None` if it was
    /// written since it started.
    pub(crate) fn retry(&mut self, key: &Bytes, cause: Cause, now_ms: u64) -> Option<Failures> {
        let item = self.items.get_mut(key);
        let item = item.filter(|item| matches!(item.state, State::Running))?;
        let queue = self.queues.get_mut(&item.queue_id(self.partitions))?;
        queue.remove(key, item);
        let failures = &mut item.failures;
        let delay_ms = RETRY_DELAY_MS << u32::from(failures.all).min(MAX_DOUBLINGS);
        failures.all = failures.all.saturating_add(1);
        match cause {
            Cause::Unavailable => queue.paused_until_ms = now_ms + RETRY_DELAY_MS,
            Cause::Transient => {}
            Cause::Handler | Cause::Abort => {
                failures.by_handler = failures.by_handler.saturating_add(1)
            }
        }
        item.state = State::BackingOff(now_ms + delay_ms);
        queue.insert(key, item);
        Some(item.failures)
    }

    /// Returns the milliseconds until an item starts, or 0 if one is running or waits for the
    /// cluster. Returns `None` if none will start by itself.
    pub(crate) fn idle_for_ms(&self, clock: TimerClock) -> Option<u64> {
        let backoff_ms = |(until_ms, key): &(u64, Bytes)| match self.failures(key) {
            Some(failures) if failures.by_handler == failures.all => {
                until_ms.saturating_sub(clock.now_ms)
            }
            _ => 0,
        };
        let idle_ms = |queue: &Queue| {
            let due_ms = queue.waiting.keys().next().map(|(due_ms, _)| *due_ms);
            let due_ms = due_ms.filter(|due_ms| *due_ms != NEVER_MS);
            let waiting_ms = due_ms.map(|due_ms| due_ms.saturating_sub(clock.wall_ms));
            let running_ms = (queue.running > 0).then_some(0);
            let backoffs_ms = queue.backing_off.iter().map(backoff_ms);
            backoffs_ms.chain(waiting_ms).chain(running_ms).min()
        };
        self.queues.values().filter_map(idle_ms).min()
    }
}

#[cfg(test)]
mod tests {
    use rkv_messages::message::ServiceId;

    use super::*;
    use crate::service::scheduled::{ScheduledCommand, message_key, timer_key};
    use crate::service::transaction::rewritten;

    fn at(ms: u64) -> TimerClock {
        TimerClock {
            now_ms: ms,
            wall_ms: ms,
        }
    }

    fn schedule() -> Schedule {
        Schedule {
            is_enabled: true,
            ..Schedule::new(PartitionCount::new(8).unwrap())
        }
    }

    fn add(schedule: &mut Schedule, store_key: Bytes, key: &'static str, due_ms: u64) -> Bytes {
        let command = ScheduledCommand {
            service: "s".to_owned(),
            key: key.into(),
            command: Bytes::new(),
        };
        let entry = rewritten(&[], &command.to_value(due_ms), &"a".into(), 0);
        schedule.observe(&store_key, Some(&entry));
        store_key
    }

    #[test]
    fn failing_timer_backs_off_without_blocking_later_ones() {
        let (mut schedule, timers) = (schedule(), QueueId::Timers);
        let late = add(
            &mut schedule,
            timer_key(ServiceId(9), b"k", b"late"),
            "k",
            20,
        );
        let early = add(
            &mut schedule,
            timer_key(ServiceId(9), b"k", b"early"),
            "k",
            10,
        );
        assert_eq!(schedule.take_due(timers, at(9)), None);
        assert_eq!(schedule.take_due(timers, at(20)), Some(early.clone()));
        schedule.retry(&early, Cause::Handler, 20);
        assert_eq!(schedule.take_due(timers, at(119)), Some(late.clone()));
        assert_eq!(schedule.take_due(timers, at(120)), Some(early.clone()));
        let failures = schedule.retry(&early, Cause::Transient, 120);
        assert_eq!(
            failures,
            Some(Failures {
                all: 2,
                by_handler: 1
            })
        );
        assert_eq!(schedule.take_due(timers, at(319)), None);
        [early, late]
            .iter()
            .for_each(|key| schedule.observe(key, None));
        assert_eq!(schedule.size(), ScheduleSize::default());
        assert!(schedule.queues.is_empty());
    }

    #[test]
    fn failure_does_not_count_against_a_timer_that_was_set_again() {
        let mut schedule = schedule();
        let key = add(&mut schedule, timer_key(ServiceId(9), b"k", b"t"), "k", 0);
        schedule.take_due(QueueId::Timers, at(0));
        add(&mut schedule, key.clone(), "k", 50);
        assert_eq!(schedule.retry(&key, Cause::Abort, 0), None);
        assert_eq!(schedule.idle_for_ms(at(10)), Some(40));
    }

    #[test]
    fn unavailable_destination_pauses_only_its_own_messages() {
        let mut schedule = schedule();
        for (id, key) in [(b"1", "a"), (b"2", "a"), (b"3", "b"), (b"4", "b")] {
            add(&mut schedule, message_key(ServiceId(9), b"k", id), key, 0);
        }
        let [first, second] = schedule.due_destinations(at(0))[..] else {
            panic!("the keys are in two partitions");
        };
        let key = schedule.take_due(QueueId::Messages(first), at(0)).unwrap();
        schedule.retry(&key, Cause::Unavailable, 0);
        assert_eq!(schedule.due_destinations(at(99)), [second]);
        assert_eq!(schedule.due_destinations(at(100)), [first, second]);
    }
}
