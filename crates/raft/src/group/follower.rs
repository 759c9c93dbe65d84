//! The follower role: appends the leader's entries and acknowledges them once they are on disk.

use bytes::Bytes;

use super::{ApplyProgress, Group, core_entry, members_of};
use crate::core::EntryKind;
use crate::entry::EntryError;
use crate::event::{Effect, Options};
use crate::id::{Position, ReplicaId};
use crate::log::detach;
use crate::members::Members;
use crate::message::{Append, Message};
use crate::progress::StallTimer;
use crate::record::{Record, SnapshotMeta};

/// A replica's knowledge of its leader, and of its own progress in following it.
#[derive(Debug, Default)]
pub(super) struct FollowerState {
    pub(super) leader: Option<ReplicaId>,
    /// When the last message from the leader arrived.
    pub(super) last_contact_at: Option<u64>,
    /// The latest read round received from the leader.
    pub(super) read_round: u64,
    /// Follows a follower's last stored index.
    pub(super) catch_up: StallTimer,
    /// When it last asked whether it is still a member, or had that confirmed.
    pub(super) inquired_at: u64,
    /// It starts no election before this time, so that another replica wins the next one.
    pub(super) abstains_until: u64,
    /// The progress of the leader's commit index, while [`Group::set_accepts_entries`] is off.
    pub(super) declining: Option<StallTimer>,
}

impl FollowerState {
    /// Returns whether a leader has been in contact within the minimum election timeout.
    pub(super) fn has_recent_leader(&self, now: u64, options: &Options) -> bool {
        let timeout_ms = options.election_ms * u64::from(options.stall_factor);
        self.last_contact_at.is_some_and(|at| now < at + timeout_ms)
    }

    /// Returns whether to drop the entries of `append`. A group that has stopped committing may need
    /// this replica under a configuration that it can only learn from those entries.
    pub(super) fn declines(&mut self, now: u64, options: &Options, append: &Append) -> bool {
        self.declining.as_mut().is_some_and(|commits| {
            // A probe follows the last entry that was sent.
            if append.loss_probe.is_some() {
                commits.observe(now, append.commit, append.prev.index);
            }
            commits.stalled_ms(now, append.commit) < options.resend_ms
        })
    }

    pub(super) fn follow(&mut self, now: u64, leader: &ReplicaId) {
        if self.leader.as_ref() != Some(leader) {
            self.leader = Some(leader.clone());
            self.catch_up = StallTimer::default();
        }
        self.last_contact_at = Some(now);
        self.inquired_at = now;
    }

    pub(super) fn lose_leader(&mut self) {
        self.leader = None;
        self.last_contact_at = None;
    }
}

impl Group {
    pub(super) fn handle_append(&mut self, from: ReplicaId, mut append: Append) {
        self.recall_later_leader(append.term);
        if append.term < self.core.term() {
            // The reply tells a stale leader the newer term.
            return self.acknowledge(from);
        }
        if self.applied.backlog_bytes > self.max_pending_bytes() {
            // The log cannot be compacted while applying lags. The leader treats the entries as
            // lost, and sends them again or sends a snapshot.
            append.entries.clear();
        }
        if self.following.declines(self.now, &self.options, &append) {
            // Reporting the loss now would have the leader send the entries again and again.
            append.entries.clear();
            append.loss_probe = None;
        }
        let first = append.prev.index + 1;
        let mut core_entries = Vec::with_capacity(append.entries.len());
        for (index, bytes) in (first..).zip(&append.entries) {
            match core_entry(bytes) {
                Ok(core_entry) => core_entries.push(core_entry),
                Err(EntryError::Damaged) => return,
                Err(error) => return self.stop(index, error),
            }
        }
        if self.conflicts_with_append(&append, &core_entries) {
            return self.diverge();
        }
        let Append {
            term, commit, prev, ..
        } = append;
        let is_consistent = self
            .core
            .handle_append(from.number, term, commit, prev, core_entries);
        if !is_consistent {
            return self.stop(prev.index, EntryError::Damaged);
        }
        let has_appended = self.mirror_core_log(first, &append.entries);
        self.handle_core_actions();
        self.following.follow(self.now, &from);
        self.pre_vote = None;
        self.rollback.verify_by(&append, self.core.last());
        if !has_appended {
            let written = self.written_index();
            self.following.catch_up.observe(self.now, written, commit);
        }
        self.promises.make(self.now, append.promise_ms);
        self.released = self.released.max(commit.min(self.core.commit()));
        self.everywhere = self.everywhere.max(append.everywhere);
        self.is_asleep =
            append.may_sleep && self.is_up_to_date(append.commit) && !self.has_lost_state;
        let has_new_round = append.round > self.following.read_round;
        self.following.read_round = self.following.read_round.max(append.round);
        // Received entries count even if they are not durable yet: a slow disk is not a loss.
        if let Some(probe) = append.loss_probe.filter(|_| !self.core.contains(prev)) {
            return self.acknowledge_with(from, probe);
        }
        // New entries are acknowledged once they are on disk.
        if !has_appended || has_new_round {
            self.acknowledge(from);
        }
    }

