//! The state machine of one replica of a Raft group.
//!
//! [`Group::take`] processes an event, [`Group::settle`] emits the effects of all events since the
//! last call, and [`Group::step`] does both. A driver with several events should take them all and
//! settle once, so that their entries share a write and a message.
//!
//! ```text
//!            leader                                    follower
//! Propose -> Write, Send(Append)  -------------------> Write
//! Landed                                               Landed
//! Heard   <------------------------------------------- Send(Appended)
//! Apply, once the entry is on the local disk and on a majority
//! ```
//!
//! The submodules:
//!
//! - `elections`: timers, pre-votes and votes
//! - `leader`: replication, heartbeats and leadership transfer
//! - `follower`: appending entries and installing snapshots
//! - `reads`: linearizable reads (ReadIndex)
//! - `lease`: leader leases, which save reads their round trip
//! - `membership`: reconfiguration towards the ring's placement
//! - `disk`: holding back messages until the state that they depend on is durable
//! - `output`: emitting committed entries and compacting the log
//! - `archive`: compacted entries that stay on disk for lagging followers
//! - `lost_entries`: a replica whose disk has lost a part of its log
//! - `lost_state`: a replica that votes without an applied state
//! - `rollback`: a replica that was opened from an older copy of its disk
//! - `stalls`: replicas that make no progress
//! - `quiesce`: suspending idle groups
//! - `min_majority`: a write quorum above the majority
//! - `step_down`: the reasons why a leader steps down
//! - `inspect`: the role and progress, for operators

mod archive;
mod disk;
mod elections;
mod follower;
mod inspect;
mod leader;
mod lease;
mod lost_entries;
mod lost_state;
mod membership;
mod min_majority;
mod output;
mod quiesce;
mod reads;
mod rollback;
mod stalls;
mod step_down;

use std::collections::BTreeSet;

use bytes::Bytes;
use rkv_ring::NodeName;

use crate::clock::LogClock;
use crate::core::{Core, CoreEntry, EntryKind};
use crate::entry::{Content, Entry, EntryError, Header, Proposal};
use crate::event::{Effect, Event, Options, Rejection, Role};
use crate::id::{Position, ReplicaId, RequestId, StoreAddress};
use crate::log::Log;
use crate::members::Members;
use crate::message::Message;
use crate::record::{PersistentState, SnapshotMeta, Vote};
use crate::rng::Rng;

use archive::Archive;
pub use archive::ArchiveRead;
use disk::Disk;
use elections::PreVoteRound;
use follower::FollowerState;
pub use inspect::ReplicaRole;
use leader::LeaderState;
use lease::Promises;
pub use lease::ReadAuthority;
use output::ApplyProgress;
use rollback::Rollback;
pub use rollback::VoteGuard;
pub use step_down::StepDown;

/// One replica of a Raft group.
#[derive(Debug)]
pub struct Group {
    me: ReplicaId,
    options: Options,
    rng: Rng,
    /// The time of the current step.
    now: u64,
    core: Core,
    log: Log,
    archive: Archive,
    disk: Disk,
    clock: LogClock,
    /// The highest committed index known to satisfy [`Options::min_majority`].
    released: u64,
    applied: ApplyProgress,
    following: FollowerState,
    /// The highest index that all members have stored.
    everywhere: u64,
    stepped_down: Option<StepDown>,
    promises: Promises,
    rollback: Rollback,
    /// When this follower starts an election, unless it hears from a leader first.
    election_at: u64,
    pre_vote: Option<PreVoteRound>,
    leading: Option<LeaderState>,
    target: Vec<StoreAddress>,
    down: BTreeSet<NodeName>,
    is_asleep: bool,
    /// See [`Group::set_store_full`].
    is_store_full: bool,
    /// See [`Group::set_log_limit`].
    log_limit: usize,
    /// See [`Group::set_disk_allowance_ms`].
    disk_allowance_ms: u64,
    /// See [`Group::lose_state`].
    has_lost_state: bool,
    /// Whether it was removed, has diverged, or stopped at an unreadable entry.
    has_ended: bool,
    role: Role,
    out: Vec<Effect>,
}

