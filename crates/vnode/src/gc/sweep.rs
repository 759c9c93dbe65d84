//! Applies a raised flush watermark to a replica.
//!
//! From the replica's next event on, all data at or below the watermark counts as deleted: it is
//! excluded from the totals and hidden from reads ([`crate::replica_store::mask`]). A sweep removes
//! it from the store later, page by page and a few replicas at a time. Correctness does not depend
//! on the sweep's progress.

use bytes::Bytes;
use rkv_storage::Space;

use crate::actor::Actor;
use crate::actor::writes::Continuation;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::fault::Fault;
use crate::settings::Permit;

/// The delay before a sweep restarts after a failed write.
const RETRY_DELAY_MS: u64 = 1_000;
/// Maximum entries and approximate bytes per step of a sweep.
const PAGE_ENTRIES: usize = 2048;
const PAGE_BYTES: usize = 4 << 20;

/// The state of a sweep that deletes flushed entries.
#[derive(Debug, Default)]
pub(crate) struct Sweep {
    /// The start of the next page. `None` before the first page.
    at: Option<(Space, Bytes)>,
    /// The token of the last page's write.
    last_write: Option<u64>,
    /// The replica's count of failed writes when the sweep began. Any later failure may have been
    /// one of the sweep's deletions.
    failures: u64,
    /// Whether the scan is complete and only waits for its last deletions.
    is_scanned: bool,
    /// The earliest time of the next step.
    not_before_ms: u64,
    /// Held while the sweep runs.
    permit: Option<Permit>,
}

impl Actor {
    /// Applies the flush watermarks of the current ring.
    pub(crate) fn apply_watermarks(&mut self, cx: &Cx<'_>) {
        let floors = cx.view.floors();
        if self.replica.floors().is_same(floors) || !cx.has_entries {
            return;
        }
        // Data from another cluster keeps that cluster's watermarks until it is converted to hints.
        if self.importing || self.cluster != cx.view.id().cluster {
            return;
        }
        if self.replica.floors() == floors {
            self.replica.rename_floors(floors);
            return;
        }
        self.replica.keep_to(floors, cx.store, &*self.vnode);
        self.sweep = Sweep::default();
    }

    /// Returns the part of an incoming entry that is above the watermark. `None` if it is entirely
    /// flushed and need not be merged.
    pub(crate) fn above(&self, cx: &Cx<'_>, key: &[u8], entry: Bytes) -> Option<Bytes> {
        match cx.settings.fault {
            Fault::MergeIgnoresFloor => Some(entry),
            Fault::DriftCheckOnMerges
                if self.vnode.nature(&entry).newest
                    > cx.wall_ms.saturating_add(cx.settings.max_drift_ms) << 16 =>
            {
                None
            }
            _ => self.replica.above(key, entry),
        }
    }

    /// Deletes the next page of flushed entries.
    pub(crate) fn run_sweep(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        // The count finds out whether there is anything to sweep.
        if !self.replica.is_masked() || !self.replica.is_counted() {
            self.sweep = Sweep::default();
            return;
        }
        let waits = self.sweep.last_write;
        if waits.is_some_and(|token| self.then.iter().any(|(write, _)| *write == token))
            || self.importing
        {
            return;
        }
        if self.sweep.is_scanned {
            return self.end_sweep(cx);
        }
        if cx.now_ms < self.sweep.not_before_ms {
            return;
        }
        if self.sweep.permit.is_none() {
            self.sweep.permit = cx.sweeps.take();
        }
        if self.sweep.permit.is_none() {
            return;
        }
        let (space, from) = match self.sweep.at.take() {
            Some(at) => at,
            None => {
                self.sweep.failures = self.failures;
                (Space::Data, self.replica.range(Space::Data).0)
            }
        };
        match self
            .replica
            .dead(cx.store, space, &from, PAGE_ENTRIES, PAGE_BYTES)
        {
            Ok((dead, next)) => {
                self.sweep.at = match (next, space) {
                    (Some(next), space) => Some((space, next)),
                    (None, Space::Data) => Some((Space::Hint, self.replica.range(Space::Hint).0)),
                    (None, _) => None,
                };
                if !dead.is_empty() {
                    self.write(cx, dead, false, Continuation::Nothing, effects);
                    self.sweep.last_write = Some(self.replica.last_token());
                }
                self.sweep.is_scanned = self.sweep.at.is_none();
            }
            Err(error) => {
                self.sweep.at = Some((space, from));
                effects.push(Effect::Warn(error.to_string()));
            }
        }
    }

    /// Turns the mask off if all deletions succeeded. Otherwise flushed entries would reappear, so
    /// the sweep starts over.
    fn end_sweep(&mut self, cx: &Cx<'_>) {
        let is_clean = self.failures == self.sweep.failures;
        self.sweep = Sweep::default();
        if is_clean {
            self.replica.unmask();
        } else {
            self.sweep.not_before_ms = cx.now_ms + RETRY_DELAY_MS;
        }
    }
}
