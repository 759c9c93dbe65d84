//! Reports from the workers to the ledger.
//!
//! Workers append completed operations to a few shared buffers. One task periodically sends all
//! buffers to the [`ledger`](crate::ledger), so an idle worker has nothing to do. A worker that
//! fills a buffer sends it at once.

use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::mpsc::Sender;

use crate::driver::Failed;
use crate::mix::Operation;

/// Number of buffers: enough that threads rarely wait for the same one.
const BUFFERS: usize = 64;
/// Number of operations at which a buffer is full.
const MAX_BUFFER_LEN: usize = 1024;
/// Maximum number of reports queued for the ledger. Beyond it, workers wait instead of dropping
/// measurements.
pub(crate) const MAX_QUEUED_REPORTS: usize = 1024;

/// A successful operation. Times are in nanoseconds; `end_ns` counts from the start of recording.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample {
    pub(crate) operation: Operation,
    pub(crate) end_ns: u64,
    pub(crate) latency: u64,
}

/// A failed operation.
#[derive(Debug, Clone)]
pub(crate) struct Failure {
    pub(crate) operation: Operation,
    pub(crate) end_ns: u64,
    pub(crate) failed: Failed,
}

/// Completed operations.
#[derive(Debug, Default)]
pub(crate) struct Report {
    pub(crate) samples: Vec<Sample>,
    pub(crate) failures: Vec<Failure>,
    /// All operations that completed before this time have been reported.
    pub(crate) until: u64,
    /// Whether all workers have finished.
    pub(crate) is_last: bool,
}

/// Buffers the measurements of all workers of a round.
#[derive(Debug)]
pub(crate) struct Reporter {
    record_from: Instant,
    ledger: Sender<Report>,
    buffers: Vec<Mutex<Report>>,
}

impl Reporter {
    pub(crate) fn new(record_from: Instant, ledger: Sender<Report>) -> Reporter {
        Reporter {
            record_from,
            ledger,
            buffers: (0..BUFFERS).map(|_| Mutex::default()).collect(),
        }
    }

    /// Records an operation that was due at `from` and completed at `now`. Returns the buffer if it
    /// is full, which the worker must then [`send`](Reporter::send).
    pub(crate) fn record(
        &self,
        worker: usize,
        operation: Operation,
        from: Instant,
        now: Instant,
        result: Result<(), Failed>,
    ) -> Option<Report> {
        let end_ns = self.nanos_since_start(now);
        let mut buffer = self.buffers[worker % BUFFERS].lock();
        match result {
            Ok(()) => buffer.samples.push(Sample {
                operation,
                end_ns,
                latency: now.saturating_duration_since(from).as_nanos() as u64,
            }),
            Err(failed) => buffer.failures.push(Failure {
                operation,
                end_ns,
                failed,
            }),
        }
        let is_full = buffer.samples.len() + buffer.failures.len() >= MAX_BUFFER_LEN;
        is_full.then(|| std::mem::take(&mut *buffer))
    }

    /// Sends the contents of all buffers as one report. Fails if the ledger has stopped.
    pub(crate) async fn flush(&self, is_last: bool) -> Result<(), LedgerClosed> {
        let mut report = Report {
            until: self.nanos_since_start(Instant::now()),
            is_last,
            ..Report::default()
        };
        for buffer in &self.buffers {
            let mut buffer = buffer.lock();
            report.samples.append(&mut buffer.samples);
            report.failures.append(&mut buffer.failures);
        }
        self.send(report).await
    }

    /// Sends a report. Fails if the ledger has stopped.
    pub(crate) async fn send(&self, report: Report) -> Result<(), LedgerClosed> {
        self.ledger.send(report).await.map_err(|_| LedgerClosed)
    }

    fn nanos_since_start(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.record_from).as_nanos() as u64
    }
}

/// The ledger has stopped. It reports the cause itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LedgerClosed;