/// The reason why a replica cannot be opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// A log entry cannot be decoded.
    #[error("log entry {index}: {error}")]
    Entry {
        /// The log index.
        index: u64,
        /// The reason.
        error: EntryError,
    },
    /// The applied state is ahead of the log, so entries are missing.
    #[error("the state is applied up to {applied}, and the log ends at {last}")]
    Missing {
        /// The applied index.
        applied: u64,
        /// The log's last index.
        last: u64,
    },
}

/// A replica's status, for operators and tests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// The current term.
    pub term: u64,
    /// Whether it is the leader.
    pub is_leader: bool,
    /// The leader, if known.
    pub leader: Option<ReplicaId>,
    /// The highest index that is committed and on the local disk.
    pub commit: u64,
    /// The last log index.
    pub last: u64,
    /// The latest configuration, committed or not.
    pub members: Members,
    /// Whether the replica is quiesced.
    pub is_asleep: bool,
}

impl Group {
    /// Opens a replica from its persistent state, which is `PersistentState::default()` for a new
    /// one.
    ///
    /// `seed` must be truly random, because replica numbers are generated from it. `now` is a
    /// monotonic time in milliseconds. Fails if an entry cannot be decoded or the applied index is
    /// beyond the log.
    pub fn open(
        me: ReplicaId,
        saved: PersistentState,
        seed: u64,
        now: u64,
        options: Options,
    ) -> Result<Group, OpenError> {
        options.fault.assert_available();
        let PersistentState {
            vote,
            base,
            entries,
            applied,
        } = saved;
        // After bootstrapping, the base may be on disk before the first term is.
        let is_bootstrapped = vote.term < base.at.term;
        let vote = match is_bootstrapped {
            true => Vote {
                term: base.at.term,
                candidate: 0,
            },
            false => vote,
        };
        let (log, core_entries) = read_log(base, entries)?;
        let last = log.last();
        if applied > last {
            return Err(OpenError::Missing { applied, last });
        }
        let core = Core::open(me.number, vote, log.base(), core_entries);
        let last_applied = applied.max(log.base().at.index);
        let mut group = Group {
            me,
            rng: Rng(seed),
            now,
            core,
            archive: Archive::default(),
            disk: Disk::new(last, options.fault),
            options,
            clock: LogClock::default(),
            released: 0,
            applied: ApplyProgress::new(last_applied, usize::MAX),
            everywhere: 0,
            stepped_down: None,
            promises: Promises::default(),
            rollback: Rollback::default(),
            election_at: 0,
            following: FollowerState::default(),
            pre_vote: None,
            leading: None,
            target: Vec::new(),
            down: BTreeSet::new(),
            is_asleep: false,
            is_store_full: false,
            log_limit: usize::MAX,
            disk_allowance_ms: 0,
            has_lost_state: false,
            has_ended: false,
            role: Role::Follower { leader: None },
            out: Vec::new(),
            log,
        };
        group.clock.advance_to(now, group.log.time_at(last));
        group.following.inquired_at = now;
        group.reset_election_timer();
        group.discard_own_removal();
        // A new core requests a timer reset. Left for the first event, that would cancel the early
        // campaign which the event may schedule.
        group.handle_core_actions();
        group.assume_promise();
        Ok(group)
    }

    /// Processes an event and appends the resulting effects.
    pub fn step(&mut self, now: u64, event: Event, effects: &mut Vec<Effect>) {
        self.take(now, event);
        self.settle(now, effects);
    }

    /// Returns when the next [`Event::Tick`] is due, or `None` if the replica is quiesced or has
    /// stopped.
    pub fn due(&self) -> Option<u64> {
        if self.has_ended || self.is_asleep {
            return None;
        }
        let heartbeat_at = self.leading.as_ref().map(|leading| leading.heartbeat_at);
        let due = heartbeat_at.unwrap_or(self.election_at);
        let held_until = self.promises.held_until(self.now);
        Some(held_until.map_or(due, |until| until.min(due)))
    }

