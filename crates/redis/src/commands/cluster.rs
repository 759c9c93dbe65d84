//! The CLUSTER command.
//!
//! The ring is presented as hash slots. Any node accepts any key, so clients are never redirected;
//! cluster clients connect directly to the first live replica, or to the shard's leader if their
//! keyspace uses Raft. Replies are built from a
//! [`Snapshot`] of the routing view, which is rebuilt when the view changes and caches the long
//! replies in encoded form.

use std::sync::Arc;

use bytes::Bytes;
use rkv_kv::KvError;
use rkv_resp::arguments::node::{changed_by_plan, unknown_node};
use rkv_resp::arguments::slot::SlotKeys;
use rkv_resp::{Arguments, Reply};
use rkv_ring::Slot;

use super::{CommandResult, Work};
use crate::cluster::topology::replies;
use crate::cluster::topology::snapshot::Snapshot;
use crate::quorum::operation::KeyOp;
use crate::replies::failed;
use crate::replies::inbox::Access;
use crate::server::scope::Scope;
use crate::session::Session;

/// A no-op, because any node reads and writes any key.
pub(super) fn accept(_: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(Reply::OK)
}

/// Rejects a topology command: rkv changes its topology through an operator's plan.
pub(super) fn reject_topology_change(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    Err(changed_by_plan(args.name()))
}

pub(super) fn cluster_slots(session: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(now(session).slots(session.protocol()))
}

pub(super) fn cluster_shards(session: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(now(session).shards(session.protocol()))
}

pub(super) fn cluster_nodes(session: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(now(session).nodes(session.protocol()))
}

pub(super) fn cluster_info(session: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(Reply::Verbatim(replies::info(&now(session)).into()))
}

pub(super) fn cluster_myid(session: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(Reply::bulk(now(session).me().id.clone()))
}

pub(super) fn cluster_myshardid(session: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(Reply::bulk(now(session).me().shard.clone()))
}

pub(super) fn cluster_keyslot(_: &mut Session, args: &mut Arguments) -> CommandResult {
    Ok(Reply::count(Slot::of(&args.take(2)?).0))
}

pub(super) fn cluster_links(session: &mut Session, _: &mut Arguments) -> CommandResult {
    Ok(replies::links(&now(session)))
}

pub(super) fn cluster_countkeysinslot(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    Ok(keys_in_slot(SlotKeys::count(args.from(2))?))
}

pub(super) fn cluster_getkeysinslot(_: &Scope, args: &mut Arguments) -> CommandResult<Work> {
    Ok(keys_in_slot(SlotKeys::list(args.from(2))?))
}

/// Returns the snapshot for the session's keyspace.
fn now(session: &Session) -> Arc<Snapshot> {
    let server = &session.server;
    match &session.scope().strong {
        Some(keyspace) => server.snapshots.strong(keyspace),
        None => server.snapshots.now(),
    }
}

pub(super) fn count_failure_reports(session: &mut Session, args: &mut Arguments) -> CommandResult {
    let id = args.take(2)?;
    let snapshot = now(session);
    let node = snapshot.node(&id).ok_or_else(|| unknown_node(&id))?;
    Ok(Reply::Integer(i64::from(!node.is_up)))
}

/// REPLICAS and SLAVES. The list is empty because every node is a master.
pub(super) fn replicas(session: &mut Session, args: &mut Arguments) -> CommandResult {
    let id = args.take(2)?;
    match now(session).node(&id) {
        Some(_) => Ok(Reply::EMPTY),
        None => Err(unknown_node(&id)),
    }
}

fn keys_in_slot(query: SlotKeys) -> Work {
    let (slot, limit) = match query {
        SlotKeys::Count { slot } => (slot, None),
        SlotKeys::List { most: 0, .. } => return Work::Reply(Reply::EMPTY),
        SlotKeys::List { slot, most } => (slot, Some(most)),
    };
    Work::Exclusive(KeyOp::run(Access::Read, move |server, _, handle| {
        let done = Box::new(move |result: Result<(u64, Vec<Bytes>), KvError>| {
            handle.reply(match (result, limit) {
                (Ok((live, _)), None) => Reply::count(live),
                (Ok((_, keys)), Some(_)) => Reply::bulks(keys),
                (Err(error), _) => failed(&error),
            });
        });
        let (node_core, keyspace) = (&server.node_core, &server.keyspace);
        node_core
            .scanner()
            .keys_in_slot(keyspace, Slot(slot), limit.unwrap_or(0), done);
    }))
}
