//! The way to the shards of one keyspace.

use bytes::Bytes;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};

use crate::Error;

/// The part of a shard's leader that handles a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Endpoint {
    /// The change log; see [`crate::protocol`].
    Log,
    /// A linearizable read of a mirror's state.
    MirrorRead,
    /// A step of a mirror, which becomes a log entry.
    MirrorWrite,
}

/// Delivers requests to the shards of one keyspace, and provides the time.
pub trait Transport: Send + Sync {
    /// Sends `body` to the leader of the shard that has `slot`, and returns its reply. Must complete
    /// within a timeout, with [`Error::Unavailable`] if no reply arrives.
    fn call(
        &self,
        endpoint: Endpoint,
        slot: u16,
        body: Bytes,
    ) -> BoxFuture<'_, Result<Bytes, Error>>;

    /// Completes after `ms` milliseconds.
    fn sleep(&self, ms: u64) -> BoxFuture<'_, ()>;

    /// Returns a monotonic time in milliseconds.
    fn now_ms(&self) -> u64;
}
