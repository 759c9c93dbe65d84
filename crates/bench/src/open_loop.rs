//! An open loop of requests that the caller defines, for the tools of `rkv-ct`.
//!
//! Those tools are built without optimisation, and an `async fn` is compiled in the crate that
//! awaits it. This module therefore also returns the client's frequent calls as boxed futures.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use rkv_client::Client;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

pub use crate::driver::Failed;
use crate::ledger::histogram;
use crate::pacer::Pacer;
use crate::plan::{MAX_DURATION, Mode, RunLength};
use crate::schedule::{Schedule, Turn};
use crate::summary::Latencies;

/// The samples per operation for which memory is reserved, because growing a list delays requests.
const RESERVED_SAMPLES: usize = 1 << 20;

/// A boxed future.
pub type Boxed<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Creates the next request of one type. The request must end within a bounded time.
pub type Operation = Arc<dyn Fn() -> Boxed<Result<(), Failed>> + Send + Sync>;

/// Connects a client whose calls have this timeout.
pub fn connect(seeds: Vec<String>, timeout: Duration) -> Boxed<rkv_client::Result<Client>> {
    Box::pin(Client::builder().seeds(seeds).timeout(timeout).build())
}

/// Calls [`Client::put`].
pub fn put(client: Client, key: String, value: Bytes) -> Boxed<rkv_client::Result<()>> {
    Box::pin(async move { client.put(key.as_bytes(), value).await })
}

/// Calls [`Client::get`].
pub fn get(client: Client, key: String) -> Boxed<rkv_client::Result<Option<Bytes>>> {
    Box::pin(async move { client.get(key.as_bytes()).await })
}

/// The settings of an open loop.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    /// When the first request is due.
    pub begin: Instant,
    /// Requests per second, of all operations together. Must not be 0.
    pub rate: u64,
    /// The maximum number of requests in flight.
    pub callers: usize,
    /// The longest that a request waits for a caller. It then fails as `not_started`, which bounds
    /// the backlog.
    pub max_wait: Duration,
}

/// A request that has ended.
#[derive(Debug, Clone)]
pub struct Sample {
    /// When it was due.
    pub due: Instant,
    /// When it ended.
    pub ended: Instant,
    /// The time since it was due, or its error.
    pub result: Result<Duration, Box<Failed>>,
}

/// A running open loop. Dropping it cancels its requests.
pub struct OpenLoop {
    shared: Arc<Shared>,
    callers: JoinSet<io::Result<()>>,
    runtime: Handle,
}

struct Shared {
    pacer: Pacer,
    operations: Vec<Operation>,
    started: AtomicUsize,
    max_wait: Duration,
    records: Mutex<Records>,
}

struct Records {
    /// For each operation, in the order of completion.
    samples: Vec<Vec<Sample>>,
    /// For each caller, when its request in flight was due.
    due: Vec<Option<Instant>>,
    last_failure: Option<Instant>,
}

impl OpenLoop {
    /// Starts requests of each of `operations` in turn, on `runtime`.
    pub fn start(
        runtime: &Handle,
        settings: Settings,
        operations: Vec<Operation>,
    ) -> io::Result<OpenLoop> {
        let _runtime_guard = runtime.enter();
        let (length, mode) = (RunLength::Duration(MAX_DURATION), Mode::Rate(settings.rate));
        let samples = operations
            .iter()
            .map(|_| Vec::with_capacity(RESERVED_SAMPLES));
        let shared = Arc::new(Shared {
            pacer: Pacer::new(Schedule::new(settings.begin, Duration::ZERO, length, mode))?,
            records: Mutex::new(Records {
                samples: samples.collect(),
                due: vec![None; settings.callers],
                last_failure: None,
            }),
            operations,
            started: AtomicUsize::new(0),
            max_wait: settings.max_wait,
        });
        let mut callers = JoinSet::new();
        for caller in 0..settings.callers {
            callers.spawn(shared.clone().run_caller(caller));
        }
        Ok(OpenLoop {
            shared,
            callers,
            runtime: runtime.clone(),
        })
    }

    /// Returns whether all requests that were due before `moment` have ended, and none has failed
    /// since.
    pub fn is_served_since(&self, moment: Instant) -> bool {
        let records = self.shared.records.lock();
        records.last_failure.is_none_or(|failure| failure < moment)
            && records.due.iter().flatten().all(|due| *due >= moment)
    }

    /// Lets no further request become due.
    pub fn stop(&self) {
        self.shared.pacer.schedule.stop(Instant::now());
    }

    /// Stops, and blocks until all due requests have ended. Returns the samples of each operation,
    /// in the order of completion.
    pub fn finish(mut self) -> io::Result<Vec<Vec<Sample>>> {
        self.stop();
        while let Some(joined) = self.runtime.block_on(self.callers.join_next()) {
            joined??;
        }
        Ok(std::mem::take(&mut self.shared.records.lock().samples))
    }
}

impl Shared {
    async fn run_caller(self: Arc<Shared>, caller: usize) -> io::Result<()> {
        let schedule = &self.pacer.schedule;
        let from_backlog = || schedule.another(schedule.stopped_at()?);
        while let Some(turn) = self.pacer.next().await?.or_else(from_backlog) {
            self.execute(caller, turn).await;
        }
        Ok(())
    }

