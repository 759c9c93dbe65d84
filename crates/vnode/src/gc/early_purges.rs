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
use crate::settings::Settings;

/// Returns the latest Unix time that a clock which agrees with `wall_ms` can have reached.
pub(crate) fn reached_ms(wall_ms: u64, settings: &Settings) -> u64 {
    wall_ms + 2 * settings.max_drift_ms
}

/// The state of a replica's scan for entries that were purged too early.
#[derive(Debug, Default)]
pub(crate) struct EarlyPurgeScan {
    scan: DueScan,
}

impl EarlyPurgeScan {
    pub(crate) fn is_in_progress(&self) -> bool {
        self.scan.is_in_progress()
    }

    /// Returns whether the scan must start or continue. See [`reached_ms`].
    pub(crate) fn is_due(&self, replica: &ReplicaStore, reached_ms: u64) -> bool {
        replica.due.last_purged_expiry_ms() > reached_ms || self.is_in_progress()
    }

    /// Continues the scan, or starts one if it is due. Returns the writes of the reopened entries.
    pub(crate) fn run(
        &mut self,
        cx: &Cx<'_>,
        replica: &mut ReplicaStore,
        vnode: &dyn Vnode,
        effects: &mut Vec<Effect>,
    ) -> Vec<Write> {
        let reached_ms = reached_ms(cx.wall_ms, cx.settings);
        if !self.is_due(replica, reached_ms) {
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
