//! Changes the membership of an embedded node's cluster.

use std::sync::Arc;
use std::time::Duration;

use rkv_kv::NodeCore;
use rkv_ring::cluster::{AdminReply, AdminRequest};
use rkv_ring::member::{MAX_WEIGHT, is_weight};
use rkv_ring::{NodeName, PartitionCount};
use rkv_server::membership::convergence::{obstacles, pending_joins};
use rkv_server::membership::retry_while_unreachable;
use rkv_storage::stall_factor;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::error::NodeError;
use crate::handle::NodeHandle;
use crate::handle::plan::Plan;
use crate::supervisor::StopReason;

/// Timeout of a membership request. Well above the time after which the ring state machine reports
/// that it has no majority.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for the members' reports.
const REPORT_TIMEOUT_MS: u64 = 1_000;
/// Interval between checks whether the cluster has settled.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// # Membership
///
/// Membership changes are staged first, and take effect together when their plan is committed.
///
/// A change waits about 10 s for a member or a joining node that does not answer, and then fails
/// with [`NotReachable`](crate::AdminError::NotReachable).
///
/// ```no_run
/// # use rkv_node::prelude::*;
/// # async fn run(first: NodeHandle, second: NodeHandle) -> Result<(), NodeError> {
/// second.join(first.peer_address()).await?;
/// if let Some(plan) = first.plan().await? {
///     first.commit(&plan).await?;
/// }
/// second.wait_settled(std::time::Duration::from_secs(60)).await?;
/// # Ok(())
/// # }
/// ```
impl NodeHandle {
    /// Stages this node's join to the cluster of the node whose peer listener is at `peer`.
    ///
    /// Only a cluster of one can join. If it holds no data, it rejects requests until a member of
    /// the other cluster has [committed](NodeHandle::commit) the join.
    pub async fn join(&self, peer: impl AsRef<str>) -> Result<(), NodeError> {
        let peer = peer.as_ref().trim().to_owned();
        if !rkv_config::keys::address(&peer).is_ok_and(|(_, port)| port > 0) {
            return Err(NodeError::BadAddress(peer));
        }
        self.admin(AdminRequest::Join { peer }).await.map(drop)
    }

    /// Stages this node's departure. After the commit it hands off its replicas, and then stops
    /// with [`StopReason::Removed`]. The last member cannot leave.
    pub async fn leave(&self) -> Result<(), NodeError> {
        let node = self.name().clone();
        self.admin(AdminRequest::Leave { node }).await.map(drop)
    }

    /// Stages the removal of a member that is permanently lost. After the commit its replicas are
    /// rebuilt from the others, so data that no other member has is lost.
    pub async fn remove(&self, node: impl Into<NodeName>) -> Result<(), NodeError> {
        let node = node.into();
        self.admin(AdminRequest::Remove { node }).await.map(drop)
    }

    /// Stages the handoff of all replicas of `node` to the joining node `with`. `node` then leaves.
    pub async fn replace(
        &self,
        node: impl Into<NodeName>,
        with: impl Into<NodeName>,
    ) -> Result<(), NodeError> {
        let (node, with, force) = (node.into(), with.into(), false);
        self.admin(AdminRequest::Replace { node, with, force })
            .await
            .map(drop)
    }

    /// Stages a member's share of the replicas, relative to the other members. The default is 1.
    pub async fn set_weight(
        &self,
        node: impl Into<NodeName>,
        weight: f64,
    ) -> Result<(), NodeError> {
        if !is_weight(weight) {
            let text = format!("the weight must be above 0 and at most {MAX_WEIGHT}, not {weight}");
            return Err(NodeError::BadArgument(text));
        }
        let node = node.into();
        self.admin(AdminRequest::Weight { node, weight })
            .await
            .map(drop)
    }

    /// Stages a member's failure domain. `None` removes the member from its zone.
    pub async fn set_zone(
        &self,
        node: impl Into<NodeName>,
        zone: Option<&str>,
    ) -> Result<(), NodeError> {
        if let Some(Err(error)) = zone.map(rkv_config::keys::node_name) {
            return Err(NodeError::BadArgument(format!("a zone {error}")));
        }
        let (node, zone) = (node.into(), zone.map(str::to_owned));
        self.admin(AdminRequest::Zone { node, zone })
            .await
            .map(drop)
    }

    /// Stages a new number of partitions: a power of two from 8 to 16,384.
    pub async fn resize(&self, partitions: u16) -> Result<(), NodeError> {
        let partitions = PartitionCount::new(partitions)
            .map_err(|error| NodeError::BadArgument(error.to_string()))?;
        self.admin(AdminRequest::Resize { partitions })
            .await
            .map(drop)
    }

    /// Discards all staged changes.
    pub async fn clear_plan(&self) -> Result<(), NodeError> {
        self.admin(AdminRequest::Clear).await.map(drop)
    }

    /// Returns what a commit would do, or `None` if nothing is staged in this node's cluster.
    pub async fn plan(&self) -> Result<Option<Plan>, NodeError> {
        match self.admin(AdminRequest::Plan).await? {
            AdminReply::Plan(plan) => Ok(plan.map(|plan| Plan::of(*plan))),
            AdminReply::Done { .. } => Err(NodeError::Internal(
                "the ring driver's reply is not a plan".to_owned(),
            )),
        }
    }

