//! A replica's Raft state machine, with its identity and what it knows of the leader.
//!
//! All events pass through [`RaftNode::take`], which drops them once the replica has ended.
//!
//! - `archive`: reads compacted entries for lagging followers.
//! - `first_placement`: defers requests until a new group has its voters.
//! - `stop`: halts the replica at data that it cannot apply.

mod archive;
mod first_placement;
mod stop;

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::groups::{MemberReport, RaftReport};
use rkv_raft::{
    Effect, Event, Group, GroupId, Members, Options, PersistentState, Position, Proposal,
    ReplicaId, ReplicaRole, RequestId, Role, Status, StoreAddress, VoteGuard,
};
use rkv_ring::NodeName;
use rkv_storage::{Error, Op};

use super::context::ReplicaContext;
use crate::log_names::log_shard;
use crate::placement::raft_options::election_allowance_ms;
use crate::state::{Condition, State};
use crate::stats::raft::ReplicaObserver;
use crate::store::layout::{self, Row};
use crate::store::opening::ReplicaRecord;
use crate::store::read_guard::ReadGuard;
use crate::store::{corrupt, to_msgpack};
use first_placement::PlacementWait;
use stop::Progress;

/// The ID of a proposal or read barrier for which no client waits.
pub(super) const NO_REQUEST: RequestId = RequestId(0);

/// Duration for which the balancer leaves a leader in place that a client has chosen.
const PIN_MS: u64 = 15 * 60 * 1_000;

/// One member of a Raft group. It dereferences to the [`Group`] for queries.
pub(crate) struct RaftNode {
    group: Group,
    group_id: GroupId,
    id: ReplicaId,
    /// The guard of the state from which proposals are computed.
    guard: Arc<ReadGuard>,
    /// The leader's node, as of the last role change.
    leader_node: Option<NodeName>,
    /// See [`RaftNode::take_new_leader`].
    new_leader: Option<NodeName>,
    leaderless_since: Option<u64>,
    placement_wait: PlacementWait,
    /// Until this time, the balancer does not move leadership away from this replica.
    pinned_until: u64,
    observer: ReplicaObserver,
    progress: Progress,
    has_ended: bool,
    has_left: bool,
}

impl Deref for RaftNode {
    type Target = Group;

    fn deref(&self) -> &Group {
        &self.group
    }
}

impl RaftNode {
    /// Opens the member `id` of a group, whose log continues `state`.
    pub(super) fn open(
        (group_id, id): (GroupId, ReplicaId),
        mut saved: PersistentState,
        state: &State,
        seed: u64,
        options: Options,
        now: u64,
    ) -> Result<RaftNode, Error> {
        saved.applied = state.applied.index;
        if state.condition == Condition::Lost {
            // The log may have lost applied entries.
            saved.applied = saved
                .applied
                .min(saved.base.at.index + saved.entries.len() as u64);
        }
        let progress = Progress::at_open(state, &saved);
        let is_unused = saved.base.at.index == 1 && state.applied.keys == 0;
        let mut group = Group::open(id.clone(), saved, seed, now, options).map_err(corrupt)?;
        if state.condition == Condition::Lost {
            group.lose_state(now);
        }
        let mut raft = RaftNode {
            group,
            group_id,
            id,
            guard: state.guard.clone(),
            leader_node: None,
            new_leader: None,
            leaderless_since: Some(now),
            placement_wait: PlacementWait::default(),
            pinned_until: 0,
            observer: ReplicaObserver::default(),
            progress,
            has_ended: false,
            has_left: false,
        };
        if is_unused && !raft.has_other_voter() {
            // The node may have restarted during that wait.
            raft.start_placement_wait(now);
        }
        Ok(raft)
    }

    pub(crate) fn group_id(&self) -> GroupId {
        self.group_id
    }

    pub(crate) fn id(&self) -> &ReplicaId {
        &self.id
    }

    pub(super) fn node(&self) -> &NodeName {
        &self.id.site.node
    }

    /// Returns the write that stores this replica's identity, with its state under `prefix`.
    pub(super) fn record(&self, prefix: u32) -> Op {
        let id = self.id.clone();
        let key = layout::row(self.group_id, Row::Replica);
        let lost_through = self.lost_through();
        Op::Put(
            key,
            to_msgpack(&ReplicaRecord {
                id,
                prefix,
                lost_through,
            }),
        )
    }

