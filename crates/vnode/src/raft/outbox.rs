//! Sends a Raft partition's messages, and deletes those that are delivered.
//!
//! The messages of one queue form a *stream*. For a Raft receiver, they are sent in pages that
//! always start at the oldest one, and the next page waits for the reply. A receiver on the ring
//! gets single calls with receipts, as from any other service.
//!
//! **Invariant:** a message is sent only once it is committed, and deleted only once its receiver
//! has committed it, or by an operator.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_messages::message::Answer;
use rkv_messages::service::raft::{MessagePage, NumberedMessage, ShardOp};
use rkv_ring::{Partition, PartitionCount, Slot};

use super::step::Step;
use super::timers::{load, record_failure};
use crate::fault::Fault;
use crate::host::raft_services::Receiver;
use crate::replica_store::schedule::{QueueId, Schedule};
use crate::service::backlog::{FAILURES_BEFORE_ALARM, MAX_RUNNING_MESSAGES};
use crate::service::failure::Failure;
use crate::service::memory::WindowPermit;
use crate::service::resources::TimerClock;
use crate::service::scheduled::{Delivery, Destination, MessageIds};

/// Limits on one page. It always has one message.
const MAX_PAGE_MESSAGES: usize = 256;
const MAX_PAGE_BYTES: usize = 256 << 10;
/// The delay after a page's first failure. It doubles with each further one, up to 16 times this.
const RETRY_DELAY_MS: u64 = 100;
const MAX_DOUBLINGS: u16 = 4;
/// The delay before a stream whose window is full tries again.
const WINDOW_POLL_MS: u64 = 20;

/// The state of a stream that is not simply ready.
#[derive(Default)]
struct Stream {
    pages_in_flight: usize,
    paused_until_ms: u64,
    /// The number of its pages that have failed in a row.
    failures: u16,
}

/// The end of a delivery.
struct Completion {
    destination: Destination,
    store_keys: Vec<Bytes>,
    is_page: bool,
    result: Result<(), Failure>,
}

/// See the module documentation.
#[derive(Default)]
pub(super) struct Outbox {
    streams: BTreeMap<Destination, Stream>,
    /// Filled by other threads.
    completions: Arc<Mutex<Vec<Completion>>>,
}

impl Outbox {
    /// Returns the milliseconds until a message must be sent or deleted.
    pub(super) fn work_in_ms(&self, schedule: &Schedule, clock: TimerClock) -> Option<u64> {
        if !self.completions.lock().is_empty() {
            return Some(0);
        }
        let destinations = schedule.destinations();
        destinations
            .filter_map(|it| self.sends_in_ms(schedule, it, clock))
            .min()
    }

    fn sends_in_ms(
        &self,
        schedule: &Schedule,
        destination: Destination,
        clock: TimerClock,
    ) -> Option<u64> {
        let paused_until_ms = match self.streams.get(&destination) {
            Some(stream) if stream.pages_in_flight > 0 => return None,
            stream => stream.map_or(0, |stream| stream.paused_until_ms),
        };
        let due_in_ms = schedule.starts_in_ms(QueueId::Messages(destination), clock)?;
        Some(due_in_ms.max(paused_until_ms.saturating_sub(clock.now_ms)))
    }

    /// Deletes the delivered messages, and sends those that are due.
    pub(super) fn advance(
        &mut self,
        step: &mut Step<'_>,
        schedule: &mut Schedule,
    ) -> Result<(), String> {
        let completions = std::mem::take(&mut *self.completions.lock());
        for completion in completions {
            self.complete(step, schedule, completion)?;
        }
        let clock = step.clock();
        let is_due = |it: &Destination| self.sends_in_ms(schedule, *it, clock) == Some(0);
        for destination in Vec::from_iter(schedule.destinations().filter(is_due)) {
            if let Err(failure) = self.send(step, schedule, destination)? {
                self.record_page_failure(step, destination, &failure);
            }
        }
        Ok(())
    }

    fn complete(
        &mut self,
        step: &mut Step<'_>,
        schedule: &mut Schedule,
        completion: Completion,
    ) -> Result<(), String> {
        let stream = self.streams.entry(completion.destination).or_default();
        stream.pages_in_flight -= usize::from(completion.is_page);
        match &completion.result {
            Err(failure) if step.fault != Fault::MessageDeletedUndelivered => {
                match &completion.store_keys[..] {
                    [key] if !completion.is_page => record_failure(step, schedule, key, failure)?,
                    _ => self.record_page_failure(step, completion.destination, failure),
                }
            }
            _ => {
                if stream.pages_in_flight == 0 {
                    self.streams.remove(&completion.destination);
                }
                for store_key in &completion.store_keys {
                    schedule.observe(store_key, None);
                    step.store.delete_scheduled(store_key)?;
                }
            }
        }
        Ok(())
    }

    fn record_page_failure(
        &mut self,
        step: &Step<'_>,
        destination: Destination,
        failure: &Failure,
    ) {
        let stream = self.streams.entry(destination).or_default();
        let delay_ms = RETRY_DELAY_MS << stream.failures.min(MAX_DOUBLINGS);
        stream.paused_until_ms = step.clock().now_ms + delay_ms;
        stream.failures = stream.failures.saturating_add(1);
        if stream.failures >= FAILURES_BEFORE_ALARM {
            let text = format!("failed to deliver messages; retrying: {}", failure.text);
            step.partition.report_failure(&text);
        }
    }

