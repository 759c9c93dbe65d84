//! The source of a handoff.
//!
//! The source opens a session once the ring lists the handoff, the target is up and a permit is
//! free. It aborts the session if the target times out or rejects it. When the replicas are equal,
//! it persists the `Forwarding` phase and reports readiness to the claimant until an epoch decides
//! the handoff. [`HandoffOut`] implements the session itself.

use bytes::Bytes;
use rkv_messages::message::{Message, SessionId, Totals, VnodeId};
use rkv_ring::Move;

use super::Actor;
use super::gates::Gate;
use super::reply::session_broken;
use super::writes::Continuation;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::handoff::source::{HandoffOut, Stage};
use crate::phase::Phase;
use crate::repair::anti_entropy::Exchange;
use crate::replica_store::{Contents, Write};
use crate::transfer::backoff::Backoff;
use crate::transfer::permits::{MAX_SMALL_BYTES, TransferClass, TransferPermit};

/// The interval at which readiness is reported until an epoch decides the handoff.
const READY_REPEAT_MS: u64 = 500;
/// The maximum retry delay of a failed handoff after a ring change.
const NEW_RING_MS: u64 = 50;

/// The state of a replica's outgoing handoff.
#[derive(Debug)]
pub(crate) struct OutgoingHandoff {
    /// The current session.
    pub(crate) out: Option<HandoffOut>,
    /// Whether the ring lists a handoff of this replica.
    is_listed: bool,
    /// Held while entries are being transferred.
    permit: Option<TransferPermit>,
    pub(crate) backoff: Backoff,
    reported_ms: u64,
    sessions: u64,
    /// Set if the replicas differed at a mark. The next session then starts with an empty target.
    must_start_empty: bool,
}

impl OutgoingHandoff {
    pub(super) fn new(seed: u64) -> OutgoingHandoff {
        OutgoingHandoff {
            out: None,
            is_listed: false,
            permit: None,
            backoff: Backoff::default(),
            reported_ms: 0,
            sessions: seed & 0xffff_ffff,
            must_start_empty: false,
        }
    }

    /// Returns the current session if it has this ID.
    pub(super) fn session(&mut self, session: SessionId) -> Option<&mut HandoffOut> {
        self.out.as_mut().filter(|out| out.session == session)
    }

    /// Returns the exchange that compares with the data of an earlier session, if any.
    pub(super) fn resumed_mut(&mut self) -> Option<&mut Exchange> {
        self.out.as_mut().and_then(HandoffOut::resumed_mut)
    }

    /// Returns whether a handoff is listed but has no session.
    pub(crate) fn is_due(&self) -> bool {
        self.is_listed && self.out.is_none()
    }

    /// Returns whether the target rejected the last attempt as not ready.
    pub(crate) fn is_target_not_ready(&self) -> bool {
        self.out.is_none() && self.backoff.is_refused()
    }

    /// Returns the target's message if the handoff is waiting for the target's transfer limit.
    pub(crate) fn full(&self) -> Option<&String> {
        self.backoff.full().filter(|_| self.out.is_none())
    }

    /// Removes and returns the session, and releases its permit.
    pub(super) fn take(&mut self) -> Option<HandoffOut> {
        self.permit = None;
        self.out.take()
    }

    /// Forwards a write and returns the confirmation to wait for. `None` if no session is open.
    pub(super) fn forward(
        &mut self,
        key: &Bytes,
        value: &Bytes,
        effects: &mut Vec<Effect>,
    ) -> Option<Gate> {
        let out = self.out.as_mut().filter(|out| out.is_open())?;
        let forward = out.forward(key, value, effects);
        Some(Gate {
            session: out.session,
            forward,
        })
    }

    /// Forwards entries that were merged from a peer.
    pub(super) fn forward_all(&mut self, writes: &[Write], effects: &mut Vec<Effect>) {
        for Write { key, value, .. } in writes {
            if let Some(value) = value {
                self.forward(key, value, effects);
            }
        }
    }

    fn fresh_session(&mut self, boot: u64, id: VnodeId) -> SessionId {
        self.sessions += 1;
        let replica = (u64::from(id.service.0) << 16) | u64::from(id.partition.0);
        SessionId {
            boot,
            number: (self.sessions << 24) | replica,
        }
    }

    fn report_ready(&mut self, now_ms: u64, effects: &mut Vec<Effect>) {
        let out = self.out.as_ref();
        if let Some(out) = out.filter(|out| out.stage == Stage::Ready) {
            self.reported_ms = now_ms;
            effects.push(Effect::MoveReady {
                attempt: out.attempt,
                to: out.to.clone(),
            });
        }
    }

