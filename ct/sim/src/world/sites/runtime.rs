//! The timers and random numbers of the futures, and their calls to a node.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{BoxFuture, Either, select};
use parking_lot::Mutex;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use rkv_changes::Error;
use rkv_feed::Cluster;
use rkv_groups::{Event, Failure, Request, RequestId};
use rkv_testkit::EventQueue;

use crate::changes::runtime::FIRST_ID;

/// The timeout of a request to a Raft group.
const ASK_TIMEOUT_MS: u64 = 2_000;
/// The timeout of a call to a node.
const CALL_TIMEOUT_MS: u64 = 6_000;

/// Creates a task on the node that the driver chooses.
pub(super) type Call = Box<dyn FnOnce(Arc<dyn Cluster>) -> BoxFuture<'static, ()> + Send>;

/// The requests of the task that has just been polled.
#[derive(Default)]
pub(super) struct Outbox {
    /// Calls, each with its site.
    pub(super) calls: Vec<(usize, Call)>,
    /// Events for the Raft groups of the task's node.
    pub(super) asks: Vec<Event>,
    /// An additional delay of the messages that it has sent.
    pub(super) delay_ms: u64,
}

pub(super) struct Runtime {
    /// The virtual time of both sites.
    pub(super) clock: Arc<AtomicU64>,
    pub(super) outbox: Mutex<Outbox>,
    rng: Mutex<ChaCha8Rng>,
    timers: Mutex<EventQueue<oneshot::Sender<()>>>,
    next_ask: AtomicU64,
    asks: Mutex<BTreeMap<u64, oneshot::Sender<Result<Bytes, Failure>>>>,
}

pub(super) fn unavailable(why: &str) -> Error {
    Error::Unavailable(why.to_owned())
}

impl Runtime {
    pub(super) fn new(seed: u64) -> Arc<Runtime> {
        Arc::new(Runtime {
            clock: Arc::new(AtomicU64::new(1_000)),
            outbox: Mutex::default(),
            rng: Mutex::new(ChaCha8Rng::seed_from_u64(!seed)),
            timers: Mutex::default(),
            next_ask: AtomicU64::new(FIRST_ID),
            asks: Mutex::default(),
        })
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.clock.load(Ordering::Relaxed)
    }

    /// Advances the time by a millisecond, and returns it.
    pub(super) fn advance(&self) -> u64 {
        let now_ms = self.clock.fetch_add(1, Ordering::Relaxed) + 1;
        // Dropping its sender ends a sleep.
        while self.timers.lock().pop_until(now_ms).is_some() {}
        now_ms
    }

    pub(super) fn random(&self, range: Range<u64>) -> u64 {
        self.rng.lock().random_range(range)
    }

    pub(super) fn one_in(&self, count: u64) -> bool {
        self.random(0..count) == 0
    }

    pub(super) fn pick<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.random(0..choices.len() as u64) as usize]
    }

    pub(super) fn sleep(&self, ms: u64) -> BoxFuture<'static, ()> {
        let (sender, receiver) = oneshot::channel();
        self.timers.lock().push(self.now_ms() + ms, sender);
        receiver.map(drop).boxed()
    }

    /// Sleeps for a random time.
    pub(super) fn pause(&self, range_ms: Range<u64>) -> BoxFuture<'static, ()> {
        self.sleep(self.random(range_ms))
    }

    /// Runs `work` on a random member of a site. It continues after a timeout, and ends with the
    /// node's process.
    pub(super) async fn call<T, F>(
        &self,
        site: usize,
        work: impl FnOnce(Arc<dyn Cluster>) -> F + Send + 'static,
    ) -> Result<T, Error>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        self.call_within(site, CALL_TIMEOUT_MS, work).await
    }

    /// Like [`Runtime::call`], with another timeout.
    pub(super) async fn call_within<T, F>(
        &self,
        site: usize,
        timeout_ms: u64,
        work: impl FnOnce(Arc<dyn Cluster>) -> F + Send + 'static,
    ) -> Result<T, Error>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let call: Call = Box::new(|node| async { drop(sender.send(work(node).await)) }.boxed());
        self.outbox.lock().calls.push((site, call));
        match select(receiver, self.sleep(timeout_ms)).await {
            Either::Left((Ok(result), _)) => result,
            _ => Err(unavailable("the node does not reply")),
        }
    }

    /// Sends a request to a Raft keyspace, through the node of the current task.
    pub(super) async fn ask(&self, keyspace: &str, request: Request) -> Result<Bytes, Failure> {
        let (sender, receiver) = oneshot::channel();
        let id = self.next_ask.fetch_add(1, Ordering::Relaxed);
        self.asks.lock().insert(id, sender);
        let wait_ms = request.waits_ms.unwrap_or(0);
        self.outbox.lock().asks.push(Event::Ask {
            ask: RequestId(id),
            keyspace: keyspace.to_owned(),
            request: request.into(),
            until_ms: self.now_ms() + ASK_TIMEOUT_MS + wait_ms,
        });
        receiver.await.unwrap_or(Err(Failure::Unknown))
    }

    pub(super) fn complete(&self, id: u64, result: Result<Bytes, Failure>) {
        if let Some(sender) = self.asks.lock().remove(&id) {
            let _ = sender.send(result);
        }
    }
}