    /// Mirrors the core's appends and truncations in the log. Returns whether entries were
    /// appended.
    fn mirror_core_log(&mut self, first: u64, entries: &[Bytes]) -> bool {
        let Some((index, appended)) = self.core.take_appended() else {
            self.log.truncate(self.core.last().index);
            return false;
        };
        self.log.truncate(index - 1);
        let skipped = usize::try_from(index - first).expect("an offset within one message");
        for (bytes, (_, kind)) in entries[skipped..].iter().zip(&appended) {
            let members = match kind {
                EntryKind::Members => core_entry(bytes).ok().as_ref().and_then(members_of),
                _ => None,
            };
            self.push(detach(bytes), members);
        }
        let time_ms = self.log.time_at(self.log.last());
        self.clock.advance_to(self.now, time_ms);
        !appended.is_empty()
    }

    /// Replies to a leader with the last position that is on disk.
    fn acknowledge(&mut self, to: ReplicaId) {
        self.acknowledge_with(to, 0);
    }

    fn acknowledge_with(&mut self, to: ReplicaId, failed_probe: u64) {
        let last = self.core.at(self.written_index());
        let message = Message::Appended {
            term: self.core.term(),
            last: last.unwrap_or_default(),
            round: self.following.read_round,
            is_asleep: self.is_asleep,
            failed_probe: Some(failed_probe),
            has_lost_state: self.has_lost_state,
        };
        self.send_when_durable(to, message);
    }

    pub(super) fn acknowledge_written(&mut self) {
        if self.leading.is_none()
            && let Some(leader) = self.following.leader.clone()
        {
            self.acknowledge(leader);
        }
    }

    /// Bootstraps the group, unless the log is non-empty.
    pub(super) fn bootstrap(&mut self, members: Members) {
        if self.core.last() == Position::default() {
            let at = Position { term: 1, index: 1 };
            let base = SnapshotMeta {
                at,
                time_ms: 0,
                members,
                forks: Vec::new(),
            };
            let is_installed = self.core.install(&base);
            assert!(is_installed, "an empty log accepts any base");
            self.reset_base(base);
            self.handle_core_actions();
            self.campaign_if_preferred();
        }
    }

    /// Replaces the state with the received snapshot at `base`, or discards the snapshot if it is
    /// obsolete.
    pub(super) fn install(&mut self, base: SnapshotMeta) {
        let index = base.at.index;
        if self.conflicts_with_snapshot(&base) {
            self.out.push(Effect::Discard { index });
            return self.diverge();
        }
        let is_needed = match self.has_lost_state {
            // An earlier one would make the driver apply entries twice.
            true => index >= self.applied.index,
            false => index > self.applied.index.max(self.core.commit()),
        };
        if self.leading.is_some() || !is_needed || !self.core.install(&base) {
            self.out.push(Effect::Discard { index });
            return;
        }
        self.has_lost_state = false;
        self.handle_core_actions();
        self.reset_base(base);
        self.disk.install(Record::Install { index });
        if let Some(leader) = self.following.leader.clone() {
            self.acknowledge(leader);
        }
    }

    /// Makes `base` the start of the log. Later entries are kept if they are consistent with it.
    fn reset_base(&mut self, base: SnapshotMeta) {
        self.applied = ApplyProgress::new(base.at.index, self.applied.budget);
        let first = self.log.base().at.index + 1;
        if self.core.last().index == base.at.index {
            self.disk.end_at(first - 1);
            self.log.truncate(first - 1);
        }
        self.compact_to(base);
        self.clock
            .advance_to(self.now, self.log.time_at(self.log.last()));
    }
}
