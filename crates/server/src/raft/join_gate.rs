//! Rejects requests to strong keyspaces while the node awaits its join.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use rkv_groups::{Failure, RequestId};
use rkv_kv::KvError;
use tokio::runtime::Handle;

/// The ID of a rejected request. The groups never assign it, so cancelling it has no effect.
const REJECTED: RequestId = RequestId(u64::MAX);

pub(crate) struct JoinGate {
    is_closed: AtomicBool,
    runtime: Handle,
}

impl JoinGate {
    /// Returns an open gate. Must be called within a runtime.
    pub(crate) fn new() -> JoinGate {
        JoinGate {
            is_closed: AtomicBool::new(false),
            runtime: Handle::current(),
        }
    }

    pub(crate) fn set_closed(&self, is_closed: bool) {
        self.is_closed.store(is_closed, Ordering::Release);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Fails a request. `done` runs in a task: callers retry the parts of a rejected batch from
    /// within it, which would otherwise recurse once for every command.
    pub(crate) fn reject(
        &self,
        done: impl FnOnce(Result<Bytes, Failure>) + Send + 'static,
    ) -> RequestId {
        let failure = Failure::Refused(KvError::AwaitsJoin.redis_text());
        self.runtime.spawn(async move { done(Err(failure)) });
        REJECTED
    }
}
