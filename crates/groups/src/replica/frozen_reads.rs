//! Serves the requests of [`crate::export::frozen`]: holds writes, freezes the applied state, and reads it.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::groups::GroupReply;
use rkv_raft::RequestId;
use rkv_records::MAX_STATE_BYTES;
use rkv_types::{BlockCache, Write};

use super::leader::LeaderRequest;
use super::{Replica, ReplicaContext};
use crate::evaluate::{EvalContext, Source, budget, evaluate_within};
use crate::export::frozen::{Holder, LEASE_MS, MAX_AGE_MS, MAX_HOLD_MS, Position, lost};
use crate::machine::backup::Page;
use crate::request::keyspace_commands::SnapshotOp;
use crate::state::frozen::FrozenState;
use crate::store::to_msgpack;
use crate::task::{ShouldYield, TaskLength};

/// Maximum number of open snapshots of a replica.
const MAX_SNAPSHOTS: usize = 16;

/// A replica's snapshots.
pub(super) struct Snapshots {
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
enum Contents {
    Keys(Arc<FrozenState>, EvalContext),
    /// A task is serializing a single state.
    Serializing,
    /// The only page of a single state.
    Single(Bytes),
    /// It cannot be read for this reason.
    Lost(String),
}

impl Snapshots {
    /// Returns no snapshots for a state that was applied up to `index`.
    pub(super) fn at(index: u64) -> Snapshots {
        Snapshots {
            open: BTreeMap::new(),
            last_change: index,
        }
    }

    /// Returns when the next hold or lease ends.
    pub(super) fn due(&self) -> Option<u64> {
        let ends = self.open.values();
        ends.map(|it| it.holds_until.unwrap_or(it.expires_at)).min()
    }
}

impl Replica {
    /// Records that the entry which is being applied changes the data or the slots.
    pub(super) fn note_change(&mut self) {
        self.snapshots.last_change = self.state.applied.index;
    }

    /// Records writes that are about to be submitted to the store, for all reads in progress.
    pub(super) fn before_writing(&mut self, writes: &[Write], env: &ReplicaContext<'_>) {
        if !writes.is_empty() {
            self.note_change();
            self.long_reads.note(writes);
            env.frozen.before_writing(&self.state.prefix_map, writes);
        }
    }

    /// Returns whether this leader defers writes for a snapshot.
    pub(super) fn is_held(&self) -> bool {
        self.leader_state.as_ref().is_some_and(|it| it.is_held)
    }

    fn update_hold(&mut self) {
        if let Some(leader_state) = &mut self.leader_state {
            let mut all = self.snapshots.open.values();
            leader_state.is_held = all.any(|it| it.holds_until.is_some());
        }
    }

    /// Serves a request about a snapshot. One for the leader has passed the read barrier.
    pub(super) fn serve_snapshot(
        &mut self,
        request: LeaderRequest,
        (op, id, value): (SnapshotOp, u64, Bytes),
        env: &mut ReplicaContext<'_>,
    ) {
        let result = match op {
            SnapshotOp::Locate => Ok(to_msgpack(&self.position(id, env.now))),
            SnapshotOp::Open => return self.open_snapshot(request, id, false, env),
            SnapshotOp::HoldAndOpen => return self.open_snapshot(request, id, true, env),
            SnapshotOp::Confirm => self.confirm_snapshot(id, &value),
            SnapshotOp::Page => return self.read_snapshot(request, id, Some(value), env),
            SnapshotOp::Read => return self.read_snapshot(request, id, None, env),
            SnapshotOp::Renew => self.renew_snapshot(id, env.now).map(|_| Bytes::new()),
            SnapshotOp::Close => {
                self.close_snapshot(id, env);
                Ok(Bytes::new())
            }
        };
        self.update_hold();
        reply(request, result, env);
    }

    fn position(&self, id: u64, now: u64) -> Position {
        let (group, node) = (self.of, self.id.site.node.clone());
        Position {
            id,
            holder: Holder { group, node },
            slots: (self.state.shard.first, self.state.shard.end),
            index: self.state.applied.index,
            time_ms: self.group.log_time_ms(now),
            clock_offset_ms: self.clock_offset().0,
        }
    }

    /// Starts the hold. The reply follows in [`Replica::step_snapshots`].
    fn open_snapshot(
        &mut self,
        request: LeaderRequest,
        id: u64,
        holds: bool,
        env: &mut ReplicaContext<'_>,
    ) {
        // A duplicate must neither extend the hold nor replace the state.
        match self.snapshots.open.get(&id).map(|it| &it.frozen) {
            Some(Some((position, _))) => return reply(request, Ok(to_msgpack(position)), env),
            Some(None) => return request.answer(GroupReply::Busy, Bytes::new(), env),
            None if self.snapshots.open.len() >= MAX_SNAPSHOTS => {
                let reason = format!("the shard already has {MAX_SNAPSHOTS} open snapshots");
                return reply(request, Err(lost(&reason)), env);
            }
            None => {}
        }
        let snapshot = Snapshot {
            opened_at: env.now,
            expires_at: env.now + LEASE_MS,
            holds_until: holds.then_some(env.now + MAX_HOLD_MS),
            is_confirmed: false,
            opening: Some(self.note(request)),
            frozen: None,
        };
        self.snapshots.open.insert(id, snapshot);
        self.update_hold();
    }

