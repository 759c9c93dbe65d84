//! Removes tombstones once no older version of their keys can reappear.
//!
//! A tombstone must outlive every older version of its key, which may be in a hint, in a replica
//! being handed off, on a member that is down, or in a delayed message. A replica therefore never
//! reaps by age alone. It requires this proof:
//!
//! 1. At a time C, under one ring, all members were up and reported that they hold no hint and no
//!    stray replica of the partition (`host::gc_barrier`).
//! 2. After C, the replica completed an exchange with every other owner. Each owner then had the
//!    same version, a newer one, or none.
//! 3. Since then, every earlier request has timed out.
//!
//! A tombstone that was older than the delete grace period at C can no longer be contradicted. It
//! is removed, and the highest removed timestamp is persisted in the same batch. A put of a missing
//! key at or below that timestamp is rejected and restamped. A new ring or a clock jump restarts
//! the proof. An owner that still has such a tombstone sends it in anti-entropy only if the peer
//! has an older version (`crate::repair::range_diff`).

use std::collections::BTreeSet;

use bytes::Bytes;
use rkv_quorum::clock::Timestamp;
use rkv_ring::{NodeName, RingId};
use rkv_storage::{Error, Space, StoreKey};

use crate::actor::Actor;
use crate::actor::writes::Continuation;
use crate::cx::{BarrierTime, Cx};
use crate::effect::{Effect, is_writing};
use crate::fault::Fault;
use crate::phase::Phase;
use crate::replica_store::Write;
use crate::service::EntryMeta;

/// Limits on the work per tick.
const PAGE_ENTRIES: usize = 256;
const PAGE_BYTES: usize = 256 << 10;
/// The delay between two scans.
const PAUSE_MS: u64 = 2_000;

/// The state of a replica's tombstone reaping.
#[derive(Debug, Default)]
pub(crate) struct Reaping {
    proof: Option<Proof>,
    /// The start of the next page. `None` between scans.
    cursor: Option<Bytes>,
    paused_until_ms: u64,
}

/// The progress of the proof that tombstones may be reaped.
#[derive(Debug)]
struct Proof {
    ring: RingId,
    /// The time C at which no node held a hint or stray replica.
    quiet: BarrierTime,
    /// The owners with which an exchange has completed since.
    compared: BTreeSet<NodeName>,
    /// The time at which the last of those exchanges had completed.
    complete_ms: Option<u64>,
}

impl Reaping {
    pub(crate) fn is_in_progress(&self) -> bool {
        self.cursor.is_some()
    }

    /// Returns whether a proof is in progress.
    pub(crate) fn is_proving(&self) -> bool {
        self.proof.is_some()
    }

    /// Records a complete exchange with `with` that started at `began_ms`.
    pub(crate) fn compared(&mut self, with: &NodeName, began_ms: u64) {
        if let Some(proof) = self.proof.as_mut()
            && began_ms > proof.quiet.now_ms
        {
            proof.compared.insert(with.clone());
        }
    }

    pub(crate) fn forget(&mut self) {
        *self = Reaping::default();
    }
}

impl Actor {
    /// Returns whether the replica has tombstones that are old enough to reap.
    pub(crate) fn wants_to_reap(&self, cx: &Cx<'_>) -> bool {
        let oldest = self.replica.oldest_trace_ms();
        oldest.is_some_and(|oldest| oldest <= cx.reap_cutoff_ms(cx.wall_ms))
    }

    /// Advances the proof, and reaps tombstones once it is complete.
    pub(crate) fn run_reaping(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        let can_run = self.phase == Phase::Serving
            && cx.has_entries
            && self.outgoing.out.is_none()
            && (!self.replica.may_have_hints() || cx.settings.fault == Fault::ReapDespiteHints)
            && cx.clock_fits
            && cx.view.owns(self.id.partition)
            && (self.reaping.is_in_progress() || self.wants_to_reap(cx));
        if !can_run || cx.now_ms < self.reaping.paused_until_ms {
            return;
        }
        let Some(quiet_ms) = self.proven_at(cx) else {
            return;
        };
        self.reap_page(cx, cx.reap_cutoff_ms(quiet_ms), effects);
    }

