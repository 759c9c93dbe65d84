//! Checks the requests that only user-defined services receive, and lends the replica to
//! [`Execution`] for them and for its other events.

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, RequestId, Role};
use rkv_messages::service::admin::{AdminOp, AdminPage};
use rkv_messages::service::{Custody, UNKNOWN_REQUEST, VnodeRequest, handler_busy, pack, unpack};
use rkv_ring::NodeName;
use rkv_storage::Store;

use super::{Actor, Request};
use crate::cx::Cx;
use crate::effect::{Effect, send_reply};
use crate::execution::{CallRequest, Execution, FollowUp, NOT_A_HANDLER, Turn};
use crate::phase::Phase;
use crate::reply::{PendingReply, rejected};
use crate::service::admin::forget_aborts;
use crate::service::job::JobId;
use crate::service::partition_reader::PartitionReader;
use crate::service::work::Completion;
use crate::writer::ReplicaWriter;

impl Actor {
    /// Returns whether this replica is the one that runs its partition's commands.
    #[doc(hidden)]
    pub fn is_executor(&self) -> bool {
        self.execution.is_executor()
    }

    pub(super) fn with_execution<T>(
        &mut self,
        cx: &Cx<'_>,
        effects: &mut Vec<Effect>,
        handle: impl FnOnce(&mut Execution, &mut Turn<'_>) -> T,
    ) -> T {
        let mut turn = Turn {
            cx,
            id: self.id,
            is_closed: self.is_closed,
            is_importing: self.is_importing(),
            reap_watermark: self.gc.reaping.watermark(),
            writer: ReplicaWriter {
                phase: &self.phase,
                entries: &mut self.replica,
                vnode: &mut *self.vnode,
                source: &mut self.source,
                pending: &mut self.writes,
            },
            ids: &mut self.ids,
            effects,
            commands_handled: &mut self.counters.commands_handled,
        };
        handle(&mut self.execution, &mut turn)
    }

    fn follow_up(&mut self, cx: &Cx<'_>, follow_up: FollowUp, effects: &mut Vec<Effect>) {
        match follow_up {
            FollowUp::Nothing => {}
            FollowUp::PumpExchanges => self.pump_exchanges(cx, effects),
            FollowUp::AdvanceHandoff => {
                self.step_source(cx, effects, |source, replica, effects| {
                    source.tick(cx, replica, effects)
                })
            }
        }
    }

    /// Handles a command that carries a [`VnodeRequest`].
    pub(super) fn service_request(
        &mut self,
        cx: &Cx<'_>,
        request: Request,
        effects: &mut Vec<Effect>,
    ) {
        let Some(decoded) = unpack(&request.body) else {
            return send_reply(request.to, rejected(UNKNOWN_REQUEST), effects);
        };
        if let Some(reply) = self.reply_in_any_phase(cx, &decoded) {
            return send_reply(request.to, reply, effects);
        }
        if let Err(rejection) = self.check_request(cx, &decoded, request.role) {
            return send_reply(request.to, rejection, effects);
        }
        match CallRequest::of(&decoded) {
            Some(call) => self.call(cx, call, request, effects),
            None => {
                let until_ms = request.until_ms(cx);
                let pending = PendingReply::stored(request.to, until_ms);
                self.with_execution(cx, effects, |execution, turn| {
                    execution.handle_request(turn, decoded, pending);
                });
            }
        }
    }

    /// Handles `request` if it needs no executor and no complete replica, and returns the reply.
    fn reply_in_any_phase(&mut self, cx: &Cx<'_>, request: &VnodeRequest) -> Option<Answer> {
        let admin_reply = |has_changed| {
            Answer::Custom(pack(&AdminPage {
                has_changed,
                ..AdminPage::default()
            }))
        };
        Some(match request {
            VnodeRequest::Custody => Answer::Custom(pack(&match self.is_whole() {
                true => Custody::Complete,
                false => Custody::Incomplete,
            })),
            VnodeRequest::Admin(AdminOp::AcceptLoss) => {
                let is_stranded = self.is_stranded(cx);
                if let Some(catch_up) = self.catch_up.as_mut().filter(|_| is_stranded) {
                    catch_up.custody.accept_loss();
                }
                admin_reply(is_stranded)
            }
            VnodeRequest::Admin(AdminOp::ForgetAborts) => {
                forget_aborts(&cx.services.aborts, self.id.service)
            }
            VnodeRequest::Admin(_) if !cx.has_executor() => {
                rejected("the service stores no entries")
            }
            _ => return None,
        })
    }

    /// Fails with the reply if the replica may not handle `request` in `role` now.
    fn check_request(&self, cx: &Cx<'_>, request: &VnodeRequest, role: Role) -> Result<(), Answer> {
        let has_lost_writes = matches!(
            self.phase,
            Phase::CatchingUp { lost: true, .. } | Phase::Forwarding { lost: true, .. }
        );
        match request {
            // An election waits for every owner, whatever its state.
            VnodeRequest::Claim { .. }
            | VnodeRequest::RelayedClaim { .. }
            | VnodeRequest::Relay { .. }
            | VnodeRequest::Nominate => Ok(()),
            _ if self.is_importing() || self.replica.is_full() => Err(Answer::Busy),
            VnodeRequest::Hint(_) | VnodeRequest::CallWith { .. }
                if role == Role::Fallback && cx.has_executor() =>
            {
                Ok(())
            }
            _ if !self.may_answer(cx, role) => Err(Answer::NotOwner(cx.view.id())),
            VnodeRequest::Mark | VnodeRequest::Totals if has_lost_writes => Err(Answer::Busy),
            VnodeRequest::Mark | VnodeRequest::Totals | VnodeRequest::Merge(_) => Ok(()),
            // The handoff target may already be the owner and have later writes.
            _ if self.phase.relays_reads() => Err(Answer::Busy),
            _ => Ok(()),
        }
    }

    /// Handles `call`, which `request` has carried.
    pub(super) fn call(
        &mut self,
        cx: &Cx<'_>,
        call: CallRequest,
        request: Request,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(cause) = self.stranding_cause(cx.view) {
            send_reply(request.to, handler_busy(cause), effects);
        } else if cx.has_executor() {
            let until_ms = request.until_ms(cx);
            let pending = PendingReply::stored(request.to, until_ms);
            self.with_execution(cx, effects, |execution, turn| {
                execution.call(turn, call, request.role, pending);
            });
        } else if call.extras.id.is_some() {
            send_reply(request.to, rejected(NOT_A_HANDLER), effects);
        } else {
            let request = Request {
                command: Command::Custom(call.command),
                body: call.key,
                ..request
            };
            self.decide(cx, request, effects);
        }
    }

    /// Merges the only entry of a command that another owner has executed.
    pub(super) fn merge_replicated_entry(
        &mut self,
        cx: &Cx<'_>,
        key: Bytes,
        entry: Bytes,
        pending: PendingReply,
        effects: &mut Vec<Effect>,
    ) {
        let Some(unflushed) = self.contents().above(cx, &key, entry) else {
            return send_reply(pending.to, Answer::Stored, effects);
        };
        // Copy the entry, because it shares its buffer with other messages.
        let entries = [(key, Bytes::copy_from_slice(&unflushed))].into();
        self.with_execution(cx, effects, |execution, turn| {
            execution.merge_batch(turn, entries, pending);
        });
    }

    /// Passes another node's reply to the catch-up or the execution. Returns `false` if neither awaits
    /// it.
    pub(super) fn handle_peer_reply(
        &mut self,
        cx: &Cx<'_>,
        from: &NodeName,
        id: RequestId,
        reply: &Answer,
        effects: &mut Vec<Effect>,
    ) -> bool {
        if let Some(catch_up) = &mut self.catch_up
            && catch_up.custody.handle_reply(cx.view, self.id, id, reply)
        {
            return true;
        }
        let follow_up = self.with_execution(cx, effects, |execution, turn| {
            execution.handle_reply(turn, from, id, reply)
        });
        follow_up
            .map(|follow_up| self.follow_up(cx, follow_up, effects))
            .is_some()
    }

    pub(super) fn advance_calls(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if cx.has_executor() {
            self.with_execution(cx, effects, Execution::advance);
        }
    }

    pub(super) fn work_completed(
        &mut self,
        cx: &Cx<'_>,
        completion: Completion,
        effects: &mut Vec<Effect>,
    ) {
        let follow_up = self.with_execution(cx, effects, |execution, turn| match completion {
            Completion::Job(job) => execution.finish_job(turn, *job),
            Completion::Delivery(key, result) => {
                execution.delivery_ended(turn, key, result);
                FollowUp::Nothing
            }
        });
        self.follow_up(cx, follow_up, effects);
    }

    /// Returns the reader for a job's access to `key`, or to a range for `None`. Returns `None` if
    /// the job was aborted.
    pub(crate) fn job_reader<'a>(
        &'a mut self,
        id: JobId,
        key: Option<&Bytes>,
        store: &'a dyn Store,
        is_fallback: bool,
    ) -> Option<PartitionReader<'a>> {
        self.execution
            .record_read(id, key)
            .then(|| PartitionReader {
                service: self.id.service,
                replica: &self.replica,
                store,
                is_sorted: self.vnode.has_sorted_keys(),
                is_fallback,
            })
    }
}
