//! Compares a whole shard for a scrub, and rebuilds a replica of a Redis keyspace that differs from
//! the majority.
//!
//! The windows are logged like those of a state machine. In a Redis keyspace, the releases that
//! support data format 2 but no scrubs apply such an entry without any effect. Earlier releases
//! cannot decode it, so format 1 is never compared.

use std::collections::BTreeMap;

use rkv_messages::groups::Hello;
use rkv_ring::NodeName;
use rkv_types::Format;
use rkv_types::store::key_layout::slot_of;

use super::scrub_sweep::ScrubRequest;
use super::{Digests, FIRST_KEYS, Window, describe_shard, keyspace};
use crate::replica::raft_node::RaftNode;
use crate::state::State;
use crate::store::space::Space;

/// Set in [`Window::request`] if the rest is the ID of a scrub.
const SCRUB_FLAG: u64 = 1 << 63;

/// The latest hello from each node that is up.
pub(crate) type Hellos = BTreeMap<NodeName, Hello>;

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

/// Returns whether a shard has several replicas whose states can be hashed.
pub(super) fn is_comparable(raft: &RaftNode, state: &State) -> bool {
    let running = state.running.as_ref();
    raft.members().voters.len() > 1 && running.is_none_or(|it| it.machine.has_digests())
}

/// Returns why the leader must not log a window for a scrub.
pub(super) fn scrub_obstacle(raft: &RaftNode, space: &Space, hellos: &Hellos) -> Option<String> {
    let nodes = raft.members().all().map(|id| &id.site.node);
    let mut peers = nodes.filter(|node| *node != raft.node());
    let member = peers.find_map(|node| match hellos.get(node) {
        None => Some(format!("{node} is unreachable")),
        Some(hello) if !hello.scrubs => Some(format!("{node} runs an older version")),
        Some(_) => None,
    });
    member.or_else(|| space.rejection().map(|_| "its disks are full".to_owned()))
}

impl Digests {
    /// Records the node's request, with this shard's share of the rate. The node reports the result
    /// if the replica `is_responsible`.
    pub(in crate::replica) fn request_scrub(
        &mut self,
        now: u64,
        request: ScrubRequest,
        is_responsible: bool,
    ) {
        self.scrub.request(now, request, is_responsible);
    }

    /// Returns whether the scrub `id` has yet to compare this shard.
    pub(crate) fn awaits_scrub(&self, id: u64, raft: &RaftNode, state: &State) -> bool {
        is_comparable(raft, state) && (self.scrub.id() != id || self.scrub.result().is_none())
    }

    /// Returns the next window of a scrub, if one is due.
    pub(super) fn due_scrub_window(&mut self, now: u64, state: &State) -> Option<Window> {
        let (id, from) = self.scrub.take_due_window(now)?;
        let keys = match state.running {
            Some(_) => self.keys.unwrap_or(FIRST_KEYS),
            None => keyspace::WINDOW_ENTRIES,
        };
        Some(Window {
            from,
            keys,
            request: id | SCRUB_FLAG,
        })
    }

    /// Returns the state of the node's request for the shard of `keyspace`.
    pub(in crate::replica) fn scrub_status(
        &self,
        now: u64,
        keyspace: &str,
        leads: bool,
        (space, hellos): (&Space, &Hellos),
        raft: &RaftNode,
        state: &State,
    ) -> ShardScrub {
        let sweep = &self.scrub;
        let stall = || {
            sweep
                .is_stalled(now)
                .then(|| self.stall_reason(leads, raft))
        };
        let state = if !sweep.is_responsible() || !is_comparable(raft, state) {
            ShardScrubState::NotLed
        } else if let Some(divergence) = sweep.result().cloned() {
            ShardScrubState::Compared { divergence }
        } else if state.shard.format() < Format::V2 {
            ShardScrubState::OldFormat
        } else if let Some(obstacle) = scrub_obstacle(raft, space, hellos).or_else(stall) {
            let reason = format!("{}: {obstacle}", describe_shard(state, keyspace));
            ShardScrubState::Blocked { reason }
        } else {
            let slots = state.shard.slots();
            let slot = sweep.next_window().map_or(0, |(_, from)| slot_of(&from).0);
            let done = usize::from(slot.min(slots.end).saturating_sub(slots.start));
            let percent = (100 * done / slots.len().max(1)) as u8;
            ShardScrubState::Running { percent }
        };
        let id = sweep.id();
        ShardScrub { id, state }
    }

    fn stall_reason(&self, leads: bool, raft: &RaftNode) -> String {
        let digests = &self.round.digests;
        let voters = raft.members().voters.iter().map(|id| &id.site.node);
        let mut silent = voters.filter(|it| digests.get(*it).is_none_or(|it| it.hash.is_none()));
        match (raft.leader_node(), silent.next()) {
            (None, _) => "it has no leader".to_owned(),
            (Some(leader), _) if !leads => format!("its leadership has moved to {leader}"),
            (_, Some(node)) => format!("the replica on {node} sends no digest"),
            (_, None) => "its leader cannot write".to_owned(),
        }
    }
}
