//! The source of an ownership handoff.
//!
//! The source opens a session once the ring lists the handoff, the target is up and a permit is
//! free. It aborts the session if the target times out or rejects it, and opens another after a
//! backoff. When the replicas are equal, it has the `Forwarding` phase persisted, and then reports
//! readiness to the claimant until an epoch decides the handoff.
//!
//! **Invariant:** once the target has accepted a session, no write is acknowledged before the
//! target has it. In the `Forwarding` phase that holds even without a session, because the target
//! may become the owner at any moment. The replica then acknowledges nothing.
//!
//! `HandoffSource` makes these decisions, and returns what the actor must persist or release.
//! [`HandoffOut`] is one session.

mod session;

use std::task::Poll;

use bytes::Bytes;
use rkv_messages::items::ItemsWriter;
use rkv_messages::message::{Answer, Message, RequestId, SessionId, Totals, VnodeId};
use rkv_ring::Move;

use super::session_broken;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::ids::Ids;
use crate::phase::Phase;
use crate::repair::anti_entropy::Exchange;
use crate::replica_store::{Contents, ReplicaStore, Write};
use crate::service::job::Callback;
use crate::service::lifecycle::Lifecycle;
use crate::transfer::backoff::Backoff;
use crate::transfer::permits::{MAX_SMALL_BYTES, TransferClass, TransferPermit};
use crate::transfer::progress::Amount;

pub use session::{HandoffOut, SILENCE_MS, Stage};

/// The interval at which readiness is reported until an epoch decides the handoff.
const READY_REPEAT_MS: u64 = 500;
/// The maximum retry delay of a failed handoff after a ring change.
const NEW_RING_MS: u64 = 50;

/// The forwarded write that a session's target must confirm before a reply is sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Gate {
    pub(crate) session: SessionId,
    pub(crate) forward: u64,
}

/// The replica that is handed off.
pub(crate) struct SourceReplica<'a> {
    pub(crate) phase: &'a Phase,
    pub(crate) entries: &'a ReplicaStore,
    /// Is told when a handoff starts and ends.
    pub(crate) lifecycle: Lifecycle<'a>,
    pub(crate) ids: &'a mut Ids,
    /// The highest HLC timestamp of a tombstone that the replica has reaped.
    pub(crate) reap_watermark: u64,
}

/// What the actor must do after a step of the source, in the order of the fields.
#[derive(Debug, Default)]
#[must_use]
pub(crate) struct SourceActions {
    /// Recount the replica, because its totals may be wrong.
    pub(crate) recount: bool,
    /// Enter and persist this `Forwarding` phase. Then call [`HandoffSource::forwarding_written`]
    /// with the session, or [`HandoffSource::abort`] if the write fails.
    pub(crate) persist: Option<(Phase, SessionId)>,
    /// The target has become an owner, with the forwarded writes up to this one. Later writes must
    /// be redirected to it.
    pub(crate) completed: Option<Gate>,
    /// Send the waiting replies whose gates have opened.
    pub(crate) release_replies: bool,
    /// Call [`HandoffSource::pump`], because the target has room for more pages.
    pub(crate) pump: bool,
}

/// The source's side of a replica's ownership handoffs.
#[derive(Debug)]
pub(crate) struct HandoffSource {
    vnode_id: VnodeId,
    session: Option<HandoffOut>,
    /// Whether the ring lists a handoff of this replica.
    is_listed: bool,
    /// Held while entries are being transferred.
    permit: Option<TransferPermit>,
    backoff: Backoff,
    reported_ms: u64,
    last_session_number: u64,
    /// Set if the replicas differed at a barrier. The next session then starts with an empty
    /// target.
    must_start_empty: bool,
}

/// Starting, running and ending sessions.
impl HandoffSource {
    /// `seed` must differ between boots.
    pub(crate) fn new(vnode_id: VnodeId, seed: u64) -> HandoffSource {
        HandoffSource {
            vnode_id,
            session: None,
            is_listed: false,
            permit: None,
            backoff: Backoff::default(),
            reported_ms: 0,
            last_session_number: seed & 0xffff_ffff,
            must_start_empty: false,
        }
    }

