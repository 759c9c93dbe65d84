//! Ensures that a majority has the entries that the output gate does not track.
//!
//! A replica is *unsettled* after a boot, a failed batch, or a change by another node: it may then
//! have entries that no majority has. It asks its peers for their totals, which they send once the
//! writes behind them are stored. A peer counts if the totals are equal, or if a complete exchange
//! preceded them. The replica is settled once it and such peers form a majority.
//!
//! **Invariant:** a majority has every entry of a settled replica, apart from the batches that the
//! replica has executed since.

use std::collections::BTreeMap;

use rkv_messages::message::{Answer, RequestId};
use rkv_messages::service::{StoredTotals, VnodeRequest, unpack};
use rkv_ring::NodeName;

use super::owners::{Owners, cannot_take_part};
use crate::effect::Effect;
use crate::ids::Ids;
use crate::repair::anti_entropy::{Exchange, ExchangeMode};
use crate::replica_store::ReplicaStore;
use crate::writer::ReplicaWriter;

/// The interval at which a peer is asked again while commands wait.
const RESEND_MS: u64 = 100;
/// Otherwise, the wait after the last change, and then between requests.
const IDLE_MS: u64 = 200;
const IDLE_RESEND_MS: u64 = 1_000;

/// What a replica does to become settled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effort {
    /// Compares totals once the partition is idle, so that the next command need not wait.
    CompareWhenIdle,
    /// Also runs exchanges then, because the other owners may have timers that it must run.
    ExchangeWhenIdle,
    /// Does both at once, because commands wait.
    Immediate,
}

#[derive(Debug, PartialEq, Eq)]
enum Probe {
    Open { id: RequestId, sent_ms: Option<u64> },
    Confirmed,
}

/// The time from which the replica has not changed.
#[derive(Debug, Clone, Copy)]
struct Round {
    since_ms: u64,
    /// The token of the last local write before it.
    last_token: u64,
}

/// The replica that settles.
#[derive(Clone, Copy)]
pub(super) struct SettlingReplica<'a> {
    pub(super) owners: &'a Owners<'a>,
    pub(super) entries: &'a ReplicaStore,
    /// The token of its oldest write in flight.
    pub(super) oldest_token: Option<u64>,
    pub(super) effort: Effort,
}

impl<'a> SettlingReplica<'a> {
    pub(super) fn of(
        writer: &'a ReplicaWriter<'_>,
        owners: &'a Owners<'a>,
        effort: Effort,
    ) -> SettlingReplica<'a> {
        SettlingReplica {
            owners,
            entries: writer.entries,
            oldest_token: writer.pending.oldest_token(),
            effort,
        }
    }
}

/// The progress of a replica towards being settled.
#[derive(Debug, Default)]
pub(super) struct Settlement {
    is_settled: bool,
    round: Option<Round>,
    probes: BTreeMap<NodeName, Probe>,
    /// The exchange with a peer, and its reply from before that began.
    exchange: Option<(Exchange, StoredTotals)>,
    /// The same replies, of the peers whose exchange is complete.
    exchanged: BTreeMap<NodeName, StoredTotals>,
}

impl Settlement {
    pub(super) fn is_settled(&self) -> bool {
        self.is_settled
    }

    /// Returns whether the replica has changed too recently to count as idle.
    pub(super) fn awaits_idleness(&self, now_ms: u64) -> bool {
        self.round
            .is_some_and(|round| now_ms < round.since_ms + IDLE_MS)
    }

    pub(super) fn exchange_mut(&mut self) -> Option<&mut Exchange> {
        self.exchange.as_mut().map(|(exchange, _)| exchange)
    }

    /// Starts afresh. Exchanges with `source` stay valid, because the new entries are its own.
    pub(super) fn unsettle(&mut self, source: Option<&NodeName>) {
        self.is_settled = false;
        self.round = None;
        self.probes.clear();
        self.exchange
            .take_if(|(exchange, _)| Some(&exchange.with) != source);
        self.exchanged.retain(|peer, _| Some(peer) == source);
    }

