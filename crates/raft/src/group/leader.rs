//! The leader role: replication, heartbeats, the quorum check and leadership transfer.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::lease::Lease;
use super::reads::Reads;
use super::{Group, StepDown};
use crate::event::{Effect, Rejection};
use crate::fault::Fault;
use crate::id::{Position, ReplicaId, RequestId};
use crate::message::{Append, Message};
use crate::progress::{CatchUpRounds, Progress, ProgressState, StallTimer};

/// Maximum time for which a leadership transfer blocks proposals, however long elections take.
const MAX_TRANSFER_MS: u64 = 3_000;

/// The volatile state of a leader.
#[derive(Debug)]
pub(super) struct LeaderState {
    pub(super) followers: BTreeMap<ReplicaId, Progress>,
    /// When the next heartbeat is due.
    pub(super) heartbeat_at: u64,
    /// Whether an entry of this term has been emitted for applying, and hence all entries of
    /// earlier terms.
    pub(super) is_ready: bool,
    /// The log index and request ID of each proposal that is not applied yet.
    pub(super) requests: VecDeque<(u64, RequestId)>,
    pub(super) pending_bytes: usize,
    pub(super) reads: Reads,
    pub(super) lease: Lease,
    pub(super) transfer: Option<Transfer>,
    /// Why this leader has ended its own term.
    pub(super) abdication: Option<StepDown>,
    /// When the group last had work to do.
    pub(super) busy_at: u64,
    /// Whether the configuration needs to be compared with the target placement.
    pub(super) must_review: bool,
    /// Follows the commit index.
    pub(super) commits: StallTimer,
}

/// A leadership transfer in progress.
#[derive(Debug)]
pub(super) struct Transfer {
    pub(super) to: ReplicaId,
    until: u64,
    /// When to send or resend [`Message::Stand`].
    send_at: u64,
}

impl Group {
    pub(super) fn become_leader(&mut self) {
        self.following.leader = Some(self.me.clone());
        self.pre_vote = None;
        self.leading = Some(LeaderState {
            followers: BTreeMap::new(),
            heartbeat_at: self.next_heartbeat(),
            is_ready: false,
            requests: VecDeque::new(),
            pending_bytes: 0,
            reads: Reads::default(),
            lease: Lease::default(),
            transfer: None,
            abdication: None,
            busy_at: self.now,
            must_review: true,
            commits: StallTimer::default(),
        });
        self.rollback.set_verified();
        self.await_earlier_leases();
        self.sync_progress();
    }

    pub(super) fn step_down(&mut self) {
        let leading = self.leading.take().expect("this replica was the leader");
        self.stepped_down = Some(match leading.abdication {
            Some(reason) => reason,
            None if leading.transfer.is_some() => StepDown::Transferred,
            None if !self.log.members().is_voter(&self.me) => StepDown::Removed,
            None => StepDown::LaterTerm,
        });
        self.archive.release(&mut self.core, u64::MAX);
        self.following.lose_leader();
        self.is_asleep = false;
        self.following.inquired_at = self.now;
        for (_, request) in leading.requests {
            self.out.push(Effect::refused(request, Rejection::Unsure));
        }
        for request in leading.reads.requests() {
            let rejection = Rejection::NotLeader { leader: None };
            self.out.push(Effect::refused(request, rejection));
        }
        self.discard_own_removal();
        self.reset_election_timer();
    }

    /// Updates the [`Progress`] map to have one entry for each other member.
    pub(super) fn sync_progress(&mut self) {
        let Some(leading) = &mut self.leading else {
            return;
        };
        let members = self.log.members();
        leading.followers.retain(|id, _| members.contains(id));
        for id in members.all().filter(|id| **id != self.me) {
            let next = self.log.last();
            let progress = || Progress::new(self.now, next);
            let entry = leading.followers.entry(id.clone());
            entry.or_insert_with(progress);
        }
    }

    /// Returns the time of the next heartbeat. It is aligned across all groups of a node, so that
    /// their messages can be batched.
    fn next_heartbeat(&self) -> u64 {
        let beat = self.options.heartbeat_ms.max(1);
        (self.now / beat + 1) * beat
    }