    pub(super) fn forwarding_written(
        &mut self,
        cx: &Cx<'_>,
        session: SessionId,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(out) = self.session(session) {
            out.stage = Stage::Ready;
            out.note_quiet(cx.now_ms);
            self.permit = None;
            self.report_ready(cx.now_ms, effects);
        }
    }
}

impl Actor {
    /// Advances the outgoing handoff, if the ring lists one.
    pub(super) fn run_handoff(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if !cx.has_entries {
            return;
        }
        let handoff = cx.view.ring().moves.get(&self.id.partition);
        let Some(handoff) = handoff.filter(|m| cx.view.hands_off(m, self.id.service)) else {
            return;
        };
        self.repeat_readiness(cx, effects);
        if self.outgoing.out.is_some() {
            self.run_session(cx, effects);
        } else {
            self.begin_session(cx, handoff, effects);
        }
    }

    fn repeat_readiness(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let Phase::Forwarding { attempt, .. } = self.phase else {
            return;
        };
        if cx.now_ms.saturating_sub(self.outgoing.reported_ms) < READY_REPEAT_MS {
            return;
        }
        self.outgoing.reported_ms = cx.now_ms;
        if self.outgoing.out.is_some() {
            self.outgoing.report_ready(cx.now_ms, effects);
        } else {
            effects.push(Effect::MoveBroken { attempt });
        }
    }

    fn run_session(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let Some(out) = self.outgoing.out.as_mut() else {
            return;
        };
        if out.was_quiet() {
            out.note_quiet(cx.now_ms);
        }
        if out.is_silent(cx.now_ms) {
            let reason = format!("{} timed out", out.to);
            return self.abort_handoff(cx, reason, effects);
        }
        out.ask(
            cx.now_ms,
            (cx.view.id(), self.gc.reaping.watermark()),
            effects,
        );
        self.pump_handoff(cx, effects);
    }

    fn begin_session(&mut self, cx: &Cx<'_>, handoff: &Move, effects: &mut Vec<Effect>) {
        let startable = self.phase == Phase::Serving
            && self.replica.is_counted()
            && self.outgoing.backoff.is_over(cx.now_ms)
            && cx.view.is_up(&handoff.to)
            && !cx.is_paused();
        if !startable {
            return;
        }
        let is_small = self.replica.totals().bytes <= MAX_SMALL_BYTES;
        let permit = match is_small {
            true => cx.take_small(self.id, &handoff.to),
            false => cx.take_out(TransferClass::Move, self.id),
        };
        let Some(permit) = permit else {
            return;
        };
        if let Err(reason) = self.vnode.handoff_starting(&handoff.to) {
            return self.outgoing.backoff.failed(cx.now_ms, reason);
        }
        let session = self.outgoing.fresh_session(cx.settings.boot, self.id);
        let (to, attempt) = (handoff.to.clone(), handoff.attempt);
        let resume = !self.outgoing.must_start_empty;
        let mut out = HandoffOut::new(self.id, to, session, attempt, resume, cx.now_ms);
        out.ask(
            cx.now_ms.max(1_000),
            (cx.view.id(), self.gc.reaping.watermark()),
            effects,
        );
        self.outgoing.out = Some(out);
        self.outgoing.permit = Some(permit);
    }

    /// Handles a message from the handoff target.
    pub(super) fn handle_target_message(
        &mut self,
        cx: &Cx<'_>,
        message: Message,
        effects: &mut Vec<Effect>,
    ) {
        match message {
            Message::HandoffOpened {
                session,
                kept,
                refused,
                full,
                ..
            } => {
                let opened = match refused {
                    Some(refused) => Err((refused, full)),
                    None => Ok(kept),
                };
                self.opened_out(cx, session, opened, effects);
            }
            Message::HandoffTook {
                session,
                items,
                forwards,
                ..
            } => {
                if let Some(out) = self.outgoing.session(session) {
                    out.took(cx.now_ms, items, forwards);
                    self.release_gates(cx, effects);
                    self.pump_handoff(cx, effects);
                }
            }
            Message::HandoffMarked {
                session,
                forwards,
                equal,
                ..
            } => {
                let marked = self.outgoing.session(session);
                match marked.map(|out| out.marked(cx.now_ms, forwards, equal)) {
                    Some(Ok(true)) => self.persist_forwarding(cx, effects),
                    Some(Err(reason)) => {
                        // The replicas should be equal. Either an earlier session left stale data
                        // at the target, or the local totals are wrong.
                        self.outgoing.must_start_empty = true;
                        self.replica.doubt(cx.store, &*self.vnode);
                        self.abort_handoff(cx, reason, effects);
                    }
                    Some(Ok(false)) | None => {}
                }
            }
            _ => {}
        }
    }

