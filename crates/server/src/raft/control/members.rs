//! Chooses the members of a keyspace's groups.
//!
//! The choice is recorded in the ring, and each leader reconfigures its group towards it.

use std::collections::BTreeSet;

use rkv_messages::raft_control::{ControlError, ControlResult, MemberChange, reason};
use rkv_messages::raft_status::{GroupStatus, RaftStatus};
use rkv_messages::request::Remedy;
use rkv_ring::{AdminError, KeyspaceChange, NodeName, Status};
use tokio::time::Instant;

use super::{ANY_RING, RaftControl, RingVersion, error, node_error, pause, ring_error};
use crate::raft::may_run;

/// Maximum number of retries after a concurrent choice.
const MAX_CONFLICTS: usize = 3;

type Nodes = BTreeSet<NodeName>;

impl RaftControl {
    pub(super) async fn change_members(
        &self,
        change: &MemberChange,
        deadline: Instant,
    ) -> ControlResult {
        self.check_nodes(change, &self.status().await?)?;
        self.bootstrap(deadline).await?;
        let mut conflicts = 0;
        loop {
            let (expected, members) = self.await_turn(change, deadline).await?;
            if members == expected {
                return self.await_placement(&members, ANY_RING, deadline).await;
            }
            let choice = KeyspaceChange::Members {
                name: self.keyspace.clone(),
                expected,
                members: members.clone(),
            };
            match self.submit(choice).await {
                Ok(ring) => return self.await_placement(&members, ring, deadline).await,
                // This node's ring was outdated. It has the other choice now.
                Err(failure)
                    if failure.error.reason == reason::CHANGE_IN_PROGRESS
                        && conflicts < MAX_CONFLICTS =>
                {
                    conflicts += 1
                }
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Fails if the change names a node that cannot be added or removed.
    fn check_nodes(&self, change: &MemberChange, status: &RaftStatus) -> Result<(), ControlError> {
        let view = self.node_core.view();
        let state = |node: &NodeName| view.ring().members.get(node).map(|it| it.status);
        let added = match change {
            MemberChange::Add(node) => vec![node],
            MemberChange::Set(nodes) if nodes.is_empty() => return Err(last_member()),
            MemberChange::Set(nodes) => nodes.iter().collect(),
            MemberChange::Remove(node)
                if state(node).is_none() && !status.chosen_members.contains(node) =>
            {
                return Err(unknown_node(node));
            }
            MemberChange::Remove(_) | MemberChange::Automatic => Vec::new(),
        };
        for node in added {
            let mut groups = status.groups.iter();
            let is_voter = !status.groups.is_empty() && groups.all(|it| votes(it, node));
            if !matches!(state(node), Some(Status::Valid | Status::Down)) {
                return Err(unknown_node(node));
            } else if let Some(name) = self
                .machine_name(&view)
                .filter(|it| !may_run(&view, node, it))
            {
                let problem = format!("does not run the machine {name}: deploy it there first");
                return Err(node_error(reason::MISSING_MACHINE, node, &problem));
            } else if !is_voter && !view.is_up(node) {
                let problem = "is unreachable, so it cannot receive a replica: start it first";
                return Err(node_error(reason::NODE_DOWN, node, problem));
            }
        }
        Ok(())
    }

    /// Waits until the change can start, for at most half of the remaining time. Returns the
    /// current choice and the new one.
    async fn await_turn(
        &self,
        change: &MemberChange,
        deadline: Instant,
    ) -> Result<(Nodes, Nodes), ControlError> {
        let now = Instant::now();
        let deadline = now + deadline.saturating_duration_since(now) / 2;
        loop {
            let status = self.status().await?;
            let members = next_choice(change, &status)?;
            let mut groups = status.groups.iter();
            let obstacle = if status.groups.is_empty() || groups.any(|it| it.leader.is_none()) {
                self.no_leader()
            } else if members != status.chosen_members && must_wait(change, &status) {
                let name = self.keyspace.clone();
                ring_error(AdminError::ChangeInProgress { name })
            } else {
                return Ok((status.chosen_members, members));
            };
            if !pause(deadline).await {
                return Err(obstacle);
            }
        }
    }

    /// Waits until every group has committed the configuration that `members` asks for.
    async fn await_placement(
        &self,
        members: &Nodes,
        ring: RingVersion,
        deadline: Instant,
    ) -> ControlResult {
        let name = &self.keyspace;
        loop {
            // The ring has the change, so no error may claim that nothing was changed.
            let status = self.status_since(ring).await.map_err(|mut failure| {
                failure.error.remedy = Remedy::Unknown;
                failure
            })?;
            let id = self.node_core.view().id();
            if status.chosen_members == *members && status.groups.iter().all(|it| it.is_placed) {
                return Ok(status);
            } else if status.chosen_members != *members && (id.lineage, id.epoch) > ring {
                let text = format!("another request has changed the members of {name} since");
                return Err(error(Remedy::Unknown, "refused", "superseded", text));
            } else if !pause(deadline).await {
                let text = format!(
                    "the members of {name} are chosen, but its groups are still moving: `rkv raft \
                     status {name}` shows their progress"
                );
                return Err(error(Remedy::Unknown, "refused", "still_moving", text));
            }
        }
    }
}

/// Returns the chosen members after `change`.
///
/// An addition or removal starts from the nodes on which the groups are placed now. These are the
/// ring's if none were chosen, and they include the substitutes of chosen nodes that have left.
fn next_choice(change: &MemberChange, status: &RaftStatus) -> Result<Nodes, ControlError> {
    let (node, is_added) = match change {
        MemberChange::Set(nodes) => return Ok(nodes.clone()),
        MemberChange::Automatic => return Ok(Nodes::new()),
        MemberChange::Add(node) => (node, true),
        MemberChange::Remove(node) => (node, false),
    };
    let mut members = status.chosen_members.clone();
    let placements = || status.groups.iter().map(|group| &group.placement);
    if placements().any(|nodes| nodes.contains(node) != is_added) {
        let distinct: BTreeSet<&Nodes> = placements().collect();
        let Some(current) = distinct.first().filter(|_| distinct.len() == 1) else {
            let text = "the shards are on different nodes: choose all members at once";
            return Err(error(Remedy::Yours, "refused", reason::SHARDS_DIFFER, text));
        };
        members.clone_from(current);
        if is_added {
            members.insert(node.clone());
        }
    }
    if !is_added && members.remove(node) && members.is_empty() {
        return Err(last_member());
    }
    Ok(members)
}

/// Returns whether `change` builds on a configuration that is not committed yet. Removing a node
/// that does not vote yet cancels its addition, so it never waits.
fn must_wait(change: &MemberChange, status: &RaftStatus) -> bool {
    let mut moving = status.groups.iter().filter(|group| !group.is_placed);
    match change {
        MemberChange::Add(_) => moving.next().is_some(),
        MemberChange::Remove(node) => moving.any(|group| votes(group, node)),
        MemberChange::Set(_) | MemberChange::Automatic => false,
    }
}

pub(super) fn votes(group: &GroupStatus, node: &NodeName) -> bool {
    group
        .member(node)
        .is_some_and(|it| it.is_voter == Some(true))
}

fn last_member() -> ControlError {
    let text = "a group needs at least one member: add another one first";
    error(Remedy::Yours, "refused", reason::LAST_MEMBER, text)
}

pub(super) fn unknown_node(node: &NodeName) -> ControlError {
    let problem = "is not a member of the cluster, or is joining or leaving: see `rkv cluster \
                   members`";
    node_error(reason::UNKNOWN_NODE, node, problem)
}
