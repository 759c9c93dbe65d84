//! Publishes and revokes a replica's handle for [local reads](crate::local_reads).
//!
//! **Invariant:** [`ReadPublisher::update`] ends every settling of the replica, and no reply,
//! message or write of the replica takes effect before that. It derives the handle from the
//! replica's condition, so no transition has to remember to revoke it. A vote, a completed transfer,
//! a snapshot, a repair and a removal all end the leadership.

use std::sync::{Arc, Weak};

use rkv_raft::{Fault, GroupId, ReadAuthority};
use rkv_types::Write;
use rkv_types::store::key_layout::slot_of;

use super::leader::Leader;
use super::reads::read_context;
use super::request_context::RequestContext;
use crate::evaluate::EvalContext;
use crate::local_reads::cell::ReadCell;
use crate::local_reads::handle::ReadHandle;
use crate::store::read_view::WrittenSlots;

/// After this many updates without a read, a leader publishes nothing until the next one.
const MAX_UNREAD_UPDATES: u32 = 256;

/// The handle in the cell.
struct Published {
    handle: Arc<ReadHandle>,
    authority: ReadAuthority,
}

/// The replica's side of its [`ReadCell`].
pub(crate) struct ReadPublisher {
    cell: Arc<ReadCell>,
    published: Option<Published>,
    /// The replaced handles that reads may still use.
    replaced: Vec<Weak<ReadHandle>>,
    /// The slots that were written since the last update.
    written: Vec<u16>,
    unread_updates: u32,
}

impl ReadPublisher {
    pub(super) fn new(group_id: GroupId, seed: u64, fault: Fault) -> ReadPublisher {
        ReadPublisher {
            cell: Arc::new(ReadCell::new(group_id, seed, fault)),
            published: None,
            replaced: Vec::new(),
            written: Vec::new(),
            unread_updates: 0,
        }
    }

    pub(crate) fn cell(&self) -> &Arc<ReadCell> {
        &self.cell
    }

    pub(super) fn has_handle(&self) -> bool {
        self.published.is_some()
    }

    fn has_fault(&self, fault: Fault) -> bool {
        self.cell.fault.active() == fault
    }

    /// Records the writes of the entry at `index`, which is being applied.
    pub(super) fn record_writes(&mut self, index: u64, writes: &[Write]) {
        if self.has_handle() && !self.has_fault(Fault::HandleMissesWrites) {
            self.written
                .extend(writes.iter().map(|(key, _)| slot_of(key).0));
            self.cell.follow_blocks(index, writes);
        }
    }

    /// Makes the cell reflect the replica.
    pub(super) fn update(&mut self, leader: Option<&Leader>, cx: &mut RequestContext<'_, '_>) {
        let leader = leader.filter(|_| !cx.raft.has_ended());
        if leader.is_none() && self.has_fault(Fault::HandleKeptAfterLeadership) {
            return;
        }
        let leader = leader.filter(|_| self.is_readable(cx));
        self.cell.set_may_serve(leader.is_some());
        self.unread_updates = match self.cell.take_demand() || leader.is_none() {
            true => 0,
            false => self.unread_updates.saturating_add(1),
        };
        let leader = leader.filter(|_| self.unread_updates < MAX_UNREAD_UPDATES);
        match leader.and_then(|it| Some((it, cx.raft.read_authority()?))) {
            Some((leader, authority)) => self.publish(leader, authority, cx),
            None => self.revoke(),
        }
    }

    /// Returns whether a leader's applied state is the latest state of its slots.
    fn is_readable(&self, cx: &RequestContext<'_, '_>) -> bool {
        let state = cx.state;
        // Followers may act on a committed entry, such as a split, before the leader applies it.
        (state.applied.index >= cx.raft.commit() || self.has_fault(Fault::HandleKeptBehindCommit))
            && (state.shard.sealed.is_none() || self.has_fault(Fault::HandleKeptAfterSeal))
            && state.running.is_none()
            && !cx.raft.awaits_placement(cx.env.now)
            && !cx.timeline.awaits_clock()
    }

