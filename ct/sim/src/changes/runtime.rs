//! The requests, timers and random numbers of simulated futures. None registers a waker, because
//! the world polls them periodically.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rkv_changes::{Endpoint, Error, Transport};
use rkv_groups::{Failure, Request, endpoint_result};

/// The timeout of a request.
pub(crate) const TIMEOUT_MS: u64 = 1_000;
/// The IDs of requests start here, above those of other clients.
pub(crate) const FIRST_ID: u64 = 1 << 32;

/// A request that a client has sent.
pub(crate) struct Call {
    pub(crate) id: u64,
    pub(crate) site: usize,
    pub(crate) request: Request,
    arrives_ms: u64,
}

/// The link between the futures and the world.
pub(crate) struct Runtime(Mutex<State>);

struct State {
    now_ms: u64,
    rng: ChaCha8Rng,
    last_id: u64,
    calls: Vec<Call>,
    results: BTreeMap<u64, Result<Bytes, Failure>>,
}

impl Runtime {
    pub(super) fn new(seed: u64) -> Arc<Runtime> {
        Arc::new(Runtime(Mutex::new(State {
            now_ms: 0,
            rng: ChaCha8Rng::seed_from_u64(!seed),
            last_id: FIRST_ID,
            calls: Vec::new(),
            results: BTreeMap::new(),
        })))
    }

    pub(crate) fn set_time(&self, now_ms: u64) {
        self.0.lock().now_ms = now_ms;
    }

    /// Takes the calls that have arrived.
    pub(crate) fn take_calls(&self) -> Vec<Call> {
        let state = &mut *self.0.lock();
        state
            .calls
            .extract_if(.., |call| call.arrives_ms <= state.now_ms)
            .collect()
    }

    pub(crate) fn complete(&self, id: u64, result: Result<Bytes, Failure>) {
        self.0.lock().results.insert(id, result);
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.0.lock().now_ms
    }

    pub(super) fn below(&self, end: u64) -> u64 {
        self.0.lock().rng.random_range(0..end)
    }

    async fn sleep(&self, ms: u64) {
        let until_ms = self.now_ms() + ms;
        poll_fn(|_| {
            if self.now_ms() > until_ms {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    /// Waits for a random time below `max_ms`.
    pub(super) async fn pause(&self, max_ms: u64) {
        self.sleep(self.below(max_ms)).await;
    }

    fn send(&self, site: usize, request: Request, delay_ms: u64) -> u64 {
        let state = &mut *self.0.lock();
        state.last_id += 1;
        state.calls.push(Call {
            id: state.last_id,
            site,
            request,
            arrives_ms: state.now_ms + delay_ms,
        });
        state.last_id
    }

    /// Sends a request through a random node.
    pub(super) async fn execute(&self, site: usize, request: Request) -> Result<Bytes, Failure> {
        let (id, until_ms) = (self.send(site, request, 0), self.now_ms() + TIMEOUT_MS);
        poll_fn(|_| {
            let mut state = self.0.lock();
            match state.results.remove(&id) {
                None if state.now_ms < until_ms => Poll::Pending,
                result => Poll::Ready(result.unwrap_or(Err(Failure::Unknown))),
            }
        })
        .await
    }

    pub(super) fn transport(self: &Arc<Self>, site: usize) -> Arc<dyn Transport> {
        Arc::new(SiteTransport(self.clone(), site))
    }
}

/// A transport that delays some requests, and delivers some again much later.
struct SiteTransport(Arc<Runtime>, usize);

impl Transport for SiteTransport {
    fn call(
        &self,
        endpoint: Endpoint,
        slot: u16,
        body: Bytes,
    ) -> BoxFuture<'_, Result<Bytes, Error>> {
        let (SiteTransport(runtime, site), request) =
            (self, Request::to_endpoint(endpoint, slot, body));
        Box::pin(async move {
            match runtime.below(60) {
                0 => runtime.pause(600).await,
                1..5 => drop(runtime.send(*site, request.clone(), runtime.below(3_000))),
                _ => {}
            }
            endpoint_result(runtime.execute(*site, request).await)
        })
    }

    fn sleep(&self, ms: u64) -> BoxFuture<'_, ()> {
        Box::pin(self.0.sleep(ms))
    }

    fn now_ms(&self) -> u64 {
        self.0.now_ms()
    }
}
