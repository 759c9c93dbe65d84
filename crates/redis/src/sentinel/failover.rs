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

/// The reason for a failover.
#[derive(Clone, Copy)]
pub(super) enum Cause {
    /// `SENTINEL FAILOVER`.
    Request,
    /// This node is stopping.
    Shutdown,
}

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
        let failover = self.fail_over(&server, Cause::Shutdown);
        Phase::Handover.run(observe, failover).await;
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Moves the master, and returns the reply to `SENTINEL FAILOVER` once this node names the new
    /// one.
    pub(super) async fn fail_over(&self, server: &Server, cause: Cause) -> Reply {
        if server.cluster.remote_master().is_some() {
            return Reply::error("ERR this cluster is a standby: use `rkv standby switchover`");
        }
        let Ok(_guard) = self.failover.try_lock() else {
            return Reply::error("INPROG Failover already in progress");
        };
        match timeout(FAILOVER_TIMEOUT, self.transfer(server, cause)).await {
            Ok(reply) => reply,
            Err(_) => Reply::error("ERR no other master was elected in time: see `rkv status`"),
        }
    }

    async fn transfer(&self, server: &Server, cause: Cause) -> Reply {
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
            server.cluster.first_database().to_owned(),
        );
        let result = match cause {
            Cause::Request => {
                let election = RaftChange::Election {
                    slot: 0,
                    candidate: None,
                };
                control.change(election, FAILOVER_TIMEOUT).await
            }
            // This Sentinel may not have noticed yet that another node has become the leader.
            Cause::Shutdown => control.elect_other_node(0, FAILOVER_TIMEOUT).await,
        };
        let elected_term = match result {
            Ok(status) => status.group_at(0).and_then(|group| group.term),
            Err(failure) if failure.error.reason == reason::NO_CANDIDATE => {
                return Reply::error(NO_CANDIDATE);
            }
            Err(failure) => return Reply::error(format!("ERR {}", failure.error.text)),
        };
        let has_moved =
            |topology: &Topology| names_winner(topology, elected_term, before.as_deref());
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

/// Returns whether `topology` names the winner of the election of `term`.
///
/// The term decides, because the master from `before` the election may have been outdated, and so
/// may be the winner. The address decides only for a winner that does not announce itself.
fn names_winner(topology: &Topology, term: Option<u64>, before: Option<&str>) -> bool {
    let master = topology.master.as_ref().filter(|_| topology.is_master_up);
    master.is_some_and(|master| match master.leadership {
        Some((_, master_term)) => Some(master_term) >= term,
        None => Some(master.redis.as_str()) != before,
    })
}

/// Counts the replicas of database 0; `None` if it has no Raft group.
fn replicas(server: &Server) -> Option<Replicas> {
    let view = server.node_core.view();
    let shard = ShardPlacement::first(&view, server.cluster.first_database())?;
    Some(Replicas {
        total: shard.nodes.len(),
        up: shard.nodes.iter().filter(|node| view.is_up(node)).count(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sentinel::master::Announcement;

    fn topology(master: &str, term: Option<u64>) -> Topology {
        Topology {
            master: Some(Announcement {
                redis: master.to_owned(),
                sentinel: String::new(),
                run_id: String::new(),
                leadership: term.map(|term| (1, term)),
            }),
            is_master_up: true,
            sentinels: Vec::new(),
        }
    }

    #[test]
    fn failover_ends_with_the_winner_even_if_an_outdated_sentinel_named_it_before() {
        let has_ended = |topology: &Topology| names_winner(topology, Some(3), Some("b"));
        assert!(!has_ended(&topology("b", None)));
        assert!(!has_ended(&topology("a", Some(2))));
        assert!(has_ended(&topology("b", Some(3))));
        assert!(has_ended(&topology("c", None)));
        let down = Topology {
            is_master_up: false,
            ..topology("b", Some(3))
        };
        assert!(!has_ended(&down));
    }
}
