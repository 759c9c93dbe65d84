//! Holds back the commands of user-defined services until the [`ReadBarrier`] confirms them, and
//! reports this replica's write sequence to the other owners.

use rkv_messages::message::{Answer, RequestId, VnodeId};
use rkv_messages::service::{VnodeRequest, WriteSequence, unpack};
use rkv_ring::{NodeName, RingId};

use super::call_queue::CallQueue;
use super::owners::{Owners, cannot_take_part};
use super::read_barrier::{ReadBarrier, WriteCounts};
use crate::effect::Effect;
use crate::ids::Ids;
use crate::repair::anti_entropy::{Exchange, ExchangeMode};
use crate::replica_store::{MAX_QUEUED_WRITES, ReplicaStore};
use crate::service::call::PendingCall;

/// How long a command waits for an exchange before it is left to another owner.
const MAX_EXCHANGE_WAIT_MS: u64 = 250;
/// Limits on the messages that wait. The rest of the queue is for clients.
const MAX_MESSAGES: usize = 1_024;
const MAX_MESSAGE_BYTES: usize = 512 << 10;

/// The sizes of the waiting commands.
#[derive(Default)]
struct Load {
    bytes: usize,
    messages: usize,
    message_bytes: usize,
}

impl Load {
    fn add(&mut self, call: &PendingCall) {
        self.bytes += call.bytes();
        if call.is_message() {
            self.messages += 1;
            self.message_bytes += call.bytes();
        }
    }

    fn remove(&mut self, call: &PendingCall) {
        self.bytes -= call.bytes();
        if call.is_message() {
            self.messages -= 1;
            self.message_bytes -= call.bytes();
        }
    }
}

/// A replica's read barrier and write counts, which are valid under one ring.
#[derive(Default)]
pub(super) struct Confirmation {
    ring: Option<RingId>,
    barrier: ReadBarrier<PendingCall>,
    confirmed: CallQueue,
    load: Load,
    writes: WriteCounts,
    /// The exchange with a peer that may have other writes, and the sequence that it had reported.
    sync: Option<(Exchange, WriteSequence)>,
    /// The replica's number of failed writes when the barrier last advanced.
    failures: u64,
}

impl Confirmation {
    pub(super) fn is_in_progress(&self) -> bool {
        self.len() > 0 || self.sync.is_some()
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
            totals: replica.exact_totals(),
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.len() >= MAX_QUEUED_WRITES
    }

    pub(super) fn is_full_of_messages(&self) -> bool {
        self.load.messages >= MAX_MESSAGES || self.load.message_bytes >= MAX_MESSAGE_BYTES
    }

    /// Returns the estimated memory of the waiting commands.
    pub(super) fn bytes(&self) -> usize {
        self.load.bytes
    }

    pub(super) fn len(&self) -> usize {
        self.barrier.len() + self.confirmed.len()
    }

    /// Holds a command back until a later round confirms it.
    pub(super) fn push(&mut self, call: PendingCall) {
        self.load.add(&call);
        self.barrier.push(call);
    }

    pub(super) fn has_confirmed(&self) -> bool {
        self.confirmed.has_commands()
    }

    /// Removes the next confirmed command.
    pub(super) fn pop_confirmed(&mut self) -> Option<PendingCall> {
        self.confirmed
            .pop_command()
            .inspect(|call| self.load.remove(call))
    }

    /// Removes the next confirmed request of an operator.
    pub(super) fn pop_admin(&mut self) -> Option<PendingCall> {
        self.confirmed
            .pop_admin()
            .inspect(|call| self.load.remove(call))
    }

    /// See [`CallQueue::record_job`].
    pub(super) fn record_job(&mut self, is_for_client: bool, duration_ms: u64) {
        self.confirmed.record_job(is_for_client, duration_ms);
    }

