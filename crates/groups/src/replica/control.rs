//! The inputs of a replica other than client requests and Raft's messages: snapshots, comparisons,
//! and the measurements and decisions that change its shard.

use bytes::Bytes;
use rkv_messages::groups::{GroupMessage, ShardMessage};
use rkv_raft::{GroupId, ReplicaId};
use rkv_ring::NodeName;
use rkv_ring::keyspace::Usage;
use rkv_storage::{Error, Scan};

use super::Replica;
use super::context::ReplicaContext;
use super::digests::ScrubRequest;
use super::shard_changes::split::{SplitChild, WrittenChild};
use super::snapshot::receiver::PageHeader;

/// The result of [`Replica::measure_shard`].
pub(crate) struct Measurement {
    /// Whether renamed collections are being moved, without which the usage is inexact.
    pub(crate) is_relocating: bool,
    /// Whether the keys are to be counted when the replica is next settled.
    pub(crate) is_counting: bool,
    /// The shard's usage, if it is current.
    pub(crate) usage: Option<Usage>,
}

impl Replica {
    /// Handles a message that node `sender` has addressed to this replica.
    pub(crate) fn receive(
        &mut self,
        sender: NodeName,
        message: GroupMessage,
        body: Bytes,
        env: &mut ReplicaContext<'_>,
    ) {
        match message {
            GroupMessage::Forget { id, .. } => {
                if let Some((request_id, request)) = self.pending.find(&id) {
                    // A request that has not blocked yet may be part of a job, so it stays.
                    request.presence.revoke();
                    if let Some(leader) = &mut self.leader {
                        leader.blocked.cancel(request_id, &mut self.pending);
                    }
                }
                self.with_leader(env, |leader, cx| leader.release_reply(id, cx));
            }
            GroupMessage::Claim { id, token, .. } => {
                self.with_leader(env, |leader, cx| {
                    leader.blocked.claim(&id, token, cx.pending)
                });
            }
            GroupMessage::Page {
                from,
                base,
                number,
                is_last,
                is_expendable,
                ..
            } if !self.raft.has_ended() => {
                let header = PageHeader {
                    from,
                    base,
                    number,
                    is_last,
                    is_expendable,
                };
                let first_needed = self.state.applied.index + u64::from(!self.has_lost_state());
                let (raft, queue) = (&self.raft, &mut self.write_queue);
                self.snapshot_receiver
                    .receive(header, body, first_needed, raft, queue, env);
            }
            GroupMessage::Paged {
                from,
                index,
                number,
                ..
            } => {
                self.snapshot_sender
                    .acknowledge(&from, index, number, &mut self.raft, env);
            }
            GroupMessage::Digest { index, digest, .. } => {
                let (raft, state) = (&self.raft, &self.state);
                let is_complete = self
                    .digests
                    .receive(sender, index, digest, raft, state, env);
                self.follow_comparison(is_complete, env);
            }
            GroupMessage::Shard(ShardMessage::Pull { right, left, wish }) if self.leads() => {
                let (merge, stored_index) = ((left, right, wish), self.progress.stored_index());
                self.shard_changes
                    .read_sealed_state(sender, merge, &self.state, stored_index, env);
            }
            GroupMessage::Elect {
                candidate, term, ..
            } => self.raft.elect(env.now, &candidate, term),
            GroupMessage::CorrectTime { .. } if !self.log_state(env.now).is_machine => {
                self.timeline.correct()
            }
            _ => {}
        }
    }

    /// Handles the scan of the store for a snapshot to the member `to`.
    pub(crate) fn scan_opened(
        &mut self,
        to: &ReplicaId,
        scan: Result<Scan, Error>,
        env: &mut ReplicaContext<'_>,
    ) {
        self.snapshot_sender
            .scan_opened(to, scan, &mut self.raft, env);
    }

    // ---- comparisons ----------------------------------------------------------------------------