    async fn execute(&self, caller: usize, turn: Turn) {
        let operation = self.started.fetch_add(1, Ordering::Relaxed) % self.operations.len();
        self.records.lock().due[caller] = Some(turn.from);
        let result = match turn.from.elapsed() < self.max_wait {
            true => self.operations[operation]().await,
            false => Err(Failed::new("not_started", "all callers were busy")),
        };
        let mut records = self.records.lock();
        let ended = Instant::now();
        records.due[caller] = None;
        if result.is_err() {
            records.last_failure = Some(ended);
        }
        let due = turn.from;
        let result = result.map(|()| ended - due).map_err(Box::new);
        records.samples[operation].push(Sample { due, ended, result });
    }
}

/// The failed requests of one kind.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize)]
pub struct Failures {
    /// Their number.
    pub count: u64,
    /// The error of the first.
    pub message: String,
}

/// The statistics of a period's samples.
#[derive(Debug, Clone, PartialEq, serde::Serialize)]
pub struct Statistics {
    /// The number of successful requests.
    pub succeeded: u64,
    /// The failed requests, by kind.
    pub failures: BTreeMap<String, Failures>,
    /// The latencies of the successful requests. `None` if there are none.
    pub latencies_us: Option<Latencies>,
    /// The longest time without a successful request, also at the start and end of the period.
    pub longest_gap_us: u64,
}

impl Statistics {
    /// Summarises the samples of the period from `begin` to `end`, given in the order of
    /// completion.
    pub fn of(samples: &[Sample], begin: Instant, end: Instant) -> Statistics {
        let mut latencies: Histogram<u64> = histogram();
        let mut failures = BTreeMap::new();
        let mut last_success = begin;
        let mut longest_gap = Duration::ZERO;
        for sample in samples {
            match &sample.result {
                Ok(latency) => {
                    let recorded = latencies.record(latency.as_nanos() as u64);
                    recorded.expect("the histogram resizes automatically");
                    longest_gap = longest_gap.max(sample.ended - last_success);
                    last_success = sample.ended;
                }
                Err(failed) => {
                    let first = || Failures {
                        count: 0,
                        message: failed.message.clone(),
                    };
                    let kind = failures.entry(failed.kind.to_string());
                    kind.or_insert_with(first).count += 1;
                }
            }
        }
        let longest_gap = longest_gap.max(end.saturating_duration_since(last_success));
        Statistics {
            succeeded: latencies.len(),
            failures,
            latencies_us: (!latencies.is_empty()).then(|| Latencies::of(&latencies)),
            longest_gap_us: longest_gap.as_micros() as u64,
        }
    }

    /// Returns the number of failed requests.
    pub fn failed(&self) -> u64 {
        self.failures.values().map(|failures| failures.count).sum()
    }
}

#[cfg(test)]
mod tests {
    use tokio::runtime::Runtime;
    use tokio::sync::Semaphore;

    use super::*;

    const MILLI: Duration = Duration::from_millis(1);

    #[test]
    fn failures_do_not_end_a_gap() {
        let begin = Instant::now();
        let sample = |ended_ms, result| Sample {
            due: begin,
            ended: begin + MILLI * ended_ms,
            result,
        };
        let failure = |message| Err(Box::new(Failed::new("unknown", message)));
        let samples = [
            sample(10, Ok(MILLI)),
            sample(20, failure("first")),
            sample(30, failure("second")),
            sample(50, Ok(MILLI)),
        ];
        let statistics = Statistics::of(&samples, begin, begin + MILLI * 60);
        assert_eq!((statistics.succeeded, statistics.failed()), (2, 2));
        assert_eq!(statistics.failures["unknown"].message, "first");
        assert_eq!(statistics.longest_gap_us, 40_000);
        let until_later = Statistics::of(&samples, begin, begin + MILLI * 150);
        assert_eq!(until_later.longest_gap_us, 100_000);
        let only_failures = Statistics::of(&samples[1..3], begin, begin + MILLI * 60);
        assert_eq!(only_failures.latencies_us, None);
        assert_eq!(only_failures.longest_gap_us, 60_000);
    }

    #[test]
    fn backlog_is_reported_and_its_latency_counts_from_the_due_time() {
        let runtime = Runtime::new().unwrap();
        let second = MILLI * 1000;
        // 21 requests are already due, and the first two are too old to start.
        let settings = Settings {
            begin: Instant::now() - second * 20,
            rate: 1,
            callers: 1,
            max_wait: second * 18 + MILLI * 500,
        };
        let gate = Arc::new(Semaphore::new(0));
        let awaited = gate.clone();
        let operation: Operation = Arc::new(move || {
            let gate = awaited.clone();
            Box::pin(async move {
                drop(gate.acquire().await);
                Ok(())
            })
        });
        let open_loop = OpenLoop::start(runtime.handle(), settings, vec![operation]).unwrap();
        while open_loop.is_served_since(settings.begin + second * 10) {
            std::thread::yield_now();
        }
        open_loop.stop();
        gate.add_permits(1);
        let samples = open_loop.finish().unwrap().remove(0);
        assert!(samples.len() >= 21, "{samples:?}");
        let statistics = Statistics::of(&samples, settings.begin, Instant::now());
        assert!(statistics.failures["not_started"].count >= 2);
        assert!(statistics.latencies_us.unwrap().max > 1e6);
    }
}
