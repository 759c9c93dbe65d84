//! Exposes a replica's status and contents to reports, metrics and checks.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_changes::mirror::protocol::Role;
use rkv_messages::groups::{GroupReport, Hello, LeaderReport};
use rkv_raft::{GroupId, ReplicaId, Status};
use rkv_ring::{Epoch, NodeName};
use rkv_storage::Error;
use rkv_types::Limits;
use rkv_types::store::key_layout::replot;

use super::Replica;
use super::digests::ShardScrub;
use crate::evaluate::EvalContext;
use crate::export::diverged::ReplicaData;
use crate::state::State;
use crate::store::layout;

/// The status of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// Its group.
    pub group: GroupId,
    /// Its ID.
    pub id: ReplicaId,
    /// Its Raft status.
    pub status: Status,
    /// The applied index that the store reflects.
    pub shown: u64,
    /// Whether the state is lost, so that it reflects no index.
    pub has_lost_state: bool,
    /// Whether its log lacks entries that it may have acknowledged.
    #[doc(hidden)]
    pub has_lost_entries: bool,
}

impl Replica {
    /// Returns the status; `None` if the replica has stopped.
    pub(crate) fn status(&self) -> Option<ReplicaStatus> {
        (!self.raft.has_ended()).then(|| ReplicaStatus {
            group: self.raft.group_id(),
            id: self.raft.id().clone(),
            status: self.raft.status(),
            shown: self.progress.stored_index(),
            has_lost_state: self.has_lost_state(),
            has_lost_entries: self.raft.lost_through().is_some(),
        })
    }

    /// Returns the report for operators. The arguments are its fields that only the node knows.
    pub(crate) fn report(
        &self,
        now: u64,
        ring: (u64, Epoch),
        is_lost: bool,
        waits_for: Option<String>,
    ) -> GroupReport {
        let (raft, applied) = (&self.raft, self.state.applied);
        let (mut memory, local) = (self.stats.report(), self.publisher.cell().counts());
        memory.hits += local.hits;
        memory.misses += local.misses;
        let led = self.leader.as_ref().map(|leader| {
            leader.reclaimer.complete_report(&leader.tail, &mut memory);
            let mean_expiry_ms = leader.reclaimer.mean_expiry_ms(&leader.tail);
            let (members, node) = (raft.members(), |id: &ReplicaId| id.site.node.clone());
            let voters = BTreeSet::from_iter(members.voters.union(&members.incoming).map(node));
            let is_needed = |node: &&NodeName| {
                !members.has_majority(|id| id.site.node != **node && raft.is_keeping_up(id))
            };
            let lagging = members
                .voters
                .iter()
                .filter(|id| raft.is_member_stalled(id));
            let all_voters = members.voters.union(&members.incoming);
            let behind = all_voters.filter(|id| !raft.is_keeping_up(id));
            let offset = self.timeline.clock_offset(self.state.shard.clock);
            LeaderReport {
                needs: voters.iter().filter(is_needed).cloned().collect(),
                lagging: lagging.map(node).collect(),
                behind: behind.map(node).collect(),
                learners: members.learners.iter().map(node).collect(),
                voters,
                is_placed: raft.is_placed(),
                ending: leader.reclaimer.keys_with_ttl(&leader.tail),
                mean_expiry_ms: mean_expiry_ms.map(|ms| offset.to_unix(ms)),
                indexed_percent: leader.tail.indexed_percent(),
                usage: leader.usage(),
                bytes: leader.estimated_bytes(),
                waits_for,
                hot_keys: leader.hot_keys(now),
                snapshots: self.snapshot_sender.reports(now),
                log_ahead_ms: self.timeline.ahead_ms(),
                is_restoring: self.state.shard.mirror.role == Role::Restoring,
            }
        });
        GroupReport {
            group: raft.group_id(),
            ring,
            keys: u64::try_from(applied.keys).unwrap_or(0),
            slots: self.state.shard.bounds(),
            is_lost,
            is_stopped: raft.stop_reason(applied.index).is_some(),
            has_lost_state: self.has_lost_state(),
            raft: Some(raft.report(applied.index, self.snapshot_receiver.is_receiving())),
            memory,
            led,
        }
    }

    /// Returns the nodes whose replicas keep needing snapshots from this leader.
    pub(crate) fn repeated_snapshots(&self) -> impl Iterator<Item = &NodeName> {
        self.snapshot_sender.repeating().map(|id| &id.site.node)
    }

    /// Returns the state of the node's scrub for the shard of `keyspace`.
    pub(crate) fn scrub_status(
        &self,
        now: u64,
        keyspace: &str,
        hellos: &BTreeMap<NodeName, Hello>,
    ) -> ShardScrub {
        let (obstacles, raft, state) = ((&self.space, hellos), &self.raft, &self.state);
        self.digests
            .scrub_status(now, keyspace, self.leads(), obstacles, raft, state)
    }

    /// Returns the log's current time, or a follower's estimate of it.
    pub(crate) fn log_time_ms(&self, now: u64) -> u64 {
        let estimate_ms = self.timeline.estimate_ms(now).unwrap_or(0);
        self.raft.log_time_ms(now).max(estimate_ms)
    }

    /// Returns the replica's data for export. The replica must have stopped.
    pub(crate) fn export_data(&self, limits: Limits) -> ReplicaData {
        let (state, running) = (&self.state, self.state.running.as_ref());
        let offset = self.timeline.clock_offset(state.shard.clock);
        let single = running.zip(state.single_state());
        ReplicaData {
            store: state.store.clone(),
            prefix_map: state.prefix_map.clone(),
            setting: EvalContext {
                seed: self.evaluator.seed(),
                ..EvalContext::at(state, self.raft.group_id(), offset, limits)
            },
            is_machine: running.is_some(),
            one: single.map(|(running, single)| (running.name.clone().into(), single)),
        }
    }

    /// Returns the applied index and the stored state, with keys normalized to prefix 0.
    pub(crate) fn content(&self) -> Result<(u64, Vec<(Bytes, Bytes)>), Error> {
        let (prefix_map, store) = (
            self.progress.stored_location(),
            self.state.guard.unguarded(),
        );
        let (from, to) = layout::states();
        let all = store.page(&from, &to, usize::MAX, usize::MAX)?.into_iter();
        // The store may already reflect a split whose write has not been reported as complete.
        let stored = State::open(store, prefix_map.notes, self.state.machines.clone())?;
        let local = all.filter(|(key, _)| stored.prefix_map.holds(key));
        let rows = local.map(|(key, value)| (replot(&key, 0), value)).collect();
        Ok((stored.applied.index, rows))
    }
}
