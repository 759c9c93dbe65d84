//! Moves the master to another node, by transferring the leadership of database 0.

use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rkv_messages::raft_control::RaftChange;
use rkv_resp::Reply;
use rkv_server::ShardPlacement;
use rkv_server::raft::control::RaftControl;
use tokio::time::{sleep, timeout};

use super::Sentinel;
use super::master::Topology;
use crate::server::Server;

/// Timeout of `SENTINEL FAILOVER`.
pub(super) const FAILOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time by which a handover delays a shutdown.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between checks whether a handover still has a candidate.
const CANDIDATE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

const NO_CANDIDATE: &str = "NOGOODSLAVE No suitable replica to promote";

impl Sentinel {
    /// Prepares a shutdown. If this node is the master, makes another node the master and notifies
    /// the subscribers, while both nodes still serve requests.
    pub async fn hand_over(&self) {
        let Some(server) = self.server.get().and_then(Weak::upgrade) else {
            return;
        };
        if self.master().as_ref() == Some(&server.config.announced) {
            tokio::select! {
                _ = self.fail_over(&server) => {}
                // The other replicas may be stopping too.
                () = candidates_gone(&server) => {}
                () = sleep(HANDOVER_TIMEOUT) => {
                    tracing::warn!("failed to hand over database 0 in time; stopping anyway");
                }
            }
        }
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
        let (Some(strong), Some(has_candidate)) = (&server.config.strong, has_candidate(server))
        else {
            return Reply::error(format!("{NO_CANDIDATE}: database 0 has no Raft group"));
        };
        if !has_candidate {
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
        if let Err(failure) = control.change(election, FAILOVER_TIMEOUT).await {
            return Reply::error(format!("ERR {}", failure.error.text));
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

/// Returns whether a replica of database 0 besides the master is up; `None` without a Raft group.
fn has_candidate(server: &Server) -> Option<bool> {
    let view = server.node_core.view();
    let shard = ShardPlacement::first(&view, server.config.first_database())?;
    Some(shard.nodes.iter().filter(|node| view.is_up(node)).count() >= 2)
}

/// Waits until no other node can become the master.
async fn candidates_gone(server: &Server) {
    while has_candidate(server) == Some(true) {
        sleep(CANDIDATE_CHECK_INTERVAL).await;
    }
}