    /// Schedules heartbeats and checks the quorum. A leader steps down if it has lost contact with
    /// a majority or its disk is stalled, so that another replica can take over.
    pub(super) fn tick_leader(&mut self) {
        let (now, heartbeat_at) = (self.now, self.next_heartbeat());
        let timeout = 2 * self.options.election_ms;
        let round_ms = self.round_ms();
        let leading = self.leading.as_mut().expect("this replica is the leader");
        leading.heartbeat_at = heartbeat_at;
        leading.must_review = true;
        let stall_factor = u64::from(self.options.stall_factor);
        let grace_ms = |id: &ReplicaId| match self.down.contains(&id.site.node) {
            true => 0,
            false => self.options.election_ms * stall_factor.saturating_sub(1),
        };
        leading
            .transfer
            .take_if(|transfer| now >= transfer.until + grace_ms(&transfer.to));
        let last = self.log.last();
        leading.commits.observe(now, self.core.commit(), last);
        for (id, progress) in &mut leading.followers {
            let matched = self.core.matched(id.number);
            progress.is_due = true;
            progress.check_overdue(now, self.options.resend_ms, matched);
            progress.matches.observe(now, matched, last);
            let commit = self.core.commit();
            match self.down.contains(&id.site.node) {
                true => progress.rounds = CatchUpRounds::awaiting(commit),
                false => progress.rounds.observe(now, matched, commit, round_ms),
            }
        }
        let followers = &leading.followers;

        let is_active = |id: &ReplicaId| {
            followers
                .get(id)
                .is_some_and(|f| now < f.last_contact_at + timeout + grace_ms(id))
        };
        let has_quorum = self
            .log
            .members()
            .has_majority(|id| *id == self.me || is_active(id));
        let stall_ms = timeout.max(self.options.min_disk_stall_ms) + self.disk_allowance_ms;
        if self.disk.oldest_write_age_ms(now) > stall_ms * stall_factor {
            self.abdicate(StepDown::DiskStalled);
        } else if !has_quorum {
            self.abdicate(StepDown::NoQuorum);
        }
    }

    pub(super) fn handle_append_reply(
        &mut self,
        from: &ReplicaId,
        term: u64,
        last: Position,
        round: u64,
        is_asleep: bool,
        failed_probe: Option<u64>,
    ) {
        let (now, synced) = (self.now, self.applied.synced);
        self.core.handle_append_reply(from.number, term, last);
        let leading = self.leading.as_mut().filter(|_| self.core.is_leader());
        let progress = leading.and_then(|leading| leading.followers.get_mut(from));
        let Some(progress) = progress.filter(|_| term == self.core.term()) else {
            return;
        };
        progress.last_contact_at = now;
        progress.round = progress.round.max(round);
        progress.is_asleep = is_asleep;
        let matched = self.core.matched(from.number);
        if progress.proves_loss(now, (last.index, matched), failed_probe)
            && self.options.fault.active() != Fault::RollbackUnnoticed
        {
            return self.restart_term(from);
        }
        if last.index < matched {
            // A stale reply, unless a probe proves otherwise.
        } else if self.core.contains(last) {
            progress.on_match(now, matched);
        } else if let Some(common) = self.core.common(last) {
            progress.probe(now, common.index + 1);
        } else if !self.has_lost_state && progress.needs_snapshot(now, synced) {
            self.out.push(Effect::SendSnapshot { to: from.clone() });
        }
        progress.on_probe_reply(now, failed_probe, matched);
    }

    /// Returns whether this replica leads, and `follower` is responsive and runs a release that
    /// replies to loss probes.
    pub fn answers_loss_probes(&self, follower: &ReplicaId, now: u64) -> bool {
        let progress = self
            .leading
            .as_ref()
            .and_then(|it| it.followers.get(follower));
        let timeout = 2 * self.options.election_ms;
        progress.is_some_and(|it| it.answers_loss_probes && now < it.last_contact_at + timeout)
    }

    pub(super) fn snapshot_ended(&mut self, to: &ReplicaId) {
        let leading = self.leading.as_mut();
        let progress = leading.and_then(|leading| leading.followers.get_mut(to));
        let Some(progress) = progress else {
            return;
        };
        // Acknowledgements from before the installation may still be in transit.
        progress.supply_state_at = self.now + self.options.election_ms;
        if let ProgressState::Snapshot { has_ended, .. } = &mut progress.state {
            *has_ended = true;
            progress.is_due = true;
        }
    }

    /// Sends each follower its missing entries within its window, and a heartbeat if one is due.
    ///
    /// Entries are sent in parallel with the leader's own disk write. The advertised commit index
    /// never exceeds what the leader has emitted for applying. Reads are served at that index, and
    /// must not miss an entry that a follower has already acted on.
    pub(super) fn replicate(&mut self) {
        if self.disk.blocks_messages() {
            return;
        }
        let Some(mut leading) = self.leading.take() else {
            return;
        };
        let matched = leading
            .followers
            .keys()
            .map(|id| self.core.matched(id.number));
        let everywhere = matched.chain([self.written_index()]).min().unwrap_or(0);
        self.everywhere = self.everywhere.max(everywhere);
        let template = Append {
            term: self.core.term(),
            commit: self.commit().min(self.applied.index),
            everywhere: self.everywhere,
            round: leading.reads.latest(),
            promise_ms: self.requested_promise_ms(),
            may_sleep: self.may_sleep(&leading),
            ..Append::default()
        };
        for (id, progress) in &mut leading.followers {
            self.replicate_to(id, progress, &template);
        }
        self.try_quiesce(&leading);
        self.advance_transfer(&mut leading);
        self.leading = Some(leading);
    }

