//! A shard's side of [`rkv_changes::mirror`]: evaluates steps, and keeps clients from writing to a
//! mirror or a fenced shard.

use bytes::Bytes;
use rkv_changes::mirror::protocol::{MirrorState, Role, ShardStatus, Step, Verdict};
use rkv_changes::protocol::{decode, encode};
use rkv_changes::{Endpoint, RecordContents};
use rkv_raft::Fault;
use rkv_resp::Reply;
use rkv_ring::slot::SLOTS;
use rkv_types::reclaim::footprint::size_changes;
use rkv_types::replay::{flush_page, is_valid_key, replay};
use rkv_types::{Budget, EmptyTable, KeyEvent, KeyPrefix, ReadError, Table};

use super::outcome::Outcome;
use super::{EvalContext, Evaluated, Source};
use crate::request::keyspace_commands::{KeyspaceCommand, endpoint_name};
use crate::request::{ReplyBuffer, Request};

/// The error for a write to any keyspace of a standby cluster.
pub(crate) const STANDBY: &str = "READONLY this cluster is a standby; send writes to the primary";
const FENCED: &str = "READONLY this keyspace is switching over to another cluster";
const RESTORING: &str = "READONLY this keyspace is being restored; it accepts writes once \
    `rkv restore` has completed";
/// The error for a read of partial data.
const LOADING: &str = "LOADING this keyspace is being copied from a backup or from the \
    primary cluster";

/// The part of an evaluation's context that concerns mirrors.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct MirrorContext {
    /// The state that belongs to the evaluation's table.
    pub(crate) state: MirrorState,
    /// See [`crate::View::read_only`].
    pub(crate) is_standby: bool,
    /// See [`ShardStatus::is_upgraded`].
    pub(crate) is_upgraded: bool,
    /// Whether the shard is the log of a quorum keyspace, and is recording.
    pub(crate) is_quorum_log: bool,
    pub(crate) fault: Fault,
}

impl MirrorContext {
    /// Returns the error for a client's write; `None` if the shard accepts it.
    #[inline]
    pub(super) fn write_error(&self) -> Option<&'static str> {
        match self.state.role {
            Role::Writable => self.is_standby.then_some(STANDBY),
            Role::Fenced => (self.fault.active() != Fault::FenceIgnored).then_some(FENCED),
            Role::Restoring => Some(RESTORING),
            Role::Following => Some(STANDBY),
        }
    }

    /// Fails with the error for a client's whole request, so that a transaction stays atomic.
    #[inline]
    pub(super) fn admit(&self, request: &Request) -> Result<(), &'static str> {
        let Some(error) = self.write_error() else {
            return Ok(());
        };
        let is_status = |args: &Vec<Bytes>| {
            matches!(
                KeyspaceCommand::find(args),
                Some(KeyspaceCommand::MemoryStatus | KeyspaceCommand::ImportPosition)
            )
        };
        if request.writes_outside_scripts() || request.import_positions().is_some() {
            Err(error)
        } else if self.state.is_loading() && !request.commands.iter().all(is_status) {
            Err(LOADING)
        } else {
            Ok(())
        }
    }
}

/// A request of an applier.
pub(super) enum MirrorRequest<'a> {
    Status,
    /// An encoded [`Step`].
    Step(&'a Bytes),
}

impl MirrorRequest<'_> {
    #[inline]
    pub(super) fn of(request: &Request) -> Option<MirrorRequest<'_>> {
        let [args] = &request.commands[..] else {
            return None;
        };
        match &args[..] {
            [name, _, _] if name == endpoint_name(Endpoint::MirrorRead) => {
                Some(MirrorRequest::Status)
            }
            [name, _, body] if name == endpoint_name(Endpoint::MirrorWrite) => {
                Some(MirrorRequest::Step(body))
            }
            _ => None,
        }
    }

    /// Evaluates the request. The budget limits only its work: the source has already accepted the
    /// size of each record.
    pub(super) fn evaluate(
        self,
        source: Source<'_>,
        context: &EvalContext,
        budget: &Budget,
    ) -> Result<Evaluated, String> {
        let unreadable = |error: ReadError| format!("ERR {error}");
        let mut status = status(source.table, context).map_err(unreadable)?;
        let mut evaluated = Evaluated::default();
        if let MirrorRequest::Step(body) = self {
            // A large step moves to a worker before it is decoded.
            budget
                .spend_on(0, 2 * body.len())
                .map_err(|it| unreadable(it.into()))?;
            let (step, contents) = parse(body).map_err(|error| format!("ERR {error}"))?;
            if is_expected(&step, &status, context.mirror.fault) {
                evaluated = take_step((step, contents), &mut status, source.table, context, budget)
                    .map_err(unreadable)?;
            }
        }
        if !evaluated.outcome.empties {
            evaluated.blocks = source.blocks;
            evaluated.blocks.follow(&evaluated.outcome.writes);
        }
        let mut replies = ReplyBuffer::default();
        replies.push(&Reply::Bulk(encode(&status)), rkv_resp::Protocol::Resp2);
        evaluated.outcome.replies = replies.encode();
        evaluated.outcome.last_id = evaluated.outcome.last_id.max(context.last_id);
        Ok(evaluated)
    }
}

