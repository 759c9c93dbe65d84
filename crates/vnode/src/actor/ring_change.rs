//! Adapts a replica to a new ring.

use rkv_ring::{Move, NodeName, Partition};

use super::Actor;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::fault::Fault;
use crate::phase::Phase;
use crate::service::job::Callback;
use crate::service::lifecycle::Lifecycle;
use crate::view::View;
use crate::writer::Continuation;

/// This node's assignment for a partition under one ring.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Assignment {
    /// The number of positions that it holds in the replica set. `None` if unknown.
    pub(crate) places: Option<u8>,
    /// The attempt number of its incoming handoff, if any.
    awaited: Option<u32>,
}

impl Assignment {
    /// Returns the assignment under the ring of `view`.
    fn of(view: &View, partition: Partition) -> Assignment {
        let row = view.ring().row(partition);
        let places = row.iter().filter(|node| *node == view.me()).count();
        let handoff = view.ring().moves.get(&partition);
        let awaited = handoff.filter(|m| m.to == *view.me());
        Assignment {
            places: Some(u8::try_from(places).unwrap_or(u8::MAX)),
            awaited: awaited.map(|m| m.attempt),
        }
    }

    /// Returns whether the node gained a position between `self` and `now` without completing a
    /// handoff. It may then be missing writes that were acknowledged for that position.
    fn grew_by_force(&self, now: &Assignment, completed: Option<u32>) -> bool {
        let grew = self.places.is_some_and(|before| Some(before) < now.places);
        grew && (self.awaited.is_none() || self.awaited != completed)
    }
}

impl Actor {
    /// Applies the current ring to the replica.
    pub(super) fn view_changed(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        self.applied_ring = Some(cx.view.id());
        self.with_execution(cx, effects, |execution, turn| {
            execution.reroute_calls(turn, Some(cx.view.id()));
        });
        let cluster = cx.view.id().cluster;
        if !cx.has_entries {
            // Without entries there is nothing to hand off or lose, so ownership applies
            // immediately.
            self.cluster = cluster;
            self.phase = if cx.view.owns(self.id.partition) {
                Phase::Serving
            } else {
                Phase::Absent
            };
            return self.set_started(cx.view.owns(self.id.partition));
        }
        if self.cluster != cluster {
            self.set_started(false);
            return self.begin_import(cx, effects);
        }
        self.hint_delivery.ring_changed();
        let handoff = cx.view.ring().moves.get(&self.id.partition);
        let mine = handoff.filter(|m| cx.view.hands_off(m, self.id.service));
        self.step_source(cx, effects, |source, replica, _| {
            source.ring_changed(cx, replica)
        });
        self.set_started(cx.view.owns(self.id.partition));
        let before = std::mem::replace(
            &mut self.assignment,
            Assignment::of(cx.view, self.id.partition),
        );
        if cx.view.owns(self.id.partition) {
            self.apply_as_owner(cx, mine, before, effects);
        } else {
            self.apply_as_non_owner(cx, handoff, effects);
        }
        self.tick(cx, effects);
    }

    /// Starts or stops the vnode, unless it is in that state already.
    pub(super) fn set_started(&mut self, is_started: bool) {
        if std::mem::replace(&mut self.is_started, is_started) == is_started {
            return;
        }
        self.execution.invalidate();
        let lifecycle = Lifecycle {
            vnode: &mut *self.vnode,
            queue: self.execution.callbacks_mut(),
        };
        lifecycle.notify(if is_started {
            Callback::Start
        } else {
            Callback::Stop
        });
    }

    fn apply_as_owner(
        &mut self,
        cx: &Cx<'_>,
        mine: Option<&Move>,
        before: Assignment,
        effects: &mut Vec<Effect>,
    ) {
        let completed = cx.view.ring().completed.get(&self.id.partition).copied();
        // The entries that a deletion has left are a starting point for the rebuild.
        self.leaving.deletion = None;
        match &self.phase {
            Phase::Absent | Phase::Draining { .. } => {
                // It became an owner without a handoff, or again before its old replica was
                // dropped. Any write may be missing.
                self.leaving.begin_proof();
                let phase = match cx.settings.fault.active() {
                    Fault::ForcedOwnerVotes => Phase::Serving,
                    _ => cx.lossy(),
                };
                self.enter(cx, phase, Continuation::Nothing, effects);
            }
            Phase::Forwarding {
                to, attempt, lost, ..
            } => {
                if !mine.is_some_and(|m| m.attempt == *attempt && m.to == *to) {
                    let phase = if *lost { cx.lossy() } else { Phase::Serving };
                    self.enter(cx, phase, Continuation::Nothing, effects);
                    self.release_gates(cx, effects);
                }
            }
            Phase::Receiving {
                complete, attempt, ..
            } => {
                // The replica is complete only if its own handoff completed. Otherwise it was
                // assigned by force, and other nodes may have acknowledged writes without it.
                let is_whole = match cx.settings.fault.active() {
                    Fault::ActOnOldReady if completed.is_some() => before.awaited == completed,
                    _ => *complete && completed == Some(*attempt),
                };
                let phase = if is_whole { Phase::Serving } else { cx.lossy() };
                self.target.end_session();
                self.enter(cx, phase, Continuation::Nothing, effects);
            }
            Phase::Serving | Phase::CatchingUp { .. } => {
                let handoff = cx.view.ring().moves.get(&self.id.partition);
                let goes_on = |source: &NodeName| {
                    handoff.is_some_and(|m| m.to == *cx.view.me() && m.from == *source)
                };
                // A session confirms no write after its attempt has ended: the source may have
                // left the positions that the write's quorum uses.
                let is_same_attempt = before.awaited == self.assignment.awaited;
                if !is_same_attempt || !self.target.source().is_some_and(goes_on) {
                    self.target.end_session();
                }
                if before.grew_by_force(&self.assignment, completed) {
                    self.catch_up = None;
                    self.enter(cx, cx.lossy(), Continuation::Nothing, effects);
                } else if before.places != self.assignment.places {
                    self.enter(cx, self.phase.clone(), Continuation::Nothing, effects);
                }
            }
        }
    }

    fn apply_as_non_owner(
        &mut self,
        cx: &Cx<'_>,
        handoff: Option<&Move>,
        effects: &mut Vec<Effect>,
    ) {
        match &self.phase {
            Phase::Serving | Phase::CatchingUp { .. } => self.start_draining(cx, None, effects),
            Phase::Forwarding { to, .. } => {
                let to = to.clone();
                self.start_draining(cx, Some(to), effects);
            }
            Phase::Receiving { .. } => {
                if handoff.is_none_or(|m| m.to != *cx.view.me()) {
                    self.target.end_session();
                    self.drop_replica(cx, effects);
                }
            }
            // The owners may have changed.
            Phase::Draining { .. } => self.leaving.begin_proof(),
            Phase::Absent => {}
        }
    }
}
