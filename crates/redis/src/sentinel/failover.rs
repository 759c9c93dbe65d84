//! Moves the master to another node, by transferring the leadership of database 0.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rkv_messages::raft_control::{RaftChange, reason};
use rkv_resp::Reply;
use rkv_server::ShardPlacement;
use rkv_server::raft::control::RaftControl;
use rkv_server::shutdown::{Observation, Phase, Replicas};
use tokio::time::timeout;

use super::Sentinel;
use super::master::Topology;
use crate::server::Server;

/// Timeout of `SENTINEL FAILOVER`.
pub(super) const FAILOVER_TIMEOUT: Duration = Duration::from_secs(10);

const NO_CANDIDATE: &str = "NOGOODSLAVE No suitable replica to promote";

impl Sentinel {
    /// Prepares a shutdown. If this node is the master, makes another node the master and notifies
    /// the subscribers, while both nodes still serve requests.
    pub async fn hand_over(&self) {
        let Some(server) = self.server.get().and_then(Weak::upgrade) else {
            return;
        };
        let observe = || Observation {
            is_master: self.master().as_ref() == Some(&server.config.announced),
            replicas: replicas(&server).unwrap_or_default(),
            ..Observation::default()
        };
        Phase::Handover.run(observe, self.fail_over(&server)).await;
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Executes `SENTINEL FAILOVER`. Replies once this node names another master.
    pub(super) async fn fail_over(&self, server: &Server) -> Reply {
        if server.cluster.remote_master().is_some() {
            return Reply::error("ERR this cluster is a standby: use `rkv standby switchover`");
        }
        let Ok(_guard) = self.failover.try_lock() else {
            return Reply::error("INPROG Failover already in progress");
        };
        match timeout(FAILOVER_TIMEOUT, self.transfer(server)).await {
            Ok(reply) => reply,
            Err(_) => Reply::error("ERR no other master was elected in time: see `rkv status`"),
        }
    }

    async fn transfer(&self, server: &Server) -> Reply {
        let (Some(strong), Some(replicas)) = (&server.config.strong, replicas(server)) else {
            return Reply::error(format!("{NO_CANDIDATE}: database 0 has no Raft group"));
        };
        if !replicas.can_elect_successor() {
            return Reply::error(NO_CANDIDATE);
        }
        let before = self.master();
        let control = RaftControl::new(
            server.node_core.clone(),
            strong.clone(),
            server.config.first_database().to_owned(),
        );
        let election = RaftChange::Election {
            slot: 0,
            candidate: None,
        };
        match control.change(election, FAILOVER_TIMEOUT).await {
            Ok(_) => {}
            Err(failure) if failure.error.reason == reason::NO_CANDIDATE => {
                return Reply::error(NO_CANDIDATE);
            }
            Err(failure) => return Reply::error(format!("ERR {}", failure.error.text)),
        }
        let has_moved = |topology: &Topology| {
            topology.is_master_up && topology.master.as_ref().map(|it| &it.redis) != before.as_ref()
        };
        // The sender is a field of `self`, so the channel stays open.
        let _ = self.topology.subscribe().wait_for(has_moved).await;
        Reply::OK
    }

    /// Returns the Redis address of the current or last master.
    fn master(&self) -> Option<String> {
        let topology = self.topology.borrow();
        topology.master.as_ref().map(|it| it.redis.clone())
    }
}

/// Counts the replicas of database 0; `None` if it has no Raft group.
fn replicas(server: &Server) -> Option<Replicas> {
    let view = server.node_core.view();
    let shard = ShardPlacement::first(&view, server.config.first_database())?;
    Some(Replicas {
        total: shard.nodes.len(),
        up: shard.nodes.iter().filter(|node| view.is_up(node)).count(),
    })
}
