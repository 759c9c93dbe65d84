//! Evaluates long requests on a separate thread. Later requests that may write wait for them; reads go on.

use std::collections::VecDeque;

use rkv_messages::groups::GroupAnswer;
use rkv_raft::RequestId;

use super::{Around, Replica};
use crate::job::{Job, Worked};
use crate::request::Request;

/// So many requests go together at most.
const TOGETHER: usize = 256;

/// What is evaluated apart, and what waits for that.
#[derive(Default)]
pub(super) struct Apart {
    queue: VecDeque<RequestId>,
    /// The number of the job, and its requests.
    under_way: Option<(u64, Vec<RequestId>)>,
}

impl Apart {
    /// Whether the leader may append nothing now.
    pub(super) fn is_busy(&self) -> bool {
        self.under_way.is_some()
    }

    pub(super) fn push(&mut self, request: RequestId) {
        self.queue.push_back(request);
    }

    /// All that is not answered.
    pub(super) fn into_all(self) -> impl Iterator<Item = RequestId> {
        let under_way = self
            .under_way
            .into_iter()
            .flat_map(|(_, requests)| requests);
        under_way.chain(self.queue)
    }
}

impl Replica {
    /// Begins what waits: short requests here, long ones apart.
    pub(super) fn go_on(&mut self, around: &mut Around<'_>) {
        while let Some(ahead) = self.ahead.as_mut().filter(|it| !it.apart.is_busy()) {
            let Some(request) = ahead.apart.queue.pop_front() else {
                return;
            };
            let is_long = self.asked.get(&request).is_some_and(|it| it.nature.is_long);
            match (is_long, self.asked.remove(&request)) {
                (false, Some(asked)) => self.log_now(asked, around),
                (true, Some(asked)) => {
                    self.asked.insert(request, asked);
                    self.hand_over(request, around);
                }
                (_, None) => {}
            }
        }
    }

    fn hand_over(&mut self, first: RequestId, around: &mut Around<'_>) {
        let Some(ahead) = &self.ahead else {
            return;
        };
        let above = ahead.above.clone();
        let setting = self.setting((self.group.last(), above.keys, above.last_id), around);
        let (mut ids, mut requests) = (Vec::new(), Vec::new());
        let mut next = Some(first);
        while let Some(id) = next.take() {
            let request = self.asked.get_mut(&id).and_then(|it| it.request.as_mut());
            if let Some(mut request) = request.map(Request::for_a_job) {
                self.judge(&mut request, setting.now_ms);
                ids.push(id);
                requests.push(request);
            }
            let Some(ahead) = self.ahead.as_mut().filter(|_| ids.len() < TOGETHER) else {
                break;
            };
            // Whether its conditions hold is known once all before it is appended.
            let front = ahead.apart.queue.front();
            let front = front.filter(|id| {
                self.asked
                    .get(id)
                    .is_none_or(|it| !it.nature.is_conditional)
            });
            if front.is_some() {
                next = ahead.apart.queue.pop_front();
            }
        }
        self.jobs += 1;
        let job = Job {
            number: self.jobs,
            requests,
            above,
            fresh: self.state.fresh.clone(),
            store: self.state.store.clone(),
            ground: self.state.ground.clone(),
            setting,
        };
        if let Some(ahead) = &mut self.ahead {
            ahead.apart.under_way = Some((self.jobs, ids));
        }
        around.out.evaluate(self.of, self.life, job);
    }

    /// A job has ended. One of an earlier leadership has no effect: its requests were answered when that ended.
    pub(crate) fn worked(&mut self, worked: Worked, around: &mut Around<'_>) {
        let under_way = self.ahead.as_mut().and_then(|ahead| {
            let is_this = |(number, _): &mut (u64, _)| *number == worked.number;
            ahead.apart.under_way.take_if(is_this)
        });
        let Some((_, requests)) = under_way else {
            return;
        };
        // What was evaluated on top of an entry that is not appended cannot be.
        let mut is_broken = false;
        for (request, result) in requests.into_iter().zip(worked.results) {
            let Some(asked) = self.asked.remove(&request) else {
                continue;
            };
            match result {
                _ if is_broken => asked.answer(GroupAnswer::Busy, Default::default(), around),
                Ok(evaluated) => is_broken = !self.append(asked, evaluated, around),
                Err(text) => asked.refuse(&text, around),
            }
        }
        self.serve_waiting(around);
        self.go_on(around);
    }
}
