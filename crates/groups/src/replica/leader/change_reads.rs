//! Serves the readers of the shard's change log.
//!
//! A request waits briefly, for a record or for the log time to pass that of another shard. Only a
//! committed entry closes a time: a promise in memory would not bind the next leader. The leader
//! keeps nothing for a reader between its requests.

use std::sync::Arc;

use bytes::Bytes;
use rkv_changes::history::Branches;
use rkv_changes::protocol::{
    LogReply, LogRequest, MAX_WAIT_MS, Op, Output, ShardStatus, ShardView, encode_log_reply,
};
use rkv_changes::{Error, Position};
use rkv_raft::{Fault, Proposal, RequestId};
use rkv_resp::{Protocol, Reply};

use super::change_retention::ChangeRetention;
use crate::changes::page::{read_base, read_failed, read_records};
use crate::changes::rows::Rows;
use crate::changes::trim;
use crate::replica::TaskOutput;
use crate::replica::pending::LeaderRequest;
use crate::replica::raft_node::NO_REQUEST;
use crate::replica::request_context::RequestContext;
use crate::request::ReplyBuffer;
use crate::state::scan::StateScan;
use crate::store::prefix_map::PrefixMap;
use crate::task::TaskLength;

/// Minimum interval between entries that only advance the log time.
const CLOSE_INTERVAL_MS: u64 = 25;
/// Maximum number of concurrent tasks of one shard.
const MAX_TASKS: usize = 4;

/// The requests that have passed the read barrier.
#[derive(Default)]
pub(super) struct ChangeReads {
    waiting: Vec<WaitingRead>,
    /// The requests that a task serves.
    running: Vec<RequestId>,
    /// The earliest time of the next entry that only advances the log time.
    close_at: u64,
    due: Option<u64>,
}

struct WaitingRead {
    id: RequestId,
    op: Op,
    /// The log time to exceed.
    close_ms: u64,
    branches_from_ms: Option<u64>,
    arrived_at: u64,
}

/// The output of a task that reads a page.
pub(crate) struct ChangePage {
    id: RequestId,
    location: Arc<PrefixMap>,
    kind: PageKind,
    output: Result<Output, Error>,
}

enum PageKind {
    /// The start of the page, and the log when the task began.
    Records(Position, ShardView, Option<Branches>),
    Base {
        branches_from_ms: Option<u64>,
    },
}

/// Returns the branches that a reader has requested.
fn branches(from_ms: Option<u64>, cx: &RequestContext<'_, '_>) -> Option<Branches> {
    match cx.env.fault.active() {
        // Branches would turn the second bug into an error before it loses a record.
        Fault::ForkUnnoticed | Fault::TimeClosedInMemory => None,
        _ => Some(cx.state.branches()?.complete()?.since(from_ms?)),
    }
}

/// Returns the view with which a mirror that has no log serves a scan. A comparison with its source
/// needs only the entries. A base also needs the log, and requests its branches.
fn unlogged_view(branches_from_ms: Option<u64>, cx: &RequestContext<'_, '_>) -> Option<ShardView> {
    (cx.state.shard.mirror.is_mirror() && branches_from_ms.is_none()).then(|| ShardView {
        slots: cx.state.shard.bounds(),
        changed_ms: 0,
        timeline_share: 0,
        floor: Position::default(),
        last: Position::default(),
        frontier: Position::default(),
        clock_offset_ms: 0,
        last_id: cx.state.applied.last_id,
    })
}

fn reply(request: LeaderRequest, reply: &Result<LogReply, Error>, cx: &mut RequestContext<'_, '_>) {
    let mut replies = ReplyBuffer::default();
    replies.push(&Reply::Bulk(encode_log_reply(reply)), Protocol::Resp2);
    request.done(replies.encode(), cx.env);
}

impl ChangeReads {
    pub(super) fn due(&self) -> Option<u64> {
        self.due
    }

    pub(super) fn into_all(self) -> impl Iterator<Item = RequestId> {
        self.waiting.into_iter().map(|it| it.id).chain(self.running)
    }

