//! Serves reads from the applied state: inline if they are short, otherwise on a worker.
//!
//! Writes continue during a long read, which sees the state through a
//! [`ReadView`](crate::store::read_view::ReadView). If one of them changes a slot that the read still
//! needs, the leader evaluates the read again like a write, and other writes wait for it. A stale
//! read is retried by its coordinator instead.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::groups::GroupReply;
use rkv_raft::RequestId;
use rkv_types::key_layout::slot_of;
use rkv_types::{BlockCache, Write};

use super::evaluator::Attempt;
use super::leader::LeaderRequest;
use super::{Replica, ReplicaContext};
use crate::evaluate::notifications::Notification;
use crate::evaluate::{EvalContext, Evaluated, Source, evaluate_within};
use crate::job::{JobRequest, JobResult, Visibility};
use crate::store::overlay::Layered;
use crate::store::prefix_map::PrefixMap;
use crate::store::read_view::WrittenSlots;

/// Maximum number of long reads that wait for their turn.
const MAX_QUEUED_READS: usize = 1_024;

/// The long read in progress and those queued behind it.
#[derive(Default)]
pub(super) struct LongReads {
    queue: VecDeque<RequestId>,
    running: Option<Running>,
}

struct Running {
    job: u64,
    request: RequestId,
    written: Arc<WrittenSlots>,
    /// The location and the slots of the state when the read started.
    prefix_map: Arc<PrefixMap>,
    slots: (u16, u16),
    /// Whether they have changed, which invalidates everything that was read.
    has_moved: bool,
}

impl LongReads {
    pub(super) fn is_busy(&self) -> bool {
        self.running.is_some()
    }

    /// Records writes that are about to be submitted to the store.
    pub(super) fn note(&self, writes: &[Write]) {
        if let Some(running) = &self.running {
            let slots = writes.iter().map(|(key, _)| slot_of(key).0);
            slots.for_each(|slot| running.written.mark(slot));
        }
    }
}

impl Replica {
    /// Serves a read-only request whose keys are in this shard.
    pub(super) fn read(&mut self, asked: LeaderRequest, env: &mut ReplicaContext<'_>) {
        let Some(request) = &asked.request else {
            return;
        };
        let mut setting = self.read_context(asked.traits.is_stale, env);
        setting.is_no_touch = asked.traits.is_no_touch;
        // WATCH conditions must be resolved again if the request is evaluated again.
        let resolved = asked.traits.is_conditional.then(|| {
            let mut request = request.clone();
            self.resolve_watches(&mut request, setting.now_ms);
            request
        });
        let request = resolved.as_ref().unwrap_or(request);
        let blocks = self.applied_blocks().map(std::mem::take);
        let mut attempt = self.attempt(request, env, |replica, budget| {
            let (layers, stored) = (
                &[&replica.state.fresh],
                replica.state.table().metered(budget),
            );
            let table = Layered { layers, stored };
            let source = Source::of(&table, blocks.unwrap_or_default());
            let source = source.recording(replica.accesses().map(|it| &**it));
            Attempt::Done(evaluate_within(request, source, setting, None, budget))
        });
        if let (Attempt::Done(Ok(read)), Some(blocks)) = (&mut attempt, self.applied_blocks())
            && !read.outcome.changes()
        {
            *blocks = std::mem::take(&mut read.blocks);
        }
        match attempt {
            Attempt::Done(result) => self.finish_read(asked, result, env),
            Attempt::TooLong if asked.traits.is_conditional => self.log(asked, env),
            Attempt::TooLong if self.long_reads.queue.len() >= MAX_QUEUED_READS => {
                asked.answer(GroupReply::Busy, Bytes::new(), env);
            }
            Attempt::TooLong => {
                let request = self.note(asked);
                self.long_reads.queue.push_back(request);
                self.start_long_read(env);
            }
        }
    }

    /// Returns the leader's cache of sorted set blocks, if it reflects the applied state.
    fn applied_blocks(&mut self) -> Option<&mut BlockCache> {
        let is_applied = self.group.last() == self.state.applied.index;
        let leader_state = self.leader_state.as_mut().filter(|_| is_applied)?;
        Some(&mut leader_state.blocks)
    }

    pub(super) fn read_context(&mut self, is_stale: bool, env: &ReplicaContext<'_>) -> EvalContext {
        let applied = self.state.applied;
        let mut setting = self.setting((applied.index, applied.keys, applied.last_id), env);
        setting.slots = (self.state.shard.first, self.state.shard.end);
        if is_stale {
            // Keys count as expired by the time of this state.
            setting.now_ms = applied.time_ms;
        }
        setting
    }