fn status(table: &dyn Table, context: &EvalContext) -> Result<ShardStatus, ReadError> {
    let is_whole = context.slots == (0, SLOTS);
    let state = context.mirror.state;
    let is_pinned = !context.may_split || state.is_mirror() && state.is_single_shard;
    Ok(ShardStatus {
        slots: context.slots,
        state,
        keys: u64::try_from(context.keys).unwrap_or(0),
        log_ms: context.now_ms,
        clock_offset_ms: context.clock_offset.0,
        spans_slots: is_whole
            && (is_pinned || rkv_types::has_displaced(table, KeyPrefix::default())?),
        is_upgraded: context.mirror.is_upgraded,
        is_importing: is_whole && rkv_types::import_position(table)?.is_some(),
        ..ShardStatus::default()
    })
}

/// Decodes a step, and verifies that it touches only data of its own slots.
fn parse(body: &[u8]) -> Result<(Step, RecordContents), rkv_changes::Error> {
    let step: Step = decode(body)?;
    let (contents, slots) = (step.contents()?, step.slots.0..step.slots.1);
    let (first, end) = contents.header.slots;
    let is_valid = (!contents.header.flushes || slots.contains(&first) && end <= slots.end)
        && contents
            .writes
            .iter()
            .all(|(key, _)| is_valid_key(key, &slots));
    let malformed =
        || rkv_changes::Error::Failed("the changes to apply have a malformed key".to_owned());
    is_valid.then_some((step, contents)).ok_or_else(malformed)
}

fn is_expected(step: &Step, status: &ShardStatus, fault: Fault) -> bool {
    let is_current = step.state.revision == status.state.revision
        || fault.active() == Fault::MirrorPositionIgnored;
    let is_ready = step.state.is_writable() || status.is_upgraded && !status.is_importing;
    // A step for a keyspace that has since been replaced has a lower base, but any revision.
    step.slots == status.slots
        && step.state.base >= status.state.base
        && is_current
        && is_ready
        && !(step.requires_empty && status.keys > 0)
}

/// Returns the effects of a step whose conditions hold, and updates `status` to follow it.
fn take_step(
    (step, contents): (Step, RecordContents),
    status: &mut ShardStatus,
    table: &dyn Table,
    context: &EvalContext,
    budget: &Budget,
) -> Result<Evaluated, ReadError> {
    let RecordContents {
        header,
        mut changed,
        mut writes,
    } = contents;
    let empties = header.flushes && header.slots == status.slots;
    let flushing = status.state.flushing.filter(|_| !header.flushes);
    let mut state = MirrorState {
        flushing,
        ..step.state
    };
    if header.flushes && !empties {
        let (mut deletes, next) = flush_page(
            table,
            header.slots.0..header.slots.1,
            &step.flush_cursor,
            budget,
        )?;
        match next {
            None => deletes.append(&mut writes),
            Some(cursor) => {
                state = MirrorState {
                    flushing: Some(header.slots),
                    epoch: state.epoch,
                    ..status.state
                };
                (status.flush_cursor, changed) = (cursor, None);
            }
        }
        writes = deletes;
    }
    let table = if empties { &EmptyTable } else { table };
    let mut replayed = replay(table, writes, budget)?;
    if replayed.displaces && status.slots != (0, SLOTS) {
        status.verdict = Verdict::NeedsSingleShard;
        return Ok(Evaluated::default());
    }
    let mut events = Vec::new();
    // An unfinished flush has no changed keys, and its step is sent again.
    if context.classes.is_on() && changed.is_some() {
        let event = |[name, key]: [Bytes; 2]| KeyEvent::on_replica(&name, &key, context.classes);
        events.extend(rkv_changes::events::decode(&step.contents).filter_map(event));
    }
    if let Some(changed) = changed.filter(|it| !it.keys.is_empty()) {
        replayed.keys.extend(changed.keys);
        replayed.keys.sort_unstable();
        replayed.keys.dedup();
    }
    let keys = replayed.moved.iter().map(|(_, change)| change).sum();
    (state.revision, state.stepped_ms) = (status.state.revision + 1, state.data_ms(context.now_ms));
    (status.state, status.verdict) = (state, Verdict::Applied);
    status.keys = if empties { 0 } else { status.keys }.saturating_add_signed(keys);
    let has_limit = context.memory.settings.maxmemory > 0;
    Ok(Evaluated {
        sizes: has_limit
            .then(|| size_changes(table, &replayed.writes))
            .transpose()?,
        adds_data: !empties && replayed.writes.iter().any(|(_, value)| value.is_some()),
        outcome: Outcome {
            empties,
            keys,
            last_id: replayed.last_id.max(header.last_id),
            writes: replayed.writes,
            mirror: Some(Box::new(state)),
            ..Outcome::default()
        },
        changed: replayed.keys,
        events,
        moved: replayed.moved,
        ttls: replayed.ttls,
        ..Evaluated::default()
    })
}
