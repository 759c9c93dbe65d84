//! Counts the nodes that have a connection's writes, for WAIT and WAITAOF.
//!
//! A linearizable read returns an index in each shard that covers all acknowledged writes. Each node
//! with a replica is then polled until it has committed that index. A node must reply to count, even
//! if it had the writes before it stopped.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::try_join_all;
use futures::stream::FuturesUnordered;
use rkv_groups::Failure;
use rkv_groups::export::frozen::{self, Position};
use rkv_messages::redis::ListenerQuery;
use rkv_resp::Reply;
use rkv_ring::NodeName;
use rkv_ring::slot::SLOTS;
use rkv_server::raft::{Deadline, RaftCall};
use rkv_server::{GroupId, ShardPlacement};
use tokio::time::{Instant, sleep, timeout_at};

use super::progress::{self, Progress};
use crate::clients::Clients;
use crate::clients::client::Client;
use crate::cluster::ClusterAccess;

/// Upper bound on the client's timeout, which also replaces a timeout of 0.
const MAX_TIMEOUT: Duration = Duration::from_secs(60);
/// Lower bound on the timeout, and its value in a transaction. A measurement takes round trips.
const MIN_TIMEOUT: Duration = Duration::from_millis(200);
/// How long further nodes are awaited once enough have replied.
const GRACE: Duration = Duration::from_millis(10);
/// The pause between two polls of a node doubles within this range.
const POLL_INTERVALS: [Duration; 2] = [Duration::from_millis(1), Duration::from_millis(50)];
/// Interval between checks whether the connection has closed.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The state of a connection on which WAIT depends.
#[derive(Debug, Clone, Default)]
pub(crate) struct WaitContext {
    /// The Raft keyspaces that the connection has selected.
    keyspaces: BTreeSet<Arc<str>>,
    /// Whether the current command is part of a transaction, in which WAIT does not block.
    pub(crate) is_in_transaction: bool,
}

impl WaitContext {
    /// Records a keyspace to which the connection may have written.
    pub(crate) fn add(&mut self, keyspace: Option<&Arc<str>>) {
        self.keyspaces.extend(keyspace.cloned());
    }
}

/// A WAIT or WAITAOF command.
pub(crate) struct Wait {
    /// The number of nodes to wait for, including the one that stands for the master.
    pub(crate) nodes: usize,
    /// Whether only nodes with a disk count.
    pub(crate) needs_disk: bool,
    /// 0 selects [`MAX_TIMEOUT`].
    pub(crate) timeout_ms: u64,
    /// Returns the reply for the number of nodes that have the writes.
    pub(crate) reply: fn(usize) -> Reply,
}

/// An index that the replicas of a shard must reach.
struct Target {
    group: GroupId,
    index: u64,
    nodes: BTreeSet<NodeName>,
}

impl Wait {
    /// Returns the reply once enough nodes have the writes, or at the timeout.
    pub(crate) async fn run(
        self,
        cluster: &ClusterAccess,
        clients: &Clients,
        client: &Client,
        context: WaitContext,
    ) -> Reply {
        let timeout = match self.timeout_ms {
            _ if context.is_in_transaction => MIN_TIMEOUT,
            0 => MAX_TIMEOUT,
            ms => Duration::from_millis(ms).clamp(MIN_TIMEOUT, MAX_TIMEOUT),
        };
        let is_cancelled = async {
            while !client.is_killed() && !client.is_draining() && !clients.is_stopping() {
                sleep(CHECK_INTERVAL).await;
            }
        };
        let mut count = 0;
        let result = tokio::select! {
            result = self.count(cluster, &context, timeout, &mut count) => result,
            () = sleep(timeout) => Ok(()),
            () = is_cancelled => Ok(()),
        };
        result.map_or_else(Reply::error, |()| (self.reply)(count))
    }