    // ---- events ---------------------------------------------------------------------------------

    pub(super) fn take(&mut self, now: u64, event: Event) {
        // The proposal may have been computed from a failed read.
        let is_tainted = matches!(event, Event::Propose { .. }) && self.guard.is_tainted();
        if !self.has_ended && !is_tainted {
            self.group.take(now, event);
        }
    }

    /// Proposes an entry. Returns its index; `None` if it was not appended.
    pub(super) fn propose(
        &mut self,
        now: u64,
        request: RequestId,
        proposal: Proposal,
    ) -> Option<u64> {
        let before = self.last();
        self.take(now, Event::Propose { request, proposal });
        Some(self.last()).filter(|index| *index > before)
    }

    /// Proposes a command that belongs to no session and for which no client waits.
    pub(super) fn propose_internal(&mut self, now: u64, body: Bytes) -> Option<u64> {
        self.propose(now, NO_REQUEST, Proposal::Command { id: None, body })
    }

    /// Makes a leader contact its followers now, even if the group is quiesced.
    pub(crate) fn contact_followers(&mut self, now: u64) {
        self.take(
            now,
            Event::Read {
                request: NO_REQUEST,
            },
        );
    }

    /// Wakes a quiesced leader if the log on `node` ends at `last`, before its own. Returns whether
    /// it did.
    pub(crate) fn wake_if_behind(&mut self, now: u64, node: &NodeName, last: u64) -> bool {
        let is_quiesced_leader = self.replica_role() == ReplicaRole::Leader && self.due().is_none();
        let is_behind = is_quiesced_leader && last < self.last() && self.has_voter_on(node);
        if is_behind {
            self.contact_followers(now);
        }
        is_behind
    }

    /// Starts the group's log, with this replica and `peers` as the voters. The peers have no log
    /// yet, so only this replica can be elected.
    pub(super) fn bootstrap(&mut self, now: u64, peers: Vec<ReplicaId>) {
        let has_peers = !peers.is_empty();
        let voters = peers.into_iter().chain([self.id.clone()]);
        self.take(now, Event::Found(Members::of(voters)));
        if has_peers {
            self.take(now, Event::Campaign);
        }
    }

    /// Appends the effects of all events so far, and updates the metrics.
    pub(super) fn settle(&mut self, effects: &mut Vec<Effect>, env: &mut ReplicaContext<'_>) {
        self.group.settle(env.now, effects);
        self.review_placement(env);
        if let Some(follower) = self.group.take_outdated_follower() {
            log_shard!(
                warn, self.group_id, node = %follower.site.node,
                "a replica has lost acknowledged entries, as on an older copy of its data \
                 directory; sending them again"
            );
        }
        let (last, commit) = (self.last(), self.commit());
        self.observer.advance(last, commit, &env.activity.recorder);
    }

    /// Returns the Raft state machine for calls other than events.
    pub(super) fn group_mut(&mut self) -> &mut Group {
        &mut self.group
    }

    pub(crate) fn set_options(&mut self, now: u64, options: Options) {
        self.group.set_options(now, options);
    }

    pub(crate) fn set_vote_guard(&mut self, guard: VoteGuard) {
        self.group.set_vote_guard(guard);
    }

    pub(crate) fn set_log_limit(&mut self, bytes: usize) {
        self.group.set_log_limit(bytes);
    }

    /// Follows the guard of a state that has replaced the previous one.
    pub(super) fn set_guard(&mut self, guard: Arc<ReadGuard>) {
        self.guard = guard;
    }

    /// Stops taking events.
    pub(super) fn end(&mut self) {
        self.has_ended = true;
    }

    /// Stops taking events, because the replica has been removed from its group.
    pub(super) fn leave(&mut self) {
        (self.has_ended, self.has_left) = (true, true);
    }

    /// Returns whether it has stopped taking events.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Returns whether it has been removed from its group.
    pub(crate) fn has_left(&self) -> bool {
        self.has_left
    }

    /// Returns whether the replica has data. One that stopped at an undecodable entry still has all
    /// earlier ones.
    pub(crate) fn has_data(&self) -> bool {
        !self.has_left && self.last() > 0
    }

    // ---- members --------------------------------------------------------------------------------

