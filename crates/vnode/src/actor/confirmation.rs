//! Holds back the commands of user-defined services until the [`ReadBarrier`] confirms them, and
//! reports this replica's write mark to the other owners.

use bytes::Bytes;
use rkv_messages::message::{Answer, Message, RequestId, Role, Totals};
use rkv_messages::service::{CallScope, VnodeRequest, WriteMark, pack, unpack};
use rkv_ring::{NodeName, RingId, Slot};

use super::reply::send_reply;
use super::{Actor, Request};
use crate::cx::Cx;
use crate::effect::{Effect, ReplyTo};
use crate::phase::Phase;
use crate::repair::anti_entropy::{Exchange, ExchangeMode};
use crate::repair::read_barrier::{ReadBarrier, WriteCounts};
use crate::replica_store::MAX_QUEUED_WRITES;

/// How long a command waits for an exchange before it is left to another owner.
const MAX_EXCHANGE_WAIT_MS: u64 = 250;
/// The timeout of a request for a mark.
const PROBE_TIMEOUT_MS: u32 = 1_000;

struct WaitingCall {
    request: Request,
    scope: CallScope,
    since_ms: u64,
}

impl WaitingCall {
    fn until_ms(&self) -> u64 {
        self.since_ms + u64::from(self.request.within_ms)
    }
}

/// A replica's read barrier and write counts, which are valid under one ring.
#[derive(Default)]
pub(super) struct Confirmation {
    ring: Option<RingId>,
    barrier: ReadBarrier<WaitingCall>,
    pub(super) writes: WriteCounts,
    /// The exchange with a peer that may have other writes, and the mark that it had reported.
    sync: Option<(Exchange, WriteMark)>,
    /// The replica's number of failed writes when the barrier last advanced.
    failures: u64,
}

impl Confirmation {
    pub(super) fn is_in_progress(&self) -> bool {
        self.barrier.len() > 0 || self.sync.is_some()
    }

    pub(super) fn exchange_mut(&mut self) -> Option<&mut Exchange> {
        self.sync.as_mut().map(|(exchange, _)| exchange)
    }
}

