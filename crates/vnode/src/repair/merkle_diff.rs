//! Merkle tree diff: finds the slots in which two replicas of a partition differ.
//!
//! The initiator first sends the hash ("sum") of its whole replica. The responder returns the slot
//! spans whose hashes differ. Each of those is split and compared again, until the spans are small
//! enough to compare entry by entry. Equal replicas cost one message in each direction.
//!
//! A span may differ only because a write is in flight. Routine anti-entropy therefore rechecks a
//! span after a pause, and accepts the difference if both hashes are unchanged. Spans that change
//! on every check are under constant writes. A few of them are compared in each round, in rotation.

use std::collections::{BTreeMap, VecDeque};

use rkv_messages::message::{Message, RangeHash, RequestId, Span, SpanHash, VnodeId};
use rkv_ring::NodeName;

use crate::cx::Cx;
use crate::effect::Effect;
use crate::ids::Ids;
use crate::replica_store::ReplicaStore;
use crate::transfer::budget::Urgency;

#[doc(hidden)]
pub use crate::compat::merkle_diff_names::*;

/// Maximum number of spans in one request or reply.
pub const MAX_SPANS: usize = 1024;
/// The number of subspans into which a span is split.
const FANOUT: u16 = 32;
/// A span is not split if neither side has more entries than this in it.
const MAX_LEAF_ENTRIES: u64 = 16;
/// The delay before a differing span is rechecked.
const RECHECK_DELAY_MS: u64 = 500;
/// Maximum number of rechecks of a span that keeps changing.
const MAX_RECHECKS: u32 = 3;
/// Maximum number of constantly changing spans compared per round.
const MAX_BUSY_SPANS: usize = 16;
/// The approximate encoded size of one span.
const SPAN_BYTES: usize = 24;

/// A span that differs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Differing {
    /// The slots.
    pub span: Span,
    /// Whether the peer has no entries in the span.
    pub is_empty_there: bool,
}

/// The initiator's side of a Merkle tree diff with one peer.
#[derive(Debug)]
pub struct MerkleDiff {
    vnode_id: VnodeId,
    with: NodeName,
    both_ways: bool,
    /// The round number, if differences must be confirmed by a recheck. `None` accepts them
    /// immediately.
    patient: Option<usize>,
    /// Spans that remain to be compared.
    todo: VecDeque<Span>,
    requested: Option<(RequestId, Vec<SpanHash>)>,
    /// Differing spans that await a recheck, with the local and remote hashes.
    suspects: BTreeMap<Span, (RangeHash, RangeHash)>,
    /// The number of rechecks so far, and the time of the next one.
    rechecks: u32,
    recheck_at_ms: u64,
    /// Spans that are accepted as differing.
    differing_spans: Vec<Differing>,
    /// Whether some spans changed on every check.
    has_busy: bool,
}

impl MerkleDiff {
    /// Creates a diff of the whole replica against node `with`. If `patient` is a round number,
    /// differences are rechecked before they are accepted.
    pub fn new(
        vnode_id: VnodeId,
        with: NodeName,
        both_ways: bool,
        patient: Option<usize>,
        replica: &ReplicaStore,
    ) -> MerkleDiff {
        let full_span = replica.span();
        // An empty replica has nothing to send in a one-way exchange.
        let is_needed = both_ways || !replica.is_exact() || replica.sum(full_span).entries > 0;
        MerkleDiff {
            vnode_id,
            with,
            both_ways,
            patient,
            todo: is_needed.then_some(full_span).into_iter().collect(),
            requested: None,
            suspects: BTreeMap::new(),
            rechecks: 0,
            recheck_at_ms: 0,
            differing_spans: Vec::new(),
            has_busy: false,
        }
    }

    /// Returns the number of slots in the spans that await a recheck.
    pub fn slots(&self) -> u64 {
        let suspects = self.suspects.keys();
        suspects.map(|span| slots(*span)).sum()
    }

    /// Returns whether every difference was confirmed by a recheck, so that no in-flight write can
    /// explain it.
    pub fn is_certain(&self) -> bool {
        self.patient.is_some() && !self.has_busy
    }