    /// Requests a comparison of the whole shard without pauses.
    pub(crate) fn compare_states(&mut self, request: u64, env: &mut ReplicaContext<'_>) {
        self.digests.request_sweep(request);
        self.log_window(env);
    }

    /// Records the node's request for a scrub, with this shard's share of the rate.
    pub(crate) fn scrub(&mut self, request: ScrubRequest, env: &mut ReplicaContext<'_>) {
        let is_responsible = self.leads() || self.raft.is_leaderless();
        self.digests.request_scrub(env.now, request, is_responsible);
        self.log_window(env);
    }

    /// Logs the next window of a comparison if this replica is the leader and one is due.
    pub(super) fn log_window(&mut self, env: &ReplicaContext<'_>) {
        let format = self
            .leader
            .as_ref()
            .filter(|it| it.may_write())
            .map(|it| it.tail.format());
        self.digests
            .log_window(format, &self.space, &mut self.raft, &self.state, env);
    }

    /// Acts on a new digest, which may have completed its round.
    pub(super) fn follow_comparison(&mut self, is_complete: bool, env: &mut ReplicaContext<'_>) {
        if let Some(cause) = self.digests.take_rebuild_cause() {
            self.lose_state(cause, env);
        }
        if is_complete {
            self.log_window(env);
        }
    }

    // ---- shard changes --------------------------------------------------------------------------

    /// Updates the leader's load, and has its keys counted if that was last done `interval_ms` ago.
    /// Call it once a second. Returns `None` on a follower.
    pub(crate) fn measure_shard(&mut self, now: u64, interval_ms: u64) -> Option<Measurement> {
        let (leader, last_index) = (self.leader.as_mut()?, self.raft.last());
        leader.measure_load(self.stats.take_load() + self.publisher.cell().take_load());
        // A key's elements count towards the shard's size only in the key's slot.
        let is_relocating = !leader.reclaimer.prepare_split(&leader.tail, &self.state);
        let stats = &mut leader.stats;
        let is_current = stats.is_current(last_index);
        let is_counting =
            !is_current && stats.counted_at().is_none_or(|at| now >= at + interval_ms);
        if is_counting {
            self.apply_queue.request_count(stats.needs_step(last_index));
        }
        Some(Measurement {
            is_relocating,
            is_counting,
            usage: leader.usage().filter(|_| is_current),
        })
    }

    /// Has a leader's keys counted, unless the count is current. Returns whether a step is due.
    pub(crate) fn measure_size(&mut self) -> bool {
        let last_index = self.raft.last();
        let is_due = (self.leader.as_ref()).is_some_and(|it| it.stats.needs_step(last_index));
        self.apply_queue.request_count(is_due);
        is_due
    }

    /// Discards a leader's count, which would become outdated.
    pub(crate) fn discard_size(&mut self) {
        if let Some(leader) = &mut self.leader {
            leader.stats.reset();
        }
    }

    /// Proposes to move the slots from `at` onwards to `group`, once their key count is known. The
    /// caller retries until this succeeds. With `is_new`, the group starts with these keys.
    /// Otherwise it already has its own, and uses these only if it is lost.
    pub(crate) fn split(
        &mut self,
        at: u16,
        group: GroupId,
        is_new: bool,
        env: &mut ReplicaContext<'_>,
    ) {
        let cx = request_context!(self, env);
        let Some(leader) = self
            .leader
            .as_mut()
            .filter(|it| it.may_split(at, group, cx))
        else {
            return;
        };
        let stats = &mut leader.stats;
        match stats.keys_from(at) {
            Some(keys) => leader.split(at, group, is_new, keys, cx),
            None => self
                .apply_queue
                .request_count(stats.needs_step(cx.raft.last())),
        }
    }

    /// Writes this store's replica of a new group, or releases its keys.
    pub(crate) fn write_child(
        &mut self,
        child: SplitChild,
        env: &ReplicaContext<'_>,
    ) -> Option<WrittenChild> {
        child.write(&mut self.write_queue, env.fault)
    }
}
