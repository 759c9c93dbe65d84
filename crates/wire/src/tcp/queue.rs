//! The bounded queue of outgoing messages for one connection.
//!
//! Its lock is the only one on the send path. It is held to push a message or to take a batch.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use rkv_messages::message::Envelope;

/// Maximum number of queued messages per connection.
pub const MAX_QUEUE_MESSAGES: usize = 16 * 1024;
/// By default, a queue that holds this many bytes accepts no more messages. Below its limit, a
/// message of any size is accepted, so that small messages cannot keep a large one out.
pub const MAX_QUEUE_BYTES: usize = 128 * 1024 * 1024;
/// Maximum number of messages in one write.
pub const MAX_BATCH_MESSAGES: usize = 64;
/// A write batch takes no more messages once it has this many bytes.
pub const MAX_BATCH_BYTES: usize = 1024 * 1024;
/// A connection with more unwritten bytes than this has a backlog.
const BACKLOG_BYTES: usize = 128 * 1024;
/// The kernel's send buffer can hide megabytes of backlog. Bodies of at least this size are
/// therefore assumed to drain at [`SLOW_LINK_BYTES_PER_S`] after they were written.
const LARGE_BODY_BYTES: usize = 4 * 1024;
const SLOW_LINK_BYTES_PER_S: f64 = 250_000.0;
/// Bounds of the estimated time to drain: less is no backlog, and more exceeds any send buffer.
const MIN_DRAIN_TIME: Duration = Duration::from_millis(250);
const MAX_DRAIN_TIME: Duration = Duration::from_secs(30);
/// Estimated size of a message without its body, in bytes.
const MESSAGE_OVERHEAD_BYTES: usize = 256;
/// The queue records when messages of at least this size are pushed. Reading the clock for smaller
/// ones would cost too much.
const MIN_TIMED_BYTES: usize = MESSAGE_OVERHEAD_BYTES + LARGE_BODY_BYTES;
/// Maximum difference between the times at which the expiring messages of one write were pushed.
/// The receiver learns only the earliest.
const MAX_BATCH_SPREAD: Duration = Duration::from_millis(5);

/// The outgoing messages of one connection.
#[derive(Debug, Default)]
pub(super) struct Queue {
    inner: Mutex<Inner>,
    /// Replaces [`MAX_QUEUE_BYTES`].
    max_bytes: Option<usize>,
    /// Notified when a message is pushed, a heartbeat is due, or the queue closes.
    writer: Notify,
    /// Notified when a message is rejected.
    overflow: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    queued: VecDeque<Queued>,
    size: usize,
    /// Estimated size of the batch being written.
    writing: usize,
    /// When each queued message of at least [`MIN_TIMED_BYTES`] was pushed, oldest first.
    large_pushed_at: VecDeque<Instant>,
    /// When a slow link would have delivered the large bodies that were written.
    drained_at: Option<Instant>,
    /// Rejected messages that the connection's task has yet to report.
    rejected: Vec<Envelope>,
    closing: bool,
    pause: Pause,
    /// The destination address of the most recent message.
    address: String,
}

/// The progress of [`Queue::pause`].
#[derive(Debug, Default, PartialEq)]
enum Pause {
    #[default]
    None,
    Requested,
    /// The writer has written all messages that it took, and takes no more.
    Reached,
}

#[derive(Debug)]
struct Queued {
    envelope: Envelope,
    /// The earliest time to send it, if a delay is injected.
    due: Option<Instant>,
    /// When it was pushed, if it expires.
    pushed_at: Option<Instant>,
}

/// The result of [`Queue::take`].
#[derive(Debug, PartialEq)]
pub(super) enum Taken {
    /// At least one message was taken. If any expire, the first of them was pushed at `pushed_at`.
    Some { pushed_at: Option<Instant> },
    /// The next message is delayed until this time.
    NotBefore(Instant),
    /// The queue is empty.
    Nothing,
    /// The queue is empty and closed, or it is paused.
    Closed,
}

impl Queue {
    pub(super) fn with_limit(max_bytes: usize) -> Queue {
        Queue {
            max_bytes: Some(max_bytes),
            ..Queue::default()
        }
    }

