//! WAIT and WAITAOF: count the nodes that store a connection's writes.
//!
//! One node is not counted, just as Redis does not count the master. A quorum keyspace reports the
//! quorum that has acknowledged the writes (`pipeline/write_copies.rs`). For a Raft keyspace,
//! standalone mode uses [`Wait`], and cluster mode reports a majority.

use std::sync::Arc;

use rkv_resp::arguments::node;
use rkv_resp::{Arguments, CommandError, Reply};
use rkv_ring::Status;

use super::{CommandResult, Work};
use crate::quorum::operation::KeyOp;
use crate::replication::wait::Wait;
use crate::replies::inbox::{Access, ReplyHandle};
use crate::server::scope::Scope;

pub(super) fn wait(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    let (nodes, timeout_ms) = node::wait(&args.take(1)?, &args.take(2)?)?;
    if scope.strong.is_some() && scope.cluster.measures_replicas() {
        return Ok(Work::Wait(Wait {
            nodes: usize::try_from(nodes).map_or(0, |others| others.saturating_add(1)),
            needs_disk: false,
            timeout_ms,
            reply: |nodes| Reply::count(nodes.saturating_sub(1)),
        }));
    } else if scope.strong.is_some() {
        return Ok(after_earlier_writes(|scope| {
            Reply::count(majority_size(scope) - 1)
        }));
    }
    Ok(Work::CountCopies)
}

pub(super) fn wait_aof(scope: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    if scope.strong.is_none() {
        return Err(CommandError::Refused {
            name: "WAITAOF".to_owned(),
            text: "counts synced logs, which requires a Raft keyspace: use SELECT 1",
        });
    }
    let (local, nodes) = (args.integer(1)?, args.integer(2));
    let is_volatile = scope.node_core.host().store().is_volatile();
    let error = |text: &'static str| Ok(Work::Reply(Reply::error(text)));
    if !(0..=1).contains(&local) {
        return error("ERR value is out of range, value must between 0 and 1");
    } else if !matches!(nodes, Ok(0..)) {
        return error("ERR value is out of range, must be positive");
    }
    let (others, timeout_ms) = node::wait(&args.take(2)?, &args.take(3)?)?;
    if is_volatile && local == 1 {
        return error(
            "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.",
        );
    }
    let reply = |synced: usize| {
        Reply::Array(vec![
            Reply::count(synced.min(1)),
            Reply::count(synced.saturating_sub(1)),
        ])
    };
    // Without a disk, a request for no node would otherwise wait for the first one.
    if scope.cluster.measures_replicas() && !(is_volatile && others == 0) {
        return Ok(Work::Wait(Wait {
            nodes: usize::try_from(others).map_or(0, |others| others.saturating_add(1)),
            needs_disk: true,
            timeout_ms,
            reply,
        }));
    }
    Ok(after_earlier_writes(move |scope| {
        reply(if is_volatile { 0 } else { majority_size(scope) })
    }))
}

/// Replies once the connection's earlier writes to a Raft keyspace are on a majority.
fn after_earlier_writes(reply: impl FnOnce(&Scope) -> Reply + Send + Sync + 'static) -> Work {
    let run = move |scope: &Arc<Scope>, _, handle: ReplyHandle| handle.reply(reply(scope));
    Work::Exclusive(KeyOp::run(Access::Read, run))
}

/// Returns the number of nodes that have each acknowledged write of a Raft keyspace.
fn majority_size(scope: &Scope) -> usize {
    let view = scope.node_core.view();
    let ring = view.ring();
    let keyspace = ring.keyspaces.named(&scope.keyspace.name);
    let replicas = match keyspace.map_or(0, |(_, it)| it.members.len()) {
        0 => usize::from(ring.replicas),
        chosen => chosen,
    };
    let members = ring.members.values();
    let members = members.filter(|it| it.status != Status::Joining);
    replicas.min(members.count()) / 2 + 1
}
