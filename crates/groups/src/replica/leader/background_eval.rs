//! Evaluates long requests on a worker, in log order. Later requests that may write wait for them;
//! reads continue.

use std::collections::VecDeque;

use bytes::Bytes;
use rkv_messages::groups::GroupReply;
use rkv_raft::RequestId;

use super::LeaderRequest;
use crate::evaluate::{EvalContext, Evaluated};
use crate::job::{Job, JobRequest, JobResult, Visibility};
use crate::replica::{Replica, ReplicaContext};

/// Maximum number of requests in one job.
const MAX_JOB_REQUESTS: usize = 256;

/// The running job and the requests queued behind it.
#[derive(Default)]
pub(crate) struct BackgroundEval {
    queue: VecDeque<RequestId>,
    in_flight: Option<InFlight>,
}

struct InFlight {
    job: u64,
    requests: Vec<RequestId>,
    /// The changed key, if the job evaluates a request that is blocked on it.
    changed_key: Option<Bytes>,
}

impl BackgroundEval {
    /// Returns whether a job is running, in which case the leader must not append.
    pub(crate) fn is_busy(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Returns all pending requests.
    pub(crate) fn into_all(self) -> impl Iterator<Item = RequestId> {
        let in_flight = self.in_flight.into_iter().flat_map(|it| it.requests);
        in_flight.chain(self.queue)
    }
}

impl Replica {
    /// Queues a request behind the running job.
    pub(crate) fn enqueue(&mut self, asked: LeaderRequest, env: &mut ReplicaContext<'_>) {
        if !self.leads() {
            return asked.redirect(env);
        }
        asked.announce_delay(env);
        let request = self.note(asked);
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.background.queue.push_back(request);
        }
    }

    /// Evaluates the queued requests until one of them starts a job.
    fn resume(&mut self, env: &mut ReplicaContext<'_>) {
        while let Some(leader_state) = &mut self.leader_state
            && !leader_state.background.is_busy()
            && let Some(request) = leader_state.background.queue.pop_front()
        {
            if let Some(asked) = self.asked.remove(&request) {
                self.log_now(asked, env);
            }
        }
    }

    /// Starts a job with `first` and the queued requests that may follow it.
    pub(crate) fn hand_over(&mut self, first: RequestId, env: &mut ReplicaContext<'_>) {
        let Some(leader_state) = &mut self.leader_state else {
            return;
        };
        let mut ids = vec![first];
        // WATCH conditions can be checked only after all earlier requests are appended.
        let may_follow = |id: &RequestId| {
            let asked = self.asked.get(id);
            asked.is_none_or(|it| !it.traits.is_conditional)
        };
        let queue = &mut leader_state.background.queue;
        while ids.len() < MAX_JOB_REQUESTS && queue.front().is_some_and(may_follow) {
            ids.extend(queue.pop_front());
        }
        self.start_job(ids, None, env);
    }

    /// Starts a job that sees all appended entries. See [`InFlight::changed_key`].
    pub(crate) fn start_job(
        &mut self,
        mut ids: Vec<RequestId>,
        changed_key: Option<Bytes>,
        env: &mut ReplicaContext<'_>,
    ) {
        let Some(above) = self.leader_state.as_ref().map(|it| it.above.clone()) else {
            return;
        };
        let setting = self.setting((self.group.last(), above.keys, above.last_id), env);
        let mut requests = Vec::with_capacity(ids.len());
        ids.retain(|id| {
            let taken = self.asked.get_mut(id).and_then(|asked| {
                asked.presence.expire(env.now);
                Some((asked.request.as_mut()?.for_a_job(), asked.traits))
            });
            let Some((mut request, traits)) = taken else {
                return false;
            };
            self.resolve_watches(&mut request, setting.now_ms);
            requests.push(JobRequest::new(request, traits));
            true
        });
        let job = self.job(requests, Visibility::Appended(above), setting);
        if let Some(leader_state) = &mut self.leader_state {
            leader_state.background.in_flight = Some(InFlight {
                job: job.number,
                requests: ids,
                changed_key,
            });
        }
        env.out.evaluate(self.of, self.life, job);
    }

    /// Returns a new job over the current state.
    pub(crate) fn job(
        &mut self,
        requests: Vec<JobRequest>,
        visibility: Visibility,
        setting: EvalContext,
    ) -> Job {
        self.jobs += 1;
        Job {
            number: self.jobs,
            requests,
            visibility,
            fresh: self.state.fresh.clone(),
            store: self.state.store.clone(),
            prefix_map: self.state.prefix_map.clone(),
            setting,
            accesses: self.accesses().cloned(),
            node: None,
            subscribers: None,
        }
    }

    /// Handles a completed job. A job from an earlier leadership is ignored, because its requests
    /// got their replies when that leadership ended.
    pub(crate) fn worked(&mut self, worked: JobResult, env: &mut ReplicaContext<'_>) {
        let Some(mut worked) = self.long_read_ended(worked, env) else {
            return;
        };
        let Some(leader_state) = &mut self.leader_state else {
            return;
        };
        let background = &mut leader_state.background;
        let Some(job) = background.in_flight.take_if(|it| it.job == worked.number) else {
            return;
        };
        let unstarted = job.requests.iter().rev().zip(worked.rest.into_iter().rev());
        for (id, JobRequest { request, .. }) in unstarted {
            if let Some(asked) = self.asked.get_mut(id) {
                asked.request = Some(request);
                background.queue.push_front(*id);
            }
        }
        match job.changed_key {
            Some(key) => {
                if let Some((id, result)) = job.requests.first().zip(worked.results.pop()) {
                    self.resume_serving(&key, *id, result, env);
                }
            }
            None => self.append_all(job.requests.into_iter().zip(worked.results), env),
        }
        // The next job may start at once, and nothing can be appended while it runs.
        self.follow_format(env);
        self.step_expiry(env);
        self.serve_waiting(env);
        self.resume(env);
    }

    fn append_all(
        &mut self,
        results: impl Iterator<Item = (RequestId, Result<Evaluated, String>)>,
        env: &mut ReplicaContext<'_>,
    ) {
        // Results that build on an entry that was not appended cannot be appended either.
        let mut is_broken = false;
        for (request, result) in results {
            let Some(asked) = self.asked.remove(&request) else {
                continue;
            };
            match result {
                _ if is_broken => asked.answer(GroupReply::Busy, Bytes::new(), env),
                Ok(evaluated) => is_broken = !self.append(asked, evaluated, env),
                Err(text) => asked.refuse(&text, env),
            }
        }
    }
}