    fn replicate_to(&mut self, to: &ReplicaId, progress: &mut Progress, template: &Append) {
        let last = self.log.last();
        // The next entry is compacted. The follower's reply will show whether it needs a snapshot.
        let is_compacted = progress.next < self.first_retained();
        if is_compacted && !matches!(progress.state, ProgressState::Snapshot { .. }) {
            progress.probe(self.now, last + 1);
        }
        // An unresponsive follower gets only heartbeats.
        let is_responsive = self.now < progress.last_contact_at + self.options.election_ms;
        let window = self.options.window_bytes;
        while is_responsive && progress.next <= last && progress.can_send(window) {
            let Some(mut append) = self.next_append(to, progress, template) else {
                break;
            };
            let bytes = append.entries.iter().map(|entry| entry.len()).sum();
            let end = append.prev.index + append.entries.len() as u64;
            let was_idle = !progress.has_entries_in_flight();
            if !progress.try_send(self.now, end, bytes) {
                break;
            }
            progress.archived = None;
            append.is_bulk = progress.is_bulk;
            // An append replaces the heartbeat only if it is likely to arrive as quickly.
            progress.is_due &= append.is_bulk || !was_idle;
            self.send_append(to, append);
        }
        if std::mem::take(&mut progress.is_due) {
            self.send_append(to, self.heartbeat(progress, template));
        }
        if std::mem::take(&mut progress.is_loss_probe_due) && progress.has_entries_in_flight() {
            let probe = Append {
                loss_probe: Some(self.now),
                is_bulk: progress.is_bulk,
                ..self.heartbeat(progress, template)
            };
            self.send_append(to, probe);
        }
        if let Some(regression) = &mut progress.regression
            && std::mem::take(&mut regression.is_probe_due)
        {
            let prev = self.core.at(regression.matched);
            let probe = Append {
                prev: prev.unwrap_or_else(|| self.core.last()),
                loss_probe: Some(self.now),
                ..template.clone()
            };
            self.send_append(to, probe);
        }
    }

    /// Returns an empty append that follows the last entry sent.
    fn heartbeat(&self, progress: &Progress, template: &Append) -> Append {
        let prev = self.core.at(progress.next - 1);
        Append {
            prev: prev.unwrap_or_else(|| self.core.last()),
            ..template.clone()
        }
    }

    fn send_append(&mut self, to: &ReplicaId, append: Append) {
        self.out
            .push(Effect::send(to.clone(), Message::Append(append)));
    }

    /// Returns the next entries for a follower; `None` while they are read from the archive.
    fn next_append(
        &mut self,
        to: &ReplicaId,
        progress: &mut Progress,
        template: &Append,
    ) -> Option<Append> {
        let first = progress.next;
        if first > self.log.base().at.index {
            let entries = (first..).map_while(|index| self.log.get(index));
            return Some(self.append_of(first, entries, template));
        }
        if let Some((_, entries)) = progress.archived.as_ref().filter(|it| it.0 == first) {
            return Some(self.append_of(first, entries.iter(), template));
        }
        if !std::mem::replace(&mut progress.is_reading, true) {
            self.read_archive(to, first);
        }
        None
    }

    /// Returns an append with as many of `entries` as fit into a message.
    fn append_of<'a>(
        &self,
        first: u64,
        entries: impl Iterator<Item = &'a Bytes>,
        template: &Append,
    ) -> Append {
        let mut append = Append {
            prev: self
                .core
                .at(first - 1)
                .expect("the previous entry is not compacted"),
            ..template.clone()
        };
        let mut bytes = 0;
        for (index, entry) in (first..).zip(entries) {
            bytes += entry.len();
            let is_full = append.entries.len() >= self.options.message_entries;
            if index > first && (is_full || bytes > self.options.message_bytes) {
                break;
            }
            let length = u32::try_from(entry.len()).expect("entries are far smaller than 4 GiB");
            append.lengths.push(length);
            append.entries.push(entry.clone());
        }
        append
    }

    /// Starts a leadership transfer to a voter. Proposals are rejected until it completes or times
    /// out.
    pub(super) fn transfer(&mut self, to: ReplicaId) {
        let until = self.now + self.options.election_ms.min(MAX_TRANSFER_MS);
        let is_voter = self.log.members().is_voter(&to) && to != self.me;
        if let Some(leading) = self.leading.as_mut().filter(|_| is_voter) {
            let send_at = self.now;
            leading.transfer = Some(Transfer { to, until, send_at });
            self.wake();
        }
    }

    /// Tells the transfer target to start an election once it has the whole log.
    fn advance_transfer(&mut self, leading: &mut LeaderState) {
        let Some(transfer) = &mut leading.transfer else {
            return;
        };
        let has_all = self.core.matched(transfer.to.number) == self.log.last();
        if has_all && self.now >= transfer.send_at {
            transfer.send_at = self.now + self.options.heartbeat_ms;
            let (to, term) = (transfer.to.clone(), self.core.term());
            self.out.push(Effect::send(to, Message::Stand { term }));
        }
    }
}
