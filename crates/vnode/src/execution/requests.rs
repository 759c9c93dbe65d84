//! Handles what arrives at a replica of a user-defined service: calls, the requests of other owners,
//! and the pages of coverage calls.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::message::{Answer, Role};
use rkv_messages::service::admin::AdminOp;
use rkv_messages::service::{
    CallExtras, CallScope, StoredTotals, VnodeRequest, handler_busy, pack,
};
use rkv_ring::NodeName;

use super::commits::{fallback_writes, merged_writes};
use super::coverage::{merged_page, read_page, send_page};
use super::election::Claim;
use super::owners::Owners;
use super::{Execution, Turn, scheduled};
use crate::effect::Effect;
use crate::reply::{PendingReply, ReplyTo, rejected};
use crate::service::call::{Caller, Mode, PendingCall};
use crate::service::failure::NO_MESSAGES;
use crate::service::job::{CoveragePage, JobKind};
use crate::writer::{Continuation, MergeListener, SyncMode};

pub(crate) const NOT_A_HANDLER: &str = "only a `Handler` accepts request IDs and messages";
pub(super) const NEEDS_UPGRADE: &str =
    "the cluster has not been upgraded; run `rkv cluster upgrade` once all members are";

/// A call as a coordinator has sent it.
pub(crate) struct CallRequest {
    pub(crate) key: Bytes,
    pub(crate) command: Bytes,
    pub(crate) scope: CallScope,
    pub(crate) extras: CallExtras,
}

impl CallRequest {
    /// Returns the call that `request` carries, if it is one.
    pub(crate) fn of(request: &VnodeRequest) -> Option<CallRequest> {
        let (key, command, scope, extras) = match request {
            VnodeRequest::Call {
                key,
                command,
                scope,
            } => (key, command, scope, CallExtras::default()),
            VnodeRequest::CallWith {
                key,
                command,
                scope,
                extras,
            } => (key, command, scope, extras.clone()),
            _ => return None,
        };
        Some(CallRequest {
            key: key.clone(),
            command: command.clone(),
            scope: *scope,
            extras,
        })
    }
}

impl Execution {
    /// Queues, runs or rejects a call that addresses the replica in `role`.
    pub(crate) fn call(
        &mut self,
        turn: &mut Turn<'_>,
        request: CallRequest,
        role: Role,
        pending: PendingReply,
    ) {
        let has_majority = request.scope.has_majority(turn.cx.view.ring().replicas);
        let needs_stale_read = || {
            !Owners::of(turn.cx.view, turn.id).has_live_majority()
                && turn.writer.vnode.is_stale_read(&request.command)
        };
        let mode = if role == Role::Fallback {
            Mode::Fallback
        } else if has_majority && !request.extras.is_sloppy && !needs_stale_read() {
            Mode::Executor
        } else {
            Mode::AnyOwner
        };
        let call = PendingCall {
            caller: Caller::Request(pending.to),
            key: request.key,
            command: request.command,
            scope: request.scope,
            extras: request.extras,
            mode,
            since_ms: turn.cx.now_ms,
            until_ms: pending.until_ms,
            admin: None,
        };
        if let Err(rejection) = self.check_call(turn, &call) {
            return self.reject(turn, call.caller, rejection);
        }
        match (call.mode, &mut self.runner) {
            (Mode::Executor, _) => self.confirmation.push(call),
            (_, Some(runner)) => runner.push(JobKind::Command(call)),
            (_, None) => self.execute_inline(turn, call),
        }
    }

    /// Returns whether the queue of `call`, and the node's memory, have room for it.
    fn has_room_for(&self, turn: &Turn<'_>, call: &PendingCall) -> bool {
        let is_full = match (call.mode, &self.runner) {
            (Mode::Executor, _) => self.confirmation.is_full(),
            (_, Some(runner)) => runner.is_full(),
            (_, None) => false,
        };
        !is_full
            && turn
                .cx
                .services
                .memory
                .may_queue(self.queued_bytes(), call.bytes())
    }

