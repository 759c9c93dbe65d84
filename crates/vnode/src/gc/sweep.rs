//! Deletes the entries that a flush has hidden.
//!
//! Once a flush watermark is raised, all data at or below it counts as deleted: it is
//! excluded from the totals and hidden from reads ([`crate::replica_store::mask`]). A sweep removes
//! it from the store later, page by page. A flush or a failed write during a sweep causes another
//! one afterwards. Correctness does not depend on the sweep's progress.

use rkv_storage::Error;

use crate::background::Activity;
use crate::cx::Cx;
use crate::replica_store::hint::Hint;
use crate::replica_store::{PagedScan, ReplicaStore, Write};
use crate::service::Vnode;

/// The delay between two sweeps, which limits the retries while writes fail.
const PAUSE_MS: u64 = 250;

/// The state of a sweep that deletes flushed entries.
#[derive(Debug, Default)]
pub(crate) struct Sweep {
    /// `None` between sweeps.
    scan: Option<PagedScan>,
    /// The token of the last page's write.
    last_write: u64,
    not_before_ms: u64,
}

impl Sweep {
    /// Returns the writes that delete the next page of flushed entries. The caller must report
    /// their token to [`Sweep::submitted`]. `oldest_write` is the first token that is in flight.
    pub(crate) fn run(
        &mut self,
        cx: &Cx<'_>,
        replica: &mut ReplicaStore,
        vnode: &dyn Vnode,
        oldest_write: Option<u64>,
    ) -> Result<Vec<Write>, Error> {
        if !replica.is_masked() {
            self.scan = None;
        }
        // A count finds out whether there is anything to sweep.
        if !replica.is_masked() || !replica.is_counted() || cx.now_ms < self.not_before_ms {
            return Ok(Vec::new());
        }
        let scan = self.scan.get_or_insert_with(|| replica.begin_sweep());
        if !scan.is_done() {
            return next_page(scan, cx, replica, vnode).inspect_err(|_| {
                // The scan may have passed the page, so the next sweep must read everything.
                replica.abort_sweep();
                (self.scan, self.not_before_ms) = (None, cx.now_ms + PAUSE_MS);
            });
        }
        if oldest_write.is_none_or(|token| token > self.last_write) {
            replica.end_sweep();
            (self.scan, self.not_before_ms) = (None, cx.now_ms + PAUSE_MS);
        }
        Ok(Vec::new())
    }

    /// Records the token of the last page's write.
    pub(crate) fn submitted(&mut self, token: u64) {
        self.last_write = token;
    }
}

fn next_page(
    scan: &mut PagedScan,
    cx: &Cx<'_>,
    replica: &ReplicaStore,
    vnode: &dyn Vnode,
) -> Result<Vec<Write>, Error> {
    let page = scan.next_page(cx, Activity::Sweep, replica, Hint::named_key)?;
    let mut writes = Vec::new();
    for (key, stored) in page.unwrap_or_default() {
        let write = replica.sweep_entry(cx.store, key, &stored)?;
        writes.extend(write.map(|write| replica.replacing_stored(write, &stored, vnode)));
    }
    Ok(writes)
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
        replica.apply_flush_watermarks(&keyspaces.floors());
        assert!(replica.is_exact() && replica.live() == 1 && !replica.is_masked());
    }

    #[test]
    fn mask_stays_on_if_a_write_fails_during_the_sweep() {
        for has_failure in [false, true] {
            let node = Fixture::new(&["a"]);
            let mut replica = node.replica_with(&[(1, VALUE)]);
            replica.apply_flush_watermarks(&flushed());
            let mut sweep = Sweep::default();
            let deletes = sweep.run(&node.cx(), &mut replica, &TestVnode, None);
            let deletes = deletes.unwrap().into_iter().map(|it| (it.key, it.value));
            assert_eq!(Vec::from_iter(deletes), [(key(1), None)]);
            sweep.submitted(7);
            if has_failure {
                replica.record_inline_failure();
            }
            for oldest_write in [Some(7), Some(7), Some(7), Some(8)] {
                assert!(replica.is_masked());
                let writes = sweep.run(&node.cx(), &mut replica, &TestVnode, oldest_write);
                assert_eq!(writes, Ok(Vec::new()));
            }
            assert_eq!(replica.is_masked(), has_failure);
        }
    }
}
