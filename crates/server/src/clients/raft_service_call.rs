//! Executes a client's calls and coverage pages of a service that runs on Raft.

use std::sync::Arc;

use bytes::Bytes;
use rkv_kv::coordinate;
use rkv_messages::message::Answer;
use rkv_messages::request::{Remedy, Reply};
use rkv_messages::service::raft::{ShardOp, ShardReply};
use rkv_messages::service::{CallExtras, CallId, ServiceOp, handler_busy};
use rkv_quorum::policy::majority;
use rkv_ring::{Partition, PartitionCount, Slot};

use super::service_call::to_reply;
use super::service_checks::{check_call_sizes, check_coverage_sizes};
use crate::raft::admission::Admission;
use crate::raft::services::obstacle_to_creation;
use crate::reply::{self, Done, Rejection};
use crate::services::registry::kind_conflict;

/// A client's request to the Raft service `service`.
pub(super) struct RaftServiceCall<'a> {
    pub(super) service: &'a str,
    pub(super) op: ServiceOp,
    pub(super) key: Bytes,
    /// The command or the query.
    pub(super) command: Bytes,
}

impl RaftServiceCall<'_> {
    /// Starts the call. `done` is called exactly once.
    pub(super) fn begin(self, admission: &Admission<'_>, done: Done) {
        let (node_core, service) = (admission.node_core, self.service);
        let (slot, op) = match self.check(admission) {
            Ok(checked) => checked,
            Err(rejection) => return done(*rejection, Bytes::new()),
        };
        let Some(strong) = &admission.strong else {
            return done(reply::draining(), Bytes::new());
        };
        let registered =
            || PartitionCount::new(node_core.host().raft_service_partitions(service)?).ok();
        let partitions = node_core
            .view()
            .ring()
            .keyspaces
            .service_partitions(service);
        let partition = partitions
            .or_else(registered)
            .map(|count| count.partition_of(slot));
        let leader = strong.presumed_leader(service, slot.0);
        let node = leader.unwrap_or_else(|| node_core.me().clone());
        let is_coverage = matches!(op, ShardOp::Cover { .. });
        let finish = move |result: Result<Answer, Reply>| {
            let partition = partition.unwrap_or(Partition(0));
            match result {
                Ok(Answer::Custom(page)) if is_coverage => {
                    done(reply::executed_by(node, partition), page)
                }
                Ok(answer) => done(to_reply(partition, node, answer), Bytes::new()),
                Err(reply) => done(reply, Bytes::new()),
            }
        };
        if let Some(reason) = obstacle_to_creation(node_core, service) {
            return finish(Ok(handler_busy(reason)));
        }

        let timeout_ms = admission.timeout.left_ms(node_core).into();
        let (node_core, until_ms) = (Arc::downgrade(node_core), admission.timeout.end_ms);
        strong.submit_to_service(service, slot, &op, timeout_ms, move |result| {
            match (result, node_core.upgrade()) {
                (Ok(ShardReply::Ready(answer)), _) => finish(Ok(answer)),
                (Ok(ShardReply::Deferred(ticket)), Some(node_core)) => {
                    let timeout_ms = until_ms.saturating_sub(node_core.now_ms());
                    let done = Box::new(|reply| finish(Ok(deferred_answer(reply))));
                    node_core.services().await_reply(&ticket, timeout_ms, done);
                }
                (Ok(ShardReply::Deferred(_)), None) => finish(Ok(deferred_answer(None))),
                (Err(failure), _) => finish(Err(reply::from_raft_failure(failure))),
            }
        });
    }

    /// Returns the slot and the operation, or the reply that rejects the request.
    fn check(self, admission: &Admission<'_>) -> Result<(Slot, ShardOp), Rejection> {
        let (node_core, service) = (admission.node_core, self.service);
        let view = node_core.view();
        if let Some(text) = kind_conflict(&view, service) {
            return Err(reply::error(Remedy::Again, "refused", "service_conflict", text).into());
        }
        let unsupported = |what: &str| {
            let text = format!("the service '{service}' runs on Raft, which takes no {what}");
            Box::new(reply::usage("unsupported", text))
        };
        let replicas = view.ring().replicas;
        let is_below = |quorum: Option<u32>, min: u8| quorum.is_some_and(|it| it < min.into());
        let request_id = match self.op {
            ServiceOp::CallEach { .. } => return Err(unsupported("`call_each`")),
            ServiceOp::CallWith {
                is_sloppy: true, ..
            } => return Err(unsupported("sloppy call")),
            ServiceOp::Call { n, w } | ServiceOp::CallWith { n, w, .. }
                if is_below(n, replicas) || is_below(w, majority(replicas)) =>
            {
                return Err(unsupported("quorum below a majority of all replicas"));
            }
            ServiceOp::Cover { range, .. } => {
                let slot = check_coverage_sizes(node_core, &range, &self.command)?;
                let query = self.command;
                return Ok((slot, ShardOp::Cover { range, query }));
            }
            ServiceOp::Call { .. } => None,
            ServiceOp::CallWith { request_id, .. } => request_id,
        };
        check_call_sizes(node_core, service, &self.key, &self.command)?;
        let slot = Slot::of(&self.key);
        let call = ShardOp::Call {
            key: self.key,
            command: self.command,
            extras: CallExtras {
                id: request_id.map(CallId::Request),
                ..CallExtras::default()
            },
            timeout_ms: admission.timeout.left_ms(node_core).into(),
        };
        Ok((slot, call))
    }
}

/// Returns the result of a deferred command. It has been applied, so no failure may invite a retry.
fn deferred_answer(reply: Option<coordinate::Reply>) -> Answer {
    match reply.map(|reply| reply.answer) {
        Some(
            answer @ (Answer::Custom(_)
            | Answer::Failed {
                maybe_applied: true,
                ..
            }),
        ) => answer,
        _ => Answer::Failed {
            text: "the command was applied, but its deferred reply did not arrive in time"
                .to_owned(),
            maybe_applied: true,
        },
    }
}