    /// Processes an event. Its effects are emitted by the next [`Group::settle`].
    pub fn take(&mut self, now: u64, event: Event) {
        if self.has_ended {
            return;
        }
        self.now = self.now.max(now);
        match event {
            Event::Tick => self.tick(),
            Event::Heard { from, message } => self.handle_message(from, message),
            Event::Landed { write } => self.handle_write_done(write),
            Event::Propose { request, proposal } => self.propose(request, proposal),
            Event::Read { request } => self.read(request),
            Event::Target(target) => self.set_target(target),
            Event::Transfer { to } => self.transfer(to),
            Event::Campaign => self.force_election(),
            Event::Peer { node, is_up } => self.handle_liveness(node, is_up),
            Event::Clock { unix_ms } => self.clock.set(self.now, unix_ms),
            Event::Synced { index } => self.applied.record_sync(index),
            Event::Found(members) => self.bootstrap(members),
            Event::Received(base) => self.install(base),
            Event::SnapshotEnded { to } => self.snapshot_ended(&to),
        }
        self.append_from_core(Vec::new());
        self.handle_core_actions();
    }

    /// Appends the effects of all events taken since the last call.
    pub fn settle(&mut self, now: u64, effects: &mut Vec<Effect>) {
        self.now = self.now.max(now);
        if !self.has_ended {
            self.review_members();
            self.hand_over_without_state();
            self.compact_log();
            self.trim_archive();
            self.archive.delete_obsolete_entries(&mut self.disk);
            self.disk.write(self.now, self.log.last(), &mut self.out);
            self.release_replicated();
            self.emit_committed();
            self.confirm_reads();
            self.replicate();
            self.emit_role();
        }
        effects.append(&mut self.out);
    }

    /// Returns the current options.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Replaces the options of a running replica. Timers restart if the timeouts have changed.
    pub fn set_options(&mut self, now: u64, options: Options) {
        let timeouts = |it: &Options| (it.heartbeat_ms, it.election_ms, it.max_election_ms);
        let has_new_timeouts = timeouts(&options) != timeouts(&self.options);
        if options.lease_ms != self.options.lease_ms {
            self.revoke_lease();
        }
        self.options = options;
        if !has_new_timeouts {
            return;
        }
        self.now = self.now.max(now);
        if let Some(leading) = &mut self.leading {
            leading.heartbeat_at = self.now;
            // Followers that replied in time for the old timeout must not count as lost.
            let followers = leading.followers.values_mut();
            followers.for_each(|progress| progress.last_contact_at = self.now);
        } else {
            self.reset_election_timer();
            self.campaign_if_preferred();
        }
    }

    /// Sets whether the replica's store is full. While it is, the log is not retained for members
    /// that are down; they get a snapshot when they return.
    pub fn set_store_full(&mut self, is_full: bool) {
        self.is_store_full = is_full;
    }

    /// Sets whether a follower appends the leader's entries, as it does initially. Otherwise it
    /// drops them while the group commits without it, and has them sent again afterwards.
    #[doc(hidden)]
    pub fn set_accepts_entries(&mut self, accepts_entries: bool) {
        self.following.declining =
            (!accepts_entries).then(|| self.following.declining.take().unwrap_or_default());
    }

    /// Limits the log in memory to `bytes`, overriding larger limits in [`Options`]. A larger log
    /// is compacted even if a member still needs its entries. Initially there is no such limit.
    pub fn set_log_limit(&mut self, bytes: usize) {
        self.log_limit = bytes;
    }

    /// Returns the size of the log in memory.
    pub fn log_bytes(&self) -> usize {
        self.log.bytes()
    }

    /// Returns the limit on unapplied entries, which cannot be compacted.
    fn max_pending_bytes(&self) -> usize {
        let limit = self.log_limit.max(self.options.message_bytes);
        self.options.pending_bytes.min(limit)
    }