impl Actor {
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
        if is_exempt || self.confirmations_needed(cx) == 0 {
            return self.execute_call(cx, request, scope, effects);
        }
        if self.confirmation.barrier.len() >= MAX_QUEUED_WRITES {
            return send_reply(request.to, Answer::Busy, effects);
        }
        self.confirmation.barrier.push(WaitingCall {
            request,
            scope,
            since_ms: cx.now_ms,
        });
        self.run_confirmation(cx, effects);
    }

    /// Returns how many of the other owners include one that has any given acknowledged write.
    fn confirmations_needed(&self, cx: &Cx<'_>) -> usize {
        let majority = usize::from(cx.view.ring().replicas / 2 + 1);
        cx.view.owners_of(self.id).len().saturating_sub(majority)
    }

    fn execute_call(
        &mut self,
        cx: &Cx<'_>,
        request: Request,
        scope: CallScope,
        effects: &mut Vec<Effect>,
    ) {
        if !self.relays_reads() {
            self.decide(cx, request, scope, effects);
        } else if scope == CallScope::default() {
            self.relay(cx, request, effects);
        } else {
            send_reply(request.to, Answer::Busy, effects);
        }
    }

    /// Returns whether [`Event::Confirmed`](super::Event::Confirmed) is due.
    pub(crate) fn has_confirmed_call(&self) -> bool {
        self.confirmation.barrier.has_confirmed()
    }

    /// Executes one confirmed command. The next needs a step of its own to see these writes.
    pub(super) fn execute_confirmed_call(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let Some(mut call) = self.confirmation.barrier.pop_confirmed() else {
            return;
        };
        let left_ms = call.until_ms().saturating_sub(cx.now_ms);
        if left_ms == 0 || self.replica.is_full() {
            return send_reply(call.request.to, Answer::Busy, effects);
        }
        call.request.within_ms = u32::try_from(left_ms).unwrap_or(u32::MAX);
        self.execute_call(cx, call.request, call.scope, effects);
    }

    /// Starts afresh under a new ring, or under none if the replica is closed. The waiting commands
    /// are routed again.
    pub(super) fn reset_confirmation(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if self.confirmation.ring == self.applied_ring {
            return;
        }
        let fresh = Confirmation {
            ring: self.applied_ring,
            ..Confirmation::default()
        };
        let previous = std::mem::replace(&mut self.confirmation, fresh);
        for call in previous.barrier.into_commands() {
            send_reply(call.request.to, Answer::NotOwner(cx.view.id()), effects);
        }
    }

    /// Advances the exchange and the round, and rejects the commands that have waited too long.
    pub(super) fn run_confirmation(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if !self.confirmation.is_in_progress() {
            return;
        }
        let needed = self.confirmations_needed(cx);
        let mut peers = cx.view.others_of(self.id);
        peers.retain(|node| !cx.view.is_down(node));
        let Confirmation {
            barrier,
            sync,
            failures,
            ..
        } = &mut self.confirmation;
        if std::mem::replace(failures, self.failures) != self.failures {
            barrier.forget_peers();
            *sync = None;
        }
        if let Some((exchange, mark)) = sync.take_if(|(it, _)| it.is_done()) {
            barrier.exchanged(exchange.with, mark);
        }
        sync.take_if(|(it, _)| it.is_refused() || !peers.contains(&it.with));
        let is_overdue = |call: &WaitingCall| {
            let is_behind = sync.is_some() && cx.now_ms >= call.since_ms + MAX_EXCHANGE_WAIT_MS;
            is_behind || cx.now_ms >= call.until_ms()
        };
        while let Some(call) = barrier.pop_unconfirmed_if(is_overdue) {
            send_reply(call.request.to, Answer::Busy, effects);
        }
        for (peer, id) in barrier.advance(cx.now_ms, (&peers, needed), || self.ids.fresh()) {
            let (command, body) = VnodeRequest::Mark.to_command();
            let message = Message::Command {
                id,
                service: self.id.service,
                slot: Slot(self.replica.span().first),
                ring: cx.view.id(),
                role: Role::Owner,
                within_ms: PROBE_TIMEOUT_MS,
                command,
                body,
            };
            effects.push(Effect::send(peer, message));
        }
    }

    /// Replies with this replica's mark, unless it may have lost writes that it acknowledged.
    pub(super) fn report_mark(&self, cx: &Cx<'_>, to: ReplyTo, effects: &mut Vec<Effect>) {
        let is_lost = matches!(
            self.phase,
            Phase::CatchingUp { lost: true, .. } | Phase::Forwarding { lost: true, .. }
        );
        if is_lost {
            return send_reply(to, Answer::Busy, effects);
        }
        let mark = WriteMark {
            boot: cx.settings.boot,
            writes: self.confirmation.writes.of_others(sender(cx, &to)),
            totals: self.exact_totals(),
        };
        send_reply(to, Answer::Custom(pack(&mark)), effects);
    }

    fn exact_totals(&self) -> Option<Totals> {
        self.replica.is_exact().then(|| self.replica.totals())
    }

    /// Handles a peer's reply to a request for its mark. Returns `false` if `id` is not such a
    /// request.
    pub(super) fn handle_mark_reply(
        &mut self,
        cx: &Cx<'_>,
        id: RequestId,
        reply: &Answer,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let Some(peer) = self.confirmation.barrier.peer_of(id) else {
            return false;
        };
        match reply {
            Answer::Custom(mark) => self.handle_mark(cx, peer, mark, effects),
            Answer::Failed { .. } => self.confirmation.barrier.unsupported(peer),
            // The peer is busy or has another ring, and is asked again.
            _ => {}
        }
        self.run_confirmation(cx, effects);
        true
    }

    fn handle_mark(
        &mut self,
        cx: &Cx<'_>,
        peer: NodeName,
        mark: &Bytes,
        effects: &mut Vec<Effect>,
    ) {
        let Some(mark) = unpack(mark) else {
            return self.confirmation.barrier.unsupported(peer);
        };
        let local = self.exact_totals();
        let is_confirmed = self.confirmation.barrier.marked(&peer, mark, local);
        if !is_confirmed && self.confirmation.sync.is_none() && self.replica.is_counted() {
            let exchange = Exchange::new(self.id, peer, ExchangeMode::Fill, &self.replica);
            self.confirmation.sync = Some((exchange, mark));
            self.pump_comparisons(cx, effects);
        }
    }
}

/// Returns the node that expects a reply at `to`.
pub(super) fn sender<'a>(cx: &'a Cx<'_>, to: &'a ReplyTo) -> &'a NodeName {
    match to {
        ReplyTo::Remote(node, _) => node,
        ReplyTo::Local(_) => cx.view.me(),
    }
}
