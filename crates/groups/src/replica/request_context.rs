//! The inputs with which the leader and the read paths serve requests.

use std::sync::Arc;

use rkv_raft::GroupId;
use rkv_types::reclaim::access::AccessTable;
use rkv_types::{ClockOffset, EventClasses, Limits};

use super::context::ReplicaContext;
use super::pending::PendingRequests;
use super::raft_node::RaftNode;
use super::service_binding::ServiceBinding;
use super::stats::ReplicaStats;
use super::timeline::Timeline;
use crate::evaluate::import::ImportRole;
use crate::evaluate::memory_status::MemoryStatus;
use crate::evaluate::mirror::MirrorContext;
use crate::evaluate::{EvalContext, Evaluated};
use crate::evaluator::Evaluator;
use crate::event::ListedGroup;
use crate::job::{Job, JobRequest, Visibility};
use crate::state::State;
use crate::store::space::Space;

/// What a request needs besides the component that serves it. The applied state is read-only here:
/// a request changes it only by a proposal to `raft`.
pub(crate) struct RequestContext<'a, 'env> {
    pub(super) raft: &'a mut RaftNode,
    pub(super) pending: &'a mut PendingRequests,
    pub(super) evaluator: &'a mut Evaluator,
    pub(super) stats: &'a mut ReplicaStats,
    pub(super) state: &'a State,
    pub(super) timeline: &'a Timeline,
    pub(super) space: &'a Space,
    pub(super) service: &'a ServiceBinding,
    pub(super) env: &'a mut ReplicaContext<'env>,
}

impl RequestContext<'_, '_> {
    pub(super) fn log_time_ms(&self) -> u64 {
        self.raft.log_time_ms(self.env.now)
    }

    /// Returns the time of the [change log](crate::changes::retention).
    pub(super) fn change_time_ms(&self) -> u64 {
        self.state.change_ms(self.log_time_ms())
    }

    pub(super) fn clock_offset(&self) -> ClockOffset {
        self.timeline.clock_offset(self.state.shard.clock)
    }

    /// Returns the context for one evaluation of the applied state, as a follower knows it.
    pub(super) fn next_eval_context(&mut self) -> EvalContext {
        let (group_id, env) = (self.raft.group_id(), &*self.env);
        let may_split = |it: &ListedGroup| it.group == group_id && it.policy.most() > 1;
        let limits = env.settings.limits;
        let applied = EvalContext::at(self.state, group_id, self.clock_offset(), limits);
        EvalContext {
            now_ms: self.log_time_ms(),
            seed: self.evaluator.next_seed(),
            classes: env.settings.classes,
            is_service_owned: self.service.is_service && !self.service.is_paused,
            may_split: env.view.is_some_and(|it| it.groups.iter().any(may_split)),
            memory: MemoryStatus {
                settings: self.evaluator.eviction(),
                ..MemoryStatus::default()
            },
            mirror: MirrorContext {
                is_standby: env.is_standby(),
                is_quorum_log: self.state.recording(group_id).is_some()
                    && env
                        .ring_group(group_id)
                        .is_some_and(ListedGroup::is_quorum_log),
                fault: env.fault,
                ..applied.mirror
            },
            ..applied
        }
    }

    /// Hands requests to a worker, and returns the number of their job.
    pub(super) fn start_job(
        &mut self,
        requests: Vec<JobRequest>,
        visibility: Visibility,
        setting: EvalContext,
        accesses: Option<Arc<AccessTable>>,
    ) -> u64 {
        let number = self.evaluator.next_job_number();
        let job = Job {
            number,
            requests,
            visibility,
            fresh: self.state.fresh.clone(),
            store: self.state.store.clone(),
            prefix_map: self.state.prefix_map.clone(),
            setting,
            accesses,
            node: None,
            subscribers: None,
        };
        self.env.out.evaluate(self.env.writer, job);
        number
    }

    /// Adds an evaluated request to the statistics.
    #[inline]
    pub(super) fn count(&mut self, evaluated: &Evaluated) {
        self.stats
            .count(evaluated.counts, &evaluated.script_calls, self.env);
    }
}

impl EvalContext {
    /// Returns the context of `state` at the time of its last entry, without a keyspace's settings.
    pub(super) fn at(
        state: &State,
        group_id: GroupId,
        clock_offset: ClockOffset,
        limits: Limits,
    ) -> EvalContext {
        EvalContext {
            now_ms: state.applied.time_ms,
            clock_offset,
            seed: 0,
            last_id: state.applied.last_id,
            keys: state.applied.keys,
            limits,
            format: state.shard.format(),
            classes: EventClasses::default(),
            group: (group_id.number, group_id.generation),
            index: state.applied.index,
            slots: state.shard.bounds(),
            may_split: false,
            has_feeds: (state.shard.retention.as_ref()).is_some_and(|it| it.demand.retention_s > 0),
            memory: MemoryStatus::default(),
            is_no_touch: false,
            is_service_owned: false,
            import: ImportRole::None,
            mirror: MirrorContext {
                state: state.shard.mirror,
                is_upgraded: state.shard.first_unindexed().is_none(),
                ..MirrorContext::default()
            },
        }
    }
}
