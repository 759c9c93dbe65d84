//! Turns expiries into deletions while there is a second site.
//!
//! Sites exchange only changes, so neither restores what the other has purged. Expired data that a
//! later write could reveal is therefore deleted first, by a record that replicates like any write.
//!
//! Invariant: this needs the proof of `reaping`, and a horizon that had passed the expiry before that
//! proof. The replica then has every extension of the TTL that either site wrote in time.

use bytes::Bytes;
use rkv_storage::StoreKey;

use super::scan::{DueScan, Pass};
use crate::background::Activity;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::replica_store::due::Due;
use crate::replica_store::{ReplicaStore, Write};
use crate::service::Vnode;

/// One pass over the expiries that a proof covers.
#[derive(Debug, Default)]
pub(super) struct Finalization {
    scan: DueScan,
    is_done: bool,
}

impl Finalization {
    pub(super) fn has_begun(&self) -> bool {
        self.is_done || self.scan.is_in_progress()
    }

    /// Returns the next deletions that are due by `horizon_ms`, or `None` once the pass is over.
    pub(super) fn run(
        &mut self,
        cx: &Cx<'_>,
        replica: &mut ReplicaStore,
        vnode: &dyn Vnode,
        horizon_ms: u64,
        effects: &mut Vec<Effect>,
    ) -> Option<Vec<Write>> {
        if self.is_done || !replica.has_expiries_to_finalize() {
            return None;
        }
        let visit = |replica: &mut ReplicaStore, key: Bytes, entry: &Bytes| {
            let (deleted, due_ms) = finalized(cx, replica, vnode, (&key, entry))?;
            if due_ms > horizon_ms {
                replica.due.note(Due::FinalExpiry, &key, Some(due_ms));
                return None;
            }
            Some(Write::put(key, deleted))
        };
        let pass = Pass::new(Activity::Reaping, &[Due::FinalExpiry], horizon_ms);
        let writes = self.scan.run(cx, replica, pass, effects, visit);
        self.is_done = !self.scan.is_in_progress();
        if self.is_done {
            cx.slices.request(Activity::Reaping);
        }
        Some(writes)
    }
}

/// Returns [`Vnode::finalized`] for an entry that must not be forgotten without it. A string needs
/// that only as the base value of a counter, since every other change of its TTL carries the value.
pub(super) fn finalized(
    cx: &Cx<'_>,
    replica: &ReplicaStore,
    vnode: &dyn Vnode,
    (key, entry): (&Bytes, &Bytes),
) -> Option<(Bytes, u64)> {
    if !replica.marks.has_horizon() {
        return None;
    }
    let keyspace = cx
        .view
        .ring()
        .keyspaces
        .0
        .get(&StoreKey::keyspace_of(key)?)?;
    let may_return = keyspace.properties.counters || vnode.parts(key, entry).is_some();
    may_return.then(|| vnode.finalized(entry, cx.wall_ms))?
}
