//! Finds the entries that were purged by a clock that was ahead, so that repair restores them.
//!
//! The replica's [index](crate::replica_store::due) has the latest purged expiry of each slot. Only
//! the slots in which that is still to come are read. That happens after a start with a corrected
//! clock, after a step back, and when such an entry arrives from another replica.
//!
//! Anti-entropy then restores the values and elements that another replica has. The other site
//! sends only changes, so a paired site requests a base for the values that are still missing.
//!
//! Invariant: a base is requested only for a marker that already accepts its value. Reopening a
//! marker makes its slot due again, and so does a restart, which forgets the request.

use bytes::Bytes;

use super::scan::{DueScan, Pass};
use crate::background::Activity;
use crate::cx::Cx;
use crate::effect::Effect;
use crate::replica_store::due::{Due, reversed};
use crate::replica_store::{ReplicaStore, Write};
use crate::service::Vnode;

/// The state of a replica's scan for entries that were purged too early.
#[derive(Debug, Default)]
pub(crate) struct EarlyPurgeScan {
    scan: DueScan,
}

impl EarlyPurgeScan {
    pub(crate) fn is_in_progress(&self) -> bool {
        self.scan.is_in_progress()
    }

    /// Continues the scan, or starts one if it is due. Returns the writes of the reopened entries.
    pub(crate) fn run(
        &mut self,
        cx: &Cx<'_>,
        replica: &mut ReplicaStore,
        vnode: &dyn Vnode,
        effects: &mut Vec<Effect>,
    ) -> Vec<Write> {
        // No clock that agrees with this one has reached a later time.
        let reached_ms = cx.wall_ms + 2 * cx.settings.max_drift_ms;
        if replica.due.last_purged_expiry_ms() <= reached_ms && !self.is_in_progress() {
            return Vec::new();
        }
        let visit = |replica: &mut ReplicaStore, key: Bytes, entry: &Bytes| {
            match vnode.reopened(entry, reached_ms) {
                Some(reopened) if reopened != *entry => return Some(Write::put(key, reopened)),
                Some(_) => replica.marks.request_base(&key),
                None => {}
            }
            // Only a further step back makes this entry due again.
            (replica.due).note_purge(&key, &vnode.nature(entry), cx.wall_ms);
            None
        };
        let pass = Pass::new(
            Activity::EarlyPurges,
            &[Due::EarlyPurge],
            reversed(reached_ms + 1),
        );
        self.scan.run(cx, replica, pass, effects, visit)
    }
}
