//! The target of a handoff.
//!
//! A handoff starts with an empty replica. Later sessions of the same handoff keep the data of
//! earlier ones, and the source sends only the difference. Data from another handoff or from
//! earlier ownership is dropped first, because tombstones that superseded it may have been reaped
//! since. Incoming entries are merged in order. When the replica equals the source's at a mark, the
//! target persists that fact, syncs and replies.
//!
//! If a replica set has fewer nodes than positions, an existing owner may take over another
//! position. It keeps the replica that it serves, which need not equal the source's: it is enough
//! that all of the source's entries were merged.

use bytes::Bytes;
use rkv_messages::message::{Message, SessionId};
use rkv_ring::{Move, NodeName};
use rkv_storage::Space;

use super::Actor;
use super::reply::{session_broken, session_marked, session_opened};
use super::writes::Continuation;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::fault::Fault;
use crate::handoff::target::{HandoffIn, Mark, Stream};
use crate::phase::Phase;

const UNKNOWN_SESSION: &str = "the target does not know this session";

/// The fields of a [`Message::HandoffOpen`].
struct Opening {
    session: SessionId,
    attempt: u32,
    resume: bool,
    reaped: u64,
}

/// A page or forwarded write of a session.
struct StreamMessage {
    stream: Stream,
    seq: u64,
    body: Bytes,
}

impl Actor {
    /// Handles a message from the handoff source.
    pub(super) fn handle_source_message(
        &mut self,
        cx: &Cx<'_>,
        from: NodeName,
        message: Message,
        effects: &mut Vec<Effect>,
    ) {
        let (session, piece) = match message {
            Message::HandoffOpen {
                session,
                attempt,
                resume,
                reaped,
                ..
            } => {
                let opening = Opening {
                    session,
                    attempt,
                    resume,
                    reaped,
                };
                return self.open_in(cx, from, opening, effects);
            }
            Message::HandoffMark {
                session,
                items,
                forwards,
                totals,
                ..
            } => {
                let mark = Mark {
                    items,
                    forwards,
                    totals,
                };
                return self.mark_in(cx, from, session, mark, effects);
            }
            Message::HandoffItems {
                session, seq, body, ..
            } => {
                let stream = Stream::Items;
                (session, StreamMessage { stream, seq, body })
            }
            Message::HandoffForward {
                session, seq, body, ..
            } => {
                let stream = Stream::Forwards;
                (session, StreamMessage { stream, seq, body })
            }
            _ => return,
        };
        if self.incoming_session(&from, session).is_some() {
            self.stream_in(cx, from, session, piece, effects);
        } else {
            self.merge_late_message(cx, from, session, piece, effects);
        }
    }

    pub(super) fn incoming_session(
        &mut self,
        from: &NodeName,
        session: SessionId,
    ) -> Option<&mut HandoffIn> {
        self.incoming
            .as_mut()
            .filter(|i| i.session == session && i.from == *from)
    }

    fn open_in(
        &mut self,
        cx: &Cx<'_>,
        from: NodeName,
        opening: Opening,
        effects: &mut Vec<Effect>,
    ) {
        let Opening {
            session,
            attempt,
            resume,
            reaped,
        } = opening;
        if let Some(incoming) = self.incoming_session(&from, session) {
            let kept = incoming.kept;
            let opening = |then: &Continuation| matches!(then, Continuation::Opened { .. });
            if !self.writes.iter().any(|(_, then)| opening(then)) {
                effects.push(session_opened(self.id, from, session, Ok(kept), false));
            }
            return;
        }
        let since = match self.check_open(cx, &from, attempt) {
            Ok(since) => since,
            Err(refused) => {
                return effects.push(session_opened(self.id, from, session, Err(refused), false));
            }
        };
        // A new session replaces any earlier one.
        self.incoming = None;
        let limit = cx.max_transfers();
        let Some(permit) = cx.places.take_incoming(limit) else {
            let full = format!(
                "{} to finish a transfer (transfers.limit is {limit})",
                cx.view.me()
            );
            return effects.push(session_opened(self.id, from, session, Err(full), true));
        };
        self.learn_reaped(cx, reaped, effects);
        let incoming = |kept| HandoffIn::new(from.clone(), session, kept, permit, cx.now_ms);
        if self.phase == Phase::Serving {
            self.incoming = Some(incoming(None));
            return effects.push(session_opened(self.id, from, session, Ok(None), false));
        }
        let keeps = match cx.settings.fault.active() {
            Fault::MergeIntoLeftover => true,
            _ => resume && self.phase.is_left_by(&from, since),
        };
        let kept = keeps.then(|| self.replica.totals());
        if kept.is_none() {
            let token = self.replica.drop_all(Space::Data, effects);
            self.writes.push(token, Continuation::Nothing);
        }
        self.incoming = Some(incoming(kept));
        let phase = Phase::Receiving {
            from: from.clone(),
            session,
            attempt,
            since,
            complete: false,
        };
        let then = Continuation::Opened {
            from,
            session,
            kept,
        };
        self.enter(cx, phase, then, effects);
    }

