//! Removes replicas of a stale generation, or of an abandoned branch of the log, after exporting
//! the writes that they may have acknowledged.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rkv_raft::GroupId;

use super::Groups;
use super::missed_resharding::Disposal;
use crate::event::View;
use crate::export::diverged::{DivergedExport, ExportSink};
use crate::log_names::log_shard;
use crate::placement::same_keyspace;
use crate::replica::Replica;

/// The progress of an export.
pub(super) enum ExportState {
    /// Waiting for the replica's pending writes.
    Draining,
    /// The export is being written. The flag is set when it is complete.
    Writing(Arc<AtomicBool>),
}

/// The exports that precede the deletion of obsolete replicas.
#[derive(Default)]
pub(super) struct Exports {
    /// See [`Groups::keeps_asides`].
    sink: Option<ExportSink>,
    pub(super) states: BTreeMap<GroupId, ExportState>,
}

impl Groups {
    /// Sets the callback that receives a stale generation's diverged data before it is deleted.
    pub fn keeps_asides(&mut self, sink: ExportSink) {
        self.exports.sink = Some(sink);
    }

    fn disposal(&self, group_id: GroupId, replica: &Replica, view: &View) -> Disposal {
        let shard = &replica.state().shard;
        if replica.state().applied.keys == 0 || replica.has_lost_state() {
            return Disposal::Delete;
        }
        if replica.raft.has_diverged() {
            return Disposal::Export;
        }
        if view.retired.contains(&group_id.number) {
            return self.disposal_after_merge(group_id, shard, view);
        }
        let later = view.groups.iter().find(|ring_group| {
            let group = ring_group.group;
            group.number == group_id.number && group.generation > group_id.generation
        });
        match later {
            // The recovery did not consult this replica, which may be the best or the only intact one.
            Some(_) if self.exports.sink.is_some() && view.removed.contains(&self.me.node) => {
                Disposal::Export
            }
            // Without a leader, the stale generation has acknowledged no further writes.
            Some(later) if replica.raft.is_leaderless() => {
                self.disposal_after_recovery(later, shard, view)
            }
            Some(_) => Disposal::Export,
            None => Disposal::Delete,
        }
    }

    /// Returns whether a replica is obsolete, and must not be deleted before [`Groups::is_kept`].
    pub(super) fn may_need_export(&self, group_id: GroupId) -> bool {
        let (Some(replica), Some(view)) = (self.replicas.get(&group_id), &self.view) else {
            return false;
        };
        self.exports.states.contains_key(&group_id)
            || !matches!(self.disposal(group_id, replica, view), Disposal::Delete)
    }

    /// Handles a peer's report that a group is over although this node's ring lists it. Returns
    /// whether the replica must stay, until a later ring arrives or its export is complete.
    pub(super) fn defer_dismissal(&mut self, now: u64, group_id: GroupId) -> bool {
        let has_keys = |it: &Replica| {
            it.state().applied.keys > 0 && !it.has_lost_state() && !it.raft.has_left()
        };
        let may_export = self.exports.sink.is_some()
            && self.ring_group(group_id).is_some()
            && self.replicas.get(&group_id).is_some_and(has_keys);
        let Some(view) = self.view.as_ref().filter(|_| may_export) else {
            return false;
        };
        if !view.removed.contains(&self.me.node) {
            return !view.lets_go;
        }
        self.exports.states.insert(group_id, ExportState::Draining);
        self.with(now, group_id, Replica::end_for_successor);
        true
    }

    /// Removes the replicas whose committed entries conflict with their leader's, but only once
    /// their exports are durable. The leader's next message recreates them empty.
    pub(super) fn replace_diverged_replicas(&mut self, now: u64, view: &View) {
        let replicas = self.replicas.iter();
        let diverged = replicas.filter(|(_, it)| it.raft.has_diverged() && !it.raft.has_left());
        for group_id in Vec::from_iter(diverged.map(|(group_id, _)| *group_id)) {
            if !self.replicas[&group_id].raft.has_ended() {
                log_shard!(
                    error,
                    group_id,
                    "a replica has committed entries that its leader lacks, because another node \
                     ran on an older copy of its data directory; exporting and rebuilding it"
                );
                self.with(now, group_id, Replica::end_for_successor);
            }
            if self.is_kept(now, group_id, view) {
                self.with(now, group_id, Replica::leave);
                // The replies guard the votes of the empty replica.
                self.send_hellos(true);
            }
        }
    }

    /// Advances the export of an obsolete replica. Returns whether the replica may be deleted.
    pub(super) fn is_kept(&mut self, now: u64, group_id: GroupId, view: &View) -> bool {
        let (Some(sink), Some(replica)) = (self.exports.sink.clone(), self.replicas.get(&group_id))
        else {
            return true;
        };
        let Some(ring_group) = (view.groups.iter()).find(|it| same_keyspace(it.group, group_id))
        else {
            return true;
        };
        match self.exports.states.get(&group_id) {
            None => {
                match self.disposal(group_id, replica, view) {
                    Disposal::Delete => return true,
                    Disposal::Wait => return false,
                    Disposal::Export => {}
                }
                self.exports.states.insert(group_id, ExportState::Draining);
                self.with(now, group_id, Replica::end_for_successor);
            }
            Some(ExportState::Writing(is_done)) if is_done.load(Ordering::Acquire) => {
                self.exports.states.remove(&group_id);
                return true;
            }
            Some(ExportState::Writing(is_done)) if Arc::strong_count(is_done) == 1 => {
                // The export failed; retry it.
                self.exports.states.insert(group_id, ExportState::Draining);
            }
            Some(ExportState::Draining) if replica.is_written() => {
                let is_done = Arc::new(AtomicBool::new(false));
                let export = DivergedExport {
                    keyspace: ring_group.keyspace.clone(),
                    group: group_id,
                    data: replica.export_data(self.settings.limits),
                    is_done: is_done.clone(),
                };
                self.out.run(vec![Box::pin(async move { sink(export) })]);
                self.exports
                    .states
                    .insert(group_id, ExportState::Writing(is_done));
            }
            Some(_) => {}
        }
        false
    }
}
