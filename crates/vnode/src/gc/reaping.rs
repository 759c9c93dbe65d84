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
//!
//! The tombstones that a member has missed during a long absence wait longer (`absence`).
//!
//! A marked entry is not reaped. With a second site, the tombstone must also be within the horizon
//! (`crate::logs`), both as it was known before C and as it is now.
//!
//! The same proof permits `finalize`, which does not wait for the grace period.

use bytes::Bytes;
use rkv_messages::message::VnodeId;
use rkv_quorum::clock::Timestamp;
use rkv_ring::{NodeName, RingId};
use rkv_storage::fetch::Read;
use rkv_storage::{Error, StoreKey};

use super::finalize::{Finalization, finalized};
use super::proof::Proof;
use super::scan::{DueScan, Pass};
use crate::background::Activity;
use crate::cx::Cx;
use crate::effect::{Effect, is_writing};
use crate::fault::Fault;
use crate::replica_store::due::Due;
use crate::replica_store::{Contents, ReplicaStore, Write};
use crate::service::{EntryMeta, Vnode};

/// The delay between two scans.
const PAUSE_MS: u64 = 2_000;

/// The state of a replica's tombstone reaping.
#[derive(Debug, Default)]
pub(crate) struct Reaping {
    /// The highest HLC timestamp of any reaped tombstone.
    watermark: u64,
    proof: Option<Proof>,
    horizon: Option<KnownHorizon>,
    finalization: Finalization,
    scan: DueScan,
    paused_until_ms: u64,
}

/// The horizon as it was before the time C of the current or next proof.
#[derive(Debug, Clone, Copy)]
struct KnownHorizon {
    ring: RingId,
    horizon_ms: u64,
    /// The monotonic time at which it was read. `None` if it is unlimited.
    read_ms: Option<u64>,
}

impl Reaping {
    /// Creates the state of a replica that has persisted `watermark`.
    pub(crate) fn new(watermark: u64) -> Reaping {
        Reaping {
            watermark,
            ..Reaping::default()
        }
    }

    /// Returns the highest HLC timestamp of any reaped tombstone.
    pub(crate) fn watermark(&self) -> u64 {
        self.watermark
    }

    pub(crate) fn is_in_progress(&self) -> bool {
        self.finalization.has_begun() || self.scan.is_in_progress()
    }

    /// Returns whether a proof is in progress.
    pub(crate) fn is_proving(&self) -> bool {
        self.proof.is_some()
    }

    /// Records a complete exchange with `with` that started at `began_ms`.
    pub(crate) fn compared(&mut self, with: &NodeName, began_ms: u64) {
        if let Some(proof) = &mut self.proof {
            proof.compared(with, began_ms);
        }
    }

    /// Advances the proof, and returns the next writes once it is complete. The caller must
    /// persist the watermark in the same batch.
    pub(crate) fn run(
        &mut self,
        cx: &Cx<'_>,
        vnode_id: VnodeId,
        replica: &mut ReplicaStore,
        vnode: &dyn Vnode,
        effects: &mut Vec<Effect>,
    ) -> Vec<Write> {
        let can_run = cx.has_entries
            && (!replica.may_have_hints() || cx.settings.fault.active() == Fault::ReapDespiteHints)
            && cx.clock_fits
            && cx.view.owns(vnode_id.partition)
            && (self.is_in_progress() || has_old_tombstones(cx, replica));
        if !can_run || cx.now_ms < self.paused_until_ms {
            return Vec::new();
        }
        match self.proven_cutoff_ms(cx, vnode_id, replica.marks.horizon_ms()) {
            Some(cutoff_ms) => self.reap_page(cx, replica, vnode, cutoff_ms, effects),
            None => Vec::new(),
        }
    }

