//! Runs a replica's anti-entropy exchanges, as initiator and as responder.
//!
//! A replica initiates exchanges to prove that it may be dropped, to catch up, and for routine
//! repair. As responder, it reports the entries that it is missing and merges those it receives.

use bytes::Bytes;
use rkv_messages::message::chunks::ChunkHashes;
use rkv_messages::message::{Answer, Message, RequestId, SpanHash};
use rkv_ring::NodeName;

use super::Actor;
use crate::cx::Cx;
use crate::effect::{Effect, filled};
use crate::fault::Fault;
use crate::phase::Phase;
use crate::repair::anti_entropy::{Compared, with_permit};
use crate::repair::catch_up::CatchUp;
use crate::repair::range_diff::{self, FILL_BYTES, RangeDiff, RangeRequest};
use crate::repair::{chunk_diff, merkle_diff};
use crate::replica_store::due::Due;
use crate::replica_store::{Contents, OnFailure};
use crate::reply::rejected;
use crate::transfer::budget::Urgency;
use crate::transfer::permits::TransferClass;
use crate::writer::{Continuation, Merge, SyncMode};

/// Returns the replica's exchange that awaits the reply to `$id`. Unlike a method, this leaves the
/// actor's other fields available.
macro_rules! exchange_awaiting {
    ($actor:ident, $id:expr) => {
        ($actor.leaving.proofs.iter_mut())
            .chain($actor.catch_up.as_mut().and_then(CatchUp::comparison_mut))
            .chain($actor.repair.exchange_mut())
            .chain($actor.execution.exchanges_mut())
            .chain($actor.backfill.exchange_mut())
            .chain($actor.source.exchange_mut())
            .find(|exchange| exchange.is_about($id))
    };
}

const HOLDS_HINTS: &str = "it must first deliver the hints that it holds for an unreachable owner";

/// The fields of [`Message::AskSums`] that a replica needs.
struct HashRequest<'a> {
    id: RequestId,
    both_ways: bool,
    sums: Vec<SpanHash>,
    chunks: Option<&'a ChunkHashes>,
}

impl Actor {
    /// Handles an anti-entropy message from a peer.
    pub(super) fn handle_exchange_message(
        &mut self,
        cx: &Cx<'_>,
        from: NodeName,
        message: Message,
        effects: &mut Vec<Effect>,
    ) {
        match message {
            Message::AskSums {
                id,
                both_ways,
                sums,
                chunks,
                ..
            } => {
                let request = HashRequest {
                    id,
                    both_ways,
                    sums,
                    chunks: chunks.as_deref(),
                };
                self.answer_sums(cx, from, &request, effects);
            }
            Message::SumsAre {
                id,
                refused,
                differ,
                reaped,
                equal_chunks,
            } => {
                self.learn_reaped(cx, reaped, effects);
                self.handle_range_hashes(cx, id, refused, differ, equal_chunks.as_deref(), effects);
            }
            Message::Compare {
                id,
                from: start,
                to: end,
                both_ways,
                spares,
                body,
                ..
            } => {
                let range = RangeRequest {
                    spared_ms: spares.then(|| self.replica.peer_reap_cutoff_ms(cx)),
                    from: start,
                    to: end,
                    both_ways,
                    digests: body,
                };
                self.answer_compare(cx, from, id, range, effects);
            }
            Message::Compared {
                id,
                lacking,
                absent,
                spared,
                refused,
                upto,
                body,
            } => {
                let compared = Compared {
                    id,
                    lacking,
                    absent,
                    spared,
                    refused,
                    upto,
                    mended: 0,
                };
                self.compared(cx, compared, body, effects);
            }
            Message::Fill {
                id, mends, body, ..
            } => self.fill(cx, from, id, mends, body, effects),
            Message::Filled {
                id,
                changed,
                answer: reply,
            } => self.filled(cx, id, changed, &reply, effects),
            _ => {}
        }
    }

    /// Returns whether `from` may compare with this replica: either this is an owner, or `from` is
    /// the source of its incoming handoff.
    fn is_comparable(&self, cx: &Cx<'_>, from: &NodeName) -> bool {
        let answers = self.is_owner(cx);
        answers || self.target.source() == Some(from)
    }

    fn answer_sums(
        &mut self,
        cx: &Cx<'_>,
        to: NodeName,
        request: &HashRequest<'_>,
        effects: &mut Vec<Effect>,
    ) {
        let HashRequest {
            id,
            both_ways,
            chunks,
            ..
        } = *request;
        let refused = if !self.is_comparable(cx, &to) {
            Some(Answer::NotOwner(cx.view.id()))
        } else if !self.replica.is_counted() {
            Some(Answer::Busy)
        } else if !both_ways && !self.replica.may_cover() {
            Some(rejected(HOLDS_HINTS))
        } else {
            None
        };
        if both_ways {
            self.repair.defer_to(cx.view.me(), &to, cx.now_ms);
        }
        let differ = match refused {
            None => merkle_diff::answer(&self.replica, &request.sums),
            Some(_) => Vec::new(),
        };
        // After a failed read, the initiator sends digests, and the reply to those has the error.
        let equal_chunks = chunks
            .filter(|_| refused.is_none())
            .and_then(|chunks| chunk_diff::equal_chunks(cx.store, self.contents(), chunks).ok());
        let immediately = both_ways || refused.is_some();
        let message = Message::SumsAre {
            id,
            refused,
            differ,
            reaped: self.gc.reaping.watermark(),
            equal_chunks,
        };
        self.answer_comparison(cx, to, message, immediately, effects);
    }

