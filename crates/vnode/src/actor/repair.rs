//! Starts and finishes a replica's routine anti-entropy and its backfill.

use super::Actor;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::phase::Phase;

impl Actor {
    fn may_be_repaired(&self, cx: &Cx<'_>) -> bool {
        self.phase == Phase::Serving && cx.has_entries && cx.view.owns(self.id.partition)
    }

    /// Starts the next routine or requested exchange if one is due.
    pub(super) fn run_repair(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if self.may_be_repaired(cx) && self.repair.start_if_due(cx, self.id, &self.replica) {
            self.pump_exchanges(cx, effects);
        }
    }

    /// Schedules an exchange with every reachable peer. Does nothing unless this is a serving
    /// owner.
    pub(super) fn request_repair(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if self.may_be_repaired(cx) {
            self.repair.request(cx.view.others_of(self.id));
            self.run_repair(cx, effects);
        }
    }

    /// Finishes a completed exchange. The entries are now equal, so hashes that still differ are
    /// wrong and trigger a recount.
    pub(super) fn end_repair(&mut self, cx: &Cx<'_>) {
        let Some((exchange, began_ms)) = self.repair.take_completed(cx.wall_ms) else {
            return;
        };
        if exchange.shows_miscount() {
            self.replica.request_recount();
        }
        if exchange.is_certain() {
            self.gc.compared(&exchange.with, began_ms);
        }
    }

    pub(super) fn run_backfill(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let is_serving = self.phase == Phase::Serving;
        if self
            .backfill
            .advance(cx, self.id, is_serving, &self.replica)
        {
            self.pump_exchanges(cx, effects);
        }
    }
}
