//! Anti-entropy: compares two replicas of a partition and sends the missing entries.
//!
//! The initiator finds the slot spans that differ ([`crate::repair::merkle_diff`]) and scans its
//! entries in those spans in key order. For each key range it sends the digests of its entries. The
//! responder ([`crate::repair::range_diff`]) replies with the entries it needs and, in a two-way
//! exchange, includes the entries that the initiator needs. Missing entries are sent, merged and
//! synced before the scan continues. Every step is a merge, so concurrent writes and repeated steps
//! are safe. Within a large slot, hashes of chunks narrow the scan down first (`chunk_diff`).
//!
//! ```text
//! initiator                          responder
//! AskSums (range hashes)      --->
//!                             <---   SumsAre (spans that differ)
//! AskSums (chunk hashes)      --->   only in a large slot
//!                             <---   SumsAre (chunks that are equal)
//! Compare (entry digests)     --->
//!                             <---   Compared (positions it needs, its own entries)
//! Fill (missing entries)      --->
//!                             <---   Filled (after sync)
//! ```
//!
//! A one-way exchange proves that an owner has all entries of a replica that is about to be
//! dropped. Spans with equal hashes can be skipped, because the responder reports hashes only for
//! synced data. A two-way exchange rebuilds a replica that lost its data and repairs the effects of
//! lost messages. When a handoff resumes, the missing entries are sent through its session.

use std::collections::VecDeque;

use bytes::Bytes;
use rkv_messages::items::ItemsWriter;
use rkv_messages::message::{Answer, Message, RequestId, SpanHash, VnodeId};
use rkv_ring::NodeName;
use rkv_storage::Error;
use rkv_storage::fetch::{Read, ReadAhead};

use crate::background::Activity;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::ids::Ids;
use crate::repair::chunk_diff::{self, ChunkDiff};
use crate::repair::merkle_diff::{self, Differing, MerkleDiff};
use crate::repair::range_diff::{self, FILL_BYTES, MAX_RANGE_ENTRIES};
use crate::replica_store::{Contents, ReplicaStore};
use crate::transfer::budget::Urgency;
use crate::transfer::permits::{TransferClass, TransferPermit};
use crate::transfer::progress::{Amount, Progress};
use crate::transfer::rejection;

#[doc(hidden)]
pub use crate::compat::anti_entropy_names::*;

/// How long to wait for a reply before resending a request.
const REPLY_TIMEOUT_MS: u64 = 2_000;
/// How long to wait after a request was rejected.
const RETRY_DELAY_MS: u64 = 250;
/// Approximate limit on the keys queued for a handoff session. At the limit, the scan pauses until
/// the session has sent some of them.
const MAX_QUEUED_KEYS: usize = 2_048;

/// The purpose of an exchange.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExchangeMode {
    /// One-way: ensures that the peer has all local entries, so that this replica can be dropped.
    Cover,
    /// Two-way: repairs every difference immediately.
    Fill,
    /// Two-way, between replicas that both accept writes. Differences caused by in-flight writes
    /// are skipped. The value is the round number.
    Mend(usize),
    /// Resumes a handoff: finds the entries that the peer is missing, for the session to send.
    Resume,
}

/// The state of an exchange.
#[derive(Debug)]
enum Step {
    /// Waiting to request range hashes, no earlier than the given time.
    Survey {
        not_before_ms: u64,
    },
    /// Range hashes were requested.
    Surveying {
        since_ms: u64,
    },
    /// Waiting to compare the key range that starts at the cursor, no earlier than the given time.
    Ask {
        not_before_ms: u64,
    },
    /// The hashes of the chunks that start at the cursor were sent.
    AskedChunks {
        id: RequestId,
        since_ms: u64,
    },
    /// The digests of these keys were sent.
    Asked {
        id: RequestId,
        since_ms: u64,
        keys: Vec<(Bytes, Amount)>,
    },
    /// Missing entries of this key range were sent. `rest` did not fit and is sent next.
    Filling {
        id: RequestId,
        since_ms: u64,
        rest: Vec<Bytes>,
        upto: Bytes,
    },
    /// Waiting for bandwidth or a slice to send the missing entries of this key range.
    Fill {
        lacking: Vec<Bytes>,
        upto: Bytes,
    },
    Done,
}

