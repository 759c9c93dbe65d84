//! The target of an ownership handoff.
//!
//! A handoff starts with an empty replica. Later sessions of the same handoff keep the data of
//! earlier ones, and the source sends only the difference. Data from another handoff or from
//! earlier ownership is dropped first, because tombstones that superseded it may have been reaped
//! since. Incoming entries are merged in order. When the replica equals the source's at a barrier,
//! the target persists that fact, syncs and replies.
//!
//! If a replica set has fewer nodes than positions, an existing owner may take over another
//! position. It keeps the replica that it serves, which need not equal the source's: it is enough
//! that all of the source's entries were merged.
//!
//! **Invariant:** the target confirms nothing to the source before it is stored.
//!
//! `HandoffTarget` makes these decisions, and returns what the actor must write. [`HandoffIn`] is
//! one session.

mod session;

use bytes::Bytes;
use rkv_messages::message::{Message, SessionId, Totals, VnodeId};
use rkv_ring::{Move, NodeName};

use super::session_broken;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::fault::Fault;
use crate::phase::Phase;
use crate::replica_store::{Contents, OnFailure, Write};

#[doc(hidden)]
pub use crate::compat::handoff_target_names::*;
pub use session::{HandoffBarrier, HandoffIn, Stream};

const STILL_DELETING: &str = "it is still deleting an old replica of the partition";
const UNKNOWN_SESSION: &str = "the target does not know this session";

/// The replica that receives the handoff.
#[derive(Clone, Copy)]
pub(crate) struct TargetReplica<'a> {
    pub(crate) phase: &'a Phase,
    pub(crate) contents: Contents<'a>,
    /// Whether an earlier replica of the partition is being deleted.
    pub(crate) is_dropping: bool,
}

/// What the actor must do after a message from the source.
#[must_use]
pub(crate) enum TargetAction {
    Nothing,
    /// Adopt the source's reap watermark, and prepare the replica for a new session.
    Open {
        reap_watermark: u64,
        preparation: Preparation,
        then: PendingAck,
    },
    /// Submit all [`HandoffTarget::next_writes`], and check the barrier after each.
    Merge(Stream),
    /// Call [`HandoffTarget::check_barrier`].
    CheckBarrier,
    /// Delete the replica's entries. The source asks again until it is empty.
    DeleteEntries,
    /// Submit these writes without acknowledging them to the source.
    MergeLate(Vec<Write>),
}

/// The state from which a session starts.
pub(crate) enum Preparation {
    /// The replica serves as an owner, and continues to do so.
    KeepServing,
    /// Persist this phase. The replica is empty, or has the entries of an earlier session.
    Receive(Phase),
}

/// A message to the source that waits for a write. The actor passes it to
/// [`HandoffTarget::written`] or [`HandoffTarget::write_failed`].
pub(crate) struct PendingAck {
    session: SessionId,
    subject: Subject,
}

enum Subject {
    /// The session is accepted. `kept` are the totals of the data from an earlier session.
    Open {
        from: NodeName,
        kept: Option<Totals>,
    },
    /// A page or forwarded write is stored.
    Entries { stream: Stream, seq: u64 },
    /// The replicas are equal at the barrier that follows this many forwarded writes.
    Barrier { forwards: u64 },
}

/// The fields of a [`Message::HandoffOpen`].
struct OpenRequest {
    from: NodeName,
    session: SessionId,
    attempt: u32,
    may_resume: bool,
    reap_watermark: u64,
}

/// A page or a forwarded write.
struct IncomingEntries {
    session: SessionId,
    stream: Stream,
    seq: u64,
    body: Bytes,
}

impl OpenRequest {
    /// Returns whether the session keeps the entries of a replica in `phase`.
    fn resumes(&self, cx: &Cx<'_>, phase: &Phase, listed_since: u32) -> bool {
        cx.settings.fault.active() == Fault::MergeIntoLeftover
            || (self.may_resume && phase.is_left_by(&self.from, listed_since))
    }
}

/// The reply to a request to open a session.
enum OpenReply {
    Accepted { kept: Option<Totals> },
    NotReady(String),
    AtTransferLimit(String),
}

/// The target's side of a replica's ownership handoffs.
pub(crate) struct HandoffTarget {
    vnode_id: VnodeId,
    session: Option<HandoffIn>,
    /// The number of acceptances that wait for their write.
    pending_acceptances: usize,
}