    /// Updates `count` until it is high enough. Fails with the text of an error reply.
    async fn count(
        &self,
        cluster: &ClusterAccess,
        context: &WaitContext,
        timeout: Duration,
        count: &mut usize,
    ) -> Result<(), String> {
        let until_ms = cluster.node_core.now_ms() + timeout.as_millis() as u64;
        let keyspaces = context.keyspaces.iter();
        let targets = try_join_all(keyspaces.map(|it| locate(cluster, it, until_ms))).await?;
        let targets = Vec::from_iter(targets.into_iter().flatten());
        let view = cluster.node_core.view();
        let max_replicas = usize::from(view.ring().replicas);
        // Before a database exists, every live member has all of its writes.
        let nodes: BTreeSet<NodeName> = match targets.is_empty() {
            true => view.peers().chain([view.me()]).cloned().collect(),
            false => targets.iter().flat_map(|it| it.nodes.clone()).collect(),
        };
        let polls = nodes.iter().map(|node| self.poll(cluster, node, &targets));
        let mut polls: FuturesUnordered<_> = polls.collect();
        let (mut confirmed, mut deadline) = (BTreeSet::new(), Instant::now() + timeout);
        while let Ok(Some(node)) = timeout_at(deadline, polls.next()).await {
            confirmed.insert(node);
            let counts = targets
                .iter()
                .map(|it| it.nodes.intersection(&confirmed).count());
            *count = counts.min().unwrap_or(confirmed.len().min(max_replicas));
            if *count >= self.nodes {
                deadline = deadline.min(Instant::now() + GRACE);
            }
        }
        if *count < self.nodes && !context.is_in_transaction {
            // As in Redis, a request for more replicas than there are waits for its timeout.
            sleep(timeout).await;
        }
        Ok(())
    }

    /// Returns `node` once it has reached the targets of its replicas.
    async fn poll(&self, cluster: &ClusterAccess, node: &NodeName, targets: &[Target]) -> NodeName {
        let [mut interval, max_interval] = POLL_INTERVALS;
        loop {
            let reply = match node == cluster.node_core.me() {
                true => progress::serve(cluster).await,
                false => (cluster.query(node, ListenerQuery::CommitIndexes, &[]).await).ok(),
            };
            if let Some(reply) = reply.filter(|it| it.count > 0 || !self.needs_disk)
                && let Some(progress) = reply.texts.first().map(|it| Progress::decode(it))
                && (targets.iter().filter(|it| it.nodes.contains(node)))
                    .all(|it| progress.index(it.group) >= it.index)
            {
                return node.clone();
            }
            sleep(interval).await;
            interval = max_interval.min(interval * 2);
        }
    }
}

/// Returns the target of each shard of a keyspace; none if the keyspace has not been used. Without a
/// leader it never completes, so that the command times out.
async fn locate(
    cluster: &ClusterAccess,
    keyspace: &str,
    until_ms: u64,
) -> Result<Vec<Target>, String> {
    let exists = ShardPlacement::first(&cluster.node_core.view(), keyspace).is_some();
    let Some(strong) = cluster.config.strong.as_ref().filter(|_| exists) else {
        return Ok(Vec::new());
    };
    let (mut targets, mut slot) = (Vec::new(), 0);
    while slot < SLOTS {
        let call = RaftCall::new(keyspace, frozen::locate(slot), Deadline::AtMs(until_ms));
        let position = match strong.gateway().execute(call).await {
            Ok(reply) => Position::decode(&reply).filter(|it| it.slots.1 > slot),
            Err(Failure::Refused(text)) => return Err(text),
            _ => std::future::pending().await,
        };
        let position = position.ok_or("ERR the leader sent a corrupt position")?;
        let shards = ShardPlacement::all(&cluster.node_core.view(), keyspace).into_iter();
        let shard = shards.filter(|it| it.group == position.holder.group);
        targets.push(Target {
            group: position.holder.group,
            index: position.index,
            nodes: shard
                .flat_map(|it| it.nodes)
                .chain([position.holder.node])
                .collect(),
        });
        slot = position.slots.1;
    }
    Ok(targets)
}