/// The initiator's side of an anti-entropy exchange with one peer.
#[derive(Debug)]
pub struct Exchange {
    vnode_id: VnodeId,
    /// The peer.
    pub with: NodeName,
    mode: ExchangeMode,
    merkle_diff: MerkleDiff,
    chunk_diff: ChunkDiff,
    /// Differing spans that have not been fully scanned.
    walk: VecDeque<Differing>,
    /// Whether any span differed.
    has_walked: bool,
    cursor: Bytes,
    read_ahead: ReadAhead,
    step: Step,
    /// Keys that the peer is missing, queued for the handoff session.
    lacking: VecDeque<Bytes>,
    /// The number of entries repaired on either side.
    pub mended: u64,
    /// Whether either side skipped tombstones that are old enough to be reaped.
    has_spared: bool,
    /// Whether the peer rejected the exchange for a reason other than being busy.
    is_refused: bool,
    /// Progress, for status reports.
    pub progress: Progress,
    /// The reason why the exchange is stalled, if it is.
    pub trouble: Option<String>,
}

impl Exchange {
    /// Creates an exchange that compares the whole replica with the one on node `with`.
    pub fn new(
        vnode_id: VnodeId,
        with: NodeName,
        mode: ExchangeMode,
        replica: &ReplicaStore,
    ) -> Exchange {
        let patient = match mode {
            ExchangeMode::Mend(round) => Some(round),
            ExchangeMode::Cover | ExchangeMode::Fill | ExchangeMode::Resume => None,
        };
        let both_ways = mode != ExchangeMode::Cover;
        Exchange {
            vnode_id,
            merkle_diff: MerkleDiff::new(vnode_id, with.clone(), both_ways, patient, replica),
            with,
            mode,
            chunk_diff: ChunkDiff::default(),
            walk: VecDeque::new(),
            has_walked: false,
            cursor: Bytes::new(),
            read_ahead: ReadAhead::default(),
            step: Step::Survey { not_before_ms: 0 },
            lacking: VecDeque::new(),
            mended: 0,
            has_spared: false,
            is_refused: false,
            progress: Progress::default(),
            trouble: None,
        }
    }

    /// Returns whether the exchange has completed.
    pub fn is_done(&self) -> bool {
        matches!(self.step, Step::Done)
    }

    /// Returns whether the exchange is backing off before its next request.
    pub fn is_resting(&self, now_ms: u64) -> bool {
        matches!(self.step, Step::Ask { not_before_ms } if now_ms < not_before_ms)
    }

    /// Returns whether the peer rejected the exchange for a reason other than being busy.
    pub fn is_refused(&self) -> bool {
        self.is_refused
    }

    /// Returns whether any span was found to differ.
    pub fn has_walked(&self) -> bool {
        self.has_walked
    }

    /// Returns the number of slots currently known to differ.
    pub fn slots(&self) -> u64 {
        let walk = self.walk.iter();
        self.merkle_diff.slots()
            + walk
                .map(|differing| merkle_diff::slots(differing.span))
                .sum::<u64>()
    }

    /// Returns whether a difference was found that no in-flight write can explain.
    pub fn has_certain(&self) -> bool {
        self.has_walked && self.merkle_diff.is_certain()
    }

    /// Returns whether a range hash differed in the same way twice although all its entries were
    /// equal. In that case the totals of one replica are wrong.
    pub fn shows_miscount(&self) -> bool {
        self.has_certain() && self.mended == 0 && !self.has_spared
    }

    /// Returns whether no difference was skipped because of in-flight writes.
    pub fn is_certain(&self) -> bool {
        self.merkle_diff.is_certain()
    }

    /// Returns whether this exchange is waiting for the reply to `id`.
    pub fn is_about(&self, id: RequestId) -> bool {
        match &self.step {
            Step::AskedChunks { id: request_id, .. }
            | Step::Asked { id: request_id, .. }
            | Step::Filling { id: request_id, .. } => *request_id == id,
            Step::Surveying { .. } => self.merkle_diff.is_about(id),
            Step::Survey { .. } | Step::Ask { .. } | Step::Fill { .. } | Step::Done => false,
        }
    }