    fn close_snapshot(&mut self, id: u64, env: &mut ReplicaContext<'_>) {
        let opening = self.snapshots.open.remove(&id).and_then(|it| it.opening);
        if let Some(request) = opening.and_then(|request| self.asked.remove(&request)) {
            reply(request, Err(lost("it could not be opened in time")), env);
        }
    }

    /// Ends holds and leases that have run out, and freezes the state for the snapshots that wait.
    pub(super) fn step_snapshots(&mut self, env: &mut ReplicaContext<'_>) {
        if self.snapshots.open.is_empty() {
            return;
        }
        let is_evaluating = (self.leader_state.as_ref()).is_some_and(|it| it.background.is_busy());
        let is_drained = !is_evaluating && self.group.last() == self.state.applied.index;
        for id in Vec::from_iter(self.snapshots.open.keys().copied()) {
            let Some(snapshot) = self.snapshots.open.get_mut(&id) else {
                continue;
            };
            snapshot.holds_until.take_if(|until| *until <= env.now);
            // Any applied state is valid, but it cannot be confirmed while writes are in flight.
            let is_ready = is_drained || snapshot.holds_until.is_none();
            if self.has_ended || env.now >= snapshot.expires_at {
                self.close_snapshot(id, env);
            } else if snapshot.frozen.is_none() && is_ready && !self.apply_queue.is_busy() {
                self.freeze(id, env);
            }
        }
        self.update_hold();
    }

    /// Freezes the applied state and replies to the request that opens it. No task may be running.
    fn freeze(&mut self, id: u64, env: &mut ReplicaContext<'_>) {
        let position = self.position(id, env.now);
        let running = self.state.running.as_ref();
        let contents = match running.and_then(|it| Some(it.one.as_ref()?.state.clone())) {
            Some(single) => {
                let work = move |_: ShouldYield<'_>| single_page(single.serialize());
                self.spawn_exclusive(TaskLength::Long, env, work, move |replica, page, _| {
                    let snapshot = replica.snapshots.open.get_mut(&id);
                    if let Some((_, contents)) = snapshot.and_then(|it| it.frozen.as_mut()) {
                        *contents = page;
                    }
                });
                Contents::Serializing
            }
            None => match env.frozen.freeze(&self.state) {
                Ok(state) => Contents::Keys(state, self.read_context(false, env)),
                Err(error) => Contents::Lost(error.to_string()),
            },
        };
        let Some(snapshot) = self.snapshots.open.get_mut(&id) else {
            return;
        };
        if let Some(request) = (snapshot.opening.take()).and_then(|it| self.asked.remove(&it)) {
            reply(request, Ok(to_msgpack(&position)), env);
        }
        snapshot.frozen = Some((position, contents));
    }

    /// Ends the hold, and verifies that the shard is still at the position in `value`.
    fn confirm_snapshot(&mut self, id: u64, value: &[u8]) -> Result<Bytes, String> {
        let position = value.get(2..).and_then(Position::decode);
        let position = position.ok_or("ERR malformed request")?;
        let mut is_valid =
            position.holder.group == self.of && self.snapshots.last_change <= position.index;
        if let Some(snapshot) = self.snapshots.open.get_mut(&id) {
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
    fn renew_snapshot(&mut self, id: u64, now: u64) -> Result<Contents, String> {
        let gone = || lost("its node has restarted, or it was open or unused for too long");
        let snapshot = self.snapshots.open.get_mut(&id).ok_or_else(gone)?;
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
    fn read_snapshot(
        &mut self,
        mut request: LeaderRequest,
        id: u64,
        cursor: Option<Bytes>,
        env: &mut ReplicaContext<'_>,
    ) {
        let (state, context) = match self.renew_snapshot(id, env.now) {
            Ok(Contents::Keys(state, context)) => (state, context),
            Ok(Contents::Single(page)) => return reply(request, Ok(page), env),
            Ok(_) => return request.answer(GroupReply::Busy, Bytes::new(), env),
            Err(text) => return reply(request, Err(text), env),
        };
        let Some(mut reads) = request.request.take() else {
            return;
        };
        reads.commands.remove(0);
        let work = move |_: ShouldYield<'_>| {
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
        let request = self.note(request);
        self.spawn(TaskLength::Long, env, work, move |replica, result, env| {
            if let Some(request) = replica.asked.remove(&request) {
                // The snapshot may have been lost during the read.
                reply(
                    request,
                    replica.renew_snapshot(id, env.now).and(result),
                    env,
                );
            }
        });
    }
}

fn single_page(state: Result<Bytes, String>) -> Contents {
    match state {
        Ok(state) if state.len() <= MAX_STATE_BYTES => {
            let states = vec![(Bytes::new(), state)];
            Contents::Single(Page { states, next: None }.encode())
        }
        Ok(state) => Contents::Lost(format!(
            "a state has {} bytes; the maximum is {MAX_STATE_BYTES}",
            state.len()
        )),
        Err(why) => Contents::Lost(format!("failed to serialize the machine: {why}")),
    }
}

fn reply(request: LeaderRequest, result: Result<Bytes, String>, env: &mut ReplicaContext<'_>) {
    match result {
        Ok(body) => request.answer(GroupReply::Done, body, env),
        Err(text) => request.refuse(&text, env),
    }
}
