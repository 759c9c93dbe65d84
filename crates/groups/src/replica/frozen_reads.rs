//! Serves the requests of [`crate::export::frozen`]: holds writes, freezes the applied state, and
//! reads it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkv_raft::{GroupId, RequestId};
use rkv_types::BlockCache;

use super::apply_queue::ApplyQueue;
use super::context::ReplicaContext;
use super::leader::Leader;
use super::pending::LeaderRequest;
use super::reads::read_context;
use super::request_context::RequestContext;
use super::{ExclusiveOutput, TaskOutput};
use crate::evaluate::{EvalContext, Source, budget, evaluate_within};
use crate::export::frozen::{LEASE_MS, MAX_AGE_MS, MAX_HOLD_MS, Position, lost};
use crate::machine::backup::Page;
use crate::request::Holder;
use crate::request::keyspace_commands::SnapshotOp;
use crate::state::frozen::FrozenState;
use crate::store::to_msgpack;
use crate::task::TaskLength;

/// Maximum number of open snapshots of a replica.
const MAX_SNAPSHOTS: usize = 16;

/// A replica's snapshots.
pub(super) struct FrozenReads {
    open: BTreeMap<u64, Snapshot>,
    /// No later entry that has been applied has changed the data or the slots.
    last_change: u64,
}

struct Snapshot {
    opened_at: u64,
    expires_at: u64,
    /// Until when the leader defers writes for it.
    holds_until: Option<u64>,
    is_confirmed: bool,
    /// The request to open it, until the state is frozen.
    opening: Option<RequestId>,
    frozen: Option<(Position, Contents)>,
}

#[derive(Clone)]
pub(super) enum Contents {
    Keys(Arc<FrozenState>, Box<EvalContext>),
    /// A task is serializing a single state.
    Serializing,
    /// The only page of a single state.
    Single(Bytes),
    /// It cannot be read for this reason.
    Lost(String),
}

impl FrozenReads {
    /// Returns no snapshots for a state that was applied up to `index`.
    pub(super) fn at(index: u64) -> FrozenReads {
        FrozenReads {
            open: BTreeMap::new(),
            last_change: index,
        }
    }

    /// Returns when the next hold or lease ends.
    pub(super) fn due(&self) -> Option<u64> {
        let ends = self.open.values();
        ends.map(|it| it.holds_until.unwrap_or(it.expires_at)).min()
    }

    /// Records that the entry at `index` changes the data or the slots.
    pub(super) fn record_change(&mut self, index: u64) {
        self.last_change = index;
    }

    fn update_hold(&self, leader: Option<&mut Leader>) {
        if let Some(leader) = leader {
            leader.admission.is_held = self.open.values().any(|it| it.holds_until.is_some());
        }
    }

    /// Serves a request about a snapshot. One for the leader has passed the read barrier.
    pub(super) fn serve(
        &mut self,
        request: LeaderRequest,
        (op, id, value): (SnapshotOp, u64, Bytes),
        leader: Option<&mut Leader>,
        cx: &mut RequestContext<'_, '_>,
    ) {
        let result = match op {
            SnapshotOp::Locate => Ok(to_msgpack(&position(id, cx))),
            SnapshotOp::Open => return self.open(request, id, false, leader, cx),
            SnapshotOp::HoldAndOpen => return self.open(request, id, true, leader, cx),
            SnapshotOp::Confirm => self.confirm(cx.raft.group_id(), id, &value),
            SnapshotOp::Page => return self.read(request, id, Some(value), cx),
            SnapshotOp::Read => return self.read(request, id, None, cx),
            SnapshotOp::Renew => self.renew(id, cx.env.now).map(|_| Bytes::new()),
            SnapshotOp::Close => {
                self.close(id, cx);
                Ok(Bytes::new())
            }
        };
        self.update_hold(leader);
        request.finish(result, cx.env);
    }

    /// Starts the hold. The reply follows in [`FrozenReads::step`].
    fn open(
        &mut self,
        request: LeaderRequest,
        id: u64,
        holds: bool,
        leader: Option<&mut Leader>,
        cx: &mut RequestContext<'_, '_>,
    ) {
        // A duplicate must neither extend the hold nor replace the state.
        match self.open.get(&id).map(|it| &it.frozen) {
            Some(Some((position, _))) => return request.done(to_msgpack(position), cx.env),
            Some(None) => return request.retry_later(cx.env),
            None if self.open.len() >= MAX_SNAPSHOTS => {
                let reason = format!("the shard already has {MAX_SNAPSHOTS} open snapshots");
                return request.fail(lost(&reason), cx.env);
            }
            None => {}
        }
        let now = cx.env.now;
        let snapshot = Snapshot {
            opened_at: now,
            expires_at: now + LEASE_MS,
            holds_until: holds.then_some(now + MAX_HOLD_MS),
            is_confirmed: false,
            opening: Some(cx.pending.add(request)),
            frozen: None,
        };
        self.open.insert(id, snapshot);
        self.update_hold(leader);
    }

