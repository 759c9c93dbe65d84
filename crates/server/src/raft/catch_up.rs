//! Keeps a starting node unready until its Raft replicas have caught up, so that a rolling restart
//! does not stop the next node too early.
//!
//! - Each shard is awaited only until its replica has caught up once. Later load cannot make the
//!   node unready again.
//! - A shard that cannot elect a leader is not waited for, because no replica could catch up.
//! - If every member waits for some shard, none does: no node would be left to serve.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use rkv_kv::NodeCore;
use rkv_ring::{ClusterId, NodeName};
use rkv_vnode::View;

use super::shard_quorum::{Reports, ShardQuorum};

/// Timeout for the members' reports.
const REPORT_TIMEOUT_MS: u64 = 2_000;
/// The pause between two queries doubles within these bounds.
const MIN_PAUSE_MS: u64 = 100;
const MAX_PAUSE_MS: u64 = 2_000;

/// The progress of a node's Raft replicas since it started, or since it joined its cluster.
#[derive(Default)]
pub struct CatchUp(Mutex<Progress>);

#[derive(Default)]
struct Progress {
    cluster: Option<ClusterId>,
    /// The groups that have not caught up yet; `None` before the first review.
    pending: Option<BTreeSet<u64>>,
    /// The result of the last review.
    is_waiting: bool,
    /// The earliest time of the next query; `u64::MAX` during one.
    query_at_ms: u64,
    pause_ms: u64,
}

impl Progress {
    /// Starts over if the node has joined another cluster.
    fn follow(&mut self, view: &View) -> &mut Progress {
        let cluster = Some(view.id().cluster);
        if self.cluster != cluster {
            *self = Progress {
                cluster,
                ..Progress::default()
            };
        }
        self
    }

    fn is_complete(&self) -> bool {
        self.pending.as_ref().is_some_and(BTreeSet::is_empty)
    }

    fn review(&mut self, view: &View, reports: &Reports) -> Option<String> {
        let obstacle = self.obstacle(view, reports);
        self.is_waiting = obstacle.is_some();
        obstacle
    }

    fn obstacle(&mut self, view: &View, reports: &Reports) -> Option<String> {
        if self.is_complete() {
            return None;
        }
        let mut rings = reports.values().filter_map(|report| report.ring);
        if self.pending.is_none() && rings.any(|ring| ring.supersedes(&view.id())) {
            return Some("this node has not received the latest ring".to_owned());
        }
        let shards = ShardQuorum::all(view, reports);
        let was_pending = |group| self.pending.as_ref().is_none_or(|it| it.contains(&group));
        let is_pending = |shard: &&ShardQuorum<'_>| {
            was_pending(shard.group) && shard.awaits(view.me()) != Some(false)
        };
        let pending = Vec::from_iter(shards.iter().filter(is_pending));
        self.pending = Some(pending.iter().map(|shard| shard.group).collect());

        let mut awaited = pending.iter();
        let shard = awaited.find(|it| it.leader.is_some() || it.expects_leader())?;
        let is_behind = |node: &NodeName| shards.iter().any(|it| it.awaits(node) == Some(true));
        let are_all_behind = view.peers_up().chain([view.me()]).all(is_behind);
        (!are_all_behind).then(|| {
            let label = &shard.label;
            format!("this node's replica of keyspace {label} has not caught up with a leader")
        })
    }
}

impl CatchUp {
    /// Returns whether all replicas have caught up since the start.
    pub fn is_complete(&self, view: &View) -> bool {
        self.0.lock().follow(view).is_complete()
    }

    /// Returns whether the node had to wait at the last review. Before the first, it waits if the
    /// ring has any shard.
    pub fn is_waiting(&self, view: &View) -> bool {
        let mut progress = self.0.lock();
        match progress.follow(view).pending {
            Some(_) => progress.is_waiting,
            None => !ShardQuorum::all(view, &Reports::new()).is_empty(),
        }
    }

    /// Records the replicas that have caught up according to the members' reports. Returns what
    /// the node waits for, or `None` if it need not wait now.
    pub fn review(&self, view: &View, reports: &Reports) -> Option<String> {
        self.0.lock().follow(view).review(view, reports)
    }

    /// Queries the members while replicas are pending, so that the result does not depend on when
    /// the node is first probed.
    pub(crate) fn tick(self: &Arc<Self>, node_core: &Arc<NodeCore>) {
        let view = node_core.view();
        {
            let mut progress = self.0.lock();
            let progress = progress.follow(&view);
            let is_due = !progress.is_complete() && node_core.now_ms() >= progress.query_at_ms;
            if !is_due || !node_core.readiness().has_started() {
                return;
            }
            progress.query_at_ms = u64::MAX;
        }
        let (catch_up, weak) = (self.clone(), Arc::downgrade(node_core));
        let done = move |reports: Reports| {
            let Some(node_core) = weak.upgrade() else {
                return;
            };
            let current = node_core.view();
            if current.id().cluster == view.id().cluster {
                let mut progress = catch_up.0.lock();
                progress.follow(&current).review(&current, &reports);
                progress.pause_ms = (2 * progress.pause_ms).clamp(MIN_PAUSE_MS, MAX_PAUSE_MS);
                progress.query_at_ms = node_core.now_ms() + progress.pause_ms;
            }
        };
        node_core
            .queries()
            .reports(REPORT_TIMEOUT_MS, Box::new(done));
    }
}