    /// Removes a command that is past its deadline, or has waited for `max_wait_ms` or for a long
    /// exchange.
    pub(super) fn pop_overdue(&mut self, now_ms: u64, max_wait_ms: u64) -> Option<PendingCall> {
        let is_overdue = |call: &PendingCall, max_wait_ms| {
            now_ms >= call.until_ms || now_ms.saturating_sub(call.since_ms) >= max_wait_ms
        };
        let unconfirmed_wait_ms = match self.sync {
            Some(_) => max_wait_ms.min(MAX_EXCHANGE_WAIT_MS),
            None => max_wait_ms,
        };
        let confirmed = self.confirmed.pop_if(|call| is_overdue(call, max_wait_ms));
        let unconfirmed =
            || (self.barrier).pop_unconfirmed_if(|call| is_overdue(call, unconfirmed_wait_ms));
        confirmed
            .or_else(unconfirmed)
            .inspect(|call| self.load.remove(call))
    }

    /// Ends the exchange, because this replica runs no commands now.
    pub(super) fn suspend(&mut self) {
        self.sync = None;
    }

    /// Starts afresh under a new ring, or under none if the replica is closed. Returns the waiting
    /// commands, which must be routed again.
    pub(super) fn reset(&mut self, ring: Option<RingId>) -> Vec<PendingCall> {
        if self.ring == ring {
            return Vec::new();
        }
        let mut calls = Vec::from_iter(std::iter::from_fn(|| self.confirmed.pop_if(|_| true)));
        calls.extend(std::mem::take(self).barrier.into_commands());
        self.ring = ring;
        calls
    }

    /// Advances the exchange and the round. `failures` is the replica's number of failed writes.
    pub(super) fn advance(
        &mut self,
        now_ms: u64,
        owners: &Owners<'_>,
        failures: u64,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) {
        if self.barrier.len() == 0 && self.sync.is_none() {
            return;
        }
        // This number of the other owners includes one that has any given acknowledged write.
        let needed = owners.all.len() - owners.majority();
        let peers: Vec<NodeName> = owners.live_peers().cloned().collect();
        let Confirmation { barrier, sync, .. } = self;
        if std::mem::replace(&mut self.failures, failures) != failures {
            barrier.forget_peers();
            *sync = None;
        }
        if let Some((exchange, sequence)) = sync.take_if(|(it, _)| it.is_done()) {
            barrier.exchanged(exchange.with, sequence);
        }
        sync.take_if(|(it, _)| it.is_refused() || !peers.contains(&it.with));
        for (peer, id) in barrier.advance(now_ms, (&peers, needed), || ids.fresh()) {
            effects.push(owners.request(&peer, id, &VnodeRequest::Mark));
        }
        while let Some(call) = barrier.pop_confirmed() {
            self.confirmed.push(call);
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
            reply if cannot_take_part(reply) => None,
            // The peer is busy or has another ring, and is asked again.
            _ => return Some(false),
        };
        let Some(sequence) = sequence else {
            self.barrier.unsupported(peer);
            return Some(false);
        };
        let is_confirmed = self
            .barrier
            .sequence_reported(&peer, sequence, replica.exact_totals());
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

#[cfg(test)]
mod tests {
    use rkv_messages::message::Totals;

    use super::*;
    use crate::fixtures::{Fixture, ID, VALUE, timer_call};

    #[test]
    fn command_is_confirmed_by_a_peer_with_equal_totals_and_otherwise_waits_for_an_exchange() {
        for is_equal in [true, false] {
            let node = Fixture::new(&["a", "b", "c"]);
            let replica = node.replica_with(&[(1, VALUE)]);
            let mut confirmation = Confirmation::default();
            let owners = Owners::of(&node.view, ID);
            confirmation.push(timer_call());
            let (mut ids, mut effects) = (Ids::new(ID, 0), Vec::new());
            confirmation.advance(node.now_ms, &owners, 0, &mut ids, &mut effects);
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
            confirmation.advance(node.now_ms, &owners, 0, &mut ids, &mut effects);
            assert_eq!(confirmation.has_confirmed(), is_equal);
            assert!(
                confirmation
                    .pop_overdue(node.now_ms + 99, u64::MAX)
                    .is_none()
            );
            assert!(
                confirmation
                    .pop_overdue(node.now_ms + 100, u64::MAX)
                    .is_some()
            );
        }
    }
}