    /// Sends the requests that are due, or finds that the replica is settled.
    pub(super) fn advance(
        &mut self,
        now_ms: u64,
        replica: SettlingReplica<'_>,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) {
        if self.is_settled {
            return;
        }
        let owners = replica.owners;
        let round = *self.round.get_or_insert(Round {
            since_ms: now_ms,
            last_token: replica.entries.last_token(),
        });
        if let Some((exchange, before)) = self.exchange.take_if(|(exchange, _)| exchange.is_done())
        {
            // Only the reply to a new request shows that the compared entries are stored.
            self.probes.remove(&exchange.with);
            self.exchanged.insert(exchange.with, before);
        }
        self.exchange
            .take_if(|(exchange, _)| exchange.is_refused() || !owners.is_live(&exchange.with));

        let has_confirmed = |node: &&NodeName| self.probes.get(*node) == Some(&Probe::Confirmed);
        if 1 + owners.all.iter().filter(has_confirmed).count() >= owners.majority() {
            if replica
                .oldest_token
                .is_none_or(|token| token > round.last_token)
            {
                *self = Settlement::default();
                self.is_settled = true;
            }
            return;
        }
        let resend_ms = match replica.effort {
            Effort::Immediate => RESEND_MS,
            _ if self.awaits_idleness(now_ms) => return,
            _ => IDLE_RESEND_MS,
        };
        for peer in owners.live_peers() {
            let probe = self.probes.entry(peer.clone());
            let probe = probe.or_insert_with(|| Probe::Open {
                id: ids.fresh(),
                sent_ms: None,
            });
            if let Probe::Open { id, sent_ms } = probe
                && sent_ms.is_none_or(|sent_ms| now_ms >= sent_ms + resend_ms)
            {
                *sent_ms = Some(now_ms);
                effects.push(owners.request(peer, *id, &VnodeRequest::Totals));
            }
        }
    }

    /// Returns the peer that was asked with `id`, if its reply is awaited.
    pub(super) fn peer_of(&self, id: RequestId) -> Option<NodeName> {
        self.probes.iter().find_map(|(peer, probe)| match probe {
            Probe::Open { id: awaited, .. } if *awaited == id => Some(peer.clone()),
            _ => None,
        })
    }

    /// Handles a peer's reply to a request for its totals, which may start an exchange.
    pub(super) fn handle_reply(
        &mut self,
        peer: NodeName,
        reply: &Answer,
        replica: SettlingReplica<'_>,
    ) {
        let stored: Option<StoredTotals> = match reply {
            Answer::Custom(stored) => unpack(stored),
            // An older release cannot tell, and must not block the partition.
            reply if cannot_take_part(reply) => {
                self.probes.insert(peer, Probe::Confirmed);
                return;
            }
            _ => None,
        };
        let Some(stored) = stored else {
            return;
        };
        let totals = replica.entries.exact_totals().zip(stored.totals);
        let is_equal = totals.is_some_and(|(local, theirs)| local.is_equal_copy(&theirs));
        let has_kept_entries = self.exchanged.get(&peer).is_some_and(|before| {
            (before.boot, before.failed_writes) == (stored.boot, stored.failed_writes)
        });
        if is_equal || has_kept_entries {
            self.probes.insert(peer, Probe::Confirmed);
            return;
        }
        self.exchange
            .take_if(|(exchange, _)| exchange.trouble.is_some() && exchange.with != peer);
        let may_exchange = replica.effort != Effort::CompareWhenIdle;
        if may_exchange && self.exchange.is_none() && replica.entries.is_counted() {
            let vnode_id = replica.owners.vnode_id;
            let exchange = Exchange::new(vnode_id, peer, ExchangeMode::Fill, replica.entries);
            self.exchange = Some((exchange, stored));
        }
    }
}

#[cfg(test)]
mod tests {
    use rkv_messages::service::pack;

    use super::*;
    use crate::fixtures::{Fixture, ID, VALUE};
    use crate::reply::rejected;

    #[test]
    fn replica_settles_once_a_peer_and_its_own_store_have_all_its_entries() {
        let node = Fixture::new(&["a", "b", "c"]);
        let (entries, owners) = (node.replica_with(&[(1, VALUE)]), Owners::of(&node.view, ID));
        let replica = SettlingReplica {
            owners: &owners,
            entries: &entries,
            oldest_token: None,
            effort: Effort::Immediate,
        };
        let totals = |entries: &ReplicaStore| {
            let totals = entries.exact_totals();
            Answer::Custom(pack(&StoredTotals {
                boot: 2,
                failed_writes: 0,
                totals,
            }))
        };
        let (mut settlement, mut ids) = (Settlement::default(), Ids::new(ID, 0));
        let mut is_settled_after = |reply: Answer, oldest_token| {
            settlement.handle_reply("b".into(), &reply, replica);
            let replica = SettlingReplica {
                oldest_token,
                ..replica
            };
            settlement.advance(node.now_ms, replica, &mut ids, &mut Vec::new());
            settlement.is_settled()
        };
        assert!(!is_settled_after(rejected("the disk is full"), None));
        assert!(!is_settled_after(totals(&node.replica_with(&[])), None));
        assert!(!is_settled_after(
            totals(&entries),
            Some(entries.last_token())
        ));
        assert!(is_settled_after(totals(&entries), None));
        settlement.unsettle(None);
        assert!(!settlement.is_settled());
    }
}
