//! Forces an election.
//!
//! A working leader is asked to transfer leadership, which keeps the group available. Without one,
//! or if the transfer does not complete, the candidate starts an election by itself.

use std::time::Duration;

use rkv_messages::raft_control::{ControlError, ControlResult, reason};
use rkv_messages::raft_status::{GroupStatus, MemberStatus, ReplicaRole};
use rkv_messages::request::Remedy;
use rkv_ring::{NodeName, SLOTS};
use tokio::time::Instant;

use super::members::{unknown_node, votes};
use super::{RaftControl, error, group_id, node_error, pause};

/// Time that a leader gets to transfer leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Time that a live voter gets to report its replica.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The first election may have been under way already, or the candidate's log may have been behind.
const MAX_ELECTIONS: usize = 2;

impl RaftControl {
    pub(super) async fn elect(
        &self,
        slot: u16,
        named: Option<NodeName>,
        deadline: Instant,
    ) -> ControlResult {
        if slot >= SLOTS {
            let text = format!("a hash slot is a number below {SLOTS}, not {slot}");
            return Err(error(Remedy::Yours, "usage", "bad_slot", text));
        }
        let view = self.node_core.view();
        if let Some(node) = named
            .as_ref()
            .filter(|it| !view.ring().members.contains_key(*it))
        {
            return Err(unknown_node(node));
        }
        let mut status = match &named {
            Some(node) => self.status_with_report(slot, node, deadline).await?,
            None => self.status().await?,
        };
        for _ in 0..MAX_ELECTIONS {
            let group = status.group_at(slot).ok_or_else(|| self.no_leader())?;
            let candidate = match &named {
                Some(node) => check_candidate(group, node)?,
                None => best_candidate(group).ok_or_else(|| self.no_leader())?,
            };
            let candidate = candidate.clone();
            if group.leader.as_ref() != Some(&candidate) {
                status = self.campaign(group, &candidate, deadline).await?;
            }
            let winner = status.group_at(slot).and_then(|it| it.leader.as_ref());
            if winner == Some(&candidate) {
                // With a past term, this only keeps the balancer from moving leadership.
                self.send_elect(&candidate, slot, &candidate, 0);
                break;
            } else if named.is_none() {
                break;
            }
        }
        Ok(status)
    }

    /// Returns the status, after waiting briefly for the report of `node` if it is a live voter.
    /// Nodes refresh their reports periodically, so the leader may list a new voter first.
    async fn status_with_report(
        &self,
        slot: u16,
        node: &NodeName,
        deadline: Instant,
    ) -> ControlResult {
        let deadline = deadline.min(Instant::now() + FIRST_REPORT_TIMEOUT);
        loop {
            let status = self.status().await?;
            let member = status.group_at(slot).and_then(|it| it.member(node));
            let is_missing = member
                .is_some_and(|it| it.is_voter == Some(true) && it.role.is_none())
                && self.node_core.view().is_up(node);
            if !is_missing || !pause(deadline).await {
                return Ok(status);
            }
        }
    }

    /// Ends the group's current term, and waits for the leader of a later one.
    async fn campaign(
        &self,
        before: &GroupStatus,
        candidate: &NodeName,
        deadline: Instant,
    ) -> ControlResult {
        let (slot, term) = (before.first_slot, before.term.unwrap_or(0));
        let mut force_at = Instant::now();
        let leader = before.leader.as_ref().and_then(|it| before.member(it));
        if let Some(leader) = leader.filter(|it| is_running(it)) {
            self.send_elect(&leader.node, slot, candidate, term);
            force_at += TRANSFER_TIMEOUT;
        }
        loop {
            if Instant::now() >= force_at {
                self.send_elect(candidate, slot, candidate, term);
            }
            if !pause(deadline).await {
                let name = &self.keyspace;
                let text = format!(
                    "no new leader of {name} was elected in time: `rkv raft status {name}` shows \
                     whether a majority is up"
                );
                return Err(error(Remedy::Again, "refused", "no_leader", text));
            }
            let status = self.status().await?;
            let group = status.group_at(slot);
            if group.is_some_and(|it| it.leader.is_some() && it.term > Some(term)) {
                return Ok(status);
            }
        }
    }

    fn send_elect(&self, to: &NodeName, slot: u16, candidate: &NodeName, term: u64) {
        let view = self.node_core.view();
        let keyspace = view.ring().keyspaces.named(&self.keyspace);
        let shards = keyspace.map_or(Vec::new(), |(number, it)| it.shards(number));
        if let Some(shard) = shards.iter().find(|it| (it.first..it.end).contains(&slot)) {
            let group = group_id(&view, shard);
            self.strong.elect(to, group, candidate, term);
        }
    }
}

/// Returns whether a member has reported a working replica, and so understands the request.
fn is_running(member: &MemberStatus) -> bool {
    member.role.is_some_and(|role| role != ReplicaRole::Stopped)
}

fn check_candidate<'a>(
    group: &GroupStatus,
    node: &'a NodeName,
) -> Result<&'a NodeName, ControlError> {
    if !votes(group, node) {
        let problem = "is not a voter of this group: see `rkv raft status`";
        Err(node_error(reason::NOT_VOTER, node, problem))
    } else if !group.member(node).is_some_and(is_running) {
        let problem = "has not reported a running replica: it is down, has stopped, or runs a \
                       version that is too old; see `rkv status`";
        Err(node_error(reason::NODE_DOWN, node, problem))
    } else {
        Ok(node)
    }
}

/// Returns the running voter with the most up-to-date log. The leader is the last resort.
fn best_candidate(group: &GroupStatus) -> Option<&NodeName> {
    let voters = group.members.iter().filter(|it| it.is_voter == Some(true));
    let rank = |it: &&MemberStatus| {
        let is_follower = group.leader.as_ref() != Some(&it.node);
        (is_follower, it.last_term, it.last_index)
    };
    let best = voters.filter(|it| is_running(it)).max_by_key(rank)?;
    Some(&best.node)
}