    fn close(&mut self, id: u64, cx: &mut RequestContext<'_, '_>) {
        let opening = self.open.remove(&id).and_then(|it| it.opening);
        if let Some(request) = opening.and_then(|it| cx.pending.remove(it)) {
            request.fail(lost("it could not be opened in time"), cx.env);
        }
    }

    /// Ends holds and leases that have run out, and freezes the state for the snapshots that wait.
    pub(super) fn step(
        &mut self,
        leader: Option<&mut Leader>,
        apply_queue: &mut ApplyQueue,
        cx: &mut RequestContext<'_, '_>,
    ) {
        if self.open.is_empty() {
            return;
        }
        let is_evaluating = leader.as_ref().is_some_and(|it| it.has_job());
        let is_drained = !is_evaluating && cx.raft.last() == cx.state.applied.index;
        for id in Vec::from_iter(self.open.keys().copied()) {
            let Some(snapshot) = self.open.get_mut(&id) else {
                continue;
            };
            snapshot.holds_until.take_if(|until| *until <= cx.env.now);
            // Any applied state is valid, but it cannot be confirmed while writes are in flight.
            let is_ready = is_drained || snapshot.holds_until.is_none();
            if cx.raft.has_ended() || cx.env.now >= snapshot.expires_at {
                self.close(id, cx);
            } else if snapshot.frozen.is_none() && is_ready && !apply_queue.is_busy() {
                let position = position(id, cx);
                let contents = freeze(id, leader.as_deref(), apply_queue, cx);
                if let Some(request) = snapshot.opening.take().and_then(|it| cx.pending.remove(it))
                {
                    request.done(to_msgpack(&position), cx.env);
                }
                snapshot.frozen = Some((position, contents));
            }
        }
        self.update_hold(leader);
    }

    /// Sets the contents of a snapshot once a task has serialized its single state.
    pub(super) fn set_contents(&mut self, id: u64, serialized: Contents) {
        if let Some((_, contents)) = self.open.get_mut(&id).and_then(|it| it.frozen.as_mut()) {
            *contents = serialized;
        }
    }

    /// Ends the hold, and verifies that the shard is still at the position in `value`.
    fn confirm(&mut self, group_id: GroupId, id: u64, value: &[u8]) -> Result<Bytes, String> {
        let position = value.get(2..).and_then(Position::decode);
        let position = position.ok_or("ERR malformed request")?;
        let mut is_valid = position.holder.group == group_id && self.last_change <= position.index;
        if let Some(snapshot) = self.open.get_mut(&id) {
            snapshot.holds_until = None;
            // A duplicate may arrive after writes have resumed.
            if snapshot.frozen.as_ref().is_some_and(|it| it.0 == position) {
                snapshot.is_confirmed |= is_valid;
                is_valid = snapshot.is_confirmed;
            }
        }
        let changed = || lost("a shard changed while the others were being opened");
        is_valid.then(Bytes::new).ok_or_else(changed)
    }

    /// Extends the lease of a snapshot that can still be read, and returns its contents.
    fn renew(&mut self, id: u64, now: u64) -> Result<Contents, String> {
        let gone = || lost("its node has restarted, or it was open or unused for too long");
        let snapshot = self.open.get_mut(&id).ok_or_else(gone)?;
        let (_, contents) = snapshot.frozen.as_mut().ok_or_else(gone)?;
        if let Contents::Keys(state, _) = contents
            && let Some(reason) = state.loss()
        {
            *contents = Contents::Lost(reason);
        }
        if let Contents::Lost(reason) = contents {
            return Err(lost(reason));
        }
        snapshot.expires_at = (now + LEASE_MS).min(snapshot.opened_at + MAX_AGE_MS);
        Ok(contents.clone())
    }

