//! Handles the requests that only user-defined services receive: calls, the requests of other
//! owners, and the pages of coverage calls.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::MAX_BODY;
use rkv_messages::coverage::{EntryPage, PageRange};
use rkv_messages::machine::check_size;
use rkv_messages::message::{Answer, Command, Role};
use rkv_messages::service::{
    CallExtras, CallScope, StoredTotals, UNKNOWN_REQUEST, VnodeRequest, pack, unpack,
};
use rkv_storage::Store;
use serde::Serialize;

use super::calls::NOT_A_HANDLER;
use super::{Actor, ReplyTo, Request};
use crate::cx::Cx;
use crate::effect::{Effect, send_reply};
use crate::execution::call::{Caller, Mode, PendingCall};
use crate::execution::job::{CoveragePage, JobKind};
use crate::execution::owners::Owners;
use crate::phase::Phase;
use crate::reply::{PendingReply, rejected};
use crate::service::Merged;
use crate::service::partition_reader::{PartitionReader, position, user_key};
use crate::writer::{Continuation, MergeListener, SyncMode};

/// Replies with a page of a coverage call.
pub(super) fn send_page(
    to: ReplyTo,
    page: Result<impl Serialize, Answer>,
    effects: &mut Vec<Effect>,
) {
    let checked = |body: Bytes| check_size("the page", body.len(), MAX_BODY).map(|()| body);
    match page.and_then(|page| checked(pack(&page)).map_err(rejected)) {
        Ok(body) => effects.push(Effect::Answer {
            to,
            answer: Answer::Custom(Bytes::new()),
            body,
        }),
        Err(rejection) => send_reply(to, rejection, effects),
    }
}

