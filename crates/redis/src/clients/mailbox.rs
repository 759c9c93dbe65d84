//! Encoded messages that other connections send to a client: the lines of MONITOR and redirected
//! invalidations.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Bytes, BytesMut};
use parking_lot::Mutex;

/// Maximum size of the undelivered messages, as for a subscriber.
const MAX_BYTES: usize = 32 << 20;

/// The undelivered messages of one client.
#[derive(Debug, Default)]
pub(crate) struct Mailbox {
    messages: Mutex<BytesMut>,
    has_messages: AtomicBool,
}

impl Mailbox {
    /// Appends messages. Returns `false` if the mailbox is full, in which case the client has to be
    /// disconnected.
    pub(crate) fn push(&self, encoded: &[u8]) -> bool {
        let mut messages = self.messages.lock();
        let fits = messages.len() + encoded.len() <= MAX_BYTES;
        if fits {
            messages.extend_from_slice(encoded);
            self.has_messages.store(true, Ordering::Release);
        }
        fits
    }

    #[inline]
    pub(crate) fn has_messages(&self) -> bool {
        self.has_messages.load(Ordering::Acquire)
    }

    /// Removes and returns all messages.
    pub(crate) fn take(&self) -> Bytes {
        let mut messages = self.messages.lock();
        self.has_messages.store(false, Ordering::Release);
        std::mem::take(&mut *messages).freeze()
    }
}

#[cfg(test)]
mod tests {
    use crate::clients::client::Client;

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