    /// Returns whether this diff is waiting for the reply to `id`.
    pub fn is_about(&self, id: RequestId) -> bool {
        self.requested
            .as_ref()
            .is_some_and(|(request_id, _)| *request_id == id)
    }

    /// Returns whether all differing spans have been found.
    pub fn is_done(&self) -> bool {
        self.todo.is_empty() && self.requested.is_none() && self.suspects.is_empty()
    }

    /// Removes and returns the differing spans in slot order, with adjacent ones joined.
    pub fn take_found(&mut self) -> VecDeque<Differing> {
        self.differing_spans.sort_by_key(|differing| differing.span);
        let mut joined: VecDeque<Differing> = VecDeque::new();
        for next in std::mem::take(&mut self.differing_spans) {
            match joined.back_mut() {
                Some(last)
                    if last.is_empty_there == next.is_empty_there
                        && last.span.last.checked_add(1) == Some(next.span.first) =>
                {
                    last.span.last = next.span.last;
                }
                _ => joined.push_back(next),
            }
        }
        joined
    }

    /// Sends the next request if one is due. Returns whether it did.
    pub fn ask(
        &mut self,
        cx: &Cx<'_>,
        urgency: Urgency,
        replica: &ReplicaStore,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) -> bool {
        if !replica.is_exact() {
            return self.assume_all_differ(replica.span());
        }
        if let Some((_, unanswered)) = self.requested.take() {
            self.todo.extend(unanswered.iter().map(|hash| hash.span));
        }
        if self.todo.is_empty() && !self.queue_recheck(cx.now_ms) {
            return false;
        }
        let count = self.todo.len().min(MAX_SPANS);
        let ours = |span| SpanHash {
            span,
            sum: replica.sum(span),
        };
        let sums: Vec<SpanHash> = self.todo.drain(..count).map(ours).collect();
        cx.spend(urgency, sums.len() * SPAN_BYTES);
        let id = ids.fresh();
        let message = Message::AskSums {
            id,
            copy: self.vnode_id,
            ring: cx.view.id(),
            numbered: cx.view.numbered(),
            both_ways: self.both_ways,
            sums: sums.clone(),
            chunks: None,
        };
        self.requested = Some((id, sums));
        effects.push(Effect::send(self.with.clone(), message));
        true
    }

    /// Marks all of `full_span` as differing, because the local hashes are unreliable. Returns
    /// `false`: no request was sent.
    fn assume_all_differ(&mut self, full_span: Span) -> bool {
        self.todo.clear();
        self.suspects.clear();
        self.requested = None;
        self.differing_spans = vec![Differing {
            span: full_span,
            is_empty_there: false,
        }];
        false
    }

    /// Queues the suspect spans if their recheck is due. Returns whether it did.
    fn queue_recheck(&mut self, now_ms: u64) -> bool {
        if self.rechecks == MAX_RECHECKS {
            self.take_busy();
        }
        if self.suspects.is_empty() || now_ms < self.recheck_at_ms {
            return false;
        }
        self.rechecks += 1;
        self.todo = self.suspects.keys().copied().collect();
        true
    }

    /// Accepts a limited number of the constantly changing spans as differing.
    fn take_busy(&mut self) {
        let busy: Vec<(Span, (RangeHash, RangeHash))> =
            std::mem::take(&mut self.suspects).into_iter().collect();
        // The round number wraps around: the one before 0 is `usize::MAX`.
        let first = self.patient.unwrap_or(0).wrapping_mul(MAX_BUSY_SPANS);
        self.has_busy |= !busy.is_empty();
        for step in 0..MAX_BUSY_SPANS.min(busy.len()) {
            let (span, (_, theirs)) = busy[first.wrapping_add(step) % busy.len()];
            self.differing_spans.push(Differing {
                span,
                is_empty_there: theirs.entries == 0,
            });
        }
    }

    /// Handles the peer's reply, which lists the spans that differ.
    pub fn answered(&mut self, now_ms: u64, differ: Vec<SpanHash>) {
        let Some((_, requested)) = self.requested.take() else {
            return;
        };
        let mut differ = differ.into_iter().peekable();
        for ours in requested {
            let theirs = differ.next_if(|theirs| theirs.span == ours.span);
            let before = self.suspects.remove(&ours.span);
            if let Some(theirs) = theirs {
                self.differs_in(ours, theirs.sum, before);
            }
        }
        if self.todo.is_empty() {
            self.recheck_at_ms = now_ms + RECHECK_DELAY_MS;
        }
    }