    /// Extends the time that a write may take before a leader steps down because its disk is
    /// stalled. A driver sets it while the disk is known to be busy with large writes.
    pub fn set_disk_allowance_ms(&mut self, ms: u64) {
        self.disk_allowance_ms = ms;
    }

    /// Limits the size of the entries that are emitted as [`Effect::Apply`] from now on. The entry
    /// that exhausts the budget is still emitted, and later ones wait in the log until this is
    /// called again. Initially there is no limit.
    pub fn set_apply_budget(&mut self, bytes: usize) {
        self.applied.budget = bytes;
    }

    /// Returns whether committed entries wait for an [apply budget](Group::set_apply_budget).
    pub fn has_backlog(&self) -> bool {
        !self.has_ended && !self.has_lost_state && self.applied.index < self.commit()
    }

    /// Returns the last log index. An accepted proposal increases it, and a rejected one does not.
    pub fn last(&self) -> u64 {
        self.log.last()
    }

    /// Returns the position of the last log entry.
    pub fn last_position(&self) -> Position {
        self.core.last()
    }

    /// Returns the latest configuration, committed or not.
    pub fn members(&self) -> &Members {
        self.log.members()
    }

    /// Returns the log time, in Unix milliseconds, that an entry proposed at `now` will carry.
    pub fn log_time_ms(&self, now: u64) -> u64 {
        self.clock.time_ms(now)
    }

    /// Returns the metadata for a snapshot at applied index `index`. Returns `None` if the log is
    /// compacted past it, or if it has not been emitted for applying yet.
    pub fn head(&self, index: u64) -> Option<SnapshotMeta> {
        let at = self.core.at(index)?;
        let is_in_log = (self.log.base().at.index..=self.applied.index).contains(&index);
        is_in_log.then(|| self.log.base_at(at))
    }

    /// Returns the replica's status.
    pub fn status(&self) -> Status {
        Status {
            term: self.core.term(),
            is_leader: self.leading.is_some(),
            leader: self.following.leader.clone(),
            commit: self.commit(),
            last: self.log.last(),
            members: self.log.members().clone(),
            is_asleep: self.is_asleep,
        }
    }

    fn tick(&mut self) {
        if self.leading.is_some() {
            self.tick_leader();
        } else if self.now >= self.election_at && !self.is_asleep {
            if self.options.stall_factor > 1
                && self.following.has_recent_leader(self.now, &self.options)
            {
                return self.reset_election_timer();
            }
            self.following.lose_leader();
            self.campaign();
        }
    }

    fn handle_message(&mut self, from: ReplicaId, message: Message) {
        // Liveness events may be reordered, but a node that sends a message is up.
        self.down.remove(&from.site.node);
        match message {
            Message::PreVote { term, last } => self.handle_pre_vote_request(from, term, last),
            Message::PreVoted { term, used_term } => {
                self.handle_pre_vote_reply(from, term, used_term)
            }
            Message::Vote { term, last } => self.handle_vote_request(from, term, last),
            Message::Voted {
                term,
                is_granted,
                promise_ms,
            } => {
                self.promises.record_reported(self.now, promise_ms);
                self.core.handle_vote_reply(from.number, term, is_granted);
            }
            Message::Append(append) => self.handle_append(from, append),
            Message::Appended {
                term,
                last,
                round,
                is_asleep,
                failed_probe,
                has_lost_state,
            } => {
                self.handle_append_reply(&from, term, last, round, is_asleep, failed_probe);
                if term == self.core.term() {
                    self.supply_state(&from, has_lost_state);
                }
                self.review_first_learners();
            }
            Message::Stand { term } => self.handle_timeout_now(term),
            Message::Wake => self.wake(),
            Message::Inquire => self.handle_inquiry(from),
            Message::Dismissed => self.leave(),
        }
    }