    /// Returns whether it is a voter and the configuration is not joint.
    pub(crate) fn votes(&self) -> bool {
        let members = self.status().members;
        !self.has_ended && !members.is_joint() && members.voters.contains(&self.id)
    }

    pub(super) fn has_other_voter(&self) -> bool {
        self.members().voters.iter().any(|id| *id != self.id)
    }

    pub(super) fn has_voter_on(&self, node: &NodeName) -> bool {
        self.members().voters.iter().any(|id| id.site.node == *node)
    }

    /// Returns the last committed position if this replica could be elected. Otherwise voters that
    /// waited for a log with that entry might never get a leader.
    pub(crate) fn electable_commit(&self) -> Option<Position> {
        let is_electable =
            !self.has_ended && self.members().is_voter(&self.id) && self.lost_through().is_none();
        is_electable.then(|| self.committed_position())
    }

    /// Returns the store address of the member on `node`, in the latest configuration.
    pub(crate) fn address_of(&self, node: &NodeName) -> Option<StoreAddress> {
        let members = self.status().members;
        let member = members.all().find(|id| id.site.node == *node);
        member.map(|id| id.site.clone())
    }

    /// Returns the position by which the source of a forced recovery is chosen: normally the last.
    ///
    /// If half of the voters survive, one of them has every committed entry. A learner must rank
    /// below that voter, because it keeps only one half of a split.
    pub(crate) fn recovery_rank(&self, applied_index: u64) -> Position {
        let members = self.members();
        let defers = members.learners.contains(&self.id) && members.voters.len().is_multiple_of(2);
        match defers.then(|| self.head(applied_index)).flatten() {
            Some(head) => Position {
                index: head.at.index.saturating_sub(1),
                ..head.at
            },
            None => self.last_position(),
        }
    }

    /// Returns the nodes of the voters at an emitted log index, in order.
    pub(super) fn voters_at(&self, index: u64) -> Option<Vec<NodeName>> {
        let voters = self.head(index)?.members.voters.into_iter();
        let nodes: BTreeSet<NodeName> = voters.map(|id| id.site.node).collect();
        Some(nodes.into_iter().collect())
    }

    // ---- leadership -----------------------------------------------------------------------------

    /// Records a change of role, and updates the metrics.
    pub(super) fn record_role(&mut self, role: &Role, env: &mut ReplicaContext<'_>) {
        self.leaderless_since = match role {
            Role::Follower { leader: None } => self.leaderless_since.or(Some(env.now)),
            _ => None,
        };
        self.new_leader = match role {
            Role::Leader => Some(self.node().clone()),
            Role::Follower { leader } => leader.as_ref().map(|id| id.site.node.clone()),
        };
        self.leader_node = self.new_leader.clone();
        let Status { term, last, .. } = self.status();
        if let Some(reason) = self.group.take_step_down() {
            log_shard!(
                info, target: "rkv_groups::replica::status",
                self.group_id, %reason, "stepped down as the leader of a Raft group"
            );
        }
        match role {
            Role::Leader => {
                log_shard!(
                    info, target: "rkv_groups::replica::status",
                    self.group_id, "became the leader of a Raft group"
                );
                self.observer.lead(term, last, &env.activity.recorder);
                if !self.has_ended {
                    self.group.log_first_members();
                }
            }
            Role::Follower { leader } => {
                self.observer
                    .follow(term, leader.is_some(), &env.activity.recorder)
            }
        }
    }

    /// Returns the leader's node, if the replica knows a leader.
    pub(crate) fn leader_node(&self) -> Option<&NodeName> {
        self.leader_node.as_ref()
    }

    /// Returns the leader if the replica has learned of one since the last call.
    pub(crate) fn take_new_leader(&mut self) -> Option<NodeName> {
        self.new_leader.take()
    }

    /// Returns since when no leader has been known.
    pub(crate) fn leaderless_since(&self) -> Option<u64> {
        self.leaderless_since
    }

    pub(crate) fn is_leaderless(&self) -> bool {
        self.leaderless_since.is_some()
    }

    /// See [`election_allowance_ms`].
    pub(crate) fn election_allowance_ms(&self) -> u64 {
        election_allowance_ms(self.group.options().longest_election_ms())
    }

