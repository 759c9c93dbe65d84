//! The transitions that involve all components: a replica loses its state, has it replaced by a
//! snapshot, hands it to a successor, stops, or is removed.
//!
//! A replica gives up an applied state that is corrupt, or that is stale and in the way of a
//! snapshot. It keeps its log and its vote (see [`rkv_raft::Group::lose_state`]). It evaluates,
//! applies and sends nothing from the state until a snapshot has replaced it. A marker in the store
//! makes that survive a restart. The state's remaining keys stay until then, unless the disk is
//! full and a majority has them.

use rkv_raft::{PersistentState, Role};
use rkv_storage::{Batch, Loss, Op};

use super::Replica;
use super::context::ReplicaContext;
use super::log_writer::Predecessor;
use crate::log_names::log_shard;
use crate::machine::lifecycle::ReplicaStop;
use crate::machine::stop::Stop;
use crate::state::{Condition, DROPPED_FOR_SPACE};
use crate::store::layout::{self, Row};
use crate::store::prefix_map::PrefixRange;
use crate::store::prefixes::Prefixes;
use crate::store::write_queue::After;

impl Replica {
    // ---- lost state -----------------------------------------------------------------------------

    /// Gives up the state if a read has met corruption, and leadership if the store has failed one.
    pub(super) fn check_reads(&mut self, env: &mut ReplicaContext<'_>) {
        self.state.guard.set_armed(self.raft.has_other_voter());
        if let Some(cause) = self.state.guard.cause().filter(|_| !self.has_lost_state()) {
            self.lose_state(cause.to_owned(), env);
        }
        if self.state.guard.take_failed_read() && self.leads() && !self.raft.has_ended() {
            self.raft.group_mut().resign(env.now);
            self.change_role(&Role::Follower { leader: None }, env);
            self.apply_queue.drop_leader_effects(&mut self.pending, env);
            self.pending.abandon_all(env);
        }
    }

    /// Gives up the state if `loss` may have removed some of its entries. Returns whether a restart
    /// would find that done.
    pub(crate) fn handle_loss(&mut self, loss: &Loss, env: &mut ReplicaContext<'_>) -> bool {
        if loss.is_within_logs() {
            return true;
        }
        if self.snapshot_receiver.is_installing(&self.raft) {
            return false;
        }
        self.snapshot_receiver.discard(&mut self.write_queue);
        let map = &self.state.prefix_map;
        let has_lost_changes =
            self.state.change_bytes(self.raft.group_id()) > 0 && map.overlaps_changes(loss);
        // A single state is stored with the metadata, which is restored from memory.
        if self.raft.last() == 0
            || self.state.is_in_memory()
            || !(map.overlaps(loss) || has_lost_changes)
        {
            return true;
        }
        // A sole replica keeps serving its other keys, and the range stays unreadable.
        if self.raft.has_other_voter() {
            self.lose_state(loss.cause.clone(), env);
        } else if self.state.applied.keys == 0
            && self.state.shard.mirror.is_writable()
            && !has_lost_changes
        {
            // A new group has lost nothing, and must not block the repair of the node's others.
            return true;
        }
        match self.raft.has_left() {
            true => self.is_written(),
            false => self.state.condition == Condition::Lost,
        }
    }

    /// Gives up the state, so that the leader replaces it with a snapshot. Pending requests are
    /// retried at another replica. Does nothing while a snapshot is being installed.
    pub(super) fn lose_state(&mut self, cause: String, env: &mut ReplicaContext<'_>) {
        let is_installing = self.snapshot_receiver.is_installing(&self.raft);
        if self.has_lost_state() || self.raft.has_left() || is_installing {
            return;
        }
        log_shard!(
            warn, self.raft.group_id(), %cause,
            "a replica of a Raft keyspace has lost its state; waiting for a snapshot"
        );
        self.state.guard.trip(&cause);
        let marker = Op::Put(
            layout::lost_state(self.state.prefix_map.notes),
            cause.into(),
        );
        self.state.mark_lost([marker], &mut self.write_queue);
        self.raft.group_mut().lose_state(env.now);
        if self.leads() {
            self.change_role(&Role::Follower { leader: None }, env);
        }
        self.checkpointer.discard(&mut self.write_queue);
        self.apply_queue.reset(&mut self.pending, env);
        self.pending.abandon_all(env);
    }