    /// Returns why a proposal would be rejected now, or `None` if it would be accepted. A leader
    /// that evaluates commands before proposing them checks this first.
    pub fn refusal(&self) -> Option<Rejection> {
        let Some(leading) = &self.leading else {
            let leader = self.following.leader.clone();
            return Some(Rejection::NotLeader { leader });
        };
        if let Some(transfer) = &leading.transfer {
            let leader = Some(transfer.to.clone());
            return Some(Rejection::NotLeader { leader });
        }
        if self.has_lost_state {
            return Some(Rejection::NotLeader { leader: None });
        }
        let is_full = leading.pending_bytes > self.max_pending_bytes();
        is_full.then_some(Rejection::Busy)
    }

    fn propose(&mut self, request: RequestId, proposal: Proposal) {
        self.wake_for_request();
        if let Some(rejection) = self.refusal() {
            return self.out.push(Effect::refused(request, rejection));
        }
        if let Some(leading) = &mut self.leading {
            assert!(self.core.propose(), "this replica is the leader");
            leading.requests.push_back((self.log.last() + 1, request));
            self.append_from_core(vec![Content::Proposal(proposal)]);
        }
    }

    /// Copies the entries that the core appended as leader into the log. `contents` holds the
    /// proposed payloads. The core itself adds the no-op entry of a new term and the configuration
    /// that ends a joint one.
    fn append_from_core(&mut self, contents: Vec<Content>) {
        let Some((first, appended)) = self.core.take_appended() else {
            return;
        };
        assert_eq!(first, self.log.last() + 1, "a leader only appends");
        let mut contents = contents.into_iter();
        for (term, kind) in appended {
            let content = match kind {
                EntryKind::Begin => Content::Begin,
                EntryKind::Members => contents
                    .next()
                    .unwrap_or_else(|| Content::Members(self.log.members().completed())),
                EntryKind::Other => contents.next().expect("proposed by the caller"),
            };
            self.append(term, content);
        }
    }

    fn append(&mut self, term: u64, content: Content) {
        let time_ms = self.clock.time_ms(self.now);
        self.clock.advance_to(self.now, time_ms);
        let entry = Entry {
            term,
            time_ms,
            content,
        };
        let bytes = entry.encode();
        if let Some(leading) = &mut self.leading {
            leading.pending_bytes += bytes.len();
        }
        let members = match entry.content {
            Content::Members(members) => Some(members),
            _ => None,
        };
        self.push(bytes, members);
    }

    fn push(&mut self, bytes: Bytes, members: Option<Members>) {
        let index = self.log.last() + 1;
        let is_members = members.is_some();
        self.disk.append(index, bytes.clone(), is_members);
        self.log.push(bytes, members);
        if is_members {
            self.sync_progress();
        }
    }

    /// Stops the replica until it is reopened by a release that can read the entry.
    fn stop(&mut self, index: u64, error: EntryError) {
        self.has_ended = true;
        self.out.push(Effect::Stopped { index, error });
    }
}

/// Builds the in-memory log from the stored entries, and the core's view of them.
fn read_log(base: SnapshotMeta, entries: Vec<Bytes>) -> Result<(Log, Vec<CoreEntry>), OpenError> {
    let mut log = Log::new(base);
    let mut core_entries = Vec::with_capacity(entries.len());
    for bytes in entries {
        let index = log.last() + 1;
        let core_entry = core_entry(&bytes).map_err(|error| OpenError::Entry { index, error })?;
        let members = members_of(&core_entry);
        core_entries.push(core_entry);
        log.push(bytes, members);
    }
    Ok((log, core_entries))
}

/// Decodes the core's view of an entry.
fn core_entry(bytes: &Bytes) -> Result<CoreEntry, EntryError> {
    let head = Header::read(bytes)?;
    if head.is_begin() {
        return Ok(CoreEntry::Begin(head.term));
    }
    if !head.is_members() {
        return Ok(CoreEntry::Other);
    }
    match Entry::decode(bytes)?.content {
        Content::Members(members) => Ok(CoreEntry::Members(members)),
        _ => Err(EntryError::Damaged),
    }
}

fn members_of(core_entry: &CoreEntry) -> Option<Members> {
    match core_entry {
        CoreEntry::Members(members) => Some(members.clone()),
        _ => None,
    }
}