    /// Sends an exchange reply. Unless `immediately` is set, syncs the store first, because the
    /// initiator will drop the entries that the reply confirms. A rejection confirms nothing and
    /// may be repeated often, so it needs no sync.
    fn answer_comparison(
        &mut self,
        cx: &Cx<'_>,
        to: NodeName,
        message: Message,
        immediately: bool,
        effects: &mut Vec<Effect>,
    ) {
        if immediately {
            return effects.push(Effect::send(to, message));
        }
        let then = Continuation::Compared {
            to,
            message: Box::new(message),
        };
        self.writer()
            .write_and_confirm(cx, Vec::new(), SyncMode::Forced, then, effects);
    }

    /// Handles a peer's range hashes.
    fn handle_range_hashes(
        &mut self,
        cx: &Cx<'_>,
        id: RequestId,
        refused: Option<Answer>,
        differ: Vec<SpanHash>,
        equal_chunks: Option<&[u32]>,
        effects: &mut Vec<Effect>,
    ) {
        if self.is_session_refused(cx, id, refused.as_ref(), effects) {
            return;
        }
        let Some(exchange) = exchange_awaiting!(self, id) else {
            return;
        };
        if exchange.awaits_chunks() {
            exchange.chunks_compared(cx.now_ms, &self.replica, equal_chunks);
            return self.exchange_advanced(cx, effects);
        }
        let contents = Contents::new(&self.replica, &*self.vnode);
        let reply = (refused, differ);
        match exchange.surveyed(cx, contents, reply, &mut self.ids, effects) {
            Ok(()) => self.exchange_advanced(cx, effects),
            Err(error) => effects.push(Effect::Warn(error.to_string())),
        }
    }

    /// Aborts the handoff session if this reply shows that the target no longer knows it. Returns
    /// whether it did.
    fn is_session_refused(
        &mut self,
        cx: &Cx<'_>,
        id: RequestId,
        refused: Option<&Answer>,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let Some(reason) = self.source.exchange_replied(cx.now_ms, id, refused) else {
            return false;
        };
        self.abort_handoff(cx, reason, effects);
        true
    }

    fn answer_compare(
        &mut self,
        cx: &Cx<'_>,
        to: NodeName,
        id: RequestId,
        request: RangeRequest,
        effects: &mut Vec<Effect>,
    ) {
        let (start, both_ways) = (request.from.clone(), request.both_ways);
        let answered = if !self.is_comparable(cx, &to) {
            Err(Answer::NotOwner(cx.view.id()))
        } else if !both_ways && !self.replica.are_hints_counted() {
            Err(Answer::Busy)
        } else if !both_ways && !self.replica.may_cover() {
            Err(rejected(HOLDS_HINTS))
        } else if both_ways && !cx.budget.allows(Urgency::Repair, cx.now_ms) {
            Err(Answer::Busy)
        } else {
            let max_bytes = cx.budget.message_bytes(FILL_BYTES);
            let diff = range_diff::answer(cx.store, self.contents(), request, max_bytes);
            diff.map_err(|error| rejected(error.to_string()))
        };
        let succeeded = answered.is_ok();
        let (diff, refused) = match answered {
            Ok(diff) => {
                cx.spend(Urgency::Repair, diff.items.len());
                if diff.spared {
                    // Repair skips the entry, so only reaping can make the replicas equal. A
                    // collection without elements is no tombstone and would not trigger that.
                    let compared = (&start[..], &diff.upto[..]);
                    self.replica.due.note_range(Due::Tombstone, compared, 0);
                }
                (diff, None)
            }
            Err(refused) => {
                let upto = start;
                let nothing = RangeDiff {
                    upto,
                    ..RangeDiff::default()
                };
                (nothing, Some(refused))
            }
        };
        let message = Message::Compared {
            id,
            lacking: diff.lacking,
            absent: diff.absent,
            spared: diff.spared,
            refused,
            upto: diff.upto,
            body: diff.items,
        };
        self.answer_comparison(cx, to, message, both_ways || !succeeded, effects);
    }

