//! Decides when the scans of [`crate::gc`] may run, and submits their writes.

use super::Actor;
use crate::cx::Cx;
use crate::effect::{Effect, is_writing};
use crate::logs::KV;
use crate::writer::{Continuation, SyncMode};

use crate::phase::Phase;

impl Actor {
    /// Applies the flush watermarks of the current ring.
    pub(super) fn apply_watermarks(&mut self, cx: &Cx<'_>) {
        let floors = cx.view.floors_of(self.id.service);
        if self.replica.floors().is_same(floors) || !cx.has_entries {
            return;
        }
        // Data from another cluster keeps that cluster's watermarks until it is converted to hints.
        if self.is_importing() || self.cluster != cx.view.id().cluster {
            return;
        }
        if self.replica.floors() == floors {
            self.replica.rename_floors(floors);
            return;
        }
        self.replica.apply_flush_watermarks(floors);
    }

    pub(super) fn run_sweep(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let (replica, oldest_write) = (&mut self.replica, self.writes.oldest_token());
        match self.gc.sweep.run(cx, replica, &*self.vnode, oldest_write) {
            Ok(deletes) if deletes.is_empty() => {}
            Ok(deletes) => {
                self.writer().write(
                    cx,
                    deletes,
                    SyncMode::Configured,
                    Continuation::Nothing,
                    effects,
                );
                self.gc.sweep.submitted(self.replica.last_token());
            }
            Err(error) => effects.push(Effect::Warn(error.to_string())),
        }
    }

    /// Returns whether the replica is serving and no handoff compares its entries.
    fn may_collect_garbage(&self) -> bool {
        self.phase == Phase::Serving && !self.source.has_session()
    }

    /// Returns whether entries may be rewritten according to the clock in this step.
    fn may_rewrite(&self, cx: &Cx<'_>, effects: &[Effect]) -> bool {
        self.may_collect_garbage()
            && cx.clock_fits
            && !self.replica.is_full()
            && !is_writing(effects)
    }

    /// Returns whether the replica has yet to scan for values that were purged for an expiry after
    /// `reached_ms`. Until its entries are counted, it does not know.
    pub(crate) fn may_find_early_purges(&self, reached_ms: u64) -> bool {
        self.id.service == KV
            && self.phase == Phase::Serving
            && (!self.replica.knows_newest()
                || self.gc.early_purge_scan.is_due(&self.replica, reached_ms))
    }

    /// Frees expired values and the elements of deleted collections, and reopens early purges.
    pub(super) fn run_purges(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        self.gc.expiry_scan.start_delay(cx.now_ms);
        if self.may_rewrite(cx, effects) {
            let (replica, vnode) = (&mut self.replica, &*self.vnode);
            let writes = self.gc.early_purge_scan.run(cx, replica, vnode, effects);
            self.writer().write_in_background(cx, writes, effects);
        }
        if self.may_rewrite(cx, effects) {
            let (replica, vnode) = (&mut self.replica, &*self.vnode);
            let writes = self.gc.expiry_scan.run(cx, replica, vnode, effects);
            self.writer().write_in_background(cx, writes, effects);
        }
        if self.may_rewrite(cx, effects) {
            let (replica, vnode) = (&mut self.replica, &*self.vnode);
            let writes = self.gc.purge.run(cx, replica, vnode, effects);
            self.writer().write_in_background(cx, writes, effects);
        }
    }

    pub(super) fn run_reaping(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if !self.may_collect_garbage() {
            return;
        }
        let (replica, vnode) = (&mut self.replica, &*self.vnode);
        let mut writes = self.gc.reaping.run(cx, self.id, replica, vnode, effects);
        if !writes.is_empty() {
            writes.push(self.record(&self.phase));
            self.writer().write(
                cx,
                writes,
                SyncMode::Configured,
                Continuation::Nothing,
                effects,
            );
        }
    }

    /// Adopts and persists a peer's reap watermark.
    pub(super) fn learn_reaped(&mut self, cx: &Cx<'_>, reaped: u64, effects: &mut Vec<Effect>) {
        if self.gc.reaping.adopt_watermark(cx, reaped) {
            let record = self.record(&self.phase);
            self.writer().write(
                cx,
                [record],
                SyncMode::Configured,
                Continuation::Nothing,
                effects,
            );
        }
    }
}
