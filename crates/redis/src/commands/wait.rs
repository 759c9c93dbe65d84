//! WAIT and WAITAOF: count the nodes that store a connection's last write.
//!
//! On a quorum keyspace, the owners of the key are polled until enough of them have the newest
//! version or the timeout expires. One owner is not counted, just as Redis does not count the
//! master. Fallbacks are not counted, because their hints have yet to reach an owner.
//!
//! For a Raft keyspace, standalone mode uses [`Wait`], and cluster mode reports a majority.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rkv_kv::{KvError, ReplicaView};
use rkv_resp::arguments::node;
use rkv_resp::{Arguments, CommandError, Reply};
use rkv_ring::Status;
use rkv_server::task;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{CommandResult, Work};
use crate::quorum::operation::KeyOp;
use crate::replication::wait::{MAX_TIMEOUT, Wait};
use crate::replies::failed;
use crate::replies::inbox::{Access, ReplyHandle};
use crate::server::scope::Scope;

/// The interval between polls of the owners.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// An owner that does not reply within this time counts as lacking the write for that poll. The
/// time doubles whenever a poll reaches it, so that a distant owner is counted eventually.
const POLL_TIMEOUT: Duration = Duration::from_millis(200);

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
    let op = KeyOp::run(Access::Read, move |scope, key, handle| {
        begin(scope.clone(), key, nodes, timeout_ms, handle);
    });
    Ok(Work::LastWritten(op, without_a_write(scope)))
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

/// Waits until `nodes` + 1 owners have the newest version of `key`. A `timeout_ms` of 0 selects the
/// keyspace's request timeout.
fn begin(scope: Arc<Scope>, key: Bytes, nodes: i64, timeout_ms: u64, handle: ReplyHandle) {
    let timeout_ms = match timeout_ms {
        0 => scope.keyspace.defaults.timeout_ms,
        given => given,
    };
    let deadline = Instant::now() + Duration::from_millis(timeout_ms).min(MAX_TIMEOUT);
    task::spawn(async move {
        let mut poll_timeout = POLL_TIMEOUT;
        loop {
            let poll_deadline = deadline.min(Instant::now() + poll_timeout);
            let up_to_date = match read_replicas(&scope, &key, nodes, poll_deadline).await {
                Ok(views) => others_holding_the_newest(&views),
                Err(error) => return handle.reply(failed(&error)),
            };
            if up_to_date >= nodes || Instant::now() + POLL_INTERVAL >= deadline {
                return handle.reply(Reply::Integer(up_to_date));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            if Instant::now() >= poll_deadline {
                poll_timeout *= 2;
            }
        }
    });
}

async fn read_replicas(
    scope: &Scope,
    key: &[u8],
    nodes: i64,
    deadline: Instant,
) -> Result<Vec<ReplicaView>, KvError> {
    let (sender, receiver) = oneshot::channel();
    let done = Box::new(move |views| {
        // The receiver is dropped when the node shuts down.
        let _ = sender.send(views);
    });
    let left = deadline.duration_since(Instant::now());
    let timeout_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX).max(1);
    let keyspace = &scope.keyspace;
    // If a minority can acknowledge a write, a majority may agree on an older version.
    let minority = scope.node_core.view().ring().replicas / 2;
    let may_omit = keyspace.defaults.w.is_none_or(|w| w > minority);
    let are_enough =
        move |views: &[ReplicaView]| may_omit && others_holding_the_newest(views) >= nodes;
    scope
        .node_core
        .records()
        .inspect_until(keyspace, key, timeout_ms, are_enough, done);
    receiver.await.unwrap_or(Ok(Vec::new()))
}

/// Returns the number of nodes that have the newest version, minus one.
fn others_holding_the_newest(views: &[ReplicaView]) -> i64 {
    let newest = views.iter().map(|view| view.version.as_str()).max();
    let holders: BTreeSet<&str> = views
        .iter()
        .filter(|view| !view.version.is_empty() && Some(view.version.as_str()) == newest)
        .map(|view| view.node.as_str())
        .collect();
    i64::try_from(holders.len().saturating_sub(1)).unwrap_or(i64::MAX)
}

/// Returns the reply for a connection that has written nothing. Every live owner counts as up to
/// date.
fn without_a_write(scope: &Scope) -> Reply {
    let view = scope.node_core.view();
    let max_others = usize::from(view.ring().replicas).saturating_sub(1);
    Reply::count(view.peers_up().count().min(max_others))
}

#[cfg(test)]
mod tests {
    use rkv_ring::Partition;

    use super::*;

    #[test]
    fn replicas_on_one_node_count_once() {
        let view = |node: &str, version: &str| ReplicaView {
            node: node.into(),
            partition: Partition(0),
            replica: 0,
            state: "value",
            version: version.to_owned(),
            digest: String::new(),
        };
        let alone = [view("a", "2"), view("a", "2"), view("a", "2")];
        assert_eq!(others_holding_the_newest(&alone), 0);
        let behind = [view("a", "2"), view("b", "1"), view("c", "")];
        assert_eq!(others_holding_the_newest(&behind), 0);
        let all = [view("a", "2"), view("b", "2"), view("c", "2")];
        assert_eq!(others_holding_the_newest(&all), 2);
        assert_eq!(
            others_holding_the_newest(&[view("a", ""), view("b", "")]),
            0
        );
    }
}