    /// Starts or advances the proof that the module describes. Once it is complete, returns the
    /// latest deletion time (Unix milliseconds) of a tombstone that may be reaped; until then,
    /// `None`.
    ///
    /// `horizon_ms` is the current horizon: the Unix time up to which no source outside the
    /// cluster, such as a second site, can still deliver a version that a tombstone must suppress.
    /// It is `u64::MAX` if there is no such source.
    ///
    /// **Invariant:** the cutoff never rises during a proof, because the proof covers only the
    /// writes that had reached the cluster by its time C. The grace period is therefore counted
    /// back from C, and the horizon is the lowest one seen since a reading before C.
    fn proven_cutoff_ms(&mut self, cx: &Cx<'_>, vnode_id: VnodeId, horizon_ms: u64) -> Option<u64> {
        if cx.settings.fault.active() == Fault::ReapByAgeAlone {
            return Some(cx.reap_cutoff_ms(cx.wall_ms));
        }
        // A new ring may have other owners, and a clock jump makes the Unix time of C unreliable.
        // Either restarts the proof and the scans that depend on it.
        if self.proof.as_ref().is_some_and(|it| !it.holds(cx)) {
            *self = Reaping::new(self.watermark);
        }
        let ring = cx.view.id();
        // The ring determines which logs limit the horizon, so a reading is valid for one ring.
        self.horizon.take_if(|it| it.ring != ring);
        let horizon = self.horizon.get_or_insert(KnownHorizon {
            ring,
            horizon_ms,
            read_ms: (horizon_ms < u64::MAX).then_some(cx.now_ms),
        });
        // A lower horizon applies immediately. A higher one must wait for the next proof.
        horizon.horizon_ms = horizon.horizon_ms.min(horizon_ms);
        if self.proof.is_none() {
            // C must follow the reading, so that the proof covers the entries that were applied
            // before the horizon reached this value. An unlimited horizon permits any C.
            self.proof = Proof::begin(cx, horizon.read_ms);
        }
        let quiet = self.proof.as_mut()?.completed(cx, vnode_id)?;
        Some(cx.reap_cutoff_ms(quiet.wall_ms).min(horizon.horizon_ms))
    }

    /// Reaps the next tombstones that date from `cutoff_ms` or earlier. A completed scan
    /// consumes the proof.
    fn reap_page(
        &mut self,
        cx: &Cx<'_>,
        replica: &mut ReplicaStore,
        vnode: &dyn Vnode,
        cutoff_ms: u64,
        effects: &mut Vec<Effect>,
    ) -> Vec<Write> {
        if replica.is_full() || is_writing(effects) {
            return Vec::new();
        }
        let horizon_ms = self.horizon.map_or(0, |it| it.horizon_ms);
        if let Some(writes) = self
            .finalization
            .run(cx, replica, vnode, horizon_ms, effects)
        {
            return writes;
        }
        let (mut failure, mut reaped) = (None, 0);
        let visit = |replica: &mut ReplicaStore, key: Bytes, entry: &Bytes| {
            if let Some((deleted, due_ms)) = finalized(cx, replica, vnode, (&key, entry)) {
                if due_ms <= cutoff_ms {
                    return Some(Write::put(key, deleted));
                }
                replica.note_due(Due::Tombstone, &key, Some(due_ms));
                return None;
            }
            let nature = vnode.nature(entry);
            let contents = Contents::new(replica, vnode);
            let due_ms = match reapable_ms(cx, contents, (&key, entry), &nature) {
                Ok(Some(gone_ms)) if gone_ms <= cutoff_ms && !replica.marks.may_contain(&key) => {
                    self.watermark = self.watermark.max(nature.newest);
                    if let Some((collection, ..)) = StoreKey::split_part(&key) {
                        // This may be the last element, so another scan must check its collection.
                        replica.due.note(Due::Tombstone, &collection, Some(gone_ms));
                    }
                    reaped += 1;
                    return Some(Write::delete(key).replacing(entry, vnode));
                }
                Ok(gone_ms) => gone_ms.or(nature.trace_ms),
                Err(error) => {
                    failure = Some(error);
                    Some(0)
                }
            };
            replica.note_due(Due::Tombstone, &key, due_ms);
            None
        };
        let pass = Pass {
            visit_reads: &|key, entry| related_reads(vnode, key, entry),
            ..Pass::new(Activity::Reaping, &[Due::Tombstone, Due::Orphan], cutoff_ms)
        };
        let writes = self.scan.run(cx, replica, pass, effects, visit);
        effects.extend(failure.map(|error| Effect::Warn(error.to_string())));
        cx.figures.reaped(reaped);
        if !self.scan.is_in_progress() {
            replica.end_reaping_scan();
            (self.proof, self.horizon) = (None, None);
            self.finalization = Finalization::default();
            self.paused_until_ms = cx.now_ms + PAUSE_MS;
        }
        writes
    }

    /// Adopts a peer's watermark, because a key that the peer lacks may have been deleted up to
    /// that time. Ignores a value in the future, which cannot belong to a reaped tombstone. Returns
    /// whether the watermark has risen.
    pub(crate) fn adopt_watermark(&mut self, cx: &Cx<'_>, reaped: u64) -> bool {
        let is_past = Timestamp::last_of(reaped).wall_ms() <= cx.wall_ms + cx.settings.max_drift_ms;
        let rises = reaped > self.watermark && is_past;
        if rises {
            self.watermark = reaped;
        }
        rises
    }
}

