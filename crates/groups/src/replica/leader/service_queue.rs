//! The requests that wait for a shard's service, and the job that runs it.
//!
//! **Invariant:** the executor that a job gets has seen exactly the appended entries. In any other
//! case it is dropped, and the requests whose steps were not appended return to the queue.

use std::collections::VecDeque;
use std::sync::Arc;

use rkv_messages::service::shard::{Output, ShardExecutor};
use rkv_raft::RequestId;
use rkv_storage::Store;

/// Limits on the waiting requests. One is always admitted.
const MAX_QUEUED_REQUESTS: usize = 4_096;
const MAX_QUEUED_BYTES: usize = 16 << 20;
/// Maximum number of requests in one job.
const MAX_JOB_REQUESTS: usize = 256;
/// The time after which a job gives way to a snapshot, and to an operator's request.
const HOLD_TIMEOUT_MS: u64 = 100;
const ADMIN_TIMEOUT_MS: u64 = 1_000;

/// A request in the queue, or in the running job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct QueuedRequest {
    pub(super) id: RequestId,
    pub(super) arrived_ms: u64,
    pub(super) bytes: usize,
    pub(super) is_admin: bool,
}

/// A job on the handler's thread.
pub(super) struct RunningServiceJob {
    pub(super) number: u64,
    pub(super) since_ms: u64,
    pub(super) requests: VecDeque<QueuedRequest>,
    /// Keeps the job's reads working.
    pub(super) _store: Arc<Arc<dyn Store>>,
}

/// See the module documentation.
#[derive(Default)]
pub(crate) struct ServiceQueue {
    /// `None` while a job has it, and until the next job after it was dropped.
    pub(super) executor: Option<Box<dyn ShardExecutor>>,
    running: Option<RunningServiceJob>,
    /// An operator's requests come first.
    requests: VecDeque<QueuedRequest>,
    queued_bytes: usize,
    /// The time before which the executor has no work of its own. Initially it has.
    idle_until: u64,
    /// Whether the queued requests wait for `idle_until` too.
    is_stalled: bool,
    /// The outputs of appended steps, each with the index that must be applied first.
    outputs: VecDeque<(u64, Vec<Output>)>,
    /// Whether the service was paused when it was last checked.
    pub(super) was_paused: bool,
    /// When the leader must next start or abandon a job.
    pub(super) due: Option<u64>,
}

impl ServiceQueue {
    pub(super) fn is_busy(&self) -> bool {
        self.running.is_some()
    }

    pub(super) fn queued(&self) -> usize {
        self.requests.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.requests.len() >= MAX_QUEUED_REQUESTS || self.queued_bytes >= MAX_QUEUED_BYTES
    }

    pub(super) fn push(&mut self, request: QueuedRequest) {
        self.queued_bytes += request.bytes;
        match request.is_admin {
            true => {
                self.requests.push_front(request);
                self.is_stalled = false;
            }
            false => self.requests.push_back(request),
        }
    }

    /// Returns requests of a job to the front of the queue, behind those of an operator.
    pub(super) fn requeue(&mut self, requests: VecDeque<QueuedRequest>) {
        let position = self.requests.iter().take_while(|it| it.is_admin).count();
        for request in requests.into_iter().rev() {
            self.queued_bytes += request.bytes;
            self.requests.insert(position, request);
        }
    }

    /// Removes the requests of the next job.
    pub(super) fn take_requests(&mut self) -> VecDeque<QueuedRequest> {
        let count = self.requests.len().min(MAX_JOB_REQUESTS);
        let taken = VecDeque::from_iter(self.requests.drain(..count));
        self.queued_bytes -= taken.iter().map(|it| it.bytes).sum::<usize>();
        taken
    }

    /// Has the executor look for work.
    pub(crate) fn wake(&mut self) {
        self.idle_until = 0;
    }

    /// Returns when the next job should start, if none is running.
    pub(super) fn starts_at(&self) -> Option<u64> {
        match self.requests.is_empty() || self.is_stalled {
            true => Some(self.idle_until).filter(|until| *until < u64::MAX),
            false => Some(0),
        }
    }