    /// Starts deliveries of a due stream. The inner error is why none of its messages can be sent.
    fn send(
        &mut self,
        step: &mut Step<'_>,
        schedule: &mut Schedule,
        destination: Destination,
    ) -> Result<Result<(), Failure>, String> {
        let queue = QueueId::Messages(destination);
        let Some(first) = schedule.peek_due(queue, step.clock()) else {
            return Ok(Ok(()));
        };
        let name = match load(step, &first.store_key) {
            Ok((message, _)) => message.service,
            Err(failure) => return Ok(Err(failure)),
        };
        let host = step
            .partition
            .host
            .upgrade()
            .ok_or("the node has stopped")?;
        let has_sent = match host.receiver(&name) {
            Some(Receiver::Ring(_)) => Ok(self.send_singly(step, schedule, destination)?),
            Some(Receiver::Raft(Some(partitions))) => {
                self.send_pages(step, schedule, destination, &name, partitions)
            }
            _ => Failure::check_delivery(&name, None).map(|()| false),
        };
        if matches!(has_sent, Ok(false)) {
            let stream = self.streams.entry(destination).or_default();
            stream.paused_until_ms = step.clock().now_ms + WINDOW_POLL_MS;
        }
        Ok(has_sent.map(drop))
    }

    /// Sends due messages to a service on the ring. Returns whether any has started.
    fn send_singly(
        &mut self,
        step: &mut Step<'_>,
        schedule: &mut Schedule,
        destination: Destination,
    ) -> Result<bool, String> {
        let (queue, clock) = (QueueId::Messages(destination), step.clock());
        let (memory, mut has_sent) = (&step.partition.resources.memory, false);
        while let Some(due) = schedule.peek_due(queue, clock)
            && due.running < MAX_RUNNING_MESSAGES
            && let Some(permit) = memory.take_window(destination, due.bytes, due.running == 0)
            && let Some(store_key) = schedule.take_due(queue, clock)
        {
            has_sent = true;
            let (message, revision) = match load(step, &store_key) {
                Ok(loaded) => loaded,
                Err(failure) => {
                    record_failure(step, schedule, &store_key, &failure)?;
                    continue;
                }
            };
            let permit = Arc::new(permit);
            let store_keys = vec![store_key.clone()];
            let done = self.on_reply(step, destination, &message.service, store_keys, false);
            let delivery = Delivery {
                store_key,
                message,
                revision,
                permit,
            };
            step.after_commit(|host| host.send_message(delivery, Box::new(done)));
        }
        Ok(has_sent)
    }

    /// Sends the oldest messages of a stream to the Raft service `name`: one page for each of its
    /// partitions that they concern. Returns whether the window has admitted any.
    fn send_pages(
        &mut self,
        step: &mut Step<'_>,
        schedule: &Schedule,
        destination: Destination,
        name: &str,
        partitions: PartitionCount,
    ) -> Result<bool, Failure> {
        let Some((store_keys, permit)) = admit_page(step, schedule, destination) else {
            return Ok(false);
        };
        let mut pages: BTreeMap<Partition, (Vec<Bytes>, Vec<NumberedMessage>)> = BTreeMap::new();
        for store_key in store_keys {
            let (message, _) = load(step, &store_key)?;
            // The names of two receivers may have the same hash.
            if message.service != name {
                break;
            }
            let page = pages.entry(partitions.partition_of(Slot::of(&message.key)));
            let (store_keys, messages) = page.or_default();
            messages.push(NumberedMessage {
                number: MessageIds::number_of(&store_key),
                key: message.key,
                command: message.command,
            });
            store_keys.push(store_key);
        }
        let sender = step.partition;
        let stream = format!(
            "{} {} {}",
            sender.name, sender.id.partition.0, destination.partition.0
        );
        let (permit, has_pages) = (Arc::new(permit), !pages.is_empty());
        for (partition, (store_keys, messages)) in pages {
            self.streams.entry(destination).or_default().pages_in_flight += 1;
            let done = self.on_reply(step, destination, name, store_keys, true);
            let (name, permit) = (name.to_owned(), permit.clone());
            let op = ShardOp::Accept(MessagePage {
                stream: stream.clone(),
                messages,
            });
            let slot = Slot(*partitions.slots(partition).start());
            let done = move |reply| {
                drop(permit);
                done(reply);
            };
            step.after_commit(move |host| host.send_to_raft(&name, slot, &op, Box::new(done)));
        }
        Ok(has_pages)
    }

    /// Returns the callback that passes the reply of `receiver` to the next step.
    fn on_reply(
        &self,
        step: &Step<'_>,
        destination: Destination,
        receiver: &str,
        store_keys: Vec<Bytes>,
        is_page: bool,
    ) -> impl FnOnce(Option<Answer>) + Send + use<> {
        let (completions, partition) = (self.completions.clone(), step.partition.clone());
        let receiver = receiver.to_owned();
        move |reply| {
            let mut completions = completions.lock();
            completions.push(Completion {
                destination,
                store_keys,
                is_page,
                result: Failure::check_delivery(&receiver, reply),
            });
            if completions.len() == 1 {
                drop(completions);
                partition.wake();
            }
        }
    }
}

/// Returns the store keys of a stream's next page, with its part of the window. If that is full, a
/// page of one small message may still be admitted.
fn admit_page(
    step: &Step<'_>,
    schedule: &Schedule,
    destination: Destination,
) -> Option<(Vec<Bytes>, WindowPermit)> {
    let admit = |max_messages: usize| {
        let (mut store_keys, mut bytes) = (Vec::new(), 0);
        let waiting = schedule.waiting(QueueId::Messages(destination));
        for (store_key, entry_bytes) in waiting.take(max_messages) {
            if bytes > 0 && bytes + entry_bytes > MAX_PAGE_BYTES {
                break;
            }
            bytes += entry_bytes;
            store_keys.push(store_key.clone());
        }
        let permit = step
            .partition
            .resources
            .memory
            .take_window(destination, bytes, true)?;
        Some((store_keys, permit))
    };
    admit(MAX_PAGE_MESSAGES).or_else(|| admit(1))
}
