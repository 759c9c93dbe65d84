//! Handles the requests that only user-defined services receive: calls with a quorum, batches of
//! replicated entries, and the pages of coverage calls.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::MAX_BODY;
use rkv_messages::coverage::{EntryPage, PageRange, ResultPage};
use rkv_messages::machine::check_size;
use rkv_messages::message::{Answer, Command, RequestId, Role};
use rkv_messages::service::{CallScope, VnodeRequest, pack, unpack};

use super::confirmation::{confirmations_needed, sender};
use super::reply::{PendingReply, rejected, send_reply};
use super::{Actor, ReplyTo, Request};
use crate::cx::Cx;
use crate::effect::Effect;
use crate::phase::Phase;
use crate::service::Merged;
use crate::service::partition_reader::{PartitionReader, user_key};

impl Actor {
    /// Handles a command that carries a [`VnodeRequest`].
    pub(super) fn service_request(
        &mut self,
        cx: &Cx<'_>,
        request: Request,
        effects: &mut Vec<Effect>,
    ) {
        let Some(decoded) = unpack(&request.body) else {
            let text = "failed to decode the request; upgrade this node";
            return send_reply(request.to, rejected(text), effects);
        };
        let page = match decoded {
            VnodeRequest::Merge(entries) => {
                let pending = PendingReply::stored(request.to.clone(), request.until_ms(cx));
                return self.merge_replicated(cx, entries, pending, effects);
            }
            VnodeRequest::Mark => return self.report_sequence(cx, request.to, effects),
            // The handoff target may already be the owner and have later writes.
            _ if self.phase.relays_reads() => Err(Answer::Busy),
            VnodeRequest::Call {
                key,
                command,
                scope,
            } => {
                let call = Request {
                    command: Command::Custom(command),
                    body: key,
                    ..request
                };
                return match !cx.is_coordinated && cx.has_entries {
                    true => self.confirm_call(cx, call, scope, effects),
                    false => self.decide(cx, call, scope, effects),
                };
            }
            VnodeRequest::Read(range) => self.read_page(cx, &range).map(|page| pack(&page)),
            VnodeRequest::Cover {
                range,
                query,
                others,
            } => self
                .cover_page(cx, &range, &query, others)
                .map(|page| pack(&page)),
        };
        let page = page.and_then(|page| match check_size("the page", page.len(), MAX_BODY) {
            Ok(()) => Ok(page),
            Err(text) => Err(rejected(text)),
        });
        match page {
            Ok(body) => effects.push(Effect::Answer {
                to: request.to,
                answer: Answer::Custom(Bytes::new()),
                body,
            }),
            Err(rejection) => send_reply(request.to, rejection, effects),
        }
    }

    /// Executes a service's command once this replica has all acknowledged writes. A call that has
    /// opted out of majority quorums does not wait.
    pub(super) fn confirm_call(
        &mut self,
        cx: &Cx<'_>,
        request: Request,
        scope: CallScope,
        effects: &mut Vec<Effect>,
    ) {
        let replicas = cx.view.ring().replicas;
        let has_majority = scope.each.is_none()
            && scope.n.is_none_or(|n| n >= replicas)
            && scope.w.is_none_or(|w| w > replicas / 2);
        let is_catching_up = matches!(self.phase, Phase::CatchingUp { .. });
        // The source of a handoff has already confirmed the commands that it relays.
        let is_exempt = !has_majority || is_catching_up || request.role != Role::Owner;
        if is_exempt || confirmations_needed(cx, self.id) == 0 {
            return self.execute_call(cx, request, scope, effects);
        }
        if self.confirmation.is_full() {
            return send_reply(request.to, Answer::Busy, effects);
        }
        self.confirmation.push(request, scope, cx.now_ms);
        self.run_confirmation(cx, effects);
    }

    fn execute_call(
        &mut self,
        cx: &Cx<'_>,
        request: Request,
        scope: CallScope,
        effects: &mut Vec<Effect>,
    ) {
        if !self.phase.relays_reads() {
            self.decide(cx, request, scope, effects);
        } else if scope == CallScope::default() {
            self.relay(cx, request, effects);
        } else {
            send_reply(request.to, Answer::Busy, effects);
        }
    }

    /// Executes one confirmed command. The next needs a step of its own to see these writes.
    pub(super) fn execute_confirmed_call(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let Some((request, scope)) = self.confirmation.pop_confirmed(cx.now_ms) else {
            return;
        };
        if request.within_ms == 0 || self.replica.is_full() {
            return send_reply(request.to, Answer::Busy, effects);
        }
        self.execute_call(cx, request, scope, effects);
    }

    pub(super) fn run_confirmation(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let (replica, ids) = (&self.replica, &mut self.ids);
        self.confirmation
            .advance(cx, self.id, replica, self.writes.failures(), ids, effects);
    }

    /// Replies with this replica's write sequence, unless it may have lost writes that it
    /// acknowledged.
    fn report_sequence(&self, cx: &Cx<'_>, to: ReplyTo, effects: &mut Vec<Effect>) {
        let is_lost = matches!(
            self.phase,
            Phase::CatchingUp { lost: true, .. } | Phase::Forwarding { lost: true, .. }
        );
        if is_lost {
            return send_reply(to, Answer::Busy, effects);
        }
        let sequence =
            self.confirmation
                .sequence_for(sender(cx, &to), cx.settings.boot, &self.replica);
        send_reply(to, Answer::Custom(pack(&sequence)), effects);
    }

    /// Handles a peer's reply to a request for its write sequence. Returns `false` if `id` is not
    /// such a request.
    pub(super) fn handle_sequence_reply(
        &mut self,
        cx: &Cx<'_>,
        id: RequestId,
        reply: &Answer,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let Some(must_sync) = self
            .confirmation
            .handle_reply(id, reply, self.id, &self.replica)
        else {
            return false;
        };
        if must_sync {
            self.pump_exchanges(cx, effects);
        }
        self.run_confirmation(cx, effects);
        true
    }

    fn reader<'a>(&'a self, cx: &Cx<'a>) -> PartitionReader<'a> {
        PartitionReader {
            service: self.id.service,
            replica: &self.replica,
            store: cx.store,
            is_sorted: self.vnode.has_sorted_keys(),
        }
    }

    /// Reads a page. Fails with [`Answer::Busy`] if another replica should be asked.
    fn read_page(&self, cx: &Cx<'_>, range: &PageRange) -> Result<EntryPage, Answer> {
        if matches!(self.phase, Phase::CatchingUp { .. }) {
            return Err(Answer::Busy);
        }
        self.reader(cx).page(range).map_err(|_| Answer::Busy)
    }

    /// Runs a query on the live entries of the range that this page and all `others` cover.
    fn cover_page(
        &mut self,
        cx: &Cx<'_>,
        range: &PageRange,
        query: &Bytes,
        others: Vec<EntryPage>,
    ) -> Result<ResultPage, Answer> {
        let local = self.read_page(cx, range)?;
        let ends = others.iter().map(|page| &page.next);
        let next = ends.fold(&local.next, Ord::min).clone();
        let end = self.reader(cx).position(&next);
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
        self.counters.commands_handled += 1;
        let items = self.vnode.handle_coverage(query, entries);
        let items = items.map_err(rejected)?;
        Ok(ResultPage { items, next })
    }
}