    /// Advances the handoff, if the ring lists one.
    pub(crate) fn tick(
        &mut self,
        cx: &Cx<'_>,
        replica: SourceReplica<'_>,
        effects: &mut Vec<Effect>,
    ) -> SourceActions {
        let Some(handoff) = self.listed(cx).filter(|_| cx.has_entries) else {
            return SourceActions::default();
        };
        self.repeat_report(cx, replica.phase, effects);
        let Some(session) = &mut self.session else {
            self.begin_session(cx, handoff, replica, effects);
            return SourceActions::default();
        };
        if session.was_quiet() {
            session.note_quiet(cx.now_ms);
        }
        if session.is_silent(cx.now_ms) {
            let reason = format!("{} timed out", session.to);
            return self.abort(cx, replica, reason, effects);
        }
        session.ask(cx.now_ms, (cx.view.id(), replica.reap_watermark), effects);
        self.pump(cx, replica, effects)
    }

    /// Returns the handoff of this replica that the ring lists.
    fn listed<'a>(&self, cx: &Cx<'a>) -> Option<&'a Move> {
        let handoff = cx.view.ring().moves.get(&self.vnode_id.partition);
        handoff.filter(|handoff| cx.view.hands_off(handoff, self.vnode_id.service))
    }

    /// In the `Forwarding` phase, tells the claimant again whether the target is still ready. The
    /// claimant may have changed, and only an epoch ends the phase.
    fn repeat_report(&mut self, cx: &Cx<'_>, phase: &Phase, effects: &mut Vec<Effect>) {
        let Phase::Forwarding { attempt, .. } = *phase else {
            return;
        };
        if cx.now_ms.saturating_sub(self.reported_ms) < READY_REPEAT_MS {
            return;
        }
        self.reported_ms = cx.now_ms;
        match self.session {
            Some(_) => self.report_ready(cx.now_ms, effects),
            None => effects.push(Effect::MoveBroken { attempt }),
        }
    }

    /// Tells the claimant that the target is ready, if it is.
    pub(crate) fn report_ready(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        if let Some(session) = self.session.as_ref().filter(|it| it.stage == Stage::Ready) {
            self.reported_ms = now_ms;
            effects.push(Effect::MoveReady {
                attempt: session.attempt,
                to: session.to.clone(),
            });
        }
    }

    fn begin_session(
        &mut self,
        cx: &Cx<'_>,
        handoff: &Move,
        replica: SourceReplica<'_>,
        effects: &mut Vec<Effect>,
    ) {
        // A replica that is catching up may lack writes, and one that is not counted has no totals
        // with which to prove the target's copy complete.
        let may_start = *replica.phase == Phase::Serving
            && replica.entries.is_counted()
            && self.backoff.is_over(cx.now_ms)
            && cx.view.is_up(&handoff.to)
            && !cx.is_paused()
            && !replica.lifecycle.awaits_consent();
        if !may_start {
            return;
        }
        let permit = match replica.entries.totals().bytes <= MAX_SMALL_BYTES {
            true => cx.take_small(self.vnode_id, &handoff.to),
            false => cx.take_out(TransferClass::Move, self.vnode_id),
        };
        let Some(permit) = permit else {
            return;
        };
        match replica.lifecycle.handoff_starting(&handoff.to) {
            Poll::Ready(Ok(())) => {}
            Poll::Ready(Err(reason)) => return self.backoff.failed(cx.now_ms, reason),
            // The permit is released, so that a blocked handler delays no other handoff.
            Poll::Pending => return,
        }
        let id = self.next_session_id(cx.settings.boot);
        let (to, may_resume) = (handoff.to.clone(), !self.must_start_empty);
        let mut session = HandoffOut::new(
            self.vnode_id,
            to,
            id,
            handoff.attempt,
            may_resume,
            cx.now_ms,
        );
        // The first request is due even if the clock has only just started.
        let now_ms = cx.now_ms.max(1_000);
        session.ask(now_ms, (cx.view.id(), replica.reap_watermark), effects);
        self.session = Some(session);
        self.permit = Some(permit);
    }

    fn next_session_id(&mut self, boot: u64) -> SessionId {
        self.last_session_number += 1;
        let VnodeId { service, partition } = self.vnode_id;
        let replica = (u64::from(service.0) << 16) | u64::from(partition.0);
        SessionId {
            boot,
            number: (self.last_session_number << 24) | replica,
        }
    }

    /// Sends the pages and barriers that are due. Aborts the session if the store cannot be read.
    pub(crate) fn pump(
        &mut self,
        cx: &Cx<'_>,
        replica: SourceReplica<'_>,
        effects: &mut Vec<Effect>,
    ) -> SourceActions {
        let Some(session) = &mut self.session else {
            return SourceActions::default();
        };
        let contents = Contents::new(replica.entries, &*replica.lifecycle.vnode);
        match session.pump(cx, contents, replica.ids, effects) {
            Ok(()) => SourceActions::default(),
            Err(error) => self.abort(cx, replica, error.to_string(), effects),
        }
    }

    /// Handles a message from the target. Ignores those of earlier sessions.
    pub(crate) fn handle_message(
        &mut self,
        cx: &Cx<'_>,
        replica: SourceReplica<'_>,
        message: Message,
        effects: &mut Vec<Effect>,
    ) -> SourceActions {
        let Some(current) = &mut self.session else {
            return SourceActions::default();
        };
        match message {
            Message::HandoffOpened {
                session,
                kept,
                refused,
                full,
                ..
            } if session == current.session => match refused {
                None => self.accepted(cx, replica, kept, effects),
                // A rejection of an earlier copy of the request has been overtaken.
                Some(_) if current.is_open() => SourceActions::default(),
                Some(reason) => {
                    if full {
                        self.backoff.peer_at_limit(cx.now_ms, reason.clone());
                    } else {
                        // The target may have an older ring, or still be dropping an old replica.
                        let status = format!("{} is not ready: {reason}", current.to);
                        self.backoff.put_off(cx.now_ms, status);
                    }
                    self.close_session(cx, replica, reason, effects)
                }
            },
            Message::HandoffTook {
                session,
                items,
                forwards,
                ..
            } if session == current.session => {
                current.took(cx.now_ms, items, forwards);
                SourceActions {
                    release_replies: true,
                    pump: true,
                    ..SourceActions::default()
                }
            }
            Message::HandoffMarked {
                session,
                forwards,
                equal,
                ..
            } if session == current.session => {
                match current.barrier_checked(cx.now_ms, forwards, equal) {
                    Ok(false) => SourceActions::default(),
                    Ok(true) => SourceActions {
                        persist: Some((forwarding_phase(current), session)),
                        ..SourceActions::default()
                    },
                    Err(reason) => {
                        // The replicas should be equal. Either an earlier session left stale data
                        // at the target, or the local totals are wrong.
                        self.must_start_empty = true;
                        SourceActions {
                            recount: true,
                            ..self.abort(cx, replica, reason, effects)
                        }
                    }
                }
            }
            Message::HandoffBroken {
                session, reason, ..
            } if session == current.session => self.abort(cx, replica, reason, effects),
            _ => SourceActions::default(),
        }
    }

    /// Starts the transfer. `kept` describes the data that the target has kept from an earlier
    /// session.
    fn accepted(
        &mut self,
        cx: &Cx<'_>,
        replica: SourceReplica<'_>,
        kept: Option<Totals>,
        effects: &mut Vec<Effect>,
    ) -> SourceActions {
        self.backoff.began();
        let starts_empty = std::mem::take(&mut self.must_start_empty);
        if let Some(session) = &mut self.session {
            session.opened(cx, kept.filter(|_| !starts_empty), replica.entries, effects);
        }
        self.pump(cx, replica, effects)
    }

    /// Returns the exchange that compares with the data of an earlier session, if any.
    pub(crate) fn exchange_mut(&mut self) -> Option<&mut Exchange> {
        self.session.as_mut().and_then(HandoffOut::resumed_mut)
    }

    /// Records the target's reply to the request `id`, if it belongs to that exchange. Returns the
    /// reason to abort the session if `rejection` shows that the target no longer knows it.
    pub(crate) fn exchange_replied(
        &mut self,
        now_ms: u64,
        id: RequestId,
        rejection: Option<&Answer>,
    ) -> Option<String> {
        self.exchange_mut().filter(|it| it.is_about(id))?;
        let session = self.session.as_mut()?;
        session.note_heard(now_ms);
        rejection.filter(|it| **it != Answer::Busy)?;
        Some(format!("{} rejected the comparison", session.to))
    }

    /// Reports readiness, now that the `Forwarding` phase of the session `id` is on disk.
    pub(crate) fn forwarding_written(
        &mut self,
        cx: &Cx<'_>,
        id: SessionId,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(session) = self.session.as_mut().filter(|it| it.session == id) {
            session.stage = Stage::Ready;
            session.note_quiet(cx.now_ms);
            self.permit = None;
            self.report_ready(cx.now_ms, effects);
        }
    }

    /// Aborts the session, if there is one. If it was not ready yet, the replica continues to serve
    /// alone. Otherwise the claimant is told that the attempt failed, and an epoch must decide.
    pub(crate) fn abort(
        &mut self,
        cx: &Cx<'_>,
        replica: SourceReplica<'_>,
        reason: String,
        effects: &mut Vec<Effect>,
    ) -> SourceActions {
        if self.session.is_none() {
            return SourceActions::default();
        }
        self.backoff.failed(cx.now_ms, reason.clone());
        let partition = self.vnode_id.partition.0;
        effects.push(Effect::Warn(format!(
            "handoff of partition {partition} aborted: {reason}"
        )));
        self.close_session(cx, replica, reason, effects)
    }

    fn close_session(
        &mut self,
        cx: &Cx<'_>,
        replica: SourceReplica<'_>,
        reason: String,
        effects: &mut Vec<Effect>,
    ) -> SourceActions {
        let Some(HandoffOut { to, session, .. }) = self.take_session() else {
            return SourceActions::default();
        };
        effects.push(session_broken(self.vnode_id, to, session, reason));
        match *replica.phase {
            Phase::Forwarding { attempt, .. } => {
                self.reported_ms = cx.now_ms;
                effects.push(Effect::MoveBroken { attempt });
            }
            _ => replica.lifecycle.notify(Callback::HandoffCancelled),
        }
        SourceActions {
            release_replies: true,
            ..SourceActions::default()
        }
    }

    /// Applies a new ring: ends a session that it no longer lists, and retries a failed one soon.
    pub(crate) fn ring_changed(
        &mut self,
        cx: &Cx<'_>,
        replica: SourceReplica<'_>,
    ) -> SourceActions {
        let handoff = self.listed(cx);
        self.is_listed = handoff.is_some();
        self.backoff.shorten(cx.now_ms, NEW_RING_MS);
        let is_owner = |node| cx.view.ring().owns(node, self.vnode_id.partition);
        let mut actions = SourceActions::default();
        match (&self.session, replica.phase) {
            (Some(session), _) => {
                if handoff.is_some_and(|it| it.to == session.to && it.attempt == session.attempt) {
                    return actions;
                }
                if is_owner(&session.to) {
                    replica
                        .lifecycle
                        .notify(Callback::HandoffFinished(session.to.clone()));
                    actions.completed = Some(Gate {
                        session: session.session,
                        forward: session.forwards_took(),
                    });
                } else {
                    replica.lifecycle.notify(Callback::HandoffCancelled);
                }
                actions.release_replies = true;
                self.backoff = Backoff::default();
                self.take_session();
            }
            // The handoff completed after its session had ended, so no write that is still waiting
            // has reached the target.
            (None, Phase::Forwarding { to, session, .. }) if is_owner(to) => {
                let (session, forward) = (*session, 0);
                actions.completed = Some(Gate { session, forward });
            }
            (None, _) => {}
        }
        actions
    }

    /// Removes and returns the session without telling anyone, and releases its permit.
    pub(crate) fn take_session(&mut self) -> Option<HandoffOut> {
        self.permit = None;
        self.session.take()
    }
}