    /// Sends the next request or missing entries, if they are due and the budget allows. Fails if
    /// the store cannot be read.
    pub fn pump(
        &mut self,
        cx: &Cx<'_>,
        contents: Contents<'_>,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Error> {
        let allowed = cx.budget.allows(self.urgency(), cx.now_ms);
        match &mut self.step {
            Step::AskedChunks { since_ms, .. }
            | Step::Asked { since_ms, .. }
            | Step::Filling { since_ms, .. }
                if cx.now_ms.saturating_sub(*since_ms) >= REPLY_TIMEOUT_MS =>
            {
                self.trouble = Some(format!("{} is not responding", self.with));
                self.send_digests(cx, contents, ids, effects)
            }
            Step::Surveying { since_ms }
                if cx.now_ms.saturating_sub(*since_ms) >= REPLY_TIMEOUT_MS =>
            {
                self.trouble = Some(format!("{} is not responding", self.with));
                self.request_hashes(cx, contents, ids, effects)
            }
            Step::Survey { not_before_ms } if allowed && cx.now_ms >= *not_before_ms => {
                self.request_hashes(cx, contents, ids, effects)
            }
            Step::Ask { not_before_ms }
                if allowed
                    && cx.now_ms >= *not_before_ms
                    && self.lacking.len() < MAX_QUEUED_KEYS =>
            {
                self.send_digests(cx, contents, ids, effects)
            }
            Step::Fill { lacking, upto } if allowed => {
                let range = (std::mem::take(lacking), std::mem::take(upto));
                self.fill(cx, contents.holding, range, ids, effects)
            }
            _ => Ok(()),
        }
    }

    /// Returns whether the exchange may perform `reads` in this step.
    fn may_read(&mut self, cx: &Cx<'_>, reads: impl FnOnce() -> Vec<Read>) -> bool {
        cx.may_read(self.activity(cx), &mut self.read_ahead, reads)
    }

    fn activity(&self, cx: &Cx<'_>) -> Activity {
        match self.mode {
            ExchangeMode::Fill if cx.has_executor() => Activity::Settlement,
            ExchangeMode::Fill => Activity::CatchUp,
            ExchangeMode::Resume => Activity::Handoff,
            ExchangeMode::Cover | ExchangeMode::Mend(_) => Activity::Repair,
        }
    }

    fn urgency(&self) -> Urgency {
        match self.mode {
            ExchangeMode::Fill | ExchangeMode::Mend(_) => Urgency::Repair,
            ExchangeMode::Cover | ExchangeMode::Resume => Urgency::Move,
        }
    }

    /// Returns the Unix time up to which deleted or expired entries are not sent to a peer that
    /// lacks their key. Two serving owners both know of such a deletion already. `None` for all
    /// other aims, which must send every entry.
    fn spared_ms(&self, cx: &Cx<'_>, contents: Contents<'_>) -> Option<u64> {
        matches!(self.mode, ExchangeMode::Mend(_)).then(|| contents.holding.peer_reap_cutoff_ms(cx))
    }

    /// Returns whether to skip the entry of `key`, which the peer does not have.
    fn skips(&self, cx: &Cx<'_>, contents: Contents<'_>, key: &Bytes) -> Result<bool, Error> {
        let Some(spared_ms) = self.spared_ms(cx, contents) else {
            return Ok(false);
        };
        match contents.holding.get(cx.store, key)? {
            Some(entry) => {
                range_diff::is_spared(cx.store, contents, (key, &entry), Some(spared_ms))
            }
            None => Ok(false),
        }
    }

    fn both_ways(&self) -> bool {
        self.mode != ExchangeMode::Cover
    }

    /// Removes and returns the next key that the handoff session must send.
    pub fn next_lacking(&mut self) -> Option<Bytes> {
        self.lacking.pop_front()
    }

    /// Returns the lookups of the next `count` keys that the handoff session must send.
    pub(crate) fn lookups_of_lacking(&self, count: usize) -> Vec<Read> {
        let keys = self.lacking.iter().take(count);
        keys.cloned().map(Read::Key).collect()
    }

    /// Returns whether a reply is outstanding.
    pub fn waits(&self) -> bool {
        matches!(
            self.step,
            Step::Surveying { .. }
                | Step::AskedChunks { .. }
                | Step::Asked { .. }
                | Step::Filling { .. }
        )
    }

    /// Returns whether keys are queued for the handoff session.
    pub fn has_lacking(&self) -> bool {
        !self.lacking.is_empty()
    }

