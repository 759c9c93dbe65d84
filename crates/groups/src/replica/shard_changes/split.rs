//! Splits a shard: its upper slots become a new group. No keys are copied, since they stay in place
//! in each store.
//!
//! The leader logs the split point and the new group's initial members. A replica that applies the
//! entry narrows its slots and creates its replica of the new group in the same batch. A store that
//! already has a non-empty replica of that group, or a tombstone, only releases the slots.

use std::sync::Arc;

use rkv_raft::{Fault, GroupId, Members, Position, ReplicaId, Sessions, SnapshotMeta};
use rkv_ring::NodeName;
use rkv_storage::{Batch, Op};

use super::ShardChanges;
use crate::changes::retention::Tail;
use crate::changes::rows::RecentRows;
use crate::machine::running::Running;
use crate::replica::context::ReplicaContext;
use crate::replica::raft_node::RaftNode;
use crate::shard::UNSPLIT_GENERATION;
use crate::state::{Applied, State};
use crate::store::layout::{self, Row};
use crate::store::opening::ReplicaRecord;
use crate::store::overlay::Layer;
use crate::store::read_guard::ReadGuard;
use crate::store::to_msgpack;
use crate::store::write_queue::{After, WriteQueue};

/// This store's part of a group created by a split.
pub(crate) struct SplitChild {
    /// The new group.
    pub(crate) group: GroupId,
    /// This store's replica of it; `None` if none is created here.
    pub(crate) founder: Option<ReplicaId>,
    members: Members,
    state: State,
}

/// The records that a split has written for this store's replica of the new group.
pub(crate) struct WrittenChild {
    pub(crate) record: ReplicaRecord,
    pub(crate) base: SnapshotMeta,
    pub(crate) state: State,
}

impl ShardChanges {
    /// Applies a committed split, which moves `keys` keys from slot `at` onwards to `group`.
    pub(in crate::replica) fn split_off(
        &mut self,
        (at, group): (u16, GroupId),
        mut founders: Vec<ReplicaId>,
        keys: i64,
        state: &mut State,
        raft: &RaftNode,
        env: &mut ReplicaContext<'_>,
    ) {
        if env.fault.active() == Fault::FoundersAtApply {
            let voters = raft.members().voters.iter();
            founders = voters
                .map(|id| ReplicaId {
                    number: id.site.store.0 ^ group.number,
                    site: id.site.clone(),
                })
                .collect();
        }

        if !state.shard.can_split(at) {
            return;
        }
        let nodes: Vec<NodeName> = founders.iter().map(|id| id.site.node.clone()).collect();
        let time_ms = state.applied.time_ms;
        let mut upper = state.shard.split_off(at, time_ms, group, nodes);
        upper.retention = (state.shard.retention.as_mut()).map(|it| {
            Box::new(it.split_off(time_ms, raft.group_id().generation, group.generation))
        });
        state.applied.keys -= keys;
        state.fresh.cut(at);
        let mut prefix_map = (*state.prefix_map).clone();
        let child_map = prefix_map.split_off(at, env.storage.lock().prefixes.allocate());
        state.prefix_map = Arc::new(prefix_map);
        let sessions = match env.fault.active() {
            Fault::SessionNotSplit => Sessions::default(),
            _ => state.sessions.clone(),
        };
        let founder = founders.iter().find(|id| id.site == raft.id().site);
        // The source of a forced recovery may have been a learner when the split was logged. Its
        // keys may be the last copy, so it keeps them as a non-member of the new group.
        let is_recovery_source =
            raft.group_id().generation > 1 && raft.id().number == raft.id().site.store.0;
        // Without founders, the split repeats one whose new group may have been lost too.
        let keeps_keys = is_recovery_source || founders.is_empty();
        let generation = match founders.is_empty() {
            true => UNSPLIT_GENERATION,
            false => group.generation,
        };
        let founder = founder.or(keeps_keys.then(|| raft.id()));
        let guard = ReadGuard::new(state.guard.unguarded());
        self.children.push(SplitChild {
            group: GroupId {
                generation,
                ..group
            },
            founder: founder.cloned(),
            members: Members::of(founders),
            state: State {
                store: guard.clone(),
                guard,
                condition: state.condition,
                prefix_map: Arc::new(child_map),
                applied: Applied {
                    index: 1,
                    anchor: None,
                    keys,
                    changes: Tail::default(),
                    ..state.applied
                },
                shard: upper,
                sessions,
                fresh: Layer::default(),
                recent_changes: RecentRows::default(),
                machines: state.machines.clone(),
                running: state.running.as_ref().and_then(Running::for_another),
                lacks: None,
            },
        });
    }
}

impl SplitChild {
    /// Writes this store's replica of the new group, or releases its keys and returns `None`.
    pub(in crate::replica) fn write(
        self,
        queue: &mut WriteQueue,
        fault: Fault,
    ) -> Option<WrittenChild> {
        let SplitChild {
            group,
            founder,
            members,
            state,
        } = self;
        let Some(id) = founder else {
            queue.abandon(state.prefix_map.keys());
            return None;
        };
        let base = SnapshotMeta {
            at: Position { term: 1, index: 1 },
            time_ms: state.applied.time_ms,
            members,
            forks: Vec::new(),
        };
        let prefix = state.prefix_map.notes;
        let mut batch = Batch::default();
        // Keep the vote: the replica may have voted before the split was applied here.
        let record = ReplicaRecord::new(id, prefix);
        batch.put(layout::row(group, Row::Replica), to_msgpack(&record));
        batch.put(layout::row(group, Row::Base), to_msgpack(&base));
        if fault.active() == Fault::VoteOverwritten {
            batch.ops.push(Op::Delete(layout::row(group, Row::Vote)));
        }
        state.write_all_metadata(&mut batch);
        queue.write(batch.ops, true);
        queue.then(After::ChildWritten(group));
        queue.sync();
        Some(WrittenChild {
            record,
            base,
            state,
        })
    }
}