impl HandoffTarget {
    pub(crate) fn new(vnode_id: VnodeId) -> HandoffTarget {
        HandoffTarget {
            vnode_id,
            session: None,
            pending_acceptances: 0,
        }
    }

    /// Returns the source of the current session, if there is one.
    pub(crate) fn source(&self) -> Option<&NodeName> {
        self.session.as_ref().map(|session| &session.from)
    }

    /// Releases the session's permit if the source is down or silent.
    pub(crate) fn tick(&mut self, cx: &Cx<'_>) {
        if let Some(session) = &mut self.session {
            session.watch_source(cx);
        }
    }

    /// Ends the session without telling the source.
    pub(crate) fn end_session(&mut self) {
        self.session = None;
    }

    /// Ends the session, if there is one, and tells the source.
    pub(crate) fn abort(&mut self, reason: impl Into<String>, effects: &mut Vec<Effect>) {
        if let Some(HandoffIn { from, session, .. }) = self.session.take() {
            effects.push(session_broken(self.vnode_id, from, session, reason));
        }
    }

    fn session_of(&mut self, from: &NodeName, id: SessionId) -> Option<&mut HandoffIn> {
        let session = self.session.as_mut();
        session.filter(|session| session.session == id && session.from == *from)
    }

    /// Handles a message from the source `from`.
    pub(crate) fn handle_message(
        &mut self,
        cx: &Cx<'_>,
        replica: TargetReplica<'_>,
        (from, message): (NodeName, Message),
        effects: &mut Vec<Effect>,
    ) -> TargetAction {
        match message {
            Message::HandoffOpen {
                session,
                attempt,
                resume,
                reaped,
                ..
            } => {
                let request = OpenRequest {
                    from,
                    session,
                    attempt,
                    may_resume: resume,
                    reap_watermark: reaped,
                };
                self.open(cx, replica, request, effects)
            }
            Message::HandoffItems {
                session, seq, body, ..
            } => {
                let entries = IncomingEntries {
                    session,
                    stream: Stream::Items,
                    seq,
                    body,
                };
                self.receive_entries(cx, replica, from, entries, effects)
            }
            Message::HandoffForward {
                session, seq, body, ..
            } => {
                let entries = IncomingEntries {
                    session,
                    stream: Stream::Forwards,
                    seq,
                    body,
                };
                self.receive_entries(cx, replica, from, entries, effects)
            }
            Message::HandoffMark {
                session,
                items,
                forwards,
                totals,
                ..
            } => {
                let Some(current) = self.session_of(&from, session) else {
                    return self.reject_unknown(from, session, effects);
                };
                current.note_heard(cx.now_ms);
                current.set_barrier(HandoffBarrier {
                    items,
                    forwards,
                    totals,
                });
                TargetAction::CheckBarrier
            }
            Message::HandoffBroken { session, .. } => {
                if self.session_of(&from, session).is_some() {
                    self.end_session();
                }
                TargetAction::Nothing
            }
            _ => TargetAction::Nothing,
        }
    }

    fn reject_unknown(
        &self,
        from: NodeName,
        session: SessionId,
        effects: &mut Vec<Effect>,
    ) -> TargetAction {
        effects.push(session_broken(
            self.vnode_id,
            from,
            session,
            UNKNOWN_SESSION,
        ));
        TargetAction::Nothing
    }

    fn open(
        &mut self,
        cx: &Cx<'_>,
        replica: TargetReplica<'_>,
        request: OpenRequest,
        effects: &mut Vec<Effect>,
    ) -> TargetAction {
        let (from, session) = (request.from.clone(), request.session);
        let reply = match self.session_of(&from, session).map(|current| current.kept) {
            // The request is a repetition. It must not be answered before the phase is on disk.
            Some(_) if self.pending_acceptances > 0 => return TargetAction::Nothing,
            Some(kept) => OpenReply::Accepted { kept },
            None if self.must_delete_first(cx, replica, &request) => {
                self.end_session();
                let reply = OpenReply::NotReady(STILL_DELETING.to_owned());
                effects.push(self.open_reply(from, session, reply));
                return TargetAction::DeleteEntries;
            }
            None => match self.begin_session(cx, replica, request) {
                Ok(action) => return action,
                Err(rejection) => rejection,
            },
        };
        effects.push(self.open_reply(from, session, reply));
        TargetAction::Nothing
    }

