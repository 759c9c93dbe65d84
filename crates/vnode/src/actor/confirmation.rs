//! Holds back the commands of user-defined services until the [`ReadBarrier`] confirms them, and
//! reports this replica's write sequence to the other owners.

use rkv_messages::message::{Answer, Message, RequestId, Role, Totals, VnodeId};
use rkv_messages::service::{CallScope, VnodeRequest, WriteSequence, unpack};
use rkv_ring::{NodeName, RingId, Slot};

use super::event::Request;
use super::reply::send_reply;
use crate::cx::Cx;
use crate::effect::{Effect, ReplyTo};
use crate::ids::Ids;
use crate::repair::anti_entropy::{Exchange, ExchangeMode};
use crate::repair::read_barrier::{ReadBarrier, WriteCounts};
use crate::replica_store::{MAX_QUEUED_WRITES, ReplicaStore};

/// How long a command waits for an exchange before it is left to another owner.
const MAX_EXCHANGE_WAIT_MS: u64 = 250;
/// The timeout of a request for a write sequence.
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
pub(crate) struct Confirmation {
    ring: Option<RingId>,
    barrier: ReadBarrier<WaitingCall>,
    writes: WriteCounts,
    /// The exchange with a peer that may have other writes, and the sequence that it had reported.
    sync: Option<(Exchange, WriteSequence)>,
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

    /// Counts a write that the owner `executor` has executed.
    pub(super) fn record_write(&mut self, executor: &NodeName) {
        self.writes.record(executor);
    }