    /// Deletes the keys of a stale state if the snapshot that replaces them does not fit beside
    /// them, and the leader has confirmed that a majority has the data.
    pub(super) fn make_space_for_snapshot(&mut self, env: &mut ReplicaContext<'_>) {
        let is_blocked =
            self.space.is_local_full && self.snapshot_receiver.is_expendable(&self.raft);
        let is_empty =
            self.state.applied.keys == 0 && self.state.change_bytes(self.raft.group_id()) == 0;
        if !is_blocked || is_empty || self.state.is_in_memory() {
            return;
        }
        self.lose_state(DROPPED_FOR_SPACE.to_owned(), env);
        let mut batch = Batch::default();
        self.flush(&mut batch, env);
        self.state.abandon_changes(&mut self.write_queue);
        // Also if the state was already lost: this lets the queued writes use the reserve.
        self.state.mark_lost(batch.ops, &mut self.write_queue);
    }

    /// Replaces the state with the received snapshot.
    pub(super) fn install(&mut self, index: u64, env: &mut ReplicaContext<'_>) {
        let Some((prefix, received)) = self.snapshot_receiver.take(index) else {
            // This is the group's first entry, for which the empty state is correct.
            return;
        };
        let used = Prefixes::used(PrefixRange::full(prefix));
        self.write_queue
            .write([self.raft.record(prefix), used], false);
        self.checkpointer.discard(&mut self.write_queue);
        self.state.release(&mut self.write_queue);
        self.apply_queue.reset(&mut self.pending, env);
        if self.has_lost_state() {
            log_shard!(
                info, target: "rkv_groups::replica::snapshot",
                self.raft.group_id(), "replaced a lost state with a snapshot"
            );
        }
        self.raft.set_guard(received.guard.clone());
        // Freeing a state machine's state takes as long as it is large.
        env.free(std::mem::replace(&mut self.state, received));
        // The recorded index may be lower if the last entries changed nothing.
        self.state.applied.index = index;
        self.frozen_reads.record_change(index);
        self.progress.forget_queued();
        if let Some(stop) = self.state.lacks.take() {
            self.record_and_stop(stop);
        }
        if self.state.is_in_memory() {
            let prefix_map = self.state.prefix_map.clone();
            self.write_queue.then(After::Applied { index, prefix_map });
        }
        self.apply_queue
            .notify_role(self.leads(), &self.state, &self.raft);
    }

    // ---- successors -----------------------------------------------------------------------------

    /// Stops processing events, so that the group's next generation can take over the data.
    pub(crate) fn end_for_successor(&mut self, env: &mut ReplicaContext<'_>) {
        self.settle(env);
        self.snapshot_receiver.discard(&mut self.write_queue);
        self.checkpointer.discard(&mut self.write_queue);
        self.pending.abandon_all(env);
        self.leader = None;
        self.raft.end();
    }

    /// Stops this empty replica because a split creates its group here. Only its vote stays on
    /// disk.
    pub(crate) fn end_for_founder(&mut self, env: &mut ReplicaContext<'_>) {
        self.end_for_successor(env);
        for row in [Row::Replica, Row::Base] {
            self.write_queue
                .give_up(&layout::row(self.raft.group_id(), row));
        }
    }

    /// Replaces the previous generation's records with this replica's initial ones, in one batch.
    pub(crate) fn take_over(&mut self, saved: &PersistentState, old: Predecessor<'_>) {
        let record = self.raft.record(self.state.prefix_map.notes);
        self.log
            .take_over(saved, record, old, &mut self.write_queue);
        self.progress.find_partly_applied(&self.state, &self.log);
    }

    // ---- the end --------------------------------------------------------------------------------

    /// Stops the replica after recording how far its state has been applied.
    pub(super) fn record_and_stop(&mut self, stop: Stop) {
        self.record_applied();
        self.raft.stop(stop);
    }

    /// Deletes this replica because it was removed, has diverged, or its group is obsolete.
    pub(crate) fn leave(&mut self, env: &mut ReplicaContext<'_>) {
        let queue = &mut self.write_queue;
        // A diverged replica is still a member, and is rebuilt under its number.
        let retired = (!self.raft.has_diverged()).then_some(self.raft.id().number);
        self.log.remove(retired, queue, env);
        self.snapshot_receiver.discard(queue);
        self.checkpointer.discard(queue);
        self.state.release(queue);
        queue.sync();
        self.raft.leave();
        self.leader = None;
        self.pending.abandon_all(env);
        log_shard!(
            info, target: "rkv_groups::replica",
            self.raft.group_id(), replica = %self.raft.id(),
            "removing a replica of a Raft keyspace"
        );
    }

    /// Tells an observing state machine that the node is shutting down.
    pub(crate) fn report_shutdown(&mut self, env: &mut ReplicaContext<'_>) {
        let (leads, raft, state) = (self.leads(), &self.raft, &self.state);
        self.machine.report_role(leads, raft, state, env);
        self.machine
            .report_stop(ReplicaStop::Shutdown, raft, state, env);
    }
}