    /// Returns whether only entries that the session cannot keep stand in its way.
    fn must_delete_first(
        &self,
        cx: &Cx<'_>,
        replica: TargetReplica<'_>,
        request: &OpenRequest,
    ) -> bool {
        let cannot_keep = |since| !request.resumes(cx, replica.phase, since);
        *replica.phase != Phase::Serving
            && replica.contents.holding.may_have_entries()
            && self
                .check_ready(cx, replica, request)
                .is_ok_and(cannot_keep)
    }

    fn begin_session(
        &mut self,
        cx: &Cx<'_>,
        replica: TargetReplica<'_>,
        request: OpenRequest,
    ) -> Result<TargetAction, OpenReply> {
        let listed_since = self.check_ready(cx, replica, &request);
        let listed_since = listed_since.map_err(OpenReply::NotReady)?;
        // A new session replaces any earlier one, and can reuse its permit.
        self.end_session();
        let limit = cx.max_transfers();
        let permit = cx.places.take_incoming(limit).ok_or_else(|| {
            let me = cx.view.me();
            let status = format!("{me} to finish a transfer (transfers.limit is {limit})");
            OpenReply::AtTransferLimit(status)
        })?;
        let resumes = request.resumes(cx, replica.phase, listed_since);
        let OpenRequest { from, session, .. } = request;
        let phase = Phase::Receiving {
            from: from.clone(),
            session,
            attempt: request.attempt,
            since: listed_since,
            complete: false,
        };
        let (preparation, kept) = if *replica.phase == Phase::Serving {
            (Preparation::KeepServing, None)
        } else if resumes {
            let kept = replica.contents.holding.totals();
            (Preparation::Receive(phase), Some(kept))
        } else {
            (Preparation::Receive(phase), None)
        };
        self.session = Some(HandoffIn::new(
            from.clone(),
            session,
            kept,
            permit,
            cx.now_ms,
        ));
        self.pending_acceptances += 1;
        let subject = Subject::Open { from, kept };
        Ok(TargetAction::Open {
            reap_watermark: request.reap_watermark,
            preparation,
            then: PendingAck { session, subject },
        })
    }

    /// Returns the epoch since which the handoff is listed, or the reason for rejecting the
    /// session.
    fn check_ready(
        &self,
        cx: &Cx<'_>,
        replica: TargetReplica<'_>,
        request: &OpenRequest,
    ) -> Result<u32, String> {
        let handoff = cx.view.ring().moves.get(&self.vnode_id.partition);
        let is_requested = |it: &&Move| {
            it.to == *cx.view.me() && it.from == request.from && it.attempt == request.attempt
        };
        let Some(handoff) = handoff.filter(is_requested) else {
            return Err("it has not adopted the ring that lists this handoff".to_owned());
        };
        let entries = replica.contents.holding;
        if replica.is_dropping {
            Err(STILL_DELETING.to_owned())
        } else if !entries.is_counted() {
            Err("it is still counting the entries of its replica".to_owned())
        } else if *replica.phase == Phase::Serving {
            Ok(handoff.since)
        } else if entries.in_flight() > 0 {
            Err("it is still writing to its replica".to_owned())
        } else if !matches!(replica.phase, Phase::Absent | Phase::Receiving { .. }) {
            let state = replica.phase.state(false);
            Err(format!("its replica is in state {state:?}"))
        } else {
            Ok(handoff.since)
        }
    }

    fn open_reply(&self, to: NodeName, session: SessionId, reply: OpenReply) -> Effect {
        let (kept, refused, full) = match reply {
            OpenReply::Accepted { kept } => (kept, None, false),
            OpenReply::NotReady(reason) => (None, Some(reason), false),
            OpenReply::AtTransferLimit(reason) => (None, Some(reason), true),
        };
        let message = Message::HandoffOpened {
            copy: self.vnode_id,
            session,
            kept,
            refused,
            full,
        };
        Effect::send(to, message)
    }

    /// Buffers a page or a forwarded write.
    fn receive_entries(
        &mut self,
        cx: &Cx<'_>,
        replica: TargetReplica<'_>,
        from: NodeName,
        entries: IncomingEntries,
        effects: &mut Vec<Effect>,
    ) -> TargetAction {
        let IncomingEntries {
            session,
            stream,
            seq,
            body,
        } = entries;
        if let Some(current) = self.session_of(&from, session) {
            current.note_heard(cx.now_ms);
            current.buffer_message(stream, seq, body);
            TargetAction::Merge(stream)
        } else if replica.phase.answers() && cx.view.owns(self.vnode_id.partition) {
            // The new owner still merges the writes that the old one forwarded before it learned of
            // the epoch. They are not confirmed, so the source redirects their requests.
            let writes = replica.contents.merge_items(cx, body, OnFailure::KeepOwn);
            TargetAction::MergeLate(writes.unwrap_or_default())
        } else {
            self.reject_unknown(from, session, effects)
        }
    }

