//! The one entry for requests to Raft keyspaces.
//!
//! ```text
//! Rust or HTTP client -> Admission -> RaftCall -> RaftGateway::submit -> driver of the groups
//! Redis front end, internal callers --^
//! ```

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use rkv_groups::local_reads::Acquired;
use rkv_groups::{Driver, EncodedRequest, Failure, InlineGuard, RequestId};
use rkv_kv::{KvError, NodeCore};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::clock::MonotonicClock;
use crate::raft::deferred_read::DeferredRead;
use crate::raft::local_reads::{self, Unserved};
use crate::raft::request_metrics::RequestTimer;
use crate::task;

type Done = rkv_kv::Done<Result<Bytes, Failure>>;

/// The ID of a rejected request. The groups never assign it, so cancelling it has no effect.
const REJECTED: RequestId = RequestId(u64::MAX);

/// The lowest default timeout. Elections take seconds on a busy host, and most applications prefer
/// waiting to failing.
const MIN_DEFAULT_TIMEOUT_MS: u64 = 10_000;

/// Returns the timeout of a call whose caller sets none.
pub fn default_timeout_ms(node_core: &NodeCore) -> u64 {
    let configured_ms = node_core.catalog().default_keyspace().defaults.timeout_ms;
    configured_ms.max(MIN_DEFAULT_TIMEOUT_MS)
}

/// The time at which a call fails unless it has a reply.
#[derive(Debug, Clone, Copy)]
pub enum Deadline {
    /// A timeout that starts when the call is submitted.
    AfterMs(u64),
    /// A time on the node core's clock, which several calls can share.
    AtMs(u64),
}

/// A request to a Raft keyspace.
pub struct RaftCall<'a> {
    keyspace: &'a str,
    request: EncodedRequest,
    deadline: Deadline,
    /// Set if the gateway counts the call in the request metrics.
    timer: Option<RequestTimer>,
}

impl<'a> RaftCall<'a> {
    /// Creates a call that the gateway neither limits nor counts: one of the node itself, or of
    /// the Redis front end, which does both for each command of a batch.
    #[inline]
    pub fn new(
        keyspace: &'a str,
        request: impl Into<EncodedRequest>,
        deadline: Deadline,
    ) -> RaftCall<'a> {
        RaftCall {
            keyspace,
            request: request.into(),
            deadline,
            timer: None,
        }
    }

    pub(super) fn timed(self, timer: RequestTimer) -> RaftCall<'a> {
        RaftCall {
            timer: Some(timer),
            ..self
        }
    }
}

/// Passes calls to the Raft groups of a node, unless the node awaits its join.
pub struct RaftGateway {
    driver: Arc<Driver>,
    clock: MonotonicClock,
    awaits_join: AtomicBool,
    runtime: Handle,
}

impl RaftGateway {
    /// Returns an open gateway. Must be called within a runtime.
    pub(crate) fn new(driver: Arc<Driver>, clock: MonotonicClock) -> RaftGateway {
        RaftGateway {
            driver,
            clock,
            awaits_join: AtomicBool::new(false),
            runtime: Handle::current(),
        }
    }

    /// Starts a call. `done` is called exactly once, on any thread and possibly before this
    /// function returns.
    pub fn submit(
        &self,
        mut call: RaftCall<'_>,
        done: impl FnOnce(Result<Bytes, Failure>) + Send + 'static,
    ) -> RequestId {
        let done: Done = match call.timer.take() {
            None => Box::new(done),
            Some(timer) => Box::new(move |result| {
                timer.record(&result);
                done(result);
            }),
        };
        if self.awaits_join.load(Ordering::Acquire) {
            // Callers retry the parts of a rejected batch from within `done`, which would recurse
            // once for every command if it ran inline.
            let failure = Failure::Refused(KvError::AwaitsJoin.redis_text());
            task::spawn_on(&self.runtime, async move { done(Err(failure)) });
            return REJECTED;
        }
        if Handle::try_current().is_err() {
            return self.enqueue(call, done);
        }
        let until_ms = self.until_ms(call.deadline);
        let (request_id, guard) =
            self.driver
                .ask_and_help(call.keyspace, call.request, until_ms, done);
        run_inline(guard);
        request_id
    }