    /// Returns the epoch since which the handoff is listed, or the reason for rejecting the
    /// session.
    fn check_open(&self, cx: &Cx<'_>, from: &NodeName, attempt: u32) -> Result<u32, String> {
        let handoff = cx.view.ring().moves.get(&self.id.partition);
        let is_it = |m: &&Move| m.to == *cx.view.me() && m.from == *from && m.attempt == attempt;
        let Some(handoff) = handoff.filter(is_it) else {
            return Err("it has not adopted the ring that lists this handoff".to_owned());
        };
        if !self.replica.is_counted() {
            Err("it is still counting the entries of its replica".to_owned())
        } else if self.phase == Phase::Serving {
            Ok(handoff.since)
        } else if self.leaving.dropping || self.replica.in_flight() > 0 {
            Err("it is still deleting an old replica of the partition".to_owned())
        } else if !matches!(self.phase, Phase::Absent | Phase::Receiving { .. }) {
            Err(format!("its replica is in state {:?}", self.state()))
        } else {
            Ok(handoff.since)
        }
    }

    fn stream_in(
        &mut self,
        cx: &Cx<'_>,
        from: NodeName,
        session: SessionId,
        piece: StreamMessage,
        effects: &mut Vec<Effect>,
    ) {
        let stream = piece.stream;
        if let Some(incoming) = self.incoming.as_mut() {
            incoming.note_heard(cx.now_ms);
            incoming.came(stream, piece.seq, piece.body);
        }
        while let Some((seq, body)) = self.incoming.as_mut().and_then(|i| i.next(stream)) {
            match self.contents().merge_items(cx, body) {
                Ok(writes) => {
                    let then = Continuation::Took {
                        session,
                        stream,
                        seq,
                    };
                    self.write(cx, writes, false, then, effects);
                }
                Err(reason) => {
                    self.incoming = None;
                    return effects.push(session_broken(self.id, from, session, reason));
                }
            }
            self.check_mark(cx, effects);
        }
    }

    /// Handles a message of an unknown session. After the epoch, the new owner still merges writes
    /// that the old owner forwarded before it learned of the change.
    fn merge_late_message(
        &mut self,
        cx: &Cx<'_>,
        from: NodeName,
        session: SessionId,
        piece: StreamMessage,
        effects: &mut Vec<Effect>,
    ) {
        if !self.is_owner(cx) {
            return effects.push(session_broken(self.id, from, session, UNKNOWN_SESSION));
        }
        let writes = self
            .contents()
            .merge_items(cx, piece.body)
            .unwrap_or_default();
        self.write_in_background(cx, writes, effects);
    }

    /// Confirms to the source that the messages up to `seq` are stored.
    pub(super) fn confirm_stored(
        &mut self,
        session: SessionId,
        stream: Stream,
        seq: u64,
        effects: &mut Vec<Effect>,
    ) {
        let Some(incoming) = self.incoming.as_mut().filter(|i| i.session == session) else {
            return;
        };
        incoming.stored(stream, seq);
        let (items, forwards) = incoming.took();
        let message = Message::HandoffTook {
            copy: self.id,
            session,
            items,
            forwards,
        };
        effects.push(Effect::send(incoming.from.clone(), message));
    }

    fn mark_in(
        &mut self,
        cx: &Cx<'_>,
        from: NodeName,
        session: SessionId,
        mark: Mark,
        effects: &mut Vec<Effect>,
    ) {
        match self.incoming_session(&from, session) {
            Some(incoming) => {
                incoming.note_heard(cx.now_ms);
                incoming.marked(mark);
                self.check_mark(cx, effects);
            }
            None => effects.push(session_broken(self.id, from, session, UNKNOWN_SESSION)),
        }
    }

    /// If the mark is reached, compares the totals. The session fails if they differ.
    fn check_mark(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let totals = self.replica.totals();
        let Some(incoming) = self.incoming.as_mut() else {
            return;
        };
        let Some((forwards, equal)) = incoming.at_mark(totals) else {
            return;
        };
        let (from, session) = (incoming.from.clone(), incoming.session);
        let phase = match self.phase {
            Phase::Serving => Phase::Serving,
            Phase::Receiving { attempt, since, .. } if equal || incoming.goes_by_cursor(cx) => {
                Phase::Receiving {
                    from,
                    session,
                    attempt,
                    since,
                    complete: true,
                }
            }
            _ => {
                self.incoming = None;
                return effects.push(session_marked(self.id, from, session, forwards, false));
            }
        };
        // The in-memory phase becomes complete only once this record is on disk.
        let writes = vec![self.record(&phase)];
        let then = Continuation::Marked { session, forwards };
        self.write(cx, writes, true, then, effects);
    }

    pub(super) fn equal_and_synced(
        &mut self,
        session: SessionId,
        forwards: u64,
        effects: &mut Vec<Effect>,
    ) {
        let incoming = self.incoming.as_mut().filter(|i| i.session == session);
        let Some(incoming) = incoming else {
            return;
        };
        incoming.give_place_back();
        let from = incoming.from.clone();
        match &mut self.phase {
            Phase::Receiving {
                session: current,
                complete,
                ..
            } if *current == session => *complete = true,
            Phase::Serving => {}
            _ => return,
        }
        effects.push(session_marked(self.id, from, session, forwards, true));
    }
}
