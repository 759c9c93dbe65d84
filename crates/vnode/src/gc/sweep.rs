//! Deletes the entries that a flush has hidden.
//!
//! Once a flush watermark is raised, all data at or below it counts as deleted: it is
//! excluded from the totals and hidden from reads ([`crate::replica_store::mask`]). A sweep removes
//! it from the store later, page by page and a few replicas at a time. Correctness does not depend
//! on the sweep's progress.

use bytes::Bytes;
use rkv_storage::Space;
use rkv_storage::fetch::{Read, ReadAhead};

use crate::cx::Cx;
use crate::effect::Effect;
use crate::replica_store::{ReplicaStore, Write};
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
    read_ahead: ReadAhead,
}

impl Sweep {
    /// Returns the writes that delete the next page of flushed entries. The caller must report
    /// their token to [`Sweep::submitted`]. `failures` is the replica's number of failed writes.
    pub(crate) fn run(
        &mut self,
        cx: &Cx<'_>,
        replica: &mut ReplicaStore,
        failures: u64,
        is_in_flight: impl Fn(u64) -> bool,
        effects: &mut Vec<Effect>,
    ) -> Vec<Write> {
        // The count finds out whether there is anything to sweep.
        if !replica.is_masked() || !replica.is_counted() {
            *self = Sweep::default();
        } else if self.last_write.is_some_and(is_in_flight) {
            // One page is deleted at a time.
        } else if self.is_scanned {
            self.finish(cx.now_ms, replica, failures);
        } else if cx.now_ms >= self.not_before_ms {
            self.permit = self.permit.take().or_else(|| cx.sweeps.take());
            if self.permit.is_some() {
                return self.next_page(cx, replica, failures, effects);
            }
        }
        Vec::new()
    }

    /// Records the token of the last page's write.
    pub(crate) fn submitted(&mut self, token: u64) {
        self.last_write = Some(token);
    }

    fn next_page(
        &mut self,
        cx: &Cx<'_>,
        replica: &ReplicaStore,
        failures: u64,
        effects: &mut Vec<Effect>,
    ) -> Vec<Write> {
        let (space, from) = self.at.take().unwrap_or_else(|| {
            self.failures = failures;
            (Space::Data, replica.range(Space::Data).0)
        });
        let page = || {
            vec![Read::page(
                &from,
                &replica.range(space).1,
                PAGE_ENTRIES,
                PAGE_BYTES,
            )]
        };
        if !self.read_ahead.is_ready(cx.store, page) {
            self.at = Some((space, from));
            return Vec::new();
        }
        match replica.dead(cx.store, space, &from, PAGE_ENTRIES, PAGE_BYTES) {
            Ok((dead, next)) => {
                self.at = match (next, space) {
                    (Some(next), space) => Some((space, next)),
                    (None, Space::Data) => Some((Space::Hint, replica.range(Space::Hint).0)),
                    (None, _) => None,
                };
                self.is_scanned = self.at.is_none();
                dead
            }
            Err(error) => {
                self.at = Some((space, from));
                effects.push(Effect::Warn(error.to_string()));
                Vec::new()
            }
        }
    }

    /// Turns the mask off if all deletions succeeded. Otherwise flushed entries would reappear, so
    /// the sweep starts over.
    fn finish(&mut self, now_ms: u64, replica: &mut ReplicaStore, failures: u64) {
        if std::mem::take(self).failures == failures {
            replica.unmask();
        } else {
            self.not_before_ms = now_ms + RETRY_DELAY_MS;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{Fixture, TestVnode, VALUE, flushed, key};

    #[test]
    fn watermark_of_another_keyspace_causes_no_recount() {
        let node = Fixture::new(&["a"]);
        let mut replica = node.replica_with(&[(1, VALUE)]);
        let mut keyspaces = rkv_ring::Keyspaces::default();
        keyspaces.0.insert(0, Default::default());
        keyspaces.0.entry(1).or_default().dropped = true;
        // A recount would find nothing in this store.
        let empty = Fixture::new(&["a"]);
        replica.keep_to(&keyspaces.floors(), &empty.store, &TestVnode);
        assert!(replica.newest() > 0 && !replica.is_masked());
    }

    #[test]
    fn mask_stays_on_if_a_write_fails_during_the_sweep() {
        for (failures, stays_masked) in [(0, false), (1, true)] {
            let node = Fixture::new(&["a"]);
            let mut replica = node.replica_with(&[(1, VALUE)]);
            replica.keep_to(&flushed(), &node.store, &TestVnode);
            let mut sweep = Sweep::default();
            let deletes = sweep.run(&node.cx(), &mut replica, 0, |_| false, &mut Vec::new());
            assert_eq!(deletes, [Write::delete(key(1))]);
            sweep.submitted(7);
            for is_in_flight in [true, true, true, false, false, false] {
                assert!(replica.is_masked());
                sweep.run(
                    &node.cx(),
                    &mut replica,
                    failures,
                    |_| is_in_flight,
                    &mut Vec::new(),
                );
            }
            assert_eq!(replica.is_masked(), stays_masked);
        }
    }
}
