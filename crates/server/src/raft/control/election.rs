//! Forces an election.
//!
//! A working leader is asked to transfer leadership, which keeps the group available. Without one,
//! or if the transfer does not complete, the candidate starts an election by itself.

use std::time::Duration;

use rkv_messages::raft_control::ControlResult;
use rkv_messages::raft_status::GroupStatus;
use rkv_messages::request::Remedy;
use rkv_ring::{NodeName, SLOTS};
use tokio::time::Instant;

use super::candidate::{Goal, is_running, no_candidate};
use super::members::unknown_node;
use super::{RaftControl, error, group_id, pause};

/// Time that a leader gets to transfer leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Time that a live member gets to become a voter and report its replica.
const CANDIDATE_TIMEOUT: Duration = Duration::from_secs(5);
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
        let goal = named.as_ref().map_or(Goal::Follower, Goal::Node);
        self.run_elections(slot, goal, deadline).await
    }

    /// Makes another node the leader of the group at `slot`, unless one is the leader already.
    #[doc(hidden)]
    pub async fn elect_other_node(&self, slot: u16, timeout: Duration) -> ControlResult {
        let goal = Goal::OtherThan(self.node_core.me());
        self.run_elections(slot, goal, Instant::now() + timeout)
            .await
    }

    async fn run_elections(&self, slot: u16, goal: Goal<'_>, deadline: Instant) -> ControlResult {
        let mut status = self.status_with_candidate(slot, goal, deadline).await?;
        let mut elections = 0;
        loop {
            let before = status.group_at(slot).ok_or_else(|| self.no_leader())?;
            let candidate = goal.choose(before, |node| self.node_core.view().is_down(node))?;
            let candidate = candidate.ok_or_else(|| self.no_leader())?.clone();
            let excluded = goal.excluded(before).cloned();
            if before.leader.as_ref() != Some(&candidate) {
                status = self.campaign(before, &candidate, deadline).await?;
            }
            elections += 1;

            let winner = status.group_at(slot).and_then(|it| it.leader.as_ref());
            if winner == Some(&candidate) {
                // With a past term, this only keeps the balancer from moving leadership.
                self.send_elect(&candidate, slot, &candidate, 0);
                return Ok(status);
            }
            let excluded_winner = winner.filter(|winner| excluded.as_ref() == Some(winner));
            let may_repeat = elections < MAX_ELECTIONS;
            match (goal, excluded_winner) {
                (Goal::Node(_), _) | (_, Some(_)) if may_repeat => {}
                (_, Some(winner)) => return Err(no_candidate(winner, "it won the election")),
                (_, None) => return Ok(status),
            }
        }
    }

    /// Returns the status, after waiting for it to show a candidate.
    async fn status_with_candidate(
        &self,
        slot: u16,
        goal: Goal<'_>,
        deadline: Instant,
    ) -> ControlResult {
        let deadline = deadline.min(Instant::now() + CANDIDATE_TIMEOUT);
        loop {
            let status = self.status().await?;
            let is_down = |node: &NodeName| self.node_core.view().is_down(node);
            let group = status.group_at(slot);
            let is_pending = group.is_some_and(|group| goal.is_pending(group, is_down));
            if !is_pending || !pause(deadline).await {
                return Ok(status);
            }
        }
    }

    /// Ends the group's current term, and waits for the leader of a later one. It also ends if the
    /// candidate turns out to have won the current term, because a leader does not campaign.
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
            let is_decided = |group: &GroupStatus| {
                let leader = group.leader.as_ref();
                leader.is_some_and(|leader| leader == candidate || group.term > Some(term))
            };
            if status.group_at(slot).is_some_and(is_decided) {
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