/// Forwarding writes. Each method returns the gate behind which the write's reply must wait, or
/// `None` if the reply does not depend on a target.
impl HandoffSource {
    /// Forwards one entry.
    pub(crate) fn forward(
        &mut self,
        phase: &Phase,
        (key, value): (&Bytes, &Bytes),
        effects: &mut Vec<Effect>,
    ) -> Option<Gate> {
        if let Some(session) = self.session.as_mut().filter(|it| it.is_open()) {
            session.forward(key, value, effects);
        }
        self.last_gate(phase)
    }

    /// Forwards the puts among `writes` in one message, which the target stores atomically.
    pub(crate) fn forward_batch(
        &mut self,
        phase: &Phase,
        writes: &[Write],
        effects: &mut Vec<Effect>,
    ) -> Option<Gate> {
        if let Some(session) = self.session.as_mut().filter(|it| it.is_open()) {
            let mut items = ItemsWriter::new();
            puts(writes.iter()).for_each(|(key, value)| items.push(key, value));
            if !items.is_empty() {
                session.forward_items(items.finish(), effects);
            }
        }
        self.last_gate(phase)
    }

    /// Forwards entries that were merged from a peer, and for which no client waits.
    pub(crate) fn forward_merged<'a>(
        &mut self,
        writes: impl Iterator<Item = &'a Write>,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(session) = self.session.as_mut().filter(|it| it.is_open()) {
            for (key, value) in puts(writes) {
                session.forward(key, value, effects);
            }
        }
    }

    /// Returns the gate that opens once the target has every write so far. In the `Forwarding`
    /// phase without a session, for example after a restart, it does not open until an epoch
    /// decides.
    pub(crate) fn last_gate(&self, phase: &Phase) -> Option<Gate> {
        let (session, forward) = match (&self.session, phase) {
            (Some(session), _) if session.is_open() => (session.session, session.forwards_sent()),
            (_, Phase::Forwarding { session, .. }) => (*session, u64::MAX),
            _ => return None,
        };
        Some(Gate { session, forward })
    }

    /// Returns whether a reply behind `gate` must keep waiting.
    pub(crate) fn is_closed(&self, phase: &Phase, gate: Gate) -> bool {
        match (&self.session, phase) {
            (Some(session), _) => {
                session.session == gate.session && session.forwards_took() < gate.forward
            }
            (None, Phase::Forwarding { session, .. }) => *session == gate.session,
            (None, _) => false,
        }
    }
}

