//! Performs the writes and sends the replies that the two sides of an ownership handoff request.
//!
//! [`HandoffSource`] and [`HandoffTarget`](crate::handoff::target::HandoffTarget) make all
//! decisions.

use rkv_messages::message::Message;
use rkv_ring::NodeName;

use super::Actor;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::handoff::source::{HandoffSource, SourceActions, SourceReplica};
use crate::handoff::target::{Preparation, TargetAction, TargetReplica};
use crate::replica_store::Contents;
use crate::service::lifecycle::Lifecycle;
use crate::writer::{Continuation, Merge, SyncMode};

impl Actor {
    /// Runs one step of the source, and performs the actions that it returns.
    pub(super) fn step_source(
        &mut self,
        cx: &Cx<'_>,
        effects: &mut Vec<Effect>,
        step: impl FnOnce(&mut HandoffSource, SourceReplica<'_>, &mut Vec<Effect>) -> SourceActions,
    ) {
        let replica = SourceReplica {
            phase: &self.phase,
            entries: &self.replica,
            lifecycle: Lifecycle {
                vnode: &mut *self.vnode,
                queue: self.execution.callbacks_mut(),
            },
            ids: &mut self.ids,
            reap_watermark: self.gc.reaping.watermark(),
        };
        let actions = step(&mut self.source, replica, effects);
        self.perform_source_actions(cx, actions, effects);
    }

    fn perform_source_actions(
        &mut self,
        cx: &Cx<'_>,
        actions: SourceActions,
        effects: &mut Vec<Effect>,
    ) {
        if actions.recount {
            self.replica.request_recount();
        }
        if let Some((phase, session)) = actions.persist {
            self.enter(cx, phase, Continuation::Forwarding { session }, effects);
        }
        if let Some(confirmed) = actions.completed {
            self.handoff_gates.handoff_completed(confirmed);
        }
        if actions.release_replies {
            self.release_gates(cx, effects);
        }
        if actions.pump {
            self.pump_handoff(cx, effects);
        }
    }

    pub(super) fn pump_handoff(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        self.step_source(cx, effects, |source, replica, effects| {
            source.pump(cx, replica, effects)
        });
    }

    pub(super) fn abort_handoff(&mut self, cx: &Cx<'_>, reason: String, effects: &mut Vec<Effect>) {
        self.step_source(cx, effects, |source, replica, effects| {
            source.abort(cx, replica, reason, effects)
        });
    }

    /// Passes a message to the side of the handoff for which it is meant.
    pub(super) fn handle_handoff_message(
        &mut self,
        cx: &Cx<'_>,
        from: NodeName,
        message: Message,
        effects: &mut Vec<Effect>,
    ) {
        let is_for_source = match message {
            Message::HandoffOpened { .. }
            | Message::HandoffTook { .. }
            | Message::HandoffMarked { .. } => true,
            Message::HandoffBroken { session, .. } => self.source.is_session(session),
            _ => false,
        };
        if is_for_source {
            return self.step_source(cx, effects, |source, replica, effects| {
                source.handle_message(cx, replica, message, effects)
            });
        }
        let replica = TargetReplica {
            phase: &self.phase,
            contents: Contents::new(&self.replica, &*self.vnode),
            is_dropping: self.is_deleting(),
        };
        let action = (self.target).handle_message(cx, replica, (from, message), effects);
        self.perform_target_action(cx, action, effects);
    }

    fn perform_target_action(
        &mut self,
        cx: &Cx<'_>,
        action: TargetAction,
        effects: &mut Vec<Effect>,
    ) {
        match action {
            TargetAction::Nothing => {}
            TargetAction::Open {
                reap_watermark,
                preparation,
                then,
            } => {
                self.learn_reaped(cx, reap_watermark, effects);
                match preparation {
                    Preparation::KeepServing => self.target.written(then, &mut self.phase, effects),
                    Preparation::Receive(phase) => {
                        self.enter(cx, phase, Continuation::Target(then), effects);
                    }
                }
            }
            TargetAction::Merge(stream) => loop {
                let contents = Contents::new(&self.replica, &*self.vnode);
                let next = self.target.next_writes(cx, contents, stream, effects);
                let Some((writes, then)) = next else {
                    break;
                };
                let merge = Merge {
                    then: Continuation::Target(then),
                    ..Merge::in_background(writes)
                };
                self.merge(cx, merge, effects);
                self.check_barrier(cx, effects);
            },
            TargetAction::CheckBarrier => self.check_barrier(cx, effects),
            TargetAction::DeleteEntries => self.drop_replica(cx, effects),
            TargetAction::MergeLate(writes) => {
                self.merge(cx, Merge::in_background(writes), effects)
            }
        }
    }

    fn check_barrier(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        // Partial totals prove nothing. The source repeats its barrier.
        if !self.replica.is_counted() {
            return;
        }
        let totals = self.replica.totals();
        if let Some((phase, then)) = self.target.check_barrier(cx, &self.phase, totals, effects) {
            let record = self.record(&phase);
            self.writer().write(
                cx,
                [record],
                SyncMode::Forced,
                Continuation::Target(then),
                effects,
            );
        }
    }
}