    fn opened_out(
        &mut self,
        cx: &Cx<'_>,
        session: SessionId,
        opened: Result<Option<Totals>, (String, bool)>,
        effects: &mut Vec<Effect>,
    ) {
        let Some(out) = self.outgoing.out.as_mut().filter(|o| o.session == session) else {
            return;
        };
        match opened {
            Err(_) if out.is_open() => {}
            Err((reason, true)) => {
                self.outgoing
                    .backoff
                    .peer_at_limit(cx.now_ms, reason.clone());
                self.close_session(cx, reason, effects);
            }
            Err((reason, false)) => self.put_off(cx, reason, effects),
            Ok(kept) => {
                self.outgoing.backoff.began();
                let kept = kept.filter(|_| !self.outgoing.must_start_empty);
                self.outgoing.must_start_empty = false;
                out.opened(cx, kept, &self.replica, effects);
                self.pump_handoff(cx, effects);
            }
        }
    }

    pub(super) fn pump_handoff(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let Some(out) = self.outgoing.out.as_mut() else {
            return;
        };
        let contents = Contents::new(&self.replica, &*self.vnode);
        if let Err(error) = out.pump(cx, contents, &mut self.ids, effects) {
            self.abort_handoff(cx, error.to_string(), effects);
        }
    }

    /// Persists the `Forwarding` phase. From here on, only an epoch can end the handoff.
    fn persist_forwarding(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let Some(out) = &self.outgoing.out else {
            return;
        };
        let session = out.session;
        let phase = Phase::Forwarding {
            to: out.to.clone(),
            session,
            attempt: out.attempt,
            lost: false,
        };
        self.enter(cx, phase, Continuation::Forwarding { session }, effects);
    }

    /// Aborts the session. If it was not ready yet, the replica continues to serve alone. Otherwise
    /// the claimant is told that the attempt failed, and an epoch must decide.
    pub(super) fn abort_handoff(&mut self, cx: &Cx<'_>, reason: String, effects: &mut Vec<Effect>) {
        if self.outgoing.out.is_none() {
            return;
        }
        self.outgoing.backoff.failed(cx.now_ms, reason.clone());
        let partition = self.id.partition.0;
        effects.push(Effect::Warn(format!(
            "handoff of partition {partition} aborted: {reason}"
        )));
        self.close_session(cx, reason, effects);
    }

    /// Ends a session that the target did not accept. It may have an older ring, or still be
    /// dropping an old replica.
    fn put_off(&mut self, cx: &Cx<'_>, reason: String, effects: &mut Vec<Effect>) {
        if let Some(out) = &self.outgoing.out {
            let status = format!("{} is not ready: {reason}", out.to);
            self.outgoing.backoff.put_off(cx.now_ms, status);
        }
        self.close_session(cx, reason, effects);
    }

    fn close_session(&mut self, cx: &Cx<'_>, reason: String, effects: &mut Vec<Effect>) {
        let Some(out) = self.outgoing.take() else {
            return;
        };
        effects.push(session_broken(self.id, out.to, out.session, reason));
        match self.phase {
            Phase::Forwarding { attempt, .. } => {
                self.outgoing.reported_ms = cx.now_ms;
                effects.push(Effect::MoveBroken { attempt });
            }
            _ => self.vnode.handoff_cancelled(),
        }
        self.release_gates(cx, effects);
    }

    /// Applies a new ring: ends a session that it no longer lists, and retries a failed one soon.
    pub(super) fn align_session(
        &mut self,
        cx: &Cx<'_>,
        handoff: Option<&Move>,
        effects: &mut Vec<Effect>,
    ) {
        self.outgoing.is_listed = handoff.is_some();
        self.outgoing.backoff.shorten(cx.now_ms, NEW_RING_MS);
        let goes_on =
            |out: &HandoffOut| handoff.is_some_and(|m| m.to == out.to && m.attempt == out.attempt);
        if self.outgoing.out.as_ref().is_some_and(|out| !goes_on(out)) {
            self.end_session(cx, effects);
        }
        if let Phase::Forwarding { to, session, .. } = &self.phase
            && self.outgoing.out.is_none()
            && cx.view.ring().owns(to, self.id.partition)
        {
            // The handoff completed without a session, so no later write reached the target.
            self.gates.handoff_completed(Gate {
                session: *session,
                forward: 0,
            });
        }
    }

    /// Ends the session after an epoch has completed or cancelled the handoff.
    fn end_session(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let Some(out) = self.outgoing.take() else {
            return;
        };
        self.outgoing.backoff = Backoff::default();
        if cx.view.ring().owns(&out.to, self.id.partition) {
            self.vnode.handoff_finished(&out.to);
            self.gates.handoff_completed(Gate {
                session: out.session,
                forward: out.forwards_took(),
            });
        } else {
            self.vnode.handoff_cancelled();
        }
        self.release_gates(cx, effects);
    }
}
