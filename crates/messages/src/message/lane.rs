//! The traffic classes of messages.

use serde::{Deserialize, Serialize};

use crate::groups::LARGE_BODY_BYTES;

/// The traffic class of a message. Each class has its own connection to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Lane {
    /// Requests, replies and anything else that a request waits for, except for large values.
    Requests,
    /// Large transfers, which must not delay requests.
    Bulk,
}

impl Lane {
    /// Returns the lane of a replica's command or reply with a body of `bytes`.
    #[doc(hidden)]
    #[inline]
    pub fn of_value(bytes: usize) -> Lane {
        match bytes > LARGE_BODY_BYTES {
            true => Lane::Bulk,
            false => Lane::Requests,
        }
    }
}