impl Actor {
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
        if let Err(rejection) = self.check_request(cx, &decoded, request.role) {
            return send_reply(request.to, rejection, effects);
        }
        let pending = PendingReply::stored(request.to.clone(), request.until_ms(cx));
        let as_call = |key, command| Request {
            command: Command::Custom(command),
            body: key,
            ..request
        };
        match decoded {
            VnodeRequest::Call {
                key,
                command,
                scope,
            } => {
                self.call(
                    cx,
                    as_call(key, command),
                    scope,
                    CallExtras::default(),
                    effects,
                );
            }
            VnodeRequest::CallWith {
                key,
                command,
                scope,
                extras,
            } => {
                self.call(cx, as_call(key, command), scope, extras, effects);
            }
            VnodeRequest::Merge(entries) => self.merge_replicated(cx, entries, pending, effects),
            VnodeRequest::Hint(entries) => match self.fallback_writes(cx, &entries) {
                Ok(writes) => {
                    if !writes.is_empty() {
                        self.execution.merged(&writes, None);
                    }
                    self.writer().write_then_reply(cx, writes, pending, effects);
                }
                Err(rejection) => send_reply(pending.to, rejection, effects),
            },
            VnodeRequest::Claim { rank, skipped } => {
                let owners = Owners::of(cx.view, self.id);
                self.with_election(cx, &owners, |election, candidate, _| {
                    election.handle_claim(cx, candidate, pending.to, rank, &skipped, effects);
                });
            }
            VnodeRequest::Nominate => self.execution.election.nominated(),
            VnodeRequest::Mark => {
                // This frequent request changes nothing.
                self.execution.needs_step = false;
                let peer = pending.to.node(cx.view);
                let confirmation = &self.execution.confirmation;
                let sequence = confirmation.sequence_for(peer, cx.settings.boot, &self.replica);
                send_reply(pending.to, Answer::Custom(pack(&sequence)), effects);
            }
            VnodeRequest::Totals => self.report_totals(cx, pending, effects),
            VnodeRequest::Read(range) => send_page(pending.to, self.read_page(cx, &range), effects),
            VnodeRequest::Cover {
                range,
                query,
                others,
            } => match self.merged_page(cx, &range, others) {
                Ok(EntryPage { entries, next }) => {
                    let PendingReply { to, until_ms, .. } = pending;
                    self.cover(
                        CoveragePage {
                            to,
                            query,
                            entries,
                            next,
                            until_ms,
                        },
                        effects,
                    );
                }
                Err(rejection) => send_reply(pending.to, rejection, effects),
            },
        }
    }

    /// Fails with the reply if the replica may not handle `request` in `role` now.
    fn check_request(&self, cx: &Cx<'_>, request: &VnodeRequest, role: Role) -> Result<(), Answer> {
        let has_lost_writes = matches!(
            self.phase,
            Phase::CatchingUp { lost: true, .. } | Phase::Forwarding { lost: true, .. }
        );
        match request {
            // An election waits for every owner, whatever its state.
            VnodeRequest::Claim { .. } | VnodeRequest::Nominate => Ok(()),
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

    /// Handles a [`Command::Custom`], whose body is its key.
    pub(super) fn call(
        &mut self,
        cx: &Cx<'_>,
        request: Request,
        scope: CallScope,
        extras: CallExtras,
        effects: &mut Vec<Effect>,
    ) {
        let until_ms = request.until_ms(cx);
        let command = match request.command {
            Command::Custom(command) if cx.has_executor() => command,
            _ if extras.id.is_some() => {
                return send_reply(request.to, rejected(NOT_A_HANDLER), effects);
            }
            _ => return self.decide(cx, request, effects),
        };
        let mode = if request.role == Role::Fallback {
            Mode::Fallback
        } else if scope.has_majority(cx.view.ring().replicas) && !extras.is_sloppy {
            Mode::Executor
        } else {
            Mode::AnyOwner
        };
        let call = PendingCall {
            caller: Caller::Request(request.to),
            key: request.body,
            command,
            scope,
            extras,
            mode,
            since_ms: cx.now_ms,
            until_ms,
        };
        self.admit(cx, call, effects);
    }

    /// Replies with the current totals, once the store and any handoff target have those entries.
    fn report_totals(&mut self, cx: &Cx<'_>, mut pending: PendingReply, effects: &mut Vec<Effect>) {
        pending.reply = Answer::Custom(pack(&StoredTotals {
            boot: cx.settings.boot,
            failed_writes: self.writes.failures(),
            totals: self.replica.exact_totals(),
        }));
        let gate = self.source.last_gate(&self.phase);
        if self.replica.in_flight() == 0 && gate.is_none() {
            return send_reply(pending.to, pending.reply, effects);
        }
        self.writer().write_and_confirm(
            cx,
            [],
            SyncMode::Configured,
            Continuation::Answer(pending, gate),
            effects,
        );
    }

    /// Returns read access to the entries, or to the hints of a fallback.
    pub(crate) fn reader<'a>(
        &'a self,
        store: &'a dyn Store,
        is_fallback: bool,
    ) -> PartitionReader<'a> {
        PartitionReader {
            service: self.id.service,
            replica: &self.replica,
            store,
            is_sorted: self.vnode.has_sorted_keys(),
            is_fallback,
        }
    }

    /// Reads a page. Fails with [`Answer::Busy`] if another replica should be asked.
    fn read_page(&self, cx: &Cx<'_>, range: &PageRange) -> Result<EntryPage, Answer> {
        if matches!(self.phase, Phase::CatchingUp { .. }) {
            return Err(Answer::Busy);
        }
        self.reader(cx.store, false)
            .page(range)
            .map_err(|_| Answer::Busy)
    }

    /// Returns the live entries of the range that this replica's page and all `others` cover, by
    /// their user keys.
    fn merged_page(
        &self,
        cx: &Cx<'_>,
        range: &PageRange,
        others: Vec<EntryPage>,
    ) -> Result<EntryPage, Answer> {
        let local = self.read_page(cx, range)?;
        let ends = others.iter().map(|page| &page.next);
        let next = ends.fold(&local.next, Ord::min).clone();
        let end = position(self.id.service, &next);
        let mut merged: BTreeMap<Bytes, Bytes> = local.entries.into_iter().collect();
        for (key, entry) in others.into_iter().flat_map(|page| page.entries) {
            if let Merged::Changed(entry) = self.vnode.merge(merged.get(&key), &entry) {
                merged.insert(key, entry);
            }
        }
        let covered = merged.into_iter().take_while(|(key, _)| *key < end);
        let live = covered.filter(|(_, entry)| self.vnode.nature(entry).is_live(cx.wall_ms));
        let entries = live.filter_map(|(key, entry)| Some((user_key(&key)?, entry)));
        let entries = entries.collect();
        Ok(EntryPage { entries, next })
    }

    /// Runs a query on a page, or queues it for the handler.
    fn cover(&mut self, page: CoveragePage, effects: &mut Vec<Effect>) {
        self.counters.commands_handled += 1;
        match &mut self.execution.runner {
            Some(runner) if runner.is_full() => send_reply(page.to, Answer::Busy, effects),
            Some(runner) => runner.push(JobKind::Coverage(page)),
            None => {
                let (to, page) = page.evaluate(&mut *self.vnode);
                send_page(to, page, effects);
            }
        }
    }
}
