//! Tells a client which of its requests a closing node has not received, like HTTP/2's GOAWAY.
//!
//! A request can be in transit whenever a node closes a connection. Without the notice, its client
//! could not tell it from a request that was executed but got no reply.
//!
//! The notice is a heartbeat whose header is a request ID, as a little-endian `u64`. Replies to
//! earlier requests may follow it. Older clients ignore the header of a heartbeat.
//!
//! **Invariant:** the node's handler never gets a request with that ID or a higher one from this
//! connection.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rkv_messages::message::{Message, RequestId};

/// The header of a notice.
pub(super) type Header = [u8; 8];

/// Admits the requests of one incoming connection until it closes. Only the connection's task uses
/// it, so its operations never overlap.
#[derive(Default)]
pub(super) struct RequestGate {
    /// An ID above those of all admitted requests.
    first_unread: AtomicU64,
    is_closed: AtomicBool,
}

impl RequestGate {
    /// Returns whether `message` may be passed to the handler.
    pub(super) fn admit(&self, message: &Message) -> bool {
        let Message::Request { id, .. } = message else {
            return true;
        };
        if self.is_closed() {
            return false;
        }
        let next = id.0.saturating_add(1);
        self.first_unread.fetch_max(next, Ordering::Relaxed);
        true
    }

    /// Admits no further request.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    /// Returns the notice. It is valid only once the gate is closed.
    pub(super) fn notice(&self) -> Header {
        self.first_unread.load(Ordering::Relaxed).to_le_bytes()
    }
}

/// Returns the ID in the header of a heartbeat, or `None` if the heartbeat is not a notice.
pub(super) fn parse(header: &[u8]) -> Option<RequestId> {
    let header = Header::try_from(header).ok()?;
    Some(RequestId(u64::from_le_bytes(header)))
}
