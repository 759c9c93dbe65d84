//! Evaluates long requests on the script thread. Later requests that may write wait for them; reads
//! continue.

use std::collections::VecDeque;

use rkv_messages::groups::GroupReply;
use rkv_raft::RequestId;

use super::{Replica, ReplicaContext};
use crate::job::{Job, JobResult};
use crate::request::Request;

/// Maximum number of requests in one job.
const MAX_JOB_REQUESTS: usize = 256;

/// The running job and the requests queued behind it.
#[derive(Default)]
pub(super) struct BackgroundEval {
    queue: VecDeque<RequestId>,
    /// The number of the job, and its requests.
    in_flight: Option<(u64, Vec<RequestId>)>,
}

impl BackgroundEval {
    /// Returns whether a job is running, in which case the leader must not append.
    pub(super) fn is_busy(&self) -> bool {
        self.in_flight.is_some()
    }

    pub(super) fn push(&mut self, request: RequestId) {
        self.queue.push_back(request);
    }

    /// Returns all pending requests.
    pub(super) fn into_all(self) -> impl Iterator<Item = RequestId> {
        let in_flight = self
            .in_flight
            .into_iter()
            .flat_map(|(_, requests)| requests);
        in_flight.chain(self.queue)
    }
}

impl Replica {
    /// Starts the queued requests: short ones inline, long ones as a job.
    pub(super) fn resume(&mut self, env: &mut ReplicaContext<'_>) {
        while let Some(leader_state) = self
            .leader_state
            .as_mut()
            .filter(|it| !it.background.is_busy())
        {
            let Some(request) = leader_state.background.queue.pop_front() else {
                return;
            };
            let is_long = self.asked.get(&request).is_some_and(|it| it.traits.is_long);
            match (is_long, self.asked.remove(&request)) {
                (false, Some(asked)) => self.log_now(asked, env),
                (true, Some(asked)) => {
                    self.asked.insert(request, asked);
                    self.hand_over(request, env);
                }
                (_, None) => {}
            }
        }
    }

    fn hand_over(&mut self, first: RequestId, env: &mut ReplicaContext<'_>) {
        let Some(leader_state) = &self.leader_state else {
            return;
        };
        let above = leader_state.above.clone();
        let setting = self.setting((self.group.last(), above.keys, above.last_id), env);
        let (mut ids, mut requests) = (Vec::new(), Vec::new());
        let mut next = Some(first);
        while let Some(id) = next.take() {
            let request = self.asked.get_mut(&id).and_then(|it| it.request.as_mut());
            if let Some(mut request) = request.map(Request::for_a_job) {
                self.resolve_watches(&mut request, setting.now_ms);
                ids.push(id);
                requests.push(request);
            }
            let Some(leader_state) = self
                .leader_state
                .as_mut()
                .filter(|_| ids.len() < MAX_JOB_REQUESTS)
            else {
                break;
            };
            // WATCH conditions can be checked only after all earlier requests are appended.
            let front = leader_state.background.queue.front();
            let front = front.filter(|id| {
                self.asked
                    .get(id)
                    .is_none_or(|it| !it.traits.is_conditional)
            });
            if front.is_some() {
                next = leader_state.background.queue.pop_front();
            }
        }
        self.jobs += 1;
        let job = Job {
            number: self.jobs,
            requests,
            above,
            fresh: self.state.fresh.clone(),
            store: self.state.store.clone(),
            prefix_map: self.state.prefix_map.clone(),
            setting,
        };
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.background.in_flight = Some((self.jobs, ids));
        }
        env.out.evaluate(self.of, self.life, job);
    }

    /// Handles a completed job. A job from an earlier leadership is ignored, because its requests
    /// got their replies when that leadership ended.
    pub(crate) fn worked(&mut self, worked: JobResult, env: &mut ReplicaContext<'_>) {
        let in_flight = self.leader_state.as_mut().and_then(|leader_state| {
            let is_this = |(number, _): &mut (u64, _)| *number == worked.number;
            leader_state.background.in_flight.take_if(is_this)
        });
        let Some((_, requests)) = in_flight else {
            return;
        };
        // Results that build on an entry that was not appended cannot be appended either.
        let mut is_broken = false;
        for (request, result) in requests.into_iter().zip(worked.results) {
            let Some(asked) = self.asked.remove(&request) else {
                continue;
            };
            match result {
                _ if is_broken => asked.answer(GroupReply::Busy, Default::default(), env),
                Ok(evaluated) => is_broken = !self.append(asked, evaluated, env),
                Err(text) => asked.refuse(&text, env),
            }
        }
        self.serve_waiting(env);
        self.resume(env);
    }
}
