//! The bounded queue of messages that wait for one connection.
//!
//! Its lock is the only one on a message's way out, held for a push or for taking a batch.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use rkv_messages::message::Envelope;

/// Most messages that wait for one connection.
pub const QUEUE_MESSAGES: usize = 16 * 1024;
/// Most bytes that wait for one connection; a single message may be larger.
pub const QUEUE_BYTES: usize = 128 * 1024 * 1024;
/// Most messages in one write.
pub const BATCH_MESSAGES: usize = 64;
/// No message is added to a write that has this many bytes.
pub const BATCH_BYTES: usize = 1024 * 1024;
/// A connection with more unwritten bytes than this has a backlog.
const BACKLOG_BYTES: usize = 128 * 1024;
/// The kernel's send buffer can hide megabytes of backlog. Bodies of at least this size are
/// therefore assumed to drain at [`SLOW_LINK_BYTES_PER_S`] after they were written.
const LARGE_BODY_BYTES: usize = 4 * 1024;
const SLOW_LINK_BYTES_PER_S: f64 = 250_000.0;
/// Bounds of the estimated time to drain: less is no backlog, and more exceeds any send buffer.
const MIN_DRAIN_TIME: Duration = Duration::from_millis(250);
const MAX_DRAIN_TIME: Duration = Duration::from_secs(30);
/// What a message is taken to weigh besides its body.
const MESSAGE_WEIGHT: usize = 256;

/// Messages on their way to one connection.
#[derive(Debug, Default)]
pub(super) struct Queue {
    inner: Mutex<Inner>,
    /// Something was pushed, a beat is due, or the queue closes.
    writer: Notify,
    /// Something was turned away.
    overflow: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    waiting: VecDeque<Waiting>,
    weight: usize,
    /// Weight of the batch that is being written.
    writing: usize,
    /// When a slow link would have delivered the large bodies that were written.
    drained_at: Option<Instant>,
    /// Turned away, until the connection's task reports them.
    refused: Vec<Envelope>,
    closing: bool,
    /// Where the node of the newest message is.
    address: String,
}

#[derive(Debug)]
struct Waiting {
    envelope: Envelope,
    /// Not before: links can be slowed on purpose.
    due: Option<Instant>,
}

/// What [`Queue::take`] found.
#[derive(Debug, PartialEq)]
pub(super) enum Taken {
    /// Messages.
    Some,
    /// None that is due before this.
    NotBefore(Instant),
    /// None.
    Nothing,
    /// None, and no more will come.
    Closed,
}

impl Queue {
    /// Adds `envelope`, to a node at `address`. Never waits.
    pub(super) fn push(&self, address: &str, envelope: Envelope, delay: Option<Duration>) {
        let weight = weight(&envelope);
        let mut inner = self.inner.lock();
        if inner.closing {
            return;
        }
        if inner.address != address {
            inner.address = address.to_owned();
        }
        let full = inner.waiting.len() >= QUEUE_MESSAGES
            || (inner.weight + weight > QUEUE_BYTES && !inner.waiting.is_empty());
        if full {
            // Beyond the bound nobody hears of it either: to the sender it is as if lost on the way.
            if inner.refused.len() < QUEUE_MESSAGES {
                inner.refused.push(envelope);
            }
            drop(inner);
            return self.overflow.notify_one();
        }
        inner.weight += weight;
        let due = delay.map(|delay| {
            let due = Instant::now() + delay;
            let last = inner.waiting.back().and_then(|last| last.due);
            last.map_or(due, |last| last.max(due))
        });
        let idle = inner.waiting.is_empty();
        inner.waiting.push_back(Waiting { envelope, due });
        drop(inner);
        if idle {
            self.writer.notify_one();
        }
    }