    /// Returns why the partition accepts no message now, if it does not.
    fn obstacle_to_message(&self, turn: &Turn<'_>, call: &PendingCall) -> Option<&'static str> {
        if turn.is_paused() {
            Some("the service is paused")
        } else if self.confirmation.is_full_of_messages() || !self.has_room_for(turn, call) {
            Some("its queue is full")
        } else if turn
            .cx
            .services
            .aborts
            .has_suspended_commands(turn.id.service)
        {
            Some("the service has aborted its executor repeatedly")
        } else {
            None
        }
    }

    /// Queues an operator's request for the executor. A full queue does not keep it out.
    fn handle_admin(&mut self, turn: &mut Turn<'_>, op: AdminOp, pending: PendingReply) {
        let call = PendingCall {
            caller: Caller::Request(pending.to),
            key: Bytes::new(),
            command: Bytes::new(),
            scope: CallScope::default(),
            extras: CallExtras::default(),
            mode: Mode::Executor,
            since_ms: turn.cx.now_ms,
            until_ms: pending.until_ms,
            admin: Some(Box::new(op)),
        };
        match turn.may_run(&call) {
            true => self.confirmation.push(call),
            false => self.reject(turn, call.caller, Answer::Busy),
        }
    }

    /// Fails with the reply if this replica cannot accept `call`.
    fn check_call(&self, turn: &Turn<'_>, call: &PendingCall) -> Result<(), Answer> {
        let has_id = call.extras.id.is_some();
        if (has_id || call.extras.is_sloppy) && !turn.cx.view.ring().has_actors() {
            Err(rejected(format!(
                "cannot use request IDs or fallbacks: {NEEDS_UPGRADE}"
            )))
        } else if has_id && self.runner.is_none() {
            Err(rejected(NOT_A_HANDLER))
        } else if has_id && call.mode != Mode::Executor {
            Err(rejected(
                "a call with a request ID needs a majority quorum, and cannot be sloppy",
            ))
        } else if call.mode == Mode::Fallback && !turn.writer.vnode.runs_on_fallbacks() {
            Err(handler_busy(
                "no owner of the key is up, and the service does not run on fallbacks",
            ))
        } else if !turn.may_run(call) {
            Err(Answer::Busy)
        } else if let Some(obstacle) = call
            .is_message()
            .then(|| self.obstacle_to_message(turn, call))
            .flatten()
        {
            // The sender backs off, whereas a coordinator would try the other owners.
            Err(handler_busy(&format!("{NO_MESSAGES}: {obstacle}")))
        } else if turn.is_paused() {
            Err(paused(turn))
        } else if !self.has_room_for(turn, call) {
            Err(Answer::Busy)
        } else {
            Ok(())
        }
    }

    /// Ends a command of which nothing was applied.
    pub(super) fn reject(&mut self, turn: &mut Turn<'_>, caller: Caller, reply: Answer) {
        match (caller, reply) {
            (Caller::Request(to), Answer::Busy) => {
                let executor = self.election.other_executor(turn.cx.now_ms);
                let name = executor.map_or("", NodeName::as_str);
                turn.effects.push(Effect::Answer {
                    to,
                    answer: Answer::Busy,
                    body: Bytes::copy_from_slice(name.as_bytes()),
                });
            }
            (Caller::Request(to), reply) => turn.reply(to, reply),
            (Caller::Timer(key), Answer::Failed { text, .. }) => {
                scheduled::retry(turn, &key, &text)
            }
            (Caller::Timer(key), _) => scheduled::retry(turn, &key, "the partition is busy"),
            (Caller::Shard, _) => unreachable!("a replica on the ring has no shard"),
        }
    }

    /// Handles any request but a call. The actor has checked that the replica may answer it.
    pub(crate) fn handle_request(
        &mut self,
        turn: &mut Turn<'_>,
        request: VnodeRequest,
        pending: PendingReply,
    ) {
        let cx = turn.cx;
        match request {
            VnodeRequest::Call { .. } | VnodeRequest::CallWith { .. } | VnodeRequest::Custody => {
                unreachable!("the actor handles these, or passes them to `Execution::call`")
            }
            VnodeRequest::AwaitReply(_) => {
                turn.reply(pending.to, rejected("only a Raft service has tickets"))
            }
            VnodeRequest::Merge(entries) => self.merge_batch(turn, entries, pending),
            VnodeRequest::Hint(entries) => self.store_as_fallback(turn, &entries, pending),
            VnodeRequest::Claim { rank, skipped } => {
                let claim = Claim {
                    contender: pending.to.node(cx.view).clone(),
                    to: pending.to,
                    rank,
                    skipped,
                };
                self.handle_claim(turn, claim);
            }
            VnodeRequest::RelayedClaim { contender, rank } => {
                let claim = Claim {
                    contender,
                    to: pending.to,
                    rank,
                    skipped: Vec::new(),
                };
                self.handle_claim(turn, claim);
            }
            VnodeRequest::Relay { to, request } => self.relay.pass_on(turn, &to, &request, pending),
            VnodeRequest::Admin(op) => self.handle_admin(turn, op, pending),
            VnodeRequest::Cover { .. } if turn.is_paused() => turn.reply(pending.to, paused(turn)),
            VnodeRequest::Nominate => self.election.nominated(),
            VnodeRequest::Mark => self.report_sequence(turn, pending.to),
            VnodeRequest::Totals => report_totals(turn, pending),
            VnodeRequest::Read(range) => {
                send_page(pending.to, read_page(turn, &range), turn.effects)
            }
            VnodeRequest::Cover {
                range,
                query,
                others,
            } => match merged_page(turn, &range, others) {
                Ok(page) => {
                    let page = CoveragePage {
                        to: pending.to,
                        query,
                        entries: page.entries,
                        next: page.next,
                        until_ms: pending.until_ms,
                    };
                    self.cover(turn, page);
                }
                Err(rejection) => turn.reply(pending.to, rejection),
            },
        }
    }

    fn handle_claim(&mut self, turn: &mut Turn<'_>, claim: Claim) {
        let owners = Owners::of(turn.cx.view, turn.id);
        let candidate = self.candidate(turn.is_serving(), turn.writer.entries, &owners);
        (self.election).handle_claim(turn.cx, candidate, claim, turn.effects);
    }

    /// Merges the batch of a command that another owner has executed: all of it, or nothing.
    pub(crate) fn merge_batch(
        &mut self,
        turn: &mut Turn<'_>,
        entries: BTreeMap<Bytes, Bytes>,
        pending: PendingReply,
    ) {
        match merged_writes(turn, entries) {
            Ok(writes) => {
                self.confirmation
                    .record_write(pending.to.node(turn.cx.view));
                (turn.writer).merge_batch(turn.cx, writes, pending, self, turn.effects);
            }
            Err(rejection) => turn.reply(pending.to, rejection),
        }
    }

    fn store_as_fallback(
        &mut self,
        turn: &mut Turn<'_>,
        entries: &BTreeMap<Bytes, Bytes>,
        pending: PendingReply,
    ) {
        match fallback_writes(turn, entries) {
            Ok(hints) => {
                // A command that runs on this fallback reads the hints.
                if !hints.is_empty() {
                    self.merged(&hints, None);
                }
                (turn.writer).write_then_reply(turn.cx, hints, pending, turn.effects);
            }
            Err(rejection) => turn.reply(pending.to, rejection),
        }
    }

    /// Answers the read barrier of another owner.
    fn report_sequence(&mut self, turn: &mut Turn<'_>, to: ReplyTo) {
        // This frequent request changes nothing.
        self.wakeups.needs_step = false;
        let (peer, boot) = (to.node(turn.cx.view), turn.cx.settings.boot);
        let sequence = self
            .confirmation
            .sequence_for(peer, boot, turn.writer.entries);
        turn.reply(to, Answer::Custom(pack(&sequence)));
    }

    /// Runs a query on a page, or queues it for the handler.
    fn cover(&mut self, turn: &mut Turn<'_>, page: CoveragePage) {
        *turn.commands_handled += 1;
        let has_memory = turn
            .cx
            .services
            .memory
            .may_queue(self.queued_bytes(), usize::MAX);
        match &mut self.runner {
            Some(runner) if runner.is_full() || !(has_memory || runner.is_idle()) => {
                turn.reply(page.to, Answer::Busy)
            }
            Some(runner) => runner.push(JobKind::Coverage(page)),
            None => {
                let (to, page) = page.evaluate(turn.writer.vnode);
                send_page(to, page, turn.effects);
            }
        }
    }
}

fn paused(turn: &Turn<'_>) -> Answer {
    let name = turn.service_name();
    handler_busy(&format!(
        "the service is paused until `rkv service resume {name}`"
    ))
}

/// Replies with the current totals, once the store and any handoff target have those entries.
fn report_totals(turn: &mut Turn<'_>, mut pending: PendingReply) {
    let writer = &mut turn.writer;
    pending.reply = Answer::Custom(pack(&StoredTotals {
        boot: turn.cx.settings.boot,
        failed_writes: writer.pending.failures(),
        totals: writer.entries.exact_totals(),
    }));
    let gate = writer.source.last_gate(writer.phase);
    if writer.entries.in_flight() == 0 && gate.is_none() {
        return turn.reply(pending.to, pending.reply);
    }
    let then = Continuation::Answer(pending, gate);
    writer.write_and_confirm(turn.cx, [], SyncMode::Configured, then, turn.effects);
}
