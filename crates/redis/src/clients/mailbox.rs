//! Encoded messages that other connections send to a client: the lines of MONITOR and redirected
//! invalidations.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

use super::held_output::{HeldOutput, OutputQueue};
use super::output_limit::{OutputCharge, OutputLimit};

/// Maximum size of the undelivered messages, as for a subscriber.
const MAX_BYTES: usize = 32 << 20;
/// The size of a chunk. One growing buffer would take several times the memory that is counted.
const CHUNK_BYTES: usize = 32 << 10;

/// Encoded messages for one client, which count towards the [`OutputLimit`].
pub(crate) struct MessageBuffer {
    queue: OutputQueue,
    /// The full chunks that precede `tail`.
    chunks: Vec<Bytes>,
    tail: BytesMut,
    charge: OutputCharge,
}

impl MessageBuffer {
    pub(crate) fn new(queue: OutputQueue, limit: &OutputLimit) -> MessageBuffer {
        MessageBuffer {
            queue,
            chunks: Vec::new(),
            tail: BytesMut::new(),
            charge: limit.charge(0),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.chunks.len() * CHUNK_BYTES + self.tail.len()
    }

    pub(crate) fn push(&mut self, mut encoded: &[u8], output: &HeldOutput) {
        while let Some((head, rest)) = encoded.split_at_checked(CHUNK_BYTES - self.tail.len()) {
            self.chunks.push([&self.tail[..], head].concat().into());
            self.tail.clear();
            encoded = rest;
        }
        self.tail.extend_from_slice(encoded);
        output.set_queued(self.queue, self.bytes());
        self.charge.set(self.bytes());
    }

    /// Removes and returns all messages. A message may span several chunks.
    pub(crate) fn take(&mut self, output: &HeldOutput) -> Vec<Bytes> {
        self.charge.set(0);
        output.set_queued(self.queue, 0);
        self.chunks.push(std::mem::take(&mut self.tail).freeze());
        std::mem::take(&mut self.chunks)
    }
}

/// The undelivered messages of one client.
pub(crate) struct Mailbox {
    messages: Mutex<MessageBuffer>,
    has_messages: AtomicBool,
}

impl Mailbox {
    pub(super) fn new(limit: &OutputLimit) -> Mailbox {
        Mailbox {
            messages: Mutex::new(MessageBuffer::new(OutputQueue::Mailbox, limit)),
            has_messages: AtomicBool::new(false),
        }
    }

    /// Appends messages. Returns `false` if the mailbox is full, in which case the client has to be
    /// disconnected.
    pub(super) fn push(&self, encoded: &[u8], output: &HeldOutput) -> bool {
        let mut messages = self.messages.lock();
        let fits = messages.bytes() + encoded.len() <= MAX_BYTES;
        if fits {
            messages.push(encoded, output);
            self.has_messages.store(true, Ordering::Release);
        }
        fits
    }

    #[inline]
    pub(crate) fn has_messages(&self) -> bool {
        self.has_messages.load(Ordering::Acquire)
    }

    /// Removes and returns all messages.
    pub(super) fn take(&self, output: &HeldOutput) -> Vec<Bytes> {
        let mut messages = self.messages.lock();
        self.has_messages.store(false, Ordering::Release);
        messages.take(output)
    }
}

#[cfg(test)]
mod tests {
    use crate::clients::client::Client;

    #[test]
    fn messages_are_preserved_across_chunks() {
        let client = Client::new(1, ([127, 0, 0, 1], 1).into(), 0);
        let text = Vec::from_iter((0..251).cycle().take(5 * super::CHUNK_BYTES));
        for size in [1_000, super::CHUNK_BYTES, 70_000] {
            text.chunks(size).for_each(|message| client.push(message));
            assert_eq!(client.output.total_bytes(), text.len());
            assert!(client.take_mailbox().concat() == text);
        }
    }

    #[test]
    fn client_that_does_not_read_its_messages_is_disconnected() {
        let client = Client::new(1, ([127, 0, 0, 1], 1).into(), 0);
        let line = vec![b'x'; super::MAX_BYTES / 2];
        (0..2).for_each(|_| client.push(&line));
        assert!(!client.is_killed());
        client.push(b"x");
        assert!(client.is_killed());
    }
}