    /// Reads the page at `cursor`, or else evaluates the request's commands, in a task.
    fn read(
        &mut self,
        mut request: LeaderRequest,
        id: u64,
        cursor: Option<Bytes>,
        cx: &mut RequestContext<'_, '_>,
    ) {
        let (state, context) = match self.renew(id, cx.env.now) {
            Ok(Contents::Keys(state, context)) => (state, *context),
            Ok(Contents::Single(page)) => return request.done(page, cx.env),
            Ok(_) => return request.retry_later(cx.env),
            Err(text) => return request.fail(text, cx.env),
        };
        let Some(mut reads) = request.body.take() else {
            return;
        };
        reads.commands.remove(0);
        let read = move || {
            if let Some(cursor) = cursor {
                return state.page(cursor).map_err(|error| format!("ERR {error}"));
            }
            let budget = budget::full(&context.limits, false);
            let source = Source {
                table: &state.table(&budget),
                stored: state.stored(),
                blocks: BlockCache::default(),
                accesses: None,
                node: None,
                subscribers: None,
            };
            evaluate_within(&reads, source, context, None, &budget).map(|it| it.outcome.replies)
        };
        let request_id = cx.pending.add(request);
        cx.env.spawn(TaskLength::Long, move |_| {
            TaskOutput::FrozenRead(id, request_id, read())
        });
    }

    /// Replies to a read of the snapshot `id`, which may have been lost meanwhile.
    pub(super) fn finish_read(
        &mut self,
        id: u64,
        request: LeaderRequest,
        result: Result<Bytes, String>,
        env: &mut ReplicaContext<'_>,
    ) {
        request.finish(self.renew(id, env.now).and(result), env);
    }
}

fn position(id: u64, cx: &RequestContext<'_, '_>) -> Position {
    let (group, node) = (cx.raft.group_id(), cx.raft.node().clone());
    Position {
        id,
        holder: Holder { group, node },
        slots: cx.state.shard.bounds(),
        index: cx.state.applied.index,
        time_ms: cx.state.shard.mirror.data_ms(cx.log_time_ms()),
        clock_offset_ms: cx.clock_offset().shifted(cx.state.shard.mirror.shift_ms).0,
    }
}

/// Freezes the applied state for the snapshot `id`. No task may be running.
fn freeze(
    id: u64,
    leader: Option<&Leader>,
    apply_queue: &mut ApplyQueue,
    cx: &mut RequestContext<'_, '_>,
) -> Contents {
    if let Some(single) = cx.state.single_state() {
        apply_queue.spawn(TaskLength::Long, cx.env, move |_| {
            ExclusiveOutput::Frozen(id, single_page(single.serialize()))
        });
        return Contents::Serializing;
    }
    if cx.state.shard.mirror.is_loading() {
        return Contents::Lost("the keyspace is still being loaded".to_owned());
    }
    let frozen = cx.env.storage.lock().frozen.freeze(cx.state);
    match frozen {
        Ok(state) => Contents::Keys(state, Box::new(read_context(false, leader, cx))),
        Err(error) => Contents::Lost(error.to_string()),
    }
}

fn single_page(state: Result<Bytes, String>) -> Contents {
    let state = state.map_err(|reason| format!("failed to serialize the machine: {reason}"));
    let page = state.and_then(|state| {
        let states = vec![(Bytes::new(), state)];
        Page { states, next: None }.encode_checked()
    });
    page.map_or_else(Contents::Lost, Contents::Single)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::{GROUP, Serving, request};

    #[test]
    fn snapshot_holds_writes_until_it_is_confirmed_unchanged() {
        for has_changed in [false, true] {
            let mut serving = Serving::new();
            let index = serving.state.applied.index;
            let (mut frozen, mut leader) = (FrozenReads::at(index), Leader::new(&serving.state));
            let position = serving.with(|cx| {
                let open = (SnapshotOp::HoldAndOpen, 7, Bytes::new());
                frozen.serve(request(1, "ping"), open, Some(&mut leader), cx);
                frozen.step(Some(&mut leader), &mut ApplyQueue::default(), cx);
                position(7, cx)
            });
            assert!(serving.node.replies().len() == 1 && !leader.may_write());

            frozen.record_change(index + u64::from(has_changed));
            let value = [&[0, 0][..], &to_msgpack(&position)].concat();
            assert_eq!(frozen.confirm(GROUP, 7, &value).is_err(), has_changed);
            frozen.update_hold(Some(&mut leader));
            assert!(leader.may_write());
            assert_eq!(frozen.due(), Some(serving.node.now + LEASE_MS));
        }
    }
}