    pub(super) fn add(&mut self, id: RequestId, request: LogRequest, cx: &RequestContext<'_, '_>) {
        let oldest_ms = cx.change_time_ms().saturating_sub(request.max_age_ms);
        self.waiting.push(WaitingRead {
            id,
            op: request.op,
            close_ms: request.close_ms.max(oldest_ms),
            branches_from_ms: request.branches_from_ms,
            arrived_at: cx.env.now,
        });
    }

    /// Serves the requests that need not wait any longer, and advances the log time for the others.
    pub(super) fn step(
        &mut self,
        retention: &mut ChangeRetention,
        may_write: bool,
        cx: &mut RequestContext<'_, '_>,
    ) {
        self.due = None;
        if self.waiting.is_empty() {
            return;
        }
        let (now, applied_ms) = (cx.env.now, cx.state.change_ms(cx.state.applied.time_ms));
        let view = cx.state.change_view(cx.raft.group_id());
        for read in std::mem::take(&mut self.waiting) {
            let wait_ms = match (&read.op, view) {
                (_, None) => 0,
                _ if applied_ms <= read.close_ms || cx.state.awaits_branch_id() => MAX_WAIT_MS,
                (Op::Read(it), Some(view)) if view.last <= it.after => it.wait_ms.min(MAX_WAIT_MS),
                _ => 0,
            };
            if now < read.arrived_at + wait_ms {
                self.wake_at(read.arrived_at + wait_ms);
                self.waiting.push(read);
            } else {
                self.serve(read, view, retention, cx);
            }
        }
        let open = self
            .waiting
            .iter()
            .map(|it| it.close_ms)
            .filter(|it| *it >= applied_ms);
        if let Some(close_ms) = open.clone().max() {
            retention.catch_up_with(close_ms, cx);
        }
        // An unapplied entry may close the time as well.
        if let Some(close_ms) = open
            .min()
            .filter(|_| may_write && cx.raft.last() == cx.state.applied.index)
        {
            let behind_ms = close_ms
                .saturating_add(1)
                .saturating_sub(cx.change_time_ms());
            let due = self.close_at.max(now + behind_ms.min(MAX_WAIT_MS));
            if due <= now {
                self.close_at = now + CLOSE_INTERVAL_MS;
                cx.raft.propose(now, NO_REQUEST, Proposal::Time);
            }
            self.wake_at(due);
        }
    }

    fn wake_at(&mut self, at: u64) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    fn serve(
        &mut self,
        read: WaitingRead,
        view: Option<ShardView>,
        retention: &mut ChangeRetention,
        cx: &mut RequestContext<'_, '_>,
    ) {
        let (state, Some(request)) = (cx.state, cx.pending.remove(read.id)) else {
            return;
        };
        if let Some(rejection) = request.unserved_by(&state.shard, None) {
            return request.reject(rejection, cx.env);
        }
        if let Op::Scan(cursor) = &read.op
            && view.is_none()
            && unlogged_view(read.branches_from_ms, cx).is_some()
        {
            return self.scan(request, cursor.clone(), None, cx);
        }
        let view = view.filter(|_| !state.awaits_branch_id());
        let Some((mut view, rows)) = view.zip(state.change_rows(cx.raft.group_id())) else {
            return match retention.demand(cx).needs_log() {
                true => request.retry_later(cx.env),
                false => reply(request, &Err(Error::Disabled), cx),
            };
        };
        if cx.env.fault.active() == Fault::TimeClosedInMemory {
            view.frontier = view.frontier.max(Position::at_ms(cx.change_time_ms()));
        }
        let branches_from_ms = read.branches_from_ms;
        let branches = branches(branches_from_ms, cx);
        let output = match read.op {
            Op::Probe => Ok(Output::None),
            Op::Status => status(&rows, view.floor, retention, cx),
            // A position of a lost history must not release future records.
            Op::Acknowledge(name, position) => {
                match retention.acknowledge(name, position.min(view.frontier), cx) {
                    true => Ok(Output::None),
                    false => Err(Error::Disabled),
                }
            }
            Op::Read(read) if read.after < view.floor => Ok(Output::None),
            Op::Read(read) if rows.are_cached_after(read.after) => {
                read_records(&rows, &read, view.frontier)
            }
            Op::Read(_) if self.running.len() >= MAX_TASKS => {
                return request.retry_later(cx.env);
            }
            Op::Read(read) => {
                let rows = rows.detach_after(read.after);
                let kind = PageKind::Records(read.after, view, branches);
                return self.spawn(request, kind, cx, move || {
                    read_records(&rows.map_err(read_failed)?, &read, view.frontier)
                });
            }
            Op::Scan(cursor) => return self.scan(request, cursor, branches_from_ms, cx),
        };
        reply(request, &output.map(|it| LogReply(view, it, branches)), cx);
    }

