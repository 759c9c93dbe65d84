//! Removes replicas of a stale generation after exporting the writes they may have acknowledged.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rkv_raft::GroupId;

use super::Groups;
use super::missed_resharding::Disposal;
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

    fn disposal<'a>(&self, group_id: GroupId, replica: &Replica, view: &'a View) -> Disposal<'a> {
        let shard = &replica.state().shard;
        if replica.state().applied.keys == 0 || replica.has_lost_state() {
            return Disposal::Delete;
        }
        if view.retired.contains(&group_id.number) {
            return self.disposal_after_merge(group_id, shard, view);
        }
        let later = view.groups.iter().find(|ring_group| {
            let group = ring_group.group;
            group.number == group_id.number && group.generation > group_id.generation
        });
        // Without a leader, the stale generation has acknowledged no further writes.
        let has_own_keys = self.asides.contains_key(&group_id)
            || !replica.raft.is_leaderless()
            || self.has_last_copy(group_id, shard, view);
        match later {
            Some(later) if has_own_keys => Disposal::Export(&later.keyspace),
            _ => Disposal::Delete,
        }
    }

    /// Advances the export of an obsolete replica. Returns whether the replica may be deleted.
    pub(super) fn is_kept(&mut self, now: u64, group_id: GroupId, view: &View) -> bool {
        let (Some(keep), Some(replica)) = (self.keep.clone(), self.replicas.get(&group_id)) else {
            return true;
        };
        let keyspace = match self.disposal(group_id, replica, view) {
            Disposal::Delete => return true,
            Disposal::Wait => return false,
            Disposal::Export(keyspace) => keyspace,
        };
        match self.asides.get(&group_id) {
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
                    keyspace: keyspace.to_owned(),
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
