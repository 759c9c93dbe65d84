//! Sends a replica's entries to the other owners while a keyspace's n changes.
//!
//! A write that was acknowledged under the old n may be on no replica that a read with the new n
//! needs. Puts under the current ring satisfy both. Once every owner has completed a one-way
//! exchange with every other under that ring, all of them therefore have all earlier writes.
//! Another ring may have other owners, so it restarts the exchanges; equal ranges are skipped.

use rkv_messages::message::VnodeId;
use rkv_ring::{NodeName, RingId};

use crate::cx::Cx;
use crate::repair::anti_entropy::{Exchange, ExchangeMode, with_permit};
use crate::replica_store::ReplicaStore;
use crate::transfer::permits::{TransferClass, TransferPermit};
use crate::view::View;

/// The delay after an exchange that the peer has rejected.
const RETRY_DELAY_MS: u64 = 250;

/// The state of a replica's backfill.
#[derive(Debug, Default)]
pub(crate) struct Backfill {
    /// The ring to which the other fields refer.
    ring: Option<RingId>,
    /// The owners that may still lack entries of this replica.
    remaining: Vec<NodeName>,
    exchange: Option<Exchange>,
    permit: Option<TransferPermit>,
    not_before_ms: u64,
}

impl Backfill {
    /// Returns the next owner that may lack entries.
    pub(crate) fn next_peer(&self) -> Option<&NodeName> {
        self.remaining.first()
    }

    /// Returns whether the other owners under the ring of `view` have all entries that they need.
    pub(crate) fn is_complete(&self, view: &View) -> bool {
        self.ring == Some(view.id()) && self.remaining.is_empty()
    }

    /// Returns the exchange in progress.
    pub(crate) fn exchange(&self) -> Option<&Exchange> {
        self.exchange.as_ref()
    }

    pub(crate) fn exchange_mut(&mut self) -> Option<&mut Exchange> {
        self.exchange.as_mut()
    }

    /// Returns the exchange if transfers are not paused and it has a permit.
    pub(crate) fn runnable(&mut self, cx: &Cx<'_>) -> Option<&mut Exchange> {
        let exchange = self.exchange.as_mut().filter(|_| !cx.is_paused());
        with_permit(exchange, &mut self.permit, cx, TransferClass::Repair)
    }

    /// Starts the next exchange if the ring requires one. Returns whether it did.
    pub(crate) fn advance(
        &mut self,
        cx: &Cx<'_>,
        vnode_id: VnodeId,
        is_serving: bool,
        replica: &ReplicaStore,
    ) -> bool {
        // A replica that is catching up may gain entries that it must pass on.
        if self.ring != Some(cx.view.id()) || !is_serving {
            let is_needed = cx.is_coordinated
                && cx.view.owns(vnode_id.partition)
                && cx.view.ring().keyspaces.is_copying();
            *self = Backfill {
                ring: Some(cx.view.id()),
                remaining: if is_needed {
                    cx.view.others_of(vnode_id)
                } else {
                    Vec::new()
                },
                ..Backfill::default()
            };
        }
        let is_over =
            |it: &mut Exchange| it.is_done() || it.is_refused() || !cx.view.is_up(&it.with);
        if let Some(finished) = self.exchange.take_if(is_over) {
            self.permit = None;
            match finished.is_done() {
                true => self.remaining.retain(|node| *node != finished.with),
                false => self.not_before_ms = cx.now_ms + RETRY_DELAY_MS,
            }
        }
        let may_start = is_serving && replica.is_counted() && cx.now_ms >= self.not_before_ms;
        if may_start
            && self.exchange.is_none()
            && let Some(peer) = self.remaining.iter().find(|node| cx.view.is_up(node))
        {
            let exchange = Exchange::new(vnode_id, peer.clone(), ExchangeMode::Cover, replica);
            self.exchange = Some(exchange);
            return true;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{Fixture, ID};

    #[test]
    fn backfill_is_complete_once_it_has_seen_a_ring_that_changes_no_n() {
        let (node, mut backfill) = (Fixture::new(&["a", "b"]), Backfill::default());
        assert!(!backfill.is_complete(&node.view));
        assert!(!backfill.advance(&node.cx(), ID, true, &node.replica_with(&[])));
        assert!(backfill.is_complete(&node.view));
    }

    #[test]
    fn exchange_with_a_failed_owner_is_retried_after_a_delay() {
        let mut node = Fixture::new(&["a", "b"]);
        let replica = node.replica_with(&[]);
        let mut backfill = Backfill {
            ring: Some(node.view.id()),
            remaining: vec!["b".into()],
            ..Backfill::default()
        };
        assert!(backfill.advance(&node.cx(), ID, true, &replica));
        for is_up in [false, true] {
            node.set_up("b", is_up);
            assert!(!backfill.advance(&node.cx(), ID, true, &replica));
        }
        node.now_ms += RETRY_DELAY_MS;
        assert!(backfill.advance(&node.cx(), ID, true, &replica));
        assert!(!backfill.is_complete(&node.view));
    }
}