    /// Handles [`GroupMessage::Elect`](rkv_messages::groups::GroupMessage::Elect).
    pub(crate) fn elect(&mut self, now: u64, candidate: &NodeName, term: u64) {
        let is_candidate = candidate == self.node();
        if is_candidate {
            self.pinned_until = now + PIN_MS;
        }
        if self.status().term > term {
            // The election has taken place.
        } else if is_candidate {
            self.take(now, Event::Campaign);
        } else {
            self.transfer_leadership(now, candidate);
        }
    }

    /// Transfers leadership to the replica on `node` if it is up to date.
    pub(crate) fn transfer_leadership(&mut self, now: u64, node: &NodeName) {
        let mut voters = self.members().voters.iter();
        let target = voters.find(|id| id.site.node == *node && self.has_caught_up(id));
        if let Some(to) = target.cloned() {
            self.take(now, Event::Transfer { to });
        }
    }

    /// Transfers leadership to an up-to-date voter. Some of them may be stalled too, so successive
    /// calls try each in turn.
    pub(super) fn transfer_to_any(&mut self, now: u64) {
        let voters = self.members().voters.iter();
        let ready = Vec::from_iter(voters.filter(|id| **id != self.id && self.has_caught_up(id)));
        let turn = (now / 1_000) as usize % ready.len().max(1);
        if let Some(to) = ready.get(turn).map(|id| (*id).clone()) {
            self.take(now, Event::Transfer { to });
        }
    }

    /// Starts a leadership transfer for a client and returns its target. A request for the current
    /// leader pins leadership to it; clients send one when the transfer has completed.
    pub(super) fn hand_over(&mut self, now: u64, to: &str) -> Result<NodeName, String> {
        let mut voters = self.members().voters.iter();
        let target = match to.is_empty() {
            true => voters.find(|id| **id != self.id && self.has_caught_up(id)),
            false => voters.find(|id| id.site.node.as_str() == to),
        };
        let Some(target) = target.cloned() else {
            return Err(match to.is_empty() {
                true => "no other replica is up to date".to_owned(),
                false => format!("{to} has no replica that could lead"),
            });
        };
        let node = target.site.node.clone();
        if target == self.id {
            self.pinned_until = now + PIN_MS;
        } else {
            self.pinned_until = 0;
            self.take(now, Event::Transfer { to: target });
        }
        Ok(node)
    }

    /// Returns whether a client has recently chosen this replica as the leader.
    pub(crate) fn is_pinned(&self, now: u64) -> bool {
        now < self.pinned_until
    }

    /// Returns the Raft state for operators. `has_snapshot` says that one is arriving.
    pub(super) fn report(&self, applied_index: u64, has_snapshot: bool) -> RaftReport {
        let status = self.status();
        let member = |id: &ReplicaId| MemberReport {
            node: id.site.node.clone(),
            is_voter: status.members.is_voter(id),
            match_index: self.match_index(id),
        };
        RaftReport {
            role: match self.has_ended {
                true => ReplicaRole::Stopped,
                false => self.replica_role(),
            },
            term: status.term,
            commit_index: status.commit.max(applied_index),
            applied_index,
            last_index: status.last,
            last_term: self.last_position().term,
            members: status.members.all().map(member).collect(),
            is_stalled: !self.has_ended && !has_snapshot && self.is_stalled(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::Serving;

    #[test]
    fn proposal_is_dropped_after_a_corrupt_read_or_the_end() {
        let Serving {
            mut raft, state, ..
        } = Serving::new();
        let next = raft.last() + 1;
        assert_eq!(raft.propose_internal(1, "a".into()), Some(next));
        state.guard.set_armed(true);
        state.guard.trip("corrupt");
        assert_eq!(raft.propose_internal(1, "b".into()), None);

        let mut raft = Serving::new().raft;
        raft.stop_at(7);
        assert_eq!(raft.propose_internal(1, "a".into()), None);
        assert!(raft.has_data() && raft.stop_reason(0).is_some());
        raft.leave();
        assert!(!raft.has_data() && raft.stop_reason(0).is_none());
    }

    #[test]
    fn hand_over_to_the_leader_pins_it() {
        let mut raft = Serving::new().raft;
        assert!(raft.hand_over(1, "b").is_err() && raft.hand_over(1, "").is_err());
        assert!(!raft.is_pinned(1));
        assert_eq!(raft.hand_over(1, "a"), Ok("a".into()));
        assert!(raft.is_pinned(PIN_MS) && !raft.is_pinned(1 + PIN_MS));
    }
}