    /// Moves up to a write's worth of messages to `batch`.
    pub(super) fn take(&self, batch: &mut Vec<Envelope>) -> Taken {
        let mut inner = self.inner.lock();
        inner.writing = 0;
        let (mut count, mut bytes, mut large_bytes) = (0, 0, 0);
        for waiting in inner.waiting.iter().take(BATCH_MESSAGES) {
            let due = waiting.due.filter(|due| *due > Instant::now());
            match due {
                Some(due) if count == 0 => return Taken::NotBefore(due),
                Some(_) => break,
                None if bytes >= BATCH_BYTES => break,
                None => {}
            }
            count += 1;
            let weight = weight(&waiting.envelope);
            bytes += weight;
            if weight >= MESSAGE_WEIGHT + LARGE_BODY_BYTES {
                large_bytes += weight;
            }
        }
        if large_bytes > 0 {
            let now = Instant::now();
            let start = inner.drained_at.map_or(now, |at| at.max(now));
            let time = Duration::from_secs_f64(large_bytes as f64 / SLOW_LINK_BYTES_PER_S);
            inner.drained_at = Some((start + time).min(now + MAX_DRAIN_TIME));
        }
        inner.weight -= bytes;
        inner.writing = bytes;
        batch.extend(inner.waiting.drain(..count).map(|waiting| waiting.envelope));
        match (batch.is_empty(), inner.closing) {
            (false, _) => Taken::Some,
            (true, false) => Taken::Nothing,
            (true, true) => Taken::Closed,
        }
    }

    /// All that waits, and all that was turned away.
    pub(super) fn drain(&self) -> Vec<Envelope> {
        let mut inner = self.inner.lock();
        inner.weight = 0;
        inner.writing = 0;
        let waiting = inner.waiting.drain(..).map(|waiting| waiting.envelope);
        let mut all: Vec<Envelope> = waiting.collect();
        all.append(&mut inner.refused);
        all
    }

    /// What was turned away since the last call.
    pub(super) fn take_refused(&self) -> Vec<Envelope> {
        std::mem::take(&mut self.inner.lock().refused)
    }

    /// Whether something waits.
    pub(super) fn has_work(&self) -> bool {
        !self.inner.lock().waiting.is_empty()
    }

    /// Returns whether a message pushed now may wait behind many bytes, here or in the kernel.
    pub(super) fn has_backlog(&self) -> bool {
        let inner = self.inner.lock();
        inner.weight + inner.writing > BACKLOG_BYTES
            || inner
                .drained_at
                .is_some_and(|at| at > Instant::now() + MIN_DRAIN_TIME)
    }

    /// Whether [`Queue::close`] was called.
    pub(super) fn is_closing(&self) -> bool {
        self.inner.lock().closing
    }

    /// Where the node of the newest message is.
    pub(super) fn address(&self) -> String {
        self.inner.lock().address.clone()
    }

    /// Sets the node's address without a message.
    pub(super) fn set_address(&self, address: &str) {
        address.clone_into(&mut self.inner.lock().address);
    }

    /// Takes no more; what waits may still go.
    pub(super) fn close(&self) {
        self.inner.lock().closing = true;
        self.writer.notify_one();
    }

    /// Wakes the writer without a message.
    pub(super) fn wake(&self) {
        self.writer.notify_one();
    }

    /// Until the writer has something to look at. For one task.
    pub(super) async fn woken(&self) {
        self.writer.notified().await;
    }

    /// Until something was turned away. For one task.
    pub(super) async fn overflowed(&self) {
        self.overflow.notified().await;
    }
}

fn weight(envelope: &Envelope) -> usize {
    MESSAGE_WEIGHT + envelope.message.body().map_or(0, Bytes::len)
}

#[cfg(test)]
mod tests {
    use rkv_messages::message::{Answer, Message, RequestId};

    use super::*;

    /// Returns whether a queue has a backlog after `count` bodies were handed to the kernel.
    fn has_backlog_after(count: usize, bytes: usize) -> bool {
        let queue = Queue::default();
        for _ in 0..count {
            let message = Message::Answer {
                id: RequestId(0),
                answer: Answer::Found,
                body: Bytes::from(vec![0; bytes]),
            };
            queue.push("", Envelope { clock: 0, message }, None);
            while queue.take(&mut Vec::new()) == Taken::Some {}
        }
        queue.has_backlog()
    }

    #[test]
    fn large_bodies_count_as_backlog_after_they_were_written() {
        assert!(has_backlog_after(1, 3_000_000));
        assert!(has_backlog_after(100, 30_000));
        assert!(!has_backlog_after(1, 30_000));
        assert!(!has_backlog_after(1_000, 1_000));
    }
}