    /// Queues `envelope` for the node at `address`. Never blocks. A full queue rejects the message,
    /// and a closed one drops it.
    pub(super) fn push(&self, address: &str, envelope: Envelope, delay: Option<Duration>) {
        let size = size(&envelope);
        let pushed_at = envelope.message.expires().then(Instant::now);
        let mut inner = self.inner.lock();
        if inner.closing {
            return;
        }
        if inner.address != address {
            inner.address = address.to_owned();
        }
        let max_bytes = self.max_bytes.unwrap_or(MAX_QUEUE_BYTES);
        let full = inner.queued.len() >= MAX_QUEUE_MESSAGES || inner.size >= max_bytes;
        if full {
            // The list of rejected messages is bounded too. Any excess is dropped silently, as if
            // lost in transit.
            if inner.rejected.len() < MAX_QUEUE_MESSAGES {
                inner.rejected.push(envelope);
            }
            drop(inner);
            return self.overflow.notify_one();
        }
        inner.size += size;
        let due = delay.map(|delay| {
            let due = Instant::now() + delay;
            let last = inner.queued.back().and_then(|last| last.due);
            last.map_or(due, |last| last.max(due))
        });
        if size >= MIN_TIMED_BYTES {
            inner.large_pushed_at.push_back(Instant::now());
        }
        let idle = inner.queued.is_empty();
        inner.queued.push_back(Queued {
            envelope,
            due,
            pushed_at,
        });
        drop(inner);
        if idle {
            self.writer.notify_one();
        }
    }

    /// Queues `envelope` ahead of all others, whatever the limits. Call it before the writer starts.
    pub(super) fn push_front(&self, envelope: Envelope) {
        let mut inner = self.inner.lock();
        let size = size(&envelope);
        inner.size += size;
        if size >= MIN_TIMED_BYTES {
            let oldest = inner.large_pushed_at.front().copied();
            inner
                .large_pushed_at
                .push_front(oldest.unwrap_or_else(Instant::now));
        }
        inner.queued.push_front(Queued {
            envelope,
            due: None,
            pushed_at: None,
        });
    }

    /// Moves the messages for one write into `batch`.
    pub(super) fn take(&self, batch: &mut Vec<Envelope>) -> Taken {
        let mut inner = self.inner.lock();
        inner.writing = 0;
        if inner.pause != Pause::None {
            inner.pause = Pause::Reached;
            return Taken::Closed;
        }
        let (mut count, mut bytes, mut large_bytes) = (0, 0, 0);
        let mut timed_count = 0;
        let mut pushed_at = None;
        for queued in inner.queued.iter().take(MAX_BATCH_MESSAGES) {
            let due = queued.due.filter(|due| *due > Instant::now());
            match due {
                Some(due) if count == 0 => return Taken::NotBefore(due),
                Some(_) => break,
                None if bytes >= MAX_BATCH_BYTES => break,
                None => {}
            }
            if let Some(at) = queued.pushed_at
                && at > *pushed_at.get_or_insert(at) + MAX_BATCH_SPREAD
            {
                break;
            }
            count += 1;
            let size = size(&queued.envelope);
            bytes += size;
            timed_count += usize::from(size >= MIN_TIMED_BYTES);
            if queued.envelope.message.body().map_or(0, Bytes::len) >= LARGE_BODY_BYTES {
                large_bytes += size;
            }
        }
        if large_bytes > 0 {
            let now = Instant::now();
            let start = inner.drained_at.map_or(now, |at| at.max(now));
            let time = Duration::from_secs_f64(large_bytes as f64 / SLOW_LINK_BYTES_PER_S);
            inner.drained_at = Some((start + time).min(now + MAX_DRAIN_TIME));
        }
        if timed_count > 0 {
            inner.large_pushed_at.drain(..timed_count);
        }
        inner.size -= bytes;
        inner.writing = bytes;
        batch.extend(inner.queued.drain(..count).map(|queued| queued.envelope));
        match (batch.is_empty(), inner.closing) {
            (false, _) => Taken::Some { pushed_at },
            (true, false) => Taken::Nothing,
            (true, true) => Taken::Closed,
        }
    }

    /// Removes and returns all queued and rejected messages.
    pub(super) fn drain(&self) -> Vec<Envelope> {
        let mut inner = self.inner.lock();
        inner.size = 0;
        inner.large_pushed_at.clear();
        inner.writing = 0;
        let queued = inner.queued.drain(..).map(|queued| queued.envelope);
        let mut all: Vec<Envelope> = queued.collect();
        all.append(&mut inner.rejected);
        all
    }