    fn finish_read(
        &mut self,
        mut asked: LeaderRequest,
        result: Result<Evaluated, String>,
        env: &mut ReplicaContext<'_>,
    ) {
        let blocking = asked.request.as_mut().filter(|it| it.waits_ms.is_some());
        match (result, blocking) {
            (Err(text), _) => asked.refuse(&text, env),
            (Ok(read), _) if asked.traits.is_stale => {
                self.memory.count(&read, env);
                asked.answer(GroupReply::Done, read.outcome.replies, env);
            }
            // `$` of XREAD is resolved here: after the read barrier and on committed state.
            (Ok(read), Some(request)) if read.is_nothing => {
                if let Some(args) = read.next_args {
                    request.commands = vec![args];
                }
                asked.acknowledge_resolved(env);
                self.log(asked, env);
            }
            // The read saw a key as expired. Log the time first, or another leader's clock could
            // revive it.
            (Ok(read), _) if read.ended_ms > Some(self.state.applied.time_ms) => {
                self.log(asked, env)
            }
            (Ok(read), _) => {
                self.memory.count(&read, env);
                if !read.events.is_empty() {
                    env.out.notify(self.of, [Notification::Events(read.events)]);
                }
                asked.answer(GroupReply::Done, read.outcome.replies, env);
            }
        }
    }

    /// Starts the next queued read, unless one is running.
    fn start_long_read(&mut self, env: &mut ReplicaContext<'_>) {
        while self.long_reads.running.is_none()
            && let Some(id) = self.long_reads.queue.pop_front()
        {
            let Some(asked) = self.asked.get(&id) else {
                continue;
            };
            let (traits, request) = (asked.traits, asked.request.clone());
            // The shard may have changed while the read was queued.
            let miss = match traits.is_stale {
                _ if self.has_ended => Some(GroupReply::NotLeader { leader: None }),
                true => Replica::lacks(&self.state.shard, request.as_ref(), None),
                false => Replica::misses(&self.state.shard, request.as_ref(), asked.part),
            };
            if let Some(answer) = miss {
                if let Some(asked) = self.asked.remove(&id) {
                    asked.answer(answer, Bytes::new(), env);
                }
            } else if let Some(request) = request {
                let setting = self.read_context(traits.is_stale, env);
                self.submit_read(id, JobRequest::new(request, traits), setting, env);
            }
        }
    }

    fn submit_read(
        &mut self,
        id: RequestId,
        request: JobRequest,
        setting: EvalContext,
        env: &mut ReplicaContext<'_>,
    ) {
        let written = Arc::new(WrittenSlots::new());
        let job = self.job(vec![request], Visibility::Applied(written.clone()), setting);
        self.long_reads.running = Some(Running {
            job: job.number,
            request: id,
            written,
            prefix_map: self.state.prefix_map.clone(),
            slots: setting.slots,
            has_moved: false,
        });
        env.out.evaluate(self.of, self.life, job);
    }

    /// Invalidates the running read if a flush, a snapshot or a shard change has moved the state.
    /// Must be called before writes are submitted to the store.
    pub(super) fn check_long_read(&mut self) {
        if let Some(running) = &mut self.long_reads.running
            && (self.has_ended
                || !Arc::ptr_eq(&running.prefix_map, &self.state.prefix_map)
                || running.slots != (self.state.shard.first, self.state.shard.end))
        {
            running.has_moved = true;
            running.written.mark_all();
        }
    }

    /// Handles the result of the running read. Returns the result of any other job.
    pub(super) fn long_read_ended(
        &mut self,
        mut worked: JobResult,
        env: &mut ReplicaContext<'_>,
    ) -> Option<JobResult> {
        self.check_long_read();
        let running = &mut self.long_reads.running;
        let Some(running) = running.take_if(|it| it.job == worked.number) else {
            return Some(worked);
        };
        if let Some(asked) = self.asked.remove(&running.request) {
            match worked.results.pop().filter(|_| !running.has_moved) {
                Some(result) => self.finish_read(asked, result, env),
                None if asked.traits.is_stale => asked.answer(GroupReply::Busy, Bytes::new(), env),
                None => self.log(asked, env),
            }
        }
        self.start_long_read(env);
        None
    }
}
