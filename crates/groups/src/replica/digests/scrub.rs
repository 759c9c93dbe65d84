//! Compares a whole shard for a scrub, and rebuilds a replica of a Redis keyspace that differs from
//! the majority.
//!
//! The windows are logged like those of a state machine. In a Redis keyspace, the releases that
//! support data format 2 but no scrubs apply such an entry without any effect. Earlier releases
//! cannot decode it, so format 1 is never compared.

use rkv_messages::groups::Hello;
use rkv_raft::{Event, Proposal, RequestId};
use rkv_ring::NodeName;
use rkv_types::Format;
use rkv_types::key_layout::slot_of;

use super::scrub_sweep::ScrubRequest;
use super::{FIRST_KEYS, Window, keyspace};
use crate::replica::{Replica, ReplicaContext};

/// Set in [`Window::request`] if the rest is the ID of a scrub.
const SCRUB_FLAG: u64 = 1 << 63;

/// The latest hello from each node that is up.
type Hellos = std::collections::BTreeMap<NodeName, Hello>;

/// One local replica's part in a scrub.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShardScrub {
    /// The ID of the last [`ScrubRequest`] that the replica has seen, or 0.
    pub id: u64,
    /// The state of that request.
    pub state: ShardScrubState,
}

/// The state of a shard's comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShardScrubState {
    /// Another node reports on the shard, or it has nothing to compare.
    NotLed,
    /// The shard is in data format 1.
    OldFormat,
    /// The comparison is making progress.
    Running {
        /// The share of the slots that have been compared.
        percent: u8,
    },
    /// The comparison continues once the obstacle is gone.
    Blocked {
        /// Names the shard and the obstacle.
        reason: String,
    },
    /// The comparison has reached the end of the shard, or a difference.
    Compared {
        /// Names the shard and the nodes that differ.
        divergence: Option<String>,
    },
}

impl Window {
    /// Returns the ID of the scrub that the window belongs to.
    pub(super) fn scrub_id(&self) -> Option<u64> {
        (self.request & SCRUB_FLAG != 0).then_some(self.request & !SCRUB_FLAG)
    }
}

impl Replica {
    /// Records the node's request, with this shard's share of the rate.
    pub(crate) fn scrub(&mut self, request: ScrubRequest, env: &mut ReplicaContext<'_>) {
        let is_responsible = self.leads() || self.is_leaderless();
        self.digests.scrub.request(env.now, request, is_responsible);
        self.log_window(env);
    }

    /// Returns whether this replica leads a comparison that has not ended.
    pub(crate) fn is_scrubbing(&self, id: u64) -> bool {
        let sweep = &self.digests.scrub;
        self.leads() && self.is_comparable() && (sweep.id() != id || sweep.result().is_none())
    }

    fn is_comparable(&self) -> bool {
        let running = self.state.running.as_ref();
        self.members().voters.len() > 1 && running.is_none_or(|it| it.machine.has_digests())
    }

    /// Returns why the leader must not log a window for a scrub.
    pub(super) fn scrub_obstacle(&self, hellos: &Hellos) -> Option<String> {
        let nodes = self.members().all().map(|id| &id.site.node);
        let mut peers = nodes.filter(|node| **node != self.id.site.node);
        let member = peers.find_map(|node| match hellos.get(node) {
            None => Some(format!("{node} is unreachable")),
            Some(hello) if !hello.scrubs => Some(format!("{node} runs an older version")),
            Some(_) => None,
        });
        member.or_else(|| Some("its disks are full".to_owned()).filter(|_| self.is_out_of_space()))
    }

    pub(super) fn is_out_of_space(&self) -> bool {
        self.space.rejection().is_some()
    }

    /// Returns the next window of a scrub, if one is due.
    pub(super) fn due_scrub_window(&mut self, env: &ReplicaContext<'_>) -> Option<Window> {
        self.digests.scrub.next_window()?;
        if !self.is_comparable() || self.scrub_obstacle(env.hellos).is_some() {
            return None;
        }
        let (id, from) = self.digests.scrub.take_due_window(env.now)?;
        let keys = match self.state.running {
            Some(_) => self.digests.keys.unwrap_or(FIRST_KEYS),
            None => keyspace::WINDOW_ENTRIES,
        };
        Some(Window {
            from,
            keys,
            request: id | SCRUB_FLAG,
        })
    }

    /// Appends an empty entry after the committed window at `index`. The followers of an idle shard
    /// would otherwise apply the window only after the next heartbeat.
    pub(super) fn announce_commit(&mut self, index: u64, now: u64) {
        let may_write = self.leader_state.as_ref().is_some_and(|it| it.may_write());
        if may_write && self.group.last() == index {
            let (request, proposal) = (RequestId(0), Proposal::Time);
            self.take(now, Event::Propose { request, proposal });
        }
    }

    /// Has this replica rebuilt if a majority of the voters agree on a state that it does not have.
    ///
    /// A state machine's replicas are left alone: they differ because of its program, which a
    /// rebuild would only hide.
    pub(super) fn rebuild_if_outvoted(&mut self, env: &mut ReplicaContext<'_>) {
        let (round, me) = (&self.digests.round, &self.id.site.node);
        let members = self.members();
        let is_outvoted_by = |other: &NodeName| {
            round.agree(me, other) == Some(false)
                && members.has_majority(|id| round.agree(&id.site.node, other) == Some(true))
        };
        if self.state.running.is_none() && round.digests.keys().any(is_outvoted_by) {
            let index = round.index;
            let cause = format!("its state differs from the majority's at log index {index}");
            self.lose_state(cause, env);
        }
    }

    /// Returns the state of the node's request for the shard of `keyspace`.
    pub(crate) fn scrub_status(&self, now: u64, keyspace: &str, hellos: &Hellos) -> ShardScrub {
        let sweep = &self.digests.scrub;
        let stall = || sweep.is_stalled(now).then(|| self.stall_reason());
        let state = if !sweep.is_responsible() || !self.is_comparable() {
            ShardScrubState::NotLed
        } else if let Some(divergence) = sweep.result().cloned() {
            ShardScrubState::Compared { divergence }
        } else if self.state.shard.format() < Format::V2 {
            ShardScrubState::OldFormat
        } else if let Some(obstacle) = self.scrub_obstacle(hellos).or_else(stall) {
            let reason = format!("{}: {obstacle}", self.describe_shard(keyspace));
            ShardScrubState::Blocked { reason }
        } else {
            let slots = self.state.shard.slots();
            let slot = sweep.next_window().map_or(0, |(_, from)| slot_of(&from).0);
            let done = usize::from(slot.min(slots.end).saturating_sub(slots.start));
            let percent = (100 * done / slots.len().max(1)) as u8;
            ShardScrubState::Running { percent }
        };
        let id = sweep.id();
        ShardScrub { id, state }
    }

    fn stall_reason(&self) -> String {
        let digests = &self.digests.round.digests;
        let voters = self.members().voters.iter().map(|id| &id.site.node);
        let mut silent = voters.filter(|it| digests.get(*it).is_none_or(|it| it.hash.is_none()));
        match (self.leader_node(), silent.next()) {
            (None, _) => "it has no leader".to_owned(),
            (Some(leader), _) if !self.leads() => format!("its leadership has moved to {leader}"),
            (_, Some(node)) => format!("the replica on {node} sends no digest"),
            (_, None) => "its leader cannot write".to_owned(),
        }
    }
}