    fn scan(
        &mut self,
        request: LeaderRequest,
        cursor: Bytes,
        branches_from_ms: Option<u64>,
        cx: &mut RequestContext<'_, '_>,
    ) {
        if self.running.len() >= MAX_TASKS {
            return request.retry_later(cx.env);
        }
        if cx.state.shard.mirror.is_partial() {
            let error = Error::Unavailable("the keyspace is still being loaded".to_owned());
            return reply(request, &Err(error), cx);
        }
        let scan = StateScan::of(cx.state);
        self.spawn(
            request,
            PageKind::Base { branches_from_ms },
            cx,
            move || {
                read_base(&scan, &cursor)
                    .map_err(|error| Error::Failed(format!("failed to read a base: {error}")))
            },
        );
    }

    fn spawn(
        &mut self,
        request: LeaderRequest,
        kind: PageKind,
        cx: &mut RequestContext<'_, '_>,
        work: impl FnOnce() -> Result<Output, Error> + Send + 'static,
    ) {
        let (id, location) = (cx.pending.add(request), cx.state.prefix_map.clone());
        self.running.push(id);
        cx.env.spawn(TaskLength::Long, move |_| {
            let output = work();
            TaskOutput::ChangePage(Box::new(ChangePage {
                id,
                location,
                kind,
                output,
            }))
        });
    }

    /// Sends the page that a task has read, unless its data may have been deleted meanwhile.
    pub(super) fn finish(
        &mut self,
        page: ChangePage,
        retention: &mut ChangeRetention,
        cx: &mut RequestContext<'_, '_>,
    ) {
        self.running.retain(|id| *id != page.id);
        let Some(request) = cx.pending.remove(page.id) else {
            return;
        };
        let mut current = cx.state.change_view(cx.raft.group_id());
        // A shard that has stopped recording gives its last branch no ID.
        let awaits_branch_id = current.is_some() && cx.state.awaits_branch_id();
        if let PageKind::Base { branches_from_ms } = page.kind {
            current = current.or_else(|| unlogged_view(branches_from_ms, cx));
        }
        let has_records = matches!(page.kind, PageKind::Records(..));
        let log = current.and_then(|current| match page.kind {
            PageKind::Records(after, view, branches) => {
                (current.floor <= after).then_some((view, branches))
            }
            // A base page may reflect every entry that has been applied by now.
            PageKind::Base { branches_from_ms } => {
                let is_valid =
                    Arc::ptr_eq(&page.location, &cx.state.prefix_map) && !awaits_branch_id;
                is_valid.then(|| (current, branches(branches_from_ms, cx)))
            }
        });
        if log.is_some() && has_records && matches!(page.output, Err(Error::Failed(_))) {
            retention.record_damage(cx);
        }
        match log {
            Some((view, branches)) => reply(
                request,
                &page.output.map(|it| LogReply(view, it, branches)),
                cx,
            ),
            None => request.retry_later(cx.env),
        }
    }
}

fn status(
    rows: &Rows<'_>,
    floor: Position,
    retention: &ChangeRetention,
    cx: &RequestContext<'_, '_>,
) -> Result<Output, Error> {
    let (now_ms, state) = (cx.change_time_ms(), cx.state);
    let consumers = retention.demand(cx).consumers.into_iter();
    let consumers = consumers.map(|(name, it)| trim::progress(name, it, rows, floor, now_ms));
    let dropped_ms = state.shard.retention.as_ref().and_then(|it| it.dropped_ms);
    Ok(Output::Status(ShardStatus {
        keys: state.applied.keys.max(0).unsigned_abs(),
        retained_bytes: state.change_bytes(cx.raft.group_id()),
        dropped_ago_ms: dropped_ms.map(|ms| now_ms.saturating_sub(ms)),
        consumers: consumers.collect::<Result<_, _>>().map_err(read_failed)?,
    }))
}
