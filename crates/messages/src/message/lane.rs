//! The traffic classes of messages.

use serde::{Deserialize, Serialize};

/// The traffic class of a message. Each class has its own connection to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Lane {
    /// Requests, replies and anything else that a request waits for.
    Requests,
    /// Large transfers, which must not delay requests.
    Bulk,
}
