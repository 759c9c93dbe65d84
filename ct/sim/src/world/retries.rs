//! Repeats a failed write of a hash, a counter or siblings at once, as a client library does.
//!
//! The second attempt then reads what the first has left on a single replica, before hints and
//! repair can spread it.

use std::sync::Arc;

use parking_lot::Mutex;
use rkv_kv::KvError;

use super::World;
use super::client::AFTERWARDS_MS;
use crate::collections::CollectionOp;

/// A client's write.
#[derive(Debug, Clone)]
pub(super) enum ClientWrite {
    Hash(String, CollectionOp),
    /// An increment, or a delete for `None`.
    Counter(u32, Option<u8>),
    /// A put, which first reads its context if the flag is set.
    Sibling(u32, bool),
}

/// The writes that have failed since the last step, with their nodes.
pub(super) type FailedWrites = Arc<Mutex<Vec<(usize, ClientWrite)>>>;

/// Queues a write again if it fails. A second attempt has nothing to queue.
pub(super) struct Retry(Option<(FailedWrites, usize, ClientWrite)>);

impl Retry {
    pub(super) fn if_failed<T>(&self, result: &Result<T, KvError>) {
        if let Some((failed, node, write)) = self.0.as_ref().filter(|_| result.is_err()) {
            failed.lock().push((*node, write.clone()));
        }
    }
}

impl World {
    /// Starts the first attempt of a write.
    pub(super) fn write_with_retry(&mut self, node: usize, write: ClientWrite) {
        let retry = Retry(Some((self.failed_writes.clone(), node, write.clone())));
        self.attempt_write(node, write, retry);
    }

    /// Starts the second attempt of the writes that have just failed.
    pub(super) fn retry_failed_writes(&mut self) {
        let failed = std::mem::take(&mut *self.failed_writes.lock());
        for (node, write) in failed {
            let is_member = self.is_bootstrap_node(node) || self.is_joined(node);
            let is_in_time = self.now() < self.options.trouble_ms + AFTERWARDS_MS;
            if is_member && is_in_time && self.is_reachable(node) {
                self.attempt_write(node, write, Retry(None));
            }
        }
    }

    fn attempt_write(&mut self, node: usize, write: ClientWrite, retry: Retry) {
        match write {
            ClientWrite::Hash(key, op) => self.change_collection(node, &key, op, retry),
            ClientWrite::Counter(key, more) => self.change_counter(node, key, more, retry),
            ClientWrite::Sibling(key, reads) => self.put_sibling(node, key, reads, retry),
        }
    }
}