    fn differs_in(
        &mut self,
        ours: SpanHash,
        theirs: RangeHash,
        before: Option<(RangeHash, RangeHash)>,
    ) {
        let SpanHash { span, sum } = ours;
        if sum.entries == 0 && !self.both_ways {
            return;
        }
        let is_leaf = span.first == span.last
            || (sum.entries <= MAX_LEAF_ENTRIES && theirs.entries <= MAX_LEAF_ENTRIES)
            || sum.entries == 0
            || theirs.entries == 0;
        if !is_leaf {
            return self.todo.extend(split(span));
        }
        if self.patient.is_some() && before != Some((sum, theirs)) {
            self.suspects.insert(span, (sum, theirs));
            return;
        }
        self.differing_spans.push(Differing {
            span,
            is_empty_there: theirs.entries == 0,
        });
    }
}

/// Returns the number of slots in `span`.
pub fn slots(span: Span) -> u64 {
    u64::from(span.last.saturating_sub(span.first)) + 1
}

/// Splits a span into subspans.
fn split(span: Span) -> impl Iterator<Item = Span> {
    let slots = span.last.saturating_sub(span.first) + 1;
    let each = slots.div_ceil(FANOUT).max(1);
    (span.first..=span.last)
        .step_by(usize::from(each))
        .map(move |first| Span {
            first,
            last: first.saturating_add(each - 1).min(span.last),
        })
}

/// The responder's side: returns the local hashes of the requested spans that differ. If the local
/// hashes are unreliable, all spans count as differing.
pub fn answer(replica: &ReplicaStore, requested: &[SpanHash]) -> Vec<SpanHash> {
    let requested = requested.iter().take(MAX_SPANS);
    let pairs = requested.map(|theirs| {
        let mut ours = SpanHash {
            span: theirs.span,
            sum: replica.sum(theirs.span),
        };
        // The initiator fetches nothing from a span that is reported as empty.
        ours.sum.entries = ours.sum.entries.max(u64::from(!replica.is_exact()));
        (theirs, ours)
    });
    let differ = pairs.filter(|(theirs, ours)| theirs.sum != ours.sum || !replica.is_exact());
    differ.map(|(_, ours)| ours).collect()
}

#[cfg(test)]
mod tests {
    use rkv_messages::message::ServiceId;
    use rkv_ring::Partition;

    use super::*;

    const SPANS: u16 = 40;

    /// Returns a diff in round `turn` in which `SPANS` spans changed on every check.
    fn busy(turn: usize) -> MerkleDiff {
        let vnode_id = VnodeId {
            service: ServiceId(1),
            partition: Partition(0),
        };
        let span = |slot| Span {
            first: slot,
            last: slot,
        };
        MerkleDiff {
            vnode_id,
            with: "b".into(),
            both_ways: true,
            patient: Some(turn),
            todo: VecDeque::new(),
            requested: None,
            suspects: (0..SPANS)
                .map(|slot| (span(slot), Default::default()))
                .collect(),
            rechecks: MAX_RECHECKS,
            recheck_at_ms: 0,
            differing_spans: Vec::new(),
            has_busy: false,
        }
    }

    /// Also verifies that the round number may wrap around without a panic.
    #[test]
    fn busy_spans_rotate_between_rounds_and_stay_unconfirmed() {
        let mut seen = std::collections::BTreeSet::new();
        for turn in [usize::MAX, 0, 1, 2, usize::MAX / MAX_BUSY_SPANS + 1] {
            let mut survey = busy(turn);
            assert!(!survey.queue_recheck(0), "no further recheck");
            assert!(!survey.is_certain());
            let differing_spans = std::mem::take(&mut survey.differing_spans);
            assert_eq!(differing_spans.len(), MAX_BUSY_SPANS);
            seen.extend(differing_spans.into_iter().map(|differing| differing.span));
        }
        assert_eq!(seen.len(), usize::from(SPANS));
    }
}