/// Returns whether the replica has tombstones that are old enough to reap, or expiries to finalize.
pub(crate) fn has_old_tombstones(cx: &Cx<'_>, replica: &ReplicaStore) -> bool {
    let oldest = replica.oldest_trace_ms();
    oldest.is_some_and(|oldest| oldest <= replica.reap_cutoff_ms(cx))
        || replica.has_expiries_to_finalize()
}

/// Returns the reads of [`reapable_ms`]: the first elements of a collection, or the metadata record
/// of an element.
fn related_reads(vnode: &dyn Vnode, key: &Bytes, entry: &Bytes) -> Vec<Read> {
    let elements = vnode.parts(key, entry);
    let elements = elements.map(|(from, to)| Read::page(&from, &to, 1, usize::MAX));
    let record = StoreKey::split_part(key).map(|(collection, ..)| Read::Key(collection));
    elements.into_iter().chain(record).collect()
}

/// Returns the Unix time at which an entry was deleted. `None` if it holds data or has elements
/// left, in which case it must not be reaped. While that is unknown, the time is after every
/// cutoff so far.
fn reapable_ms(
    cx: &Cx<'_>,
    contents: Contents<'_>,
    (key, entry): (&Bytes, &Bytes),
    nature: &EntryMeta,
) -> Result<Option<u64>, Error> {
    // An expired value must first be replaced by its marker.
    let awaits_marker = nature.trace_ms.is_none() && nature.ends_ms.is_some();
    if awaits_marker {
        return Ok(None);
    }
    if let Some((from, to)) = contents.vnode.parts(key, entry) {
        let (page, _) = contents
            .holding
            .bounded_page(cx.store, &from..&to, 1, usize::MAX)?;
        if page.is_interrupted() {
            // The next scan continues behind the deleted elements that this read has passed.
            return Ok(Some(cx.reap_cutoff_ms(cx.wall_ms) + 1));
        } else if !page.entries.is_empty() {
            return Ok(None);
        }
    }
    contents.gone_ms(cx.store, key, entry)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cx::BarrierTime;
    use crate::fixtures::{Fixture, ID, TOMBSTONE, TestVnode, VALUE, WRITTEN_AT, key};

    #[test]
    fn tombstone_is_reaped_only_after_the_whole_proof() {
        let mut node = Fixture::new(&["a", "b"]);
        let mut replica = node.replica_with(&[(1, TOMBSTONE), (2, VALUE)]);
        let mut reaping = Reaping::default();
        let mut run = |reaping: &mut Reaping, node: &Fixture| {
            reaping.run(&node.cx(), ID, &mut replica, &TestVnode, &mut Vec::new())
        };
        let (now_ms, wall_ms) = (node.now_ms, node.cx().wall_ms);
        assert_eq!(run(&mut reaping, &node), [], "no barrier yet");
        node.quiet_at = Some(BarrierTime { now_ms, wall_ms });
        for began_ms in [now_ms, now_ms, now_ms + 1] {
            node.now_ms += node.settings.void_after_ms;
            assert_eq!(
                run(&mut reaping, &node),
                [],
                "no exchange since the barrier"
            );
            reaping.compared(&"b".into(), began_ms);
        }
        assert_eq!(run(&mut reaping, &node), [], "requests may be in flight");
        node.now_ms += node.settings.void_after_ms;
        let delete = Write::delete(key(1)).replacing(&TOMBSTONE, &TestVnode);
        assert_eq!(run(&mut reaping, &node), [delete]);
        assert_eq!(reaping.watermark(), WRITTEN_AT);
    }

    #[test]
    fn tombstone_that_an_absent_member_has_missed_is_not_due() {
        let node = Fixture::new(&["a", "b"]);
        let replica = node.replica_with(&[(1, TOMBSTONE)]);
        assert!(has_old_tombstones(&node.cx(), &replica));
        let cx = Cx {
            max_reap_cutoff_ms: replica.oldest_trace_ms().unwrap() - 1,
            ..node.cx()
        };
        assert!(!has_old_tombstones(&cx, &replica));
    }

    #[test]
    fn watermark_neither_falls_nor_moves_into_the_future() {
        let (node, mut reaping) = (Fixture::new(&["a"]), Reaping::new(10));
        let adopted = [9, u64::MAX, 11].map(|it| reaping.adopt_watermark(&node.cx(), it));
        assert_eq!((adopted, reaping.watermark()), ([false, false, true], 11));
    }
}