    /// Returns the time C as Unix time in milliseconds, or `None` if the proof is incomplete.
    fn proven_at(&mut self, cx: &Cx<'_>) -> Option<u64> {
        if cx.settings.fault == Fault::ReapByAgeAlone {
            return Some(cx.wall_ms);
        }
        let ring = cx.view.id();
        let max_drift_ms = cx.settings.max_drift_ms;
        let holds = |proof: &Proof| {
            let quiet = proof.quiet;
            proof.ring == ring && quiet.is_credible(cx.now_ms, cx.wall_ms, max_drift_ms)
        };
        if self.reaping.proof.as_ref().is_some_and(|it| !holds(it)) {
            if self.reaping.is_in_progress() {
                // The unfinished scan has not yet rebuilt the time bound.
                self.replica.note_trace(Some(0));
            }
            self.reaping.forget();
        }
        if self.reaping.proof.is_none() {
            self.reaping.proof = cx.quiet_at.map(|quiet| Proof {
                ring,
                quiet,
                compared: BTreeSet::new(),
                complete_ms: None,
            });
        }
        let proof = self.reaping.proof.as_mut()?;
        let mut others = cx.view.others_of(self.id).into_iter();
        let ignores_down = cx.settings.fault == Fault::ReapDespiteHints;
        let is_ignored = |owner: &NodeName| ignores_down && !cx.view.is_up(owner);
        if !others.all(|owner| proof.compared.contains(&owner) || is_ignored(&owner)) {
            return None;
        }
        let complete_ms = *proof.complete_ms.get_or_insert(cx.now_ms);
        let requests_expired = cx.now_ms.saturating_sub(complete_ms) >= cx.settings.void_after_ms;
        requests_expired.then_some(proof.quiet.wall_ms)
    }

    /// Reaps the tombstones in one page that date from `cutoff_ms` or earlier. A completed scan
    /// consumes the proof.
    fn reap_page(&mut self, cx: &Cx<'_>, cutoff_ms: u64, effects: &mut Vec<Effect>) {
        if self.replica.is_full() || is_writing(effects) {
            return;
        }
        let (start, end) = self.replica.range(Space::Data);
        let from = match self.reaping.cursor.take() {
            Some(cursor) => cursor,
            None => {
                // The scan and concurrent writes rebuild the bound from the tombstones that remain.
                self.replica.forget_traces();
                start
            }
        };
        let page = self
            .replica
            .page(cx.store, &from, &end, PAGE_ENTRIES, PAGE_BYTES);
        let page = match page {
            Ok(page) => page,
            Err(error) => {
                self.replica.note_trace(Some(0));
                self.reaping.paused_until_ms = cx.now_ms + PAUSE_MS;
                return effects.push(Effect::Warn(error.to_string()));
            }
        };
        let mut writes = Vec::new();
        for (key, entry) in page.entries {
            let nature = self.vnode.nature(&entry);
            match self.is_reapable(cx, (&key, &entry), &nature, cutoff_ms) {
                Ok(true) => {
                    self.reaped = self.reaped.max(nature.newest);
                    if StoreKey::is_part(&key) {
                        // This may be the last element, so another scan must check its collection.
                        self.replica.note_trace(nature.trace_ms);
                    }
                    writes.push(Write::delete(key));
                }
                Ok(false) => self.replica.note_trace(nature.trace_ms),
                Err(error) => {
                    self.replica.note_trace(Some(0));
                    effects.push(Effect::Warn(error.to_string()));
                }
            }
        }
        if !writes.is_empty() {
            cx.figures.reaped(writes.len() as u64);
            writes.push(self.record(&self.phase));
            self.write(cx, writes, false, Continuation::Nothing, effects);
        }
        self.reaping.cursor = page.next;
        if self.reaping.cursor.is_none() {
            self.reaping.proof = None;
            self.reaping.paused_until_ms = cx.now_ms + PAUSE_MS;
        }
    }

    /// Returns whether an entry may be reaped: it was deleted by `cutoff_ms` and has no elements
    /// left.
    fn is_reapable(
        &self,
        cx: &Cx<'_>,
        (key, entry): (&Bytes, &Bytes),
        nature: &EntryMeta,
        cutoff_ms: u64,
    ) -> Result<bool, Error> {
        let gone_ms = match nature.trace_ms {
            // An expired value must first be replaced by its marker.
            None if nature.ends_ms.is_some() => None,
            None => self.contents().gone_ms(cx.store, key, entry)?,
            trace_ms => trace_ms,
        };
        Ok(gone_ms.is_some_and(|at_ms| at_ms <= cutoff_ms)
            && !self.contents().has_parts(cx.store, key, entry)?)
    }

    /// Adopts a peer's reap watermark, because a key that the peer lacks may have been deleted up
    /// to that time. Ignores a value in the future, which cannot belong to a reaped tombstone.
    pub(crate) fn learn_reaped(&mut self, cx: &Cx<'_>, reaped: u64, effects: &mut Vec<Effect>) {
        let is_past = Timestamp::last_of(reaped).wall_ms() <= cx.wall_ms + cx.settings.max_drift_ms;
        if reaped > self.reaped && is_past {
            self.reaped = reaped;
            self.write(
                cx,
                vec![self.record(&self.phase)],
                false,
                Continuation::Nothing,
                effects,
            );
        }
    }
}