    /// Returns the writes that merge the next message of `stream`, or `None` if it has not arrived.
    /// Aborts the session if the message cannot be merged.
    pub(crate) fn next_writes(
        &mut self,
        cx: &Cx<'_>,
        contents: Contents<'_>,
        stream: Stream,
        effects: &mut Vec<Effect>,
    ) -> Option<(Vec<Write>, PendingAck)> {
        let current = self.session.as_mut()?;
        let (seq, body) = current.next(stream)?;
        let (session, subject) = (current.session, Subject::Entries { stream, seq });
        match contents.merge_items(cx, body, OnFailure::Reject) {
            Ok(writes) => Some((writes, PendingAck { session, subject })),
            Err(reason) => {
                self.abort(reason, effects);
                None
            }
        }
    }

    /// Compares the replica's `totals` with the source's, if it is exactly at the barrier. Returns
    /// the phase that must be written and synced before the barrier is confirmed. Ends the session
    /// if the totals differ.
    ///
    /// The actor must not enter that phase: it takes effect in [`HandoffTarget::written`].
    pub(crate) fn check_barrier(
        &mut self,
        cx: &Cx<'_>,
        phase: &Phase,
        totals: Totals,
        effects: &mut Vec<Effect>,
    ) -> Option<(Phase, PendingAck)> {
        let current = self.session.as_mut()?;
        let (forwards, is_equal) = current.at_barrier(totals)?;
        let (from, session) = (current.from.clone(), current.session);
        let complete_phase = match *phase {
            Phase::Serving => Phase::Serving,
            Phase::Receiving { attempt, since, .. } if is_equal || current.goes_by_cursor(cx) => {
                Phase::Receiving {
                    from,
                    session,
                    attempt,
                    since,
                    complete: true,
                }
            }
            _ => {
                self.end_session();
                effects.push(self.barrier_reply(from, session, forwards, false));
                return None;
            }
        };
        let subject = Subject::Barrier { forwards };
        Some((complete_phase, PendingAck { session, subject }))
    }

    fn barrier_reply(
        &self,
        to: NodeName,
        session: SessionId,
        forwards: u64,
        equal: bool,
    ) -> Effect {
        let message = Message::HandoffMarked {
            copy: self.vnode_id,
            session,
            forwards,
            equal,
        };
        Effect::send(to, message)
    }

    /// Sends an acknowledgement after its write. For a barrier, also sets `phase` to complete.
    pub(crate) fn written(
        &mut self,
        PendingAck { session, subject }: PendingAck,
        phase: &mut Phase,
        effects: &mut Vec<Effect>,
    ) {
        let current = self.session.as_mut().filter(|it| it.session == session);
        match (subject, current) {
            (Subject::Open { from, kept }, _) => {
                self.pending_acceptances -= 1;
                effects.push(self.open_reply(from, session, OpenReply::Accepted { kept }));
            }
            (Subject::Entries { stream, seq }, Some(current)) => {
                current.stored(stream, seq);
                let (items, forwards) = current.stored_counts();
                let message = Message::HandoffTook {
                    copy: self.vnode_id,
                    session,
                    items,
                    forwards,
                };
                effects.push(Effect::send(current.from.clone(), message));
            }
            (Subject::Barrier { forwards }, Some(current)) => {
                current.release_permit();
                let from = current.from.clone();
                match phase {
                    Phase::Receiving {
                        session: receiving,
                        complete,
                        ..
                    } if *receiving == session => *complete = true,
                    Phase::Serving => {}
                    _ => return,
                }
                effects.push(self.barrier_reply(from, session, forwards, true));
            }
            (_, None) => {}
        }
    }

    /// Aborts the session, because the write that this acknowledgement waited for has failed.
    pub(crate) fn write_failed(
        &mut self,
        PendingAck { session, subject }: PendingAck,
        reason: String,
        effects: &mut Vec<Effect>,
    ) {
        self.pending_acceptances -= usize::from(matches!(subject, Subject::Open { .. }));
        if self
            .session
            .as_ref()
            .is_some_and(|it| it.session == session)
        {
            self.abort(reason, effects);
        }
    }
}
