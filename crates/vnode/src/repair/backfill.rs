//! Sends a replica's entries to the other owners while a keyspace's n changes.
//!
//! A write that was acknowledged under the old n may be on no replica that a read with the new n
//! needs. Puts under the current ring satisfy both. Once every owner has completed a one-way
//! exchange with every other under that ring, all of them therefore have all earlier writes.
//! Another ring may have other owners, so it restarts the exchanges; equal ranges are skipped.

use rkv_ring::{NodeName, RingId};

use crate::actor::Actor;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::phase::Phase;
use crate::repair::anti_entropy::{Exchange, ExchangeMode};
use crate::transfer::permits::TransferPermit;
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
    pub(crate) exchange: Option<Exchange>,
    pub(crate) permit: Option<TransferPermit>,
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
}

impl Actor {
    /// Starts the next exchange if the ring requires one.
    pub(crate) fn run_backfill(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let is_serving = self.phase == Phase::Serving;
        // A replica that is catching up may gain entries that it must pass on.
        if self.backfill.ring != Some(cx.view.id()) || !is_serving {
            let is_needed = cx.is_coordinated
                && cx.view.owns(self.id.partition)
                && cx.view.ring().keyspaces.is_copying();
            self.backfill = Backfill {
                ring: Some(cx.view.id()),
                remaining: if is_needed {
                    cx.view.others_of(self.id)
                } else {
                    Vec::new()
                },
                ..Backfill::default()
            };
        }
        let backfill = &mut self.backfill;
        let is_over =
            |it: &mut Exchange| it.is_done() || it.is_refused() || !cx.view.is_up(&it.with);
        if let Some(finished) = backfill.exchange.take_if(is_over) {
            backfill.permit = None;
            match finished.is_done() {
                true => backfill.remaining.retain(|node| *node != finished.with),
                false => backfill.not_before_ms = cx.now_ms + RETRY_DELAY_MS,
            }
        }
        let may_start =
            is_serving && self.replica.is_counted() && cx.now_ms >= backfill.not_before_ms;
        if may_start
            && backfill.exchange.is_none()
            && let Some(peer) = backfill.remaining.iter().find(|node| cx.view.is_up(node))
        {
            let exchange = Exchange::new(self.id, peer.clone(), ExchangeMode::Cover, &self.replica);
            backfill.exchange = Some(exchange);
            self.pump_comparisons(cx, effects);
        }
    }
}