    /// Commits `plan`, which starts its transfers. Fails with
    /// [`PlanChanged`](crate::AdminError::PlanChanged) if other changes have been staged since.
    ///
    /// With the Cargo feature `http`, it fails with [`NodeError::Api`] and the reason
    /// `disk_too_small` if the transfers would fill a member's disk. To commit such a plan, pass
    /// `/v1/cluster/commit?ignore_disk_space=true` to `api_post`. Likewise, the reason
    /// `service_not_deployed` means that a member would give up partitions with entries of a service
    /// that its program lacks, and `accept_data_loss=true` gives those entries up.
    pub async fn commit(&self, plan: &Plan) -> Result<(), NodeError> {
        // The commit itself rejects a plan that is no longer staged.
        #[cfg(feature = "http")]
        if let AdminReply::Plan(Some(staged)) = self.admin(AdminRequest::Plan).await?
            && staged.id == plan.id
        {
            self.check_plan(*staged).await?;
        }
        let request = AdminRequest::Commit {
            plan: Some(plan.id.clone()),
            wall_ms: self.node_core()?.wall_ms(),
        };
        self.admin(request).await.map(drop)
    }

    /// Cancels the transfers of committed plans. Replicas and leaving nodes stay where they are.
    pub async fn cancel_transfers(&self) -> Result<(), NodeError> {
        self.admin(AdminRequest::Cancel).await.map(drop)
    }

    /// Marks an unreachable member as down, so that changes do not wait for it. It needs no commit.
    pub async fn mark_down(&self, node: impl Into<NodeName>) -> Result<(), NodeError> {
        let node = node.into();
        self.admin(AdminRequest::Down { node }).await.map(drop)
    }

    /// Enables the newest data format, as `rkv cluster upgrade` does. It needs all members to be
    /// up, and no commit. **Afterwards no member can be downgraded.**
    pub async fn upgrade(&self) -> Result<(), NodeError> {
        let is_joining = self.node_core().map(|node_core| {
            node_core.join_gate().awaits_join() || node_core.join_gate().contact().is_some()
        });
        if is_joining? {
            let node = self.name().clone();
            return Err(NodeError::Rejected(crate::AdminError::NotMember { node }));
        }
        self.admin(AdminRequest::Upgrade).await.map(drop)
    }

    /// Waits until this node has caught up and the cluster has converged, as
    /// `rkv cluster wait --allow-unreachable` does: the reachable members have the same ring, no
    /// transfer is pending, and every Raft group has a leader and its replicas.
    ///
    /// A node whose own join is staged waits for the commit. A node that has left its cluster has
    /// nothing to wait for. After `within`, fails with [`NodeError::NotSettled`] and the reasons.
    pub async fn wait_settled(&self, within: Duration) -> Result<(), NodeError> {
        let mut reasons = vec!["the members have not reported yet".to_owned()];
        let poll = async {
            loop {
                reasons = match self.obstacles().await {
                    Ok(reasons) if reasons.is_empty() => return,
                    Ok(reasons) => reasons,
                    // The node may be restarting.
                    Err(error) => vec![error.to_string()],
                };
                sleep(POLL_INTERVAL).await;
            }
        };
        let settled = timeout(within, async {
            tokio::select! {
                () = poll => Ok(()),
                stopped = self.stopped() => match stopped? {
                    StopReason::Removed => Ok(()),
                    StopReason::Shutdown => Err(NodeError::NotRunning),
                },
            }
        });
        let settled = settled.await;
        settled.unwrap_or(Err(NodeError::NotSettled(reasons)))
    }

    /// Returns the reasons why the cluster has not settled.
    async fn obstacles(&self) -> Result<Vec<String>, NodeError> {
        // A join can begin or complete while reports are collected, so check before and after.
        let mut reasons = pending_joins(&*self.node_core()?);
        let (sender, reports) = oneshot::channel();
        let done = Box::new(move |reports| drop(sender.send(reports)));
        self.node_core()?.queries().reports(REPORT_TIMEOUT_MS, done);
        let reports = reports.await.map_err(|_| NodeError::NotRunning)?;
        let node_core = self.node_core()?;
        reasons.extend(pending_joins(&node_core));
        reasons.extend(obstacles(&node_core.view(), &reports));
        if !node_core.has_arrived() {
            let name = self.name();
            reasons.push(format!("{name} is catching up or reaches no majority"));
        } else {
            let (_, strong) = self.supervisor.state.borrow().parts()?;
            reasons.extend(strong.catch_up().review(&node_core.view(), &reports));
        }
        reasons.sort();
        reasons.dedup();
        Ok(reasons)
    }

    async fn admin(&self, request: AdminRequest) -> Result<AdminReply, NodeError> {
        let attempt = || async {
            let (sender, reply) = oneshot::channel();
            let done = Box::new(move |reply| drop(sender.send(reply)));
            self.node_core()?.admin(request.clone(), done);
            match timeout(stall_factor::scale(ADMIN_TIMEOUT), reply).await {
                Ok(Ok(reply)) => Ok(reply),
                Ok(Err(_)) | Err(_) => Err(NodeError::NoReply),
            }
        };
        let reply = retry_while_unreachable(attempt).await?;
        reply.map_err(NodeError::Rejected)
    }

    fn node_core(&self) -> Result<Arc<NodeCore>, NodeError> {
        Ok(self.supervisor.state.borrow().parts()?.0)
    }
}