    /// Merges entries sent by a peer.
    fn fill(
        &mut self,
        cx: &Cx<'_>,
        to: NodeName,
        id: RequestId,
        mends: bool,
        body: Bytes,
        effects: &mut Vec<Effect>,
    ) {
        let merged = if !self.is_owner(cx) {
            Err(Answer::NotOwner(cx.view.id()))
        } else if self.replica.is_full() || matches!(self.phase, Phase::Forwarding { .. }) {
            // Nothing may be confirmed without the handoff target. The peer retries after the
            // epoch.
            Err(Answer::Busy)
        } else {
            // The sender of hints or of a dropped replica deletes its entries next.
            let on_failure = if mends {
                OnFailure::KeepOwn
            } else {
                OnFailure::Reject
            };
            self.contents()
                .merge_items(cx, body, on_failure)
                .map_err(rejected)
        };
        match merged {
            Ok(writes) => {
                let changed = writes.len() as u32;
                self.count_repairs(if mends { changed } else { 0 });
                if cx.settings.fault.active() == Fault::HintAckedBeforeSync {
                    effects.push(filled(to, id, changed, Answer::Stored));
                    return self.merge(cx, Merge::in_background(writes), effects);
                }
                let merge = Merge {
                    sync: SyncMode::Forced,
                    then: self
                        .writer()
                        .unless_failed(Continuation::Filled { to, id, changed }),
                    ..Merge::in_background(writes)
                };
                self.merge(cx, merge, effects);
            }
            Err(rejection) => effects.push(filled(to, id, 0, rejection)),
        }
    }

    /// Handles a peer's comparison of a key range.
    fn compared(
        &mut self,
        cx: &Cx<'_>,
        compared: Compared,
        body: Bytes,
        effects: &mut Vec<Effect>,
    ) {
        let refused = compared.refused.clone();
        if self.is_session_refused(cx, compared.id, refused.as_ref(), effects) {
            return;
        }
        let merged = self.contents().merge_items(cx, body, OnFailure::KeepOwn);
        let fits = |writes: &Vec<_>| self.capacity_error(cx.store, writes).is_none();
        let is_storable = merged.as_ref().is_ok_and(fits);
        if !is_storable
            && self
                .catching_up_with()
                .is_some_and(|it| it.is_about(compared.id))
        {
            self.repeat_rebuild(cx);
        }
        if !is_storable {
            self.execution.store_failed(cx.now_ms);
        }
        let writes = merged.unwrap_or_default();
        let compared = Compared {
            mended: writes.len() as u64,
            ..compared
        };
        let Some(exchange) = exchange_awaiting!(self, compared.id) else {
            return;
        };
        let contents = Contents::new(&self.replica, &*self.vnode);
        match exchange.compared(cx, contents, compared, &mut self.ids, effects) {
            Ok(true) => {
                let merge = Merge {
                    exchange_peer: Some(exchange.with.clone()),
                    ..Merge::in_background(writes)
                };
                self.count_repairs(merge.writes.len() as u32);
                self.merge(cx, merge, effects);
                self.exchange_advanced(cx, effects);
            }
            Ok(false) => {}
            Err(error) => effects.push(Effect::Warn(error.to_string())),
        }
    }

    /// Handles a peer's reply to sent entries or hints.
    fn filled(
        &mut self,
        cx: &Cx<'_>,
        id: RequestId,
        changed: u32,
        reply: &Answer,
        effects: &mut Vec<Effect>,
    ) {
        self.hint_delivery.handle_reply(cx.now_ms, id, reply);
        let Some(exchange) = exchange_awaiting!(self, id) else {
            return self.pump_hints(cx, effects);
        };
        let contents = Contents::new(&self.replica, &*self.vnode);
        match exchange.filled(cx, contents, (id, changed, reply), &mut self.ids, effects) {
            Ok(()) => {
                self.exchange_advanced(cx, effects);
            }
            Err(error) => effects.push(Effect::Warn(error.to_string())),
        }
    }

    /// Counts repaired entries. Entries received during catch-up do not count as repairs.
    fn count_repairs(&mut self, entries: u32) {
        if self.phase == Phase::Serving {
            self.counters.repairs += u64::from(entries);
        }
    }

    pub(super) fn exchange_advanced(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        self.end_repair(cx);
        self.run_backfill(cx, effects);
        self.pump_exchanges(cx, effects);
        self.pump_handoff(cx, effects);
    }

    pub(super) fn pump_exchanges(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let contents = Contents::new(&self.replica, &*self.vnode);
        // A pause stops all exchanges except catch-up, which reads depend on.
        let is_paused = cx.is_paused();
        let proofs = self.leaving.proofs.iter_mut().filter(|_| !is_paused);
        let catch_up = self.catch_up.as_mut().and_then(CatchUp::comparison_mut);
        let catch_up = with_permit(
            catch_up,
            &mut self.catch_up_permit,
            cx,
            TransferClass::CatchUp,
        );
        let (repair, backfill) = (self.repair.runnable(cx), self.backfill.runnable(cx));
        // Commands wait for these exchanges, so they need no permit and are never paused.
        let urgent = self.execution.exchanges_mut();
        for exchange in urgent
            .chain(proofs)
            .chain(catch_up)
            .chain(backfill)
            .chain(repair)
        {
            if let Err(error) = exchange.pump(cx, contents, &mut self.ids, effects) {
                effects.push(Effect::Warn(error.to_string()));
            }
        }
    }
}
