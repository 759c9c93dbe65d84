//! Executes operations on quorum keyspaces, through the node core.
//!
//! - `operation`: an operation on one key.
//! - `multi_key`: splits a request into such operations.
//! - `collections`: hashes, sets and sorted sets.
//! - `prefetch`: looks ahead at the keys of buffered requests.
//! - `hot_keys`: samples the commands for hot keys.

pub(crate) mod collections;
pub(crate) mod hot_keys;
pub(crate) mod multi_key;
pub(crate) mod operation;
pub(crate) mod prefetch;

use rkv_kv::{Done, KvError};
use tokio::sync::oneshot;

/// Starts a request of the node core, and waits for its result.
async fn request<T: Send + 'static>(
    start: impl FnOnce(Done<Result<T, KvError>>),
) -> Result<T, KvError> {
    let (sender, result) = oneshot::channel();
    // The receiver is dropped when the node shuts down.
    start(Box::new(move |result| drop(sender.send(result))));
    result.await.map_err(|_| KvError::NotListed {
        why: "the node is shutting down".to_owned(),
    })?
}