    /// Requests range hashes, or starts the scan once all differing spans are known.
    fn request_hashes(
        &mut self,
        cx: &Cx<'_>,
        contents: Contents<'_>,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Error> {
        let replica = contents.holding;
        if !replica.is_counted() {
            // Without range hashes, all entries would have to be compared.
            self.step = Step::Survey { not_before_ms: 0 };
            return Ok(());
        }
        self.progress.begin(cx.now_ms);
        let urgency = self.urgency();
        if self.merkle_diff.ask(cx, urgency, replica, ids, effects) {
            let since_ms = cx.now_ms;
            self.step = Step::Surveying { since_ms };
        } else if self.merkle_diff.is_done() {
            self.walk = self.merkle_diff.take_found();
            self.has_walked = !self.walk.is_empty();
            self.note_equal(cx.now_ms, replica);
            self.next_span(replica);
            return self.pump(cx, contents, ids, effects);
        } else {
            self.step = Step::Survey { not_before_ms: 0 };
        }
        Ok(())
    }

    /// Counts all entries outside the differing spans as compared.
    fn note_equal(&mut self, now_ms: u64, replica: &ReplicaStore) {
        let differ: u64 = self
            .walk
            .iter()
            .map(|differing| replica.sum(differing.span).entries)
            .sum();
        let all = replica.totals();
        let equal = Amount {
            entries: all.entries.saturating_sub(differ),
            bytes: all.share(all.entries.saturating_sub(differ)),
        };
        self.progress.begin_behind(now_ms, equal);
    }

