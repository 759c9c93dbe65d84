//! Reports from the workers to the ledger.
//!
//! Each worker appends completed operations to its own list, and sends the list to the
//! [`ledger`](crate::ledger) periodically or when it is full. Recording an operation involves no
//! histogram and no lock.

use std::time::Instant;

use tokio::sync::mpsc::Sender;

use crate::driver::Failed;
use crate::mix::Operation;

/// Maximum number of operations per report.
const MAX_REPORT_LEN: usize = 1024;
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

/// The operations that one worker has completed since its last report.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) worker: usize,
    pub(crate) samples: Vec<Sample>,
    pub(crate) failures: Vec<Failure>,
    /// All operations that completed before this time have been reported.
    pub(crate) until: u64,
    /// Whether the worker has finished.
    pub(crate) is_last: bool,
}

/// Buffers one worker's measurements.
#[derive(Debug)]
pub(crate) struct Reporter {
    worker: usize,
    record_from: Instant,
    ledger: Sender<Report>,
    samples: Vec<Sample>,
    failures: Vec<Failure>,
}

impl Reporter {
    pub(crate) fn new(worker: usize, record_from: Instant, ledger: Sender<Report>) -> Reporter {
        Reporter {
            worker,
            record_from,
            ledger,
            samples: Vec::new(),
            failures: Vec::new(),
        }
    }

    /// Records an operation that was due at `from` and completed at `now`.
    pub(crate) fn record(
        &mut self,
        operation: Operation,
        from: Instant,
        now: Instant,
        result: Result<(), Failed>,
    ) {
        let end_ns = self.nanos_since_start(now);
        match result {
            Ok(()) => self.samples.push(Sample {
                operation,
                end_ns,
                latency: now.saturating_duration_since(from).as_nanos() as u64,
            }),
            Err(failed) => self.failures.push(Failure {
                operation,
                end_ns,
                failed,
            }),
        }
    }

    /// Returns whether the buffer must be flushed before more is recorded.
    pub(crate) fn is_full(&self) -> bool {
        self.samples.len() + self.failures.len() >= MAX_REPORT_LEN
    }

    /// Sends the buffered measurements. Fails if the ledger has stopped.
    pub(crate) async fn flush(&mut self, now: Instant, is_last: bool) -> Result<(), LedgerClosed> {
        let capacity = match self.is_full() {
            true => MAX_REPORT_LEN,
            false => self.samples.len(),
        };
        let samples = std::mem::replace(&mut self.samples, Vec::with_capacity(capacity));
        let report = Report {
            worker: self.worker,
            samples,
            failures: std::mem::take(&mut self.failures),
            until: self.nanos_since_start(now),
            is_last,
        };
        self.ledger.send(report).await.map_err(|_| LedgerClosed)
    }

    fn nanos_since_start(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.record_from).as_nanos() as u64
    }
}

/// The ledger has stopped. It reports the cause itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LedgerClosed;