    /// Like [`RaftGateway::submit`], but evaluates a read on the caller's runtime if this node leads
    /// its shard. It then passes the budget steps to `record_cost`, and may return no ID.
    #[doc(hidden)]
    pub fn read_or_submit(
        &self,
        mut call: RaftCall<'_>,
        record_cost: impl FnOnce(u64) + Send + 'static,
        done: impl FnOnce(Result<Bytes, Failure>) + Send + 'static,
    ) -> Option<RequestId> {
        match self.acquire_read(call.keyspace, &call.request) {
            Some(Acquired::Ready(read)) => {
                match local_reads::serve(&self.driver, read, &mut call.request, record_cost) {
                    Ok(replies) => done(Ok(replies)),
                    Err(Unserved::Cold(key)) => {
                        task::spawn(self.defer(call, done).serve_after_fetch(key));
                    }
                    Err(Unserved::Abandoned) => return Some(self.submit(call, done)),
                }
            }
            Some(waiting) => {
                task::spawn(self.defer(call, done).serve(waiting, record_cost));
            }
            None => return Some(self.submit(call, done)),
        }
        None
    }

    fn defer<F>(&self, call: RaftCall<'_>, done: F) -> DeferredRead<F> {
        DeferredRead {
            driver: self.driver.clone(),
            clock: self.clock,
            keyspace: call.keyspace.to_owned(),
            until_ms: self.until_ms(call.deadline),
            request: call.request,
            done,
        }
    }

    fn acquire_read(&self, keyspace: &str, request: &EncodedRequest) -> Option<Acquired> {
        if request.is_write()
            || self.awaits_join.load(Ordering::Acquire)
            || local_reads::is_suspended()
            || Handle::try_current().is_err()
        {
            return None;
        }
        let (acquired, guard) = self
            .driver
            .acquire_read(self.clock.now_ms(), keyspace, request)?;
        run_inline(guard);
        Some(acquired)
    }

    #[doc(hidden)]
    #[deprecated(note = "use `submit`")]
    pub fn read_locally(&self, keyspace: &str, request: &mut EncodedRequest) -> Option<Bytes> {
        match self.acquire_read(keyspace, request)? {
            Acquired::Ready(read) => local_reads::serve(&self.driver, read, request, drop).ok(),
            Acquired::Waiting(_) => None,
        }
    }

    /// Submits a call and waits for its result, which is unknown if the node stops first.
    ///
    /// If the future is dropped, the call may still be executed, but a shutdown does not wait for it.
    pub async fn execute(&self, call: RaftCall<'_>) -> Result<Bytes, Failure> {
        let (sender, receiver) = oneshot::channel();
        let request_id = self.submit(call, move |result| drop(sender.send(result)));
        let _guard = DetachOnDrop(&self.driver, request_id);
        receiver.await.unwrap_or(Err(Failure::Unknown))
    }

    /// Starts or stops rejecting all calls because the node awaits its join.
    pub(crate) fn set_awaits_join(&self, awaits_join: bool) {
        self.awaits_join.store(awaits_join, Ordering::Release);
    }

    /// Queues a call for the driver's own thread, even while the node awaits its join.
    pub(super) fn enqueue(&self, call: RaftCall<'_>, done: Done) -> RequestId {
        let until_ms = self.until_ms(call.deadline);
        self.driver.ask(call.keyspace, call.request, until_ms, done)
    }

    fn until_ms(&self, deadline: Deadline) -> u64 {
        match deadline {
            Deadline::AfterMs(timeout_ms) => self.clock.now_ms() + timeout_ms,
            Deadline::AtMs(until_ms) => until_ms,
        }
    }
}

/// Detaches a request whose caller no longer waits. Has no effect once the request has completed.
struct DetachOnDrop<'a>(&'a Driver, RequestId);

impl Drop for DetachOnDrop<'_> {
    fn drop(&mut self) {
        self.0.detach(self.1);
    }
}

/// Runs the driver on the current runtime, after its other tasks have added their events.
pub(super) fn run_inline(guard: Option<InlineGuard>) {
    if let Some(guard) = guard {
        task::spawn(async {
            tokio::task::yield_now().await;
            guard.help();
        });
    }
}
