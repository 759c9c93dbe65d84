//! The invalidations that are due, but do not fit in the output of a slow client.

use std::sync::Arc;

use bytes::Bytes;
use rkv_resp::Protocol;

use super::push::invalidation;
use crate::clients::client::Client;
use crate::clients::held_output::OutputQueue;
use crate::clients::mailbox::MessageBuffer;

/// Maximum size of a backlog. Beyond it, the client is told to drop all keys instead.
const MAX_BYTES: usize = 8 << 20;

/// Invalidations in RESP3, which count towards the node-wide output limit.
pub(super) struct InvalidationBacklog {
    client: Arc<Client>,
    messages: MessageBuffer,
}

impl InvalidationBacklog {
    pub(super) fn new(client: Arc<Client>) -> InvalidationBacklog {
        let messages = MessageBuffer::new(OutputQueue::Invalidations, &client.output_limit);
        InvalidationBacklog { client, messages }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.messages.bytes() == 0
    }

    pub(super) fn push(&mut self, mut encoded: Bytes) {
        if self.messages.bytes() + encoded.len() > MAX_BYTES {
            self.take();
            encoded = invalidation(None, Protocol::Resp3);
        }
        self.messages.push(&encoded, &self.client.output);
        self.client.output_limit.enforce();
    }

    /// Removes and returns all invalidations.
    pub(super) fn take(&mut self) -> Vec<Bytes> {
        self.messages.take(&self.client.output)
    }
}

impl Drop for InvalidationBacklog {
    fn drop(&mut self) {
        self.take();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backlog_counts_as_output_and_collapses_when_full() {
        let client = Arc::new(Client::new(1, ([127, 0, 0, 1], 1).into(), 0));
        let mut backlog = InvalidationBacklog::new(client.clone());
        backlog.push(vec![0; MAX_BYTES].into());
        assert_eq!(client.output.total_bytes(), MAX_BYTES);
        backlog.push("x".into());
        assert_eq!(backlog.take().concat(), invalidation(None, Protocol::Resp3));
        backlog.push("x".into());
        drop(backlog);
        assert_eq!(client.output.total_bytes(), 0);
    }
}
