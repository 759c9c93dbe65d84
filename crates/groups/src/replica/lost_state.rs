//! Gives up an applied state that is corrupt, or that is stale and in the way of a snapshot.
//!
//! The replica keeps its log and its vote (see [`rkv_raft::Group::lose_state`]). It evaluates,
//! applies and sends nothing from the state until a snapshot has replaced it. A marker in the store
//! makes that survive a restart. The state's remaining keys stay until then, unless the disk is
//! full and a majority has them.

use rkv_raft::Role;
use rkv_storage::{Batch, Loss, Op};

use super::{Replica, ReplicaContext};
use crate::state::Condition;
use crate::store::layout;
use crate::store::write_queue::After;

/// The cause of a loss that is no sign of corruption.
const DROPPED_FOR_SPACE: &str = "the state was deleted to make space for a snapshot";

impl Replica {
    pub(crate) fn has_lost_state(&self) -> bool {
        self.state.condition != Condition::Intact && !self.has_left
    }

    /// Returns whether a restart would find the state marked as lost, or the replica removed.
    pub(crate) fn is_loss_durable(&self) -> bool {
        match self.has_left {
            true => self.write_queue.is_empty(),
            false => self.state.condition == Condition::Lost,
        }
    }

    /// Returns the corruption because of which the state is lost, if it is.
    pub(crate) fn corruption(&self) -> Option<&str> {
        let cause = self.state.guard.cause().filter(|_| self.has_lost_state());
        cause.filter(|cause| *cause != DROPPED_FOR_SPACE)
    }

    /// Returns whether another replica can supply the state.
    pub(crate) fn has_other_voter(&self) -> bool {
        self.members().voters.iter().any(|id| *id != self.id)
    }

    /// Returns whether `loss` may have removed entries of the state.
    pub(crate) fn is_affected_by(&self, loss: &Loss) -> bool {
        // A single state is stored with the metadata, whose loss is that of the whole store.
        self.group.last() > 0 && !self.state.is_in_memory() && self.state.prefix_map.overlaps(loss)
    }

    /// Gives up the state if a read has met corruption, and leadership if the store has failed one.
    pub(crate) fn check_reads(&mut self, env: &mut ReplicaContext<'_>) {
        self.state.guard.set_armed(self.has_other_voter());
        if let Some(cause) = self.state.guard.cause().filter(|_| !self.has_lost_state()) {
            self.lose_state(cause.to_owned(), env);
        }
        if self.state.guard.take_failed_read() && self.leads() && !self.has_ended {
            self.group.resign(env.now);
            self.has_role(&Role::Follower { leader: None }, env);
            self.drop_leader_effects(env);
            self.refuse_all(env);
        }
    }

    /// Gives up the state, so that the leader replaces it with a snapshot. Pending requests are
    /// retried at another replica. Does nothing while a snapshot is being installed.
    pub(crate) fn lose_state(&mut self, cause: String, env: &mut ReplicaContext<'_>) {
        if self.has_lost_state() || self.has_left || self.is_installing() {
            return;
        }
        tracing::warn!(
            group = self.of.number, %cause,
            "a replica of a strong keyspace has lost its state; waiting for a snapshot"
        );
        self.state.guard.trip(&cause);
        self.state.condition = Condition::Marking;
        let prefix = self.state.prefix_map.notes;
        let marker = Op::Put(layout::lost_state(prefix), cause.into());
        self.write_queue.write([marker], false);
        self.write_queue.then(After::MarkedLost(prefix));
        self.write_queue.sync();
        self.group.lose_state(env.now);
        if self.leads() {
            self.has_role(&Role::Follower { leader: None }, env);
        }
        self.discard_checkpoint();
        self.reset_apply_queue(env);
        self.refuse_all(env);
    }

    /// Deletes the keys of a stale state if the snapshot that replaces them does not fit beside
    /// them, and the leader has confirmed that a majority has the data.
    pub(super) fn make_space_for_snapshot(&mut self, env: &mut ReplicaContext<'_>) {
        let is_blocked = self.space.is_local_full && self.may_drop_state();
        if !is_blocked || self.state.applied.keys == 0 || self.state.is_in_memory() {
            return;
        }
        self.lose_state(DROPPED_FOR_SPACE.to_owned(), env);
        let mut batch = Batch::default();
        self.empty(&mut batch, env);
        self.write_queue.write(batch.ops, false);
        // Also if the state was already lost: this lets the queued writes use the reserve.
        self.state.condition = Condition::Marking;
        let prefix = self.state.prefix_map.notes;
        self.write_queue.then(After::MarkedLost(prefix));
        self.write_queue.sync();
    }

    /// Handles the completion of the marker's write.
    pub(super) fn marked_lost(&mut self, prefix: u32) {
        if self.state.prefix_map.notes == prefix
            && !self.write_queue.has(&After::MarkedLost(prefix))
        {
            self.state.condition = Condition::Lost;
        }
    }

    /// Deletes the marker of a state that is being released.
    pub(super) fn delete_loss_marker(&mut self) {
        if self.state.condition != Condition::Intact {
            let marker = layout::lost_state(self.state.prefix_map.notes);
            self.write_queue.write([Op::Delete(marker)], false);
        }
    }
}
