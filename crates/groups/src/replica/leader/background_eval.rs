//! Evaluates long requests on a worker, in log order. Later requests that may write wait for them;
//! reads continue.

use std::collections::VecDeque;

use bytes::Bytes;
use rkv_raft::RequestId;

use crate::job::JobRequest;
use crate::replica::pending::PendingRequests;

/// Maximum number of requests in one job.
const MAX_JOB_REQUESTS: usize = 256;

/// The running job and the requests queued behind it.
#[derive(Default)]
pub(super) struct BackgroundEval {
    queue: VecDeque<RequestId>,
    running: Option<RunningJob>,
}

/// A job that a worker is evaluating.
pub(super) struct RunningJob {
    pub(super) number: u64,
    pub(super) ids: Vec<RequestId>,
    /// The changed key, if the job evaluates a request that is blocked on it.
    pub(super) changed_key: Option<Bytes>,
}

impl BackgroundEval {
    pub(super) fn is_busy(&self) -> bool {
        self.running.is_some()
    }

    /// Queues a request behind the running job.
    pub(super) fn enqueue(&mut self, id: RequestId) {
        self.queue.push_back(id);
    }

    /// Takes the first queued request, unless a job is running.
    pub(super) fn next_queued(&mut self) -> Option<RequestId> {
        match self.running {
            Some(_) => None,
            None => self.queue.pop_front(),
        }
    }

    /// Returns `first` and takes the queued requests that may follow it in one job.
    pub(super) fn take_job(
        &mut self,
        first: RequestId,
        pending: &PendingRequests,
    ) -> Vec<RequestId> {
        let mut ids = vec![first];
        // WATCH conditions can be checked only after all earlier requests are appended.
        let may_follow =
            |id: &RequestId| pending.get(*id).is_none_or(|it| !it.traits.is_conditional);
        while ids.len() < MAX_JOB_REQUESTS && self.queue.front().is_some_and(may_follow) {
            ids.extend(self.queue.pop_front());
        }
        ids
    }

    pub(super) fn start(&mut self, job: RunningJob) {
        self.running = Some(job);
    }

    /// Ends the running job if it has this number. Its last requests, which are `unstarted`, return
    /// to the front of the queue.
    pub(super) fn finish(
        &mut self,
        number: u64,
        unstarted: Vec<JobRequest>,
        pending: &mut PendingRequests,
    ) -> Option<RunningJob> {
        let job = self.running.take_if(|it| it.number == number)?;
        for (id, unstarted) in job.ids.iter().rev().zip(unstarted.into_iter().rev()) {
            if let Some(request) = pending.get_mut(*id) {
                request.body = Some(unstarted.request);
                self.queue.push_front(*id);
            }
        }
        Some(job)
    }

    /// Returns all pending requests.
    pub(super) fn into_all(self) -> impl Iterator<Item = RequestId> {
        let running = self.running.into_iter().flat_map(|it| it.ids);
        running.chain(self.queue)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::request;

    #[test]
    fn unstarted_requests_return_to_the_front_of_the_queue() {
        let (mut background, mut pending) = (BackgroundEval::default(), PendingRequests::default());
        let [first, second, third] = [1, 2, 3].map(|it| pending.add(request(it, "incr a")));
        background.enqueue(second);
        let ids = background.take_job(first, &pending);
        assert_eq!(ids, [first, second]);
        background.start(RunningJob {
            number: 7,
            ids,
            changed_key: None,
        });
        background.enqueue(third);
        assert_eq!(background.next_queued(), None);
        assert!(background.finish(6, Vec::new(), &mut pending).is_none());

        let unstarted = request(2, "incr a");
        let unstarted = JobRequest::new(unstarted.body.unwrap(), unstarted.traits);
        assert!(
            background
                .finish(7, vec![unstarted], &mut pending)
                .is_some()
        );
        assert_eq!(Vec::from_iter(background.into_all()), [second, third]);
    }
}
