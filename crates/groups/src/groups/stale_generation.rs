//! Removes replicas of a stale generation after exporting the writes they may have acknowledged.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rkv_raft::GroupId;

use super::Groups;
use crate::event::View;
use crate::export::diverged::{DivergedExport, ExportSink};
use crate::replica::Replica;

/// The progress of an export.
pub(super) enum ExportState {
    /// Waiting for the replica's pending writes.
    Draining,
    /// The export is being written. The flag is set when it is complete.
    Writing(Arc<AtomicBool>),
}

impl Groups {
    /// Sets the callback that receives a stale generation's diverged data before it is deleted.
    pub fn keeps_asides(&mut self, keep: ExportSink) {
        self.keep = Some(keep);
    }

    /// Advances the export of an obsolete replica. Returns whether the replica may be deleted.
    pub(super) fn is_kept(&mut self, now: u64, group_id: GroupId, view: &View) -> bool {
        let later = view.groups.iter().find(|ring_group| {
            let group = ring_group.group;
            group.number == group_id.number && group.generation > group_id.generation
        });
        let (Some(keep), Some(later)) = (self.keep.clone(), later) else {
            return true;
        };
        let Some(replica) = self.replicas.get(&group_id) else {
            return true;
        };
        match self.asides.get(&group_id) {
            // Without a leader, the stale generation has acknowledged no further writes.
            None if replica.raft.is_leaderless() || replica.state().applied.keys == 0 => {
                return true;
            }
            None if replica.has_lost_state() => return true,
            None => {
                self.asides.insert(group_id, ExportState::Draining);
                self.with(now, group_id, Replica::end_for_successor);
            }
            Some(ExportState::Writing(is_done)) if is_done.load(Ordering::Acquire) => {
                self.asides.remove(&group_id);
                return true;
            }
            Some(ExportState::Writing(is_done)) if Arc::strong_count(is_done) == 1 => {
                // The export failed; retry it.
                self.asides.insert(group_id, ExportState::Draining);
            }
            Some(ExportState::Draining) if replica.is_written() => {
                let is_done = Arc::new(AtomicBool::new(false));
                let aside = DivergedExport {
                    keyspace: later.keyspace.clone(),
                    group: group_id,
                    held: replica.export_data(self.limits),
                    is_done: is_done.clone(),
                };
                self.out.run(vec![Box::pin(async move { keep(aside) })]);
                self.asides.insert(group_id, ExportState::Writing(is_done));
            }
            Some(_) => {}
        }
        false
    }
}