    /// Returns this replica's write sequence for `peer`.
    pub(super) fn sequence_for(
        &self,
        peer: &NodeName,
        boot: u64,
        replica: &ReplicaStore,
    ) -> WriteSequence {
        WriteSequence {
            boot,
            writes: self.writes.of_others(peer),
            totals: exact_totals(replica),
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.barrier.len() >= MAX_QUEUED_WRITES
    }

    /// Holds a command back until a round that starts after `now_ms` confirms it.
    pub(super) fn push(&mut self, request: Request, scope: CallScope, now_ms: u64) {
        self.barrier.push(WaitingCall {
            request,
            scope,
            since_ms: now_ms,
        });
    }

    /// Returns whether [`Event::Confirmed`](super::Event::Confirmed) is due.
    pub(crate) fn has_confirmed(&self) -> bool {
        self.barrier.has_confirmed()
    }

    /// Removes the next confirmed command. Its timeout is the time that remains, which may be 0.
    pub(super) fn pop_confirmed(&mut self, now_ms: u64) -> Option<(Request, CallScope)> {
        let mut call = self.barrier.pop_confirmed()?;
        let left_ms = call.until_ms().saturating_sub(now_ms);
        call.request.within_ms = u32::try_from(left_ms).unwrap_or(u32::MAX);
        Some((call.request, call.scope))
    }

    /// Starts afresh under a new ring, or under none if the replica is closed. The waiting commands
    /// are routed again.
    pub(super) fn reset(&mut self, cx: &Cx<'_>, ring: Option<RingId>, effects: &mut Vec<Effect>) {
        if self.ring != ring {
            for call in std::mem::take(self).barrier.into_commands() {
                send_reply(call.request.to, Answer::NotOwner(cx.view.id()), effects);
            }
            self.ring = ring;
        }
    }

    /// Advances the exchange and the round, and rejects the commands that have waited too long.
    /// `failures` is the replica's number of failed writes.
    pub(super) fn advance(
        &mut self,
        cx: &Cx<'_>,
        vnode_id: VnodeId,
        replica: &ReplicaStore,
        failures: u64,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) {
        if !self.is_in_progress() {
            return;
        }
        let needed = confirmations_needed(cx, vnode_id);
        let mut peers = cx.view.others_of(vnode_id);
        peers.retain(|node| !cx.view.is_down(node));
        let Confirmation { barrier, sync, .. } = self;
        if std::mem::replace(&mut self.failures, failures) != failures {
            barrier.forget_peers();
            *sync = None;
        }
        if let Some((exchange, sequence)) = sync.take_if(|(it, _)| it.is_done()) {
            barrier.exchanged(exchange.with, sequence);
        }
        sync.take_if(|(it, _)| it.is_refused() || !peers.contains(&it.with));
        let is_overdue = |call: &WaitingCall| {
            let is_behind = sync.is_some() && cx.now_ms >= call.since_ms + MAX_EXCHANGE_WAIT_MS;
            is_behind || cx.now_ms >= call.until_ms()
        };
        while let Some(call) = barrier.pop_unconfirmed_if(is_overdue) {
            send_reply(call.request.to, Answer::Busy, effects);
        }
        for (peer, id) in barrier.advance(cx.now_ms, (&peers, needed), || ids.fresh()) {
            let (command, body) = VnodeRequest::Mark.to_command();
            let message = Message::Command {
                id,
                service: vnode_id.service,
                slot: Slot(replica.span().first),
                ring: cx.view.id(),
                role: Role::Owner,
                within_ms: PROBE_TIMEOUT_MS,
                command,
                body,
            };
            effects.push(Effect::send(peer, message));
        }
    }

    /// Handles a peer's reply to a request for its write sequence. Returns whether that has started
    /// an exchange, or `None` if `id` is not such a request.
    pub(super) fn handle_reply(
        &mut self,
        id: RequestId,
        reply: &Answer,
        vnode_id: VnodeId,
        replica: &ReplicaStore,
    ) -> Option<bool> {
        let peer = self.barrier.peer_of(id)?;
        let sequence = match reply {
            Answer::Custom(sequence) => unpack(sequence),
            Answer::Failed { .. } => None,
            // The peer is busy or has another ring, and is asked again.
            _ => return Some(false),
        };
        let Some(sequence) = sequence else {
            self.barrier.unsupported(peer);
            return Some(false);
        };
        let is_confirmed = self
            .barrier
            .sequence_reported(&peer, sequence, exact_totals(replica));
        let must_sync = !is_confirmed && self.sync.is_none() && replica.is_counted();
        if must_sync {
            self.sync = Some((
                Exchange::new(vnode_id, peer, ExchangeMode::Fill, replica),
                sequence,
            ));
        }
        Some(must_sync)
    }
}

/// Returns how many of the other owners include one that has any given acknowledged write.
pub(super) fn confirmations_needed(cx: &Cx<'_>, vnode_id: VnodeId) -> usize {
    let majority = usize::from(cx.view.ring().replicas / 2 + 1);
    cx.view.owners_of(vnode_id).len().saturating_sub(majority)
}

fn exact_totals(replica: &ReplicaStore) -> Option<Totals> {
    replica.is_exact().then(|| replica.totals())
}

/// Returns the node that expects a reply at `to`.
pub(super) fn sender<'a>(cx: &'a Cx<'_>, to: &'a ReplyTo) -> &'a NodeName {
    match to {
        ReplyTo::Remote(node, _) => node,
        ReplyTo::Local(_) => cx.view.me(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{Fixture, ID, VALUE};

    #[test]
    fn command_is_confirmed_by_a_peer_with_equal_totals_and_otherwise_waits_for_an_exchange() {
        for is_equal in [true, false] {
            let node = Fixture::new(&["a", "b", "c"]);
            let replica = node.replica_with(&[(1, VALUE)]);
            let mut confirmation = Confirmation::default();
            let request = Request {
                to: ReplyTo::Local(RequestId(1)),
                role: Role::Owner,
                command: rkv_messages::message::Command::Custom(VALUE),
                body: VALUE,
                within_ms: 100,
            };
            confirmation.push(request, CallScope::default(), node.now_ms);
            let (mut ids, mut effects) = (Ids::new(ID, 0), Vec::new());
            confirmation.advance(&node.cx(), ID, &replica, 0, &mut ids, &mut effects);
            let totals = Some(if is_equal {
                replica.totals()
            } else {
                Totals::default()
            });
            let sequence = Answer::Custom(rkv_messages::service::pack(&WriteSequence {
                boot: 2,
                writes: 1,
                totals,
            }));
            let must_sync =
                confirmation.handle_reply(Ids::new(ID, 0).fresh(), &sequence, ID, &replica);
            assert_eq!(must_sync, Some(!is_equal));
            confirmation.advance(&node.cx(), ID, &replica, 0, &mut ids, &mut effects);
            let confirmed = confirmation.pop_confirmed(node.now_ms + 30);
            assert_eq!(
                confirmed.map(|(it, _)| it.within_ms),
                is_equal.then_some(70)
            );
        }
    }
}
