//! Catches a replica up after a restart or data loss, before it counts towards read quorums again.

use rkv_messages::rebuilding;
use rkv_ring::NodeName;

use super::Actor;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::phase::Phase;
use crate::repair::anti_entropy::Exchange;
use crate::repair::catch_up::CatchUp;
use crate::repair::schedule::RepairSchedule;
use crate::view::View;
use crate::writer::Continuation;

impl Actor {
    /// Advances the catch-up. The replica starts serving once enough exchanges have completed and
    /// no reachable peer holds a hint for it.
    pub(super) fn run_catch_up(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let Phase::CatchingUp { lost, .. } = self.phase else {
            self.catch_up = None;
            self.catch_up_permit = None;
            return;
        };
        let catch_up = self
            .catch_up
            .get_or_insert_with(|| CatchUp::new(cx.now_ms, lost, cx.is_coordinated));
        if !catch_up.is_backing_off(cx.now_ms) {
            catch_up.advance(self.id, cx.view, &self.replica);
        }
        if lost && self.replica.schedule.is_enabled {
            (catch_up.custody).advance(cx, self.id, &mut self.ids, effects);
        }
        self.pump_exchanges(cx, effects);
        let done = self.catch_up.as_ref().is_some_and(|c| {
            c.is_done(cx.view, self.id) && c.is_stored(self.writes.oldest_token())
        });
        if !done || !self.lacks_only_entries_of(cx, &[]) || self.is_stranded(cx) {
            return;
        }
        if lost && !self.replica.may_have_entries() {
            // Without the partition's number, the host logs this once for all of them.
            let text =
                "a rebuilt partition is empty on all owners; this is normal if it had no keys";
            effects.push(Effect::Warn(text.to_owned()));
        }
        self.catch_up = None;
        self.catch_up_permit = None;
        self.enter(cx, Phase::Serving, Continuation::Nothing, effects);
    }

    /// Returns whether the replica waits for an owner that no longer runs its handler.
    pub(super) fn is_stranded(&self, cx: &Cx<'_>) -> bool {
        let has_obstacle =
            |catch_up: &CatchUp| catch_up.custody.obstacle(cx.view, self.id).is_some();
        matches!(self.phase, Phase::CatchingUp { lost: true, .. })
            && self.replica.schedule.is_enabled
            && self.catch_up.as_ref().is_some_and(has_obstacle)
    }

    /// Describes why the replica is stranded, once it is clear that it needs an operator.
    pub(crate) fn stranding_cause(&self, view: &View) -> Option<&str> {
        self.catch_up.as_ref()?.custody.lasting_cause(view, self.id)
    }

    /// Returns whether the catch-up awaits only entries of the other owners and of `fallbacks`.
    fn lacks_only_entries_of(&self, cx: &Cx<'_>, fallbacks: &[NodeName]) -> bool {
        let has_all_hints = |it: &CatchUp| it.has_all_hints(cx, fallbacks);
        self.catch_up.as_ref().is_some_and(has_all_hints) && self.replica.count_error().is_none()
    }

    /// Returns whether a read with this `body` gets the reply of a [rebuilding] replica. The host
    /// answers for a quarantined one.
    ///
    /// [rebuilding]: rkv_messages::rebuilding
    pub(super) fn replies_as_rebuilding(&self, cx: &Cx<'_>, body: &[u8]) -> bool {
        matches!(self.phase, Phase::CatchingUp { .. })
            && rebuilding::parse_request(body)
                .is_some_and(|fallbacks| self.lacks_only_entries_of(cx, &fallbacks))
    }

    /// Has a rebuild repeat its exchanges, because entries that they relied on were not stored.
    pub(super) fn repeat_rebuild(&mut self, cx: &Cx<'_>) {
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.store_failed(cx.now_ms);
        }
    }

    /// Handles the loss of entries to corruption or a rollback. The replica may have acknowledged
    /// them, so it does not count towards read quorums until it has been rebuilt from its peers.
    pub(super) fn damaged(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        self.replica.request_recount();
        let phase = match self.phase.clone() {
            // No read relies on these entries, and an owner starts from them only by a rebuild.
            _ if self.is_importing() => None,
            Phase::Absent | Phase::Draining { .. } => None,
            Phase::Serving | Phase::CatchingUp { .. } => Some(cx.lossy()),
            phase => Some(phase.incomplete()),
        };
        let Some(mut phase) = phase else {
            self.counters.recorded_losses += 1;
            return;
        };
        if let Phase::Receiving { since, .. } = &mut phase {
            // The next session must not build on the entries that have arrived so far.
            *since = 0;
        }
        let partition = self.id.partition;
        effects.push(Effect::Warn(format!(
            "partition {partition} may have lost entries; rebuilding it from the other owners"
        )));
        let reason = "its replica has lost entries";
        self.abort_handoff(cx, reason.to_owned(), effects);
        self.target.abort(reason, effects);
        self.gc.requested_proof = Default::default();
        self.repair = RepairSchedule::default();
        self.catch_up = None;
        self.enter(cx, phase, Continuation::LossRecorded, effects);
        self.run_catch_up(cx, effects);
    }

    /// Returns the catch-up exchange in progress.
    pub(super) fn catching_up_with(&self) -> Option<&Exchange> {
        self.catch_up.as_ref().and_then(CatchUp::comparison)
    }
}
