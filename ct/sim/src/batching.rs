//! How a simulated disk batches its queued jobs and reports their completion.
//!
//! Jobs are applied either in batches (group commit), as by the server's single writer, or one at a
//! time, which exposes every intermediate state. A batch is applied first and reported later, so
//! the node may crash in between.

use rkv_storage::{Done, Error, WriteResult, WriteTicket};

/// How a disk applies its queued jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Batching {
    /// One job at a time, each reported as soon as it is applied.
    OneByOne,
    /// All queued jobs as one batch, which is synced if any job requests it and reported later.
    Together,
    /// Like [`Batching::Together`], but every batch is synced.
    Synced,
}

/// The receiver of a job's result.
pub(crate) enum Completion {
    Done(Done),
    Awaited(WriteTicket),
}

impl Completion {
    /// Delivers the result of this job alone.
    pub(crate) fn tell(self, result: Result<(), Error>) {
        match self {
            Completion::Done(done) => done(result),
            Completion::Awaited(awaited) => awaited.tell(result),
        }
    }
}

/// A batch of jobs whose shared result has not been delivered yet.
pub(crate) struct AppliedBatch {
    pub(crate) completion: Vec<Completion>,
    pub(crate) result: Result<(), Error>,
}

impl AppliedBatch {
    /// Returns the number of distinct replicas that await a write in this batch.
    pub(crate) fn copies(&self) -> usize {
        let of = |completion: &Completion| match completion {
            Completion::Awaited(awaited) => Some(awaited.of),
            Completion::Done(_) => None,
        };
        let mut copies: Vec<u64> = self.completion.iter().filter_map(of).collect();
        copies.sort_unstable();
        copies.dedup();
        copies.len()
    }

    /// Delivers the result to all jobs in queue order. Consecutive awaited writes are reported in
    /// one call.
    pub(crate) fn tell(self) {
        let mut together: Vec<WriteTicket> = Vec::new();
        for completion in self.completion {
            match completion {
                Completion::Awaited(awaited) => together.push(awaited),
                Completion::Done(done) => {
                    report_together(std::mem::take(&mut together), &self.result);
                    done(self.result.clone());
                }
            }
        }
        report_together(together, &self.result);
    }
}

/// Reports several writes in one call. They share a listener: the node that owns the disk.
fn report_together(awaited: Vec<WriteTicket>, result: &Result<(), Error>) {
    let listener = awaited.first().and_then(|first| first.by.upgrade());
    let ended = awaited.into_iter().map(|WriteTicket { of, number, .. }| {
        let result = result.clone();
        WriteResult { of, number, result }
    });
    if let Some(listener) = listener {
        listener.landed(ended.collect());
    }
}