/// Status.
impl HandoffSource {
    pub(crate) fn has_session(&self) -> bool {
        self.session.is_some()
    }

    /// Returns whether the session `id` is the current one.
    pub(crate) fn is_session(&self, id: SessionId) -> bool {
        self.session.as_ref().is_some_and(|it| it.session == id)
    }

    /// Returns whether a handoff is listed or has a session, and therefore needs every tick.
    pub(crate) fn is_in_progress(&self) -> bool {
        self.is_listed || self.has_session()
    }

    /// Returns the stage of the session, if there is one.
    pub(crate) fn stage(&self) -> Option<Stage> {
        self.session.as_ref().map(|session| session.stage)
    }

    /// Returns the amount that the session has sent, and its rate in entries per second.
    pub(crate) fn progress(&self, totals: Totals, now_ms: u64) -> (Amount, u64) {
        let session = self.session.as_ref();
        session.map_or_else(Default::default, |it| it.progress(totals, now_ms))
    }

    /// Returns the state of the retries, which has the reason why the last session ended.
    pub(crate) fn backoff(&self) -> &Backoff {
        &self.backoff
    }
}

/// Returns the phase of a source whose target has proved equal in `session`.
fn forwarding_phase(session: &HandoffOut) -> Phase {
    Phase::Forwarding {
        to: session.to.clone(),
        session: session.session,
        attempt: session.attempt,
        lost: false,
    }
}

fn puts<'a>(
    writes: impl Iterator<Item = &'a Write>,
) -> impl Iterator<Item = (&'a Bytes, &'a Bytes)> {
    writes.filter_map(|write| Some((&write.key, write.value.as_ref()?)))
}