    /// Returns whether others than this replica may now write or delete the handle's keys.
    fn has_moved(&self, handle: &ReadHandle, cx: &RequestContext<'_, '_>) -> bool {
        if handle.context.slots != cx.state.shard.bounds() {
            return !self.has_fault(Fault::HandleKeptAfterSplit);
        }
        !Arc::ptr_eq(&handle.prefix_map, &cx.state.prefix_map)
            && !self.has_fault(Fault::HandleKeptAfterFlush)
    }

    fn publish(
        &mut self,
        leader: &Leader,
        mut authority: ReadAuthority,
        cx: &mut RequestContext<'_, '_>,
    ) {
        if let Some(last) = &self.published {
            if self.has_fault(Fault::HandleKeptAfterMemberChange) {
                authority.confirmed_until = last.authority.confirmed_until;
            }
            if last.authority.term != authority.term || self.has_moved(&last.handle, cx) {
                self.revoke();
            } else if self.has_fault(Fault::HandleKeptAfterWrite) && !self.written.is_empty() {
                return self.written.clear();
            }
        }
        let last = self.published.take().map(|it| it.handle);
        let handle = match &last {
            Some(last) if is_current(last, leader, cx) => last.clone(),
            _ => new_handle(leader, cx),
        };
        self.cell.publish(cx.env.now, handle.clone(), authority);
        if let Some(last) = last.filter(|last| !Arc::ptr_eq(last, &handle)) {
            self.replaced.push(Arc::downgrade(&last));
        }
        self.published = Some(Published { handle, authority });
        // No read can acquire these handles any more, so usually none is left to mark.
        self.replaced.retain(|handle| {
            let Some(handle) = handle.upgrade() else {
                return false;
            };
            self.written
                .iter()
                .for_each(|slot| handle.written.mark(*slot));
            true
        });
        self.written = Vec::new();
    }

    fn revoke(&mut self) {
        if let Some(last) = self.published.take() {
            self.cell.revoke();
            // Handlers must not see inconsistent data, even if their result is discarded.
            let replaced = self.replaced.drain(..).filter_map(|it| it.upgrade());
            replaced
                .chain([last.handle])
                .for_each(|it| it.written.mark_all());
            self.written = Vec::new();
        }
    }
}

impl Drop for ReadPublisher {
    fn drop(&mut self) {
        if !self.has_fault(Fault::HandleKeptAfterClose) {
            self.revoke();
        }
    }
}

/// Returns whether a new handle would be the same.
fn is_current(handle: &ReadHandle, leader: &Leader, cx: &RequestContext<'_, '_>) -> bool {
    let accesses = leader.reclaimer.accesses();
    handle.context.index == cx.state.applied.index
        // An old overlay would be correct, but would retain the values that are stored by now.
        && handle.fresh.runs() == cx.state.fresh.runs()
        && handle.version == cx.env.settings.version
        && handle.context.clock_offset.0 == cx.clock_offset().0
        && handle.accesses.as_ref().map(Arc::as_ptr) == accesses.map(Arc::as_ptr)
}

fn new_handle(leader: &Leader, cx: &mut RequestContext<'_, '_>) -> Arc<ReadHandle> {
    let state = cx.state;
    Arc::new(ReadHandle {
        fresh: state.fresh.clone(),
        store: state.guard.clone(),
        prefix_map: state.prefix_map.clone(),
        written: WrittenSlots::new(),
        context: EvalContext {
            now_ms: state.applied.time_ms,
            ..read_context(false, Some(leader), cx)
        },
        version: cx.env.settings.version,
        accesses: leader.reclaimer.accesses().cloned(),
        hot_keys: leader.hot_keys.clone(),
        node_stats: cx.env.activity.stats.clone(),
    })
}