    /// Returns the messages rejected since the last call.
    pub(super) fn take_rejected(&self) -> Vec<Envelope> {
        std::mem::take(&mut self.inner.lock().rejected)
    }

    /// Returns whether any message is queued.
    pub(super) fn has_work(&self) -> bool {
        !self.inner.lock().queued.is_empty()
    }

    /// Returns whether a message pushed now may wait behind many bytes, here or in the kernel.
    pub(super) fn has_backlog(&self) -> bool {
        let inner = self.inner.lock();
        inner.size + inner.writing > BACKLOG_BYTES
            || inner
                .drained_at
                .is_some_and(|at| at > Instant::now() + MIN_DRAIN_TIME)
    }

    /// Returns how long the oldest large message has been queued at `now`, or zero without one.
    pub(super) fn delay(&self, now: Instant) -> Duration {
        let oldest = self.inner.lock().large_pushed_at.front().copied();
        now.saturating_duration_since(oldest.unwrap_or(now))
    }

    /// Returns whether [`Queue::close`] was called.
    pub(super) fn is_closing(&self) -> bool {
        self.inner.lock().closing
    }

    /// Returns the destination address of the most recent message.
    pub(super) fn address(&self) -> String {
        self.inner.lock().address.clone()
    }

    /// Sets the node's address without a message.
    pub(super) fn set_address(&self, address: &str) {
        address.clone_into(&mut self.inner.lock().address);
    }

    /// Stops accepting messages. Those already queued can still be taken.
    pub(super) fn close(&self) {
        self.inner.lock().closing = true;
        self.writer.notify_one();
    }

    /// Makes the writer end its connection cleanly, and keeps the messages for the next one.
    pub(super) fn pause(&self) {
        self.inner.lock().pause = Pause::Requested;
        self.writer.notify_one();
    }

    /// Ends a pause. Returns whether the writer had stopped for it.
    pub(super) fn resume(&self) -> bool {
        std::mem::take(&mut self.inner.lock().pause) == Pause::Reached
    }

    /// Wakes the writer without a message.
    pub(super) fn wake(&self) {
        self.writer.notify_one();
    }

    /// Waits until the writer is notified. Only one task may wait.
    pub(super) async fn woken(&self) {
        self.writer.notified().await;
    }

    /// Waits until a message is rejected. Only one task may wait.
    pub(super) async fn overflowed(&self) {
        self.overflow.notified().await;
    }
}

fn size(envelope: &Envelope) -> usize {
    MESSAGE_OVERHEAD_BYTES + envelope.message.payload_bytes()
}

#[cfg(test)]
mod tests {
    use rkv_messages::message::{Answer, Message, RequestId};

    use super::*;

    fn push(queue: &Queue, bytes: usize) {
        let message = Message::Answer {
            id: RequestId(0),
            answer: Answer::Found,
            body: Bytes::from(vec![0; bytes]),
        };
        queue.push("", Envelope { clock: 0, message }, None);
    }

    /// Returns whether a queue has a backlog after `count` bodies were handed to the kernel.
    fn has_backlog_after(count: usize, bytes: usize) -> bool {
        let queue = Queue::default();
        for _ in 0..count {
            push(&queue, bytes);
            while queue.take(&mut Vec::new()) != Taken::Nothing {}
        }
        queue.has_backlog()
    }

    #[test]
    fn delay_lasts_until_the_last_large_message_is_taken_or_returned() {
        let queue = Queue::default();
        let is_delayed = || !queue.delay(Instant::now() + MAX_DRAIN_TIME).is_zero();
        push(&queue, 10);
        assert!(!is_delayed());
        (0..2).for_each(|_| push(&queue, MAX_BATCH_BYTES));
        queue.take(&mut Vec::new());
        assert!(is_delayed());
        queue.take(&mut Vec::new());
        assert!(!is_delayed());
        push(&queue, MAX_BATCH_BYTES);
        queue.drain();
        assert!(!is_delayed());
    }

    #[test]
    fn large_bodies_count_as_backlog_after_they_were_written() {
        assert!(has_backlog_after(1, 3_000_000));
        assert!(has_backlog_after(100, 30_000));
        assert!(!has_backlog_after(1, 30_000));
        assert!(!has_backlog_after(1_000, 1_000));
    }
}