    pub(super) fn start(&mut self, job: RunningServiceJob) {
        (self.running, self.idle_until) = (Some(job), u64::MAX);
    }

    /// Ends the running job if it has this number, and returns its requests.
    pub(super) fn finish(&mut self, number: u64) -> Option<VecDeque<QueuedRequest>> {
        let job = self.running.take_if(|job| job.number == number)?;
        Some(job.requests)
    }

    /// Delays the next job, unless the executor was woken during the last one. With `is_stalled`,
    /// that applies to the queued requests too.
    pub(super) fn rest(&mut self, until: Option<u64>, is_stalled: bool) {
        self.idle_until = self.idle_until.min(until.unwrap_or(u64::MAX));
        self.is_stalled = is_stalled && !self.has_admin_request();
    }

    /// Drops the executor. Its successor starts at `until`, or with the next request.
    pub(super) fn reset(&mut self, until: u64) {
        (self.executor, self.idle_until, self.is_stalled) = (None, until, false);
    }

    fn has_admin_request(&self) -> bool {
        self.requests.front().is_some_and(|it| it.is_admin)
    }

    /// Returns when the running job must give way, because its handler may be blocked. `is_held` is
    /// whether a snapshot waits.
    pub(super) fn abandons_at(&self, is_held: bool) -> Option<u64> {
        let since_ms = self.running.as_ref()?.since_ms;
        match is_held {
            true => Some(since_ms + HOLD_TIMEOUT_MS),
            false => self
                .has_admin_request()
                .then_some(since_ms + ADMIN_TIMEOUT_MS),
        }
    }

    /// Discards the running job. Its commands will run again.
    pub(super) fn abandon(&mut self) {
        if let Some(job) = self.running.take() {
            self.requeue(job.requests);
            self.reset(0);
        }
    }

    pub(super) fn add_outputs(&mut self, index: u64, outputs: Vec<Output>) {
        if !outputs.is_empty() {
            self.outputs.push_back((index, outputs));
        }
    }

    /// Removes the outputs that depend only on applied entries.
    pub(super) fn take_outputs(&mut self, applied_index: u64) -> Vec<Output> {
        let count = self
            .outputs
            .partition_point(|(index, _)| *index <= applied_index);
        self.outputs.drain(..count).flat_map(|(_, it)| it).collect()
    }

    /// Returns all pending requests.
    pub(super) fn into_all(self) -> impl Iterator<Item = RequestId> {
        let running = self.running.into_iter().flat_map(|job| job.requests);
        running.chain(self.requests).map(|request| request.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::Serving;

    fn request(id: u64, is_admin: bool) -> QueuedRequest {
        QueuedRequest {
            id: RequestId(id),
            arrived_ms: 0,
            bytes: 10,
            is_admin,
        }
    }

    fn start(queue: &mut ServiceQueue, number: u64) {
        let requests = queue.take_requests();
        queue.start(RunningServiceJob {
            number,
            since_ms: 500,
            requests,
            _store: Arc::new(Serving::new().state.store.clone()),
        });
    }

    #[test]
    fn blocked_job_gives_way_to_an_operator_and_its_calls_keep_their_order() {
        let mut queue = ServiceQueue::default();
        queue.push(request(1, false));
        queue.push(request(2, false));
        start(&mut queue, 7);
        queue.push(request(3, false));
        assert_eq!(queue.abandons_at(false), None);
        assert_eq!(queue.abandons_at(true), Some(600));
        queue.push(request(4, true));
        assert_eq!(queue.abandons_at(false), Some(1_500));

        queue.abandon();
        assert!(queue.finish(7).is_none(), "its result is discarded");
        assert_eq!(
            Vec::from_iter(queue.into_all()),
            [4, 1, 2, 3].map(RequestId)
        );
    }

    #[test]
    fn wake_up_during_a_job_is_not_lost() {
        let mut queue = ServiceQueue::default();
        for (is_woken, expected) in [(false, 9_000), (true, 0)] {
            start(&mut queue, 1);
            if is_woken {
                queue.wake();
            }
            queue.finish(1);
            queue.rest(Some(9_000), false);
            assert_eq!(queue.starts_at(), Some(expected));
        }
    }
}
