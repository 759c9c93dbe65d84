//! Limits on the size and number of requests.

use crate::error::KvError;

/// Default limit on the total size of the keys and values of in-flight requests. Below the limit, a
/// request of any size is accepted.
pub const MAX_REQUEST_BYTES: usize = 512 << 20;

/// Maximum number of siblings per key. Concurrent writers can exceed it.
pub const MAX_SIBLINGS: usize = 100;

/// The size of the siblings in one reply to a client. It fits in a frame of the Rust client.
#[doc(hidden)]
pub const SIBLING_REPLY_BYTES: usize = 32 << 20;

/// Size limits for keys and values, and the load threshold for reading from fewer replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeLimits {
    /// `limits.key_bytes`.
    pub key_bytes: usize,
    /// `limits.value_bytes`.
    pub value_bytes: usize,
    /// `limits.request_bytes`.
    pub request_bytes: usize,
    /// `limits.request_ms`.
    pub request_ms: u64,
    /// Limit on the total size of the keys and values of in-flight quorum requests.
    pub in_flight_bytes: usize,
    /// Number of in-flight requests from which a get queries only r owners, for higher throughput.
    /// Below it, a get queries all owners, for the lowest latency and complete read repair.
    pub sparing_from: usize,
}

impl NodeLimits {
    /// Fails if a key of `length` bytes is too long.
    #[doc(hidden)]
    #[inline]
    pub fn check_key(&self, length: usize) -> Result<(), KvError> {
        match self.key_bytes {
            most if length > most => Err(KvError::Key { length, most }),
            _ => Ok(()),
        }
    }

    /// Returns the size of the siblings in one Redis or HTTP reply.
    #[doc(hidden)]
    pub fn sibling_reply_bytes(&self) -> usize {
        SIBLING_REPLY_BYTES.max(self.value_bytes)
    }

    /// Fails if a value of `length` bytes is too long.
    #[doc(hidden)]
    #[inline]
    pub fn check_value(&self, length: usize) -> Result<(), KvError> {
        match self.value_bytes {
            most if length > most => Err(KvError::Value { length, most }),
            _ => Ok(()),
        }
    }
}

impl Default for NodeLimits {
    fn default() -> NodeLimits {
        NodeLimits {
            key_bytes: 65_536,
            value_bytes: 8 << 20,
            request_bytes: 64 << 20,
            request_ms: 5_000,
            in_flight_bytes: MAX_REQUEST_BYTES,
            sparing_from: 2,
        }
    }
}