    /// Handles the peer's range hashes for the spans that differ, or its rejection.
    pub fn surveyed(
        &mut self,
        cx: &Cx<'_>,
        contents: Contents<'_>,
        (refused, differ): (Option<Answer>, Vec<SpanHash>),
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Error> {
        if let Some(refused) = refused {
            self.trouble = Some(rejection::describe(&self.with, &refused));
            self.is_refused = refused != Answer::Busy;
            self.step = Step::Survey {
                not_before_ms: cx.now_ms + RETRY_DELAY_MS,
            };
            return Ok(());
        }
        self.trouble = None;
        self.merkle_diff.answered(cx.now_ms, differ);
        self.step = Step::Survey { not_before_ms: 0 };
        if cx.budget.allows(self.urgency(), cx.now_ms) {
            return self.request_hashes(cx, contents, ids, effects);
        }
        Ok(())
    }

    /// Advances to the next differing span, or completes the exchange.
    fn next_span(&mut self, replica: &ReplicaStore) {
        self.step = match self.walk.front() {
            Some(next) => {
                self.cursor = replica.keys_of(next.span).0;
                Step::Ask { not_before_ms: 0 }
            }
            None => Step::Done,
        };
    }

    /// Sends the hashes of the next chunks before `end`.
    fn send_chunks(
        &mut self,
        cx: &Cx<'_>,
        contents: Contents<'_>,
        end: &Bytes,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Error> {
        let request = self.chunk_diff.request(cx, contents, (&self.cursor, end))?;
        cx.spend(self.urgency(), chunk_diff::request_bytes(&request));
        let (id, since_ms) = (ids.fresh(), cx.now_ms);
        let message = Message::AskSums {
            id,
            copy: self.vnode_id,
            ring: cx.view.id(),
            numbered: cx.view.numbered(),
            both_ways: self.both_ways(),
            sums: Vec::new(),
            chunks: Some(Box::new(request)),
        };
        self.step = Step::AskedChunks { id, since_ms };
        effects.push(Effect::send(self.with.clone(), message));
        Ok(())
    }

    /// Returns whether the outstanding request has hashes of chunks.
    pub(crate) fn awaits_chunks(&self) -> bool {
        matches!(self.step, Step::AskedChunks { .. })
    }

    /// Handles the peer's list of equal chunks. Without one, the exchange continues with digests.
    pub(crate) fn chunks_compared(
        &mut self,
        now_ms: u64,
        replica: &ReplicaStore,
        equal: Option<&[u32]>,
    ) {
        self.trouble = None;
        self.progress.add(now_ms, self.chunk_diff.answered(equal));
        self.advance(self.cursor.clone(), replica);
    }

    fn send_digests(
        &mut self,
        cx: &Cx<'_>,
        contents: Contents<'_>,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Error> {
        let Some(differing) = self.walk.front().copied() else {
            self.step = Step::Done;
            return Ok(());
        };
        let replica = contents.holding;
        let end = replica.keys_of(differing.span).1;
        let is_large = self.chunk_diff.is_needed(cx, replica, &self.cursor);
        let uses_chunks = is_large && !differing.is_empty_there;
        let pages = if uses_chunks {
            chunk_diff::MAX_CHUNKS
        } else {
            1
        };
        let entries = replica.page_entries(MAX_RANGE_ENTRIES);
        let (from, bytes) = (self.cursor.clone(), pages * FILL_BYTES);
        if !self.may_read(cx, || vec![Read::page(&from, &end, pages * entries, bytes)]) {
            return Ok(());
        }
        if uses_chunks {
            return self.send_chunks(cx, contents, &end, ids, effects);
        }
        let end = self.chunk_diff.differing_end().unwrap_or(end);
        let page = replica.page_step(cx.store, &self.cursor..&end, entries, FILL_BYTES)?;
        let to = page.next.unwrap_or(end);
        if differing.is_empty_there {
            // The peer has no entries in this span, so digests are unnecessary.
            let mut compared = Amount::default();
            let mut lacking = Vec::with_capacity(page.entries.len());
            for (key, entry) in &page.entries {
                compared += Amount::one(key, entry);
                if range_diff::is_spared(
                    cx.store,
                    contents,
                    (key, entry),
                    self.spared_ms(cx, contents),
                )? {
                    self.has_spared = true;
                } else {
                    lacking.push(key.clone());
                }
            }
            self.progress.add(cx.now_ms, compared);
            return self.fill(cx, replica, (lacking, to), ids, effects);
        }
        let mut digests = ItemsWriter::new();
        for (key, value) in &page.entries {
            digests.push(key, &contents.vnode.digest(value).to_le_bytes());
        }
        cx.spend(self.urgency(), digests.bytes());
        self.progress.begin(cx.now_ms);
        let id = ids.fresh();
        let message = Message::Compare {
            id,
            copy: self.vnode_id,
            ring: cx.view.id(),
            numbered: cx.view.numbered(),
            from: self.cursor.clone(),
            to,
            both_ways: self.both_ways(),
            spares: self.spared_ms(cx, contents).is_some(),
            body: digests.finish(),
        };
        self.step = Step::Asked {
            id,
            since_ms: cx.now_ms,
            keys: page.entries.iter().map(key_and_size).collect(),
        };
        effects.push(Effect::send(self.with.clone(), message));
        Ok(())
    }

    /// Handles the peer's reply to a list of digests. Returns `true` if the caller should merge the
    /// entries in the reply's body.
    pub fn compared(
        &mut self,
        cx: &Cx<'_>,
        contents: Contents<'_>,
        reply: Compared,
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) -> Result<bool, Error> {
        let keys = match &mut self.step {
            Step::Asked { id, keys, .. } if *id == reply.id => std::mem::take(keys),
            _ => return Ok(false),
        };
        if let Some(refused) = reply.refused {
            self.back_off(cx.now_ms, &refused);
            return Ok(false);
        }
        self.trouble = None;
        self.has_spared |= reply.spared;
        let mut lacking = Vec::with_capacity(reply.lacking.len());
        for at in &reply.lacking {
            let Some((key, _)) = keys.get(*at as usize) else {
                continue;
            };
            if reply.absent.contains(at) && self.skips(cx, contents, key)? {
                self.has_spared = true;
            } else {
                lacking.push(key.clone());
            }
        }
        if reply.upto <= self.cursor {
            // A valid reply advances by at least one entry.
            self.back_off(cx.now_ms, &Answer::Busy);
            return Ok(false);
        }
        self.mended += reply.mended;
        let mut compared = Amount::default();
        for (_, amount) in keys.iter().filter(|(key, _)| *key < reply.upto) {
            compared += *amount;
        }
        self.progress.add(cx.now_ms, compared);
        self.fill(cx, contents.holding, (lacking, reply.upto), ids, effects)?;
        Ok(true)
    }

    /// Sends as many missing entries of a key range as fit in a message. Advances to the next range
    /// if none are left.
    fn fill(
        &mut self,
        cx: &Cx<'_>,
        replica: &ReplicaStore,
        (lacking, upto): (Vec<Bytes>, Bytes),
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Error> {
        if self.mode == ExchangeMode::Resume {
            self.lacking.extend(lacking);
            self.advance(upto, replica);
            cx.slices.request(Activity::Handoff);
            return Ok(());
        }
        let lookups = || lacking.iter().cloned().map(Read::Key).collect();
        let may_send = lacking.is_empty()
            || (cx.budget.allows(self.urgency(), cx.now_ms) && self.may_read(cx, lookups));
        if !may_send {
            self.step = Step::Fill { lacking, upto };
            return Ok(());
        }
        let max_bytes = cx.budget.message_bytes(FILL_BYTES);
        let mut items = ItemsWriter::new();
        let mut lacking = lacking.into_iter();
        for key in lacking.by_ref() {
            if let Some(value) = replica.get(cx.store, &key)? {
                items.push(&key, &value);
            }
            if items.bytes() >= max_bytes {
                break;
            }
        }
        if items.is_empty() {
            self.advance(upto, replica);
            cx.slices.request(self.activity(cx));
            return Ok(());
        }
        cx.spend(self.urgency(), items.bytes());
        let id = ids.fresh();
        self.step = Step::Filling {
            id,
            since_ms: cx.now_ms,
            rest: lacking.collect(),
            upto,
        };
        let message = Message::Fill {
            id,
            copy: self.vnode_id,
            ring: cx.view.id(),
            numbered: cx.view.numbered(),
            mends: matches!(self.mode, ExchangeMode::Fill | ExchangeMode::Mend(_)),
            body: items.finish(),
        };
        effects.push(Effect::send(self.with.clone(), message));
        Ok(())
    }

    /// Handles the peer's reply to sent entries: it has stored and synced them, or rejected them.
    pub fn filled(
        &mut self,
        cx: &Cx<'_>,
        contents: Contents<'_>,
        (id, changed, reply): (RequestId, u32, &Answer),
        ids: &mut Ids,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Error> {
        let (rest, upto) = match &mut self.step {
            Step::Filling {
                id: request_id,
                rest,
                upto,
                ..
            } if *request_id == id => (std::mem::take(rest), upto.clone()),
            _ => return Ok(()),
        };
        if *reply == Answer::Stored {
            self.trouble = None;
            self.mended += u64::from(changed);
            self.fill(cx, contents.holding, (rest, upto), ids, effects)
        } else {
            self.back_off(cx.now_ms, reply);
            Ok(())
        }
    }

    fn advance(&mut self, upto: Bytes, replica: &ReplicaStore) {
        let upto = self.chunk_diff.skip_equal(upto);
        let current = self.walk.front();
        if current.is_some_and(|current| upto < replica.keys_of(current.span).1) {
            self.cursor = upto;
            self.step = Step::Ask { not_before_ms: 0 };
        } else {
            self.walk.pop_front();
            self.next_span(replica);
        }
    }

    fn back_off(&mut self, now_ms: u64, refused: &Answer) {
        self.trouble = Some(rejection::describe(&self.with, refused));
        self.step = Step::Ask {
            not_before_ms: now_ms + RETRY_DELAY_MS,
        };
    }
}

/// Returns the exchange if it holds a permit or can acquire one. Releases the permit if the
/// exchange is absent, done or backing off.
pub(crate) fn with_permit<'a>(
    exchange: Option<&'a mut Exchange>,
    permit: &mut Option<TransferPermit>,
    cx: &Cx<'_>,
    class: TransferClass,
) -> Option<&'a mut Exchange> {
    let exchange = exchange.filter(|it| !it.is_done() && !it.is_resting(cx.now_ms));
    permit.take_if(|permit| !permit.is_for(class));
    match &exchange {
        None => *permit = None,
        Some(exchange) if permit.is_none() => *permit = cx.take_out(class, exchange.vnode_id),
        Some(_) => {}
    }
    exchange.filter(|_| permit.is_some())
}

fn key_and_size((key, value): &(Bytes, Bytes)) -> (Bytes, Amount) {
    (key.clone(), Amount::one(key, value))
}

/// The fields of a [`Message::Compared`].
pub struct Compared {
    /// The request that this replies to.
    pub id: RequestId,
    /// Positions, in the digest list, of the entries that the responder needs.
    pub lacking: Vec<u32>,
    /// The subset of `lacking` whose keys the responder does not have at all.
    pub absent: Vec<u32>,
    /// Whether the responder skipped old tombstones.
    pub spared: bool,
    /// The responder's reason for rejecting the request, if it did.
    pub refused: Option<Answer>,
    /// The exclusive end of the key range that was compared.
    pub upto: Bytes,
    /// The number of entries in the reply that change the local replica.
    pub mended: u64,
}
