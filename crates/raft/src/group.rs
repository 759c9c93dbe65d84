//! One replica of one group.
//!
//! [`Group::take`] takes an event in, [`Group::settle`] says what follows from all that was taken in, and [`Group::step`] is both.
//! A carrier that has many events at hand takes them all and settles once: their entries share a write and a message.
//!
//! `elections` who leads · `leader` feeds followers · `follower` takes a leader's entries · `reads` barriers · `membership` goes
//! where the ring wants the group · `disk` what must be written before what is said · `output` what is committed, and what the
//! log no longer needs · `idle` sleep.

mod disk;
mod elections;
mod follower;
mod idle;
mod leader;
mod membership;
mod output;
mod reads;

use std::collections::BTreeSet;

use bytes::Bytes;
use rkv_ring::NodeName;

use crate::clock::LogClock;
use crate::core::{Core, Grown, Mark};
use crate::entry::{Content, Entry, EntryError, Head, Proposal};
use crate::event::{Effect, Event, Options, Refusal, Role};
use crate::id::{Position, ReplicaId, RequestId, Site};
use crate::log::Log;
use crate::members::Members;
use crate::message::Message;
use crate::record::{Base, Saved, Vote};
use crate::rng::Rng;

use disk::Disk;
use elections::Candidacy;
use leader::Leading;

/// One replica of one group.
#[derive(Debug)]
pub struct Group {
    me: ReplicaId,
    options: Options,
    rng: Rng,
    /// The time of the current step.
    now: u64,
    core: Core,
    log: Log,
    disk: Disk,
    clock: LogClock,
    /// Entries up to here were given out to be applied, or are part of the state.
    given: u64,
    /// The state up to here survives a power cut.
    synced: u64,
    /// All members have the log up to here.
    everywhere: u64,
    leader: Option<ReplicaId>,
    /// When the leader was last heard.
    heard_at: Option<u64>,
    /// The leader's latest round of reads.
    heard_round: u64,
    /// When this follower stands for election, unless it hears a leader before.
    stands_at: u64,
    /// When it last asked whether it still belongs to the group, or heard that it does.
    inquired_at: u64,
    candidacy: Option<Candidacy>,
    leading: Option<Leading>,
    target: Vec<Site>,
    down: BTreeSet<NodeName>,
    is_asleep: bool,
    /// See [`Group::set_store_full`].
    is_store_full: bool,
    /// It left, or met what it cannot read.
    has_ended: bool,
    role: Role,
    out: Vec<Effect>,
}

/// Why a replica cannot be opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// An entry cannot be read.
    #[error("log entry {index}: {error}")]
    Entry {
        /// Its index.
        index: u64,
        /// Why.
        error: EntryError,
    },
    /// The state is ahead of the log: entries are missing.
    #[error("the state is applied up to {applied}, and the log ends at {last}")]
    Missing {
        /// The state's index.
        applied: u64,
        /// The log's last index.
        last: u64,
    },
}

/// What a replica is like, for people and for tests.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// Its term.
    pub term: u64,
    /// Whether it leads.
    pub is_leader: bool,
    /// Who leads, as far as it knows.
    pub leader: Option<ReplicaId>,
    /// Committed, and on this disk.
    pub commit: u64,
    /// The last index of its log.
    pub last: u64,
    /// The latest configuration, committed or not.
    pub members: Members,
    /// Whether the group sleeps.
    pub is_asleep: bool,
}

impl Group {
    /// Opens a replica from what is on disk; of a new one that is nothing. `seed` comes from the system's randomness: numbers
    /// of replicas are drawn from it. `now` is in milliseconds by a clock that does not go back.
    pub fn open(
        me: ReplicaId,
        saved: Saved,
        seed: u64,
        now: u64,
        options: Options,
    ) -> Result<Group, OpenError> {
        let Saved {
            vote,
            base,
            entries,
            applied,
        } = saved;
        // A founder's first vote may not be on disk yet.
        let is_founder = vote.term < base.at.term;
        let vote = match is_founder {
            true => Vote {
                term: base.at.term,
                candidate: 0,
            },
            false => vote,
        };
        let (log, marks) = read_log(base, entries)?;
        let last = log.last();
        if applied > last {
            return Err(OpenError::Missing { applied, last });
        }
        let core = Core::open(me.number, vote, log.base(), marks);
        let given = applied.max(log.base().at.index);
        let mut group = Group {
            me,
            rng: Rng(seed),
            now,
            core,
            disk: Disk::new(last, options.fault),
            options,
            clock: LogClock::default(),
            given,
            synced: given,
            everywhere: 0,
            leader: None,
            heard_at: None,
            heard_round: 0,
            stands_at: 0,
            inquired_at: now,
            candidacy: None,
            leading: None,
            target: Vec::new(),
            down: BTreeSet::new(),
            is_asleep: false,
            is_store_full: false,
            has_ended: false,
            role: Role::Follower { leader: None },
            out: Vec::new(),
            log,
        };
        group.clock.learn(now, group.log.time_at(last));
        group.draw_timer();
        group.forget_own_removal();
        Ok(group)
    }

    /// Takes an event in and says what follows.
    pub fn step(&mut self, now: u64, event: Event, effects: &mut Vec<Effect>) {
        self.take(now, event);
        self.settle(now, effects);
    }

    /// When it wants [`Event::Tick`]; `None`: it sleeps until something else happens.
    pub fn due(&self) -> Option<u64> {
        if self.has_ended || self.is_asleep {
            return None;
        }
        let beats_at = self.leading.as_ref().map(|leading| leading.beats_at);
        Some(beats_at.unwrap_or(self.stands_at))
    }

    /// Takes an event in; what follows from it is said by [`Group::settle`].
    pub fn take(&mut self, now: u64, event: Event) {
        if self.has_ended {
            return;
        }
        self.now = self.now.max(now);
        match event {
            Event::Tick => self.tick(),
            Event::Heard { from, message } => self.hear(from, message),
            Event::Landed { write } => self.landed(write),
            Event::Propose { request, proposal } => self.propose(request, proposal),
            Event::Read { request } => self.read(request),
            Event::Target(target) => self.aim(target),
            Event::Transfer { to } => self.transfer(to),
            Event::Peer { node, is_up } => self.hear_of(node, is_up),
            Event::Clock { unix_ms } => self.clock.set(self.now, unix_ms),
            Event::Synced { index } => self.synced = self.synced.max(index.min(self.given)),
            Event::Found(members) => self.found(members),
            Event::Received(base) => self.install(base),
            Event::SnapshotEnded { to } => self.snapshot_ended(&to),
        }
        self.absorb(Vec::new());
        self.follow_core();
    }

    /// Says what follows from all that was taken in.
    pub fn settle(&mut self, now: u64, effects: &mut Vec<Effect>) {
        self.now = self.now.max(now);
        if !self.has_ended {
            self.review_members();
            self.cut_log();
            self.write();
            self.give_out();
            self.confirm_reads();
            self.feed_followers();
            self.tell_role();
        }
        effects.append(&mut self.out);
    }

    /// Sets whether the replica's store is full. While it is, the log is not retained for members
    /// that are down; they get a snapshot when they return.
    pub fn set_store_full(&mut self, is_full: bool) {
        self.is_store_full = is_full;
    }

    /// The last index of its log: it rises with a proposal that is appended, and not with one that is refused.
    pub fn last(&self) -> u64 {
        self.log.last()
    }

    /// Where its log ends.
    pub fn last_position(&self) -> Position {
        self.core.last()
    }

    /// The latest configuration, committed or not.
    pub fn members(&self) -> &Members {
        self.log.members()
    }

    /// The time that an entry proposed now will carry: unix milliseconds by the group's clock.
    pub fn log_time_ms(&self, now: u64) -> u64 {
        self.clock.time_ms(now)
    }

    /// What goes with a snapshot of the state that is applied up to `index`; none if the log has been cut above that.
    pub fn head(&self, index: u64) -> Option<Base> {
        let at = self.core.at(index)?;
        (index <= self.given).then(|| self.log.base_at(at))
    }

    /// What it is like.
    pub fn status(&self) -> Status {
        Status {
            term: self.core.term(),
            is_leader: self.leading.is_some(),
            leader: self.leader.clone(),
            commit: self.commit(),
            last: self.log.last(),
            members: self.log.members().clone(),
            is_asleep: self.is_asleep,
        }
    }

    fn tick(&mut self) {
        if self.leading.is_some() {
            self.beat();
        } else if self.now >= self.stands_at && !self.is_asleep {
            self.lose_leader();
            self.campaign();
        }
    }

    fn hear(&mut self, from: ReplicaId, message: Message) {
        // News of a node may come in the wrong order; who speaks is up.
        self.down.remove(&from.site.node);
        match message {
            Message::PreVote { term, last } => self.hear_pre_vote(from, term, last),
            Message::PreVoted { term } => self.hear_pre_voted(from, term),
            Message::Vote { term, last } => self.hear_vote(from, term, last),
            Message::Voted { term, is_granted } => {
                self.core.hear_voted(from.number, term, is_granted);
            }
            Message::Append(append) => self.hear_append(from, append),
            Message::Appended {
                term,
                last,
                round,
                is_asleep,
                failed_probe,
            } => self.hear_appended(&from, term, last, round, is_asleep, failed_probe),
            Message::Stand { term } => self.hear_stand(term),
            Message::Wake => self.wake(),
            Message::Inquire => self.hear_inquiry(from),
            Message::Dismissed => self.leave(),
        }
    }

    /// Why a proposal would be refused now. Who evaluates commands asks before it does.
    pub fn refusal(&self) -> Option<Refusal> {
        let Some(leading) = &self.leading else {
            let leader = self.leader.clone();
            return Some(Refusal::NotLeader { leader });
        };
        if let Some(transfer) = &leading.transfer {
            let leader = Some(transfer.to.clone());
            return Some(Refusal::NotLeader { leader });
        }
        let is_full = leading.pending_bytes > self.options.pending_bytes;
        is_full.then_some(Refusal::Busy)
    }

    fn propose(&mut self, request: RequestId, proposal: Proposal) {
        self.wake_for_request();
        if let Some(why) = self.refusal() {
            return self.out.push(Effect::Refused { request, why });
        }
        if let Some(leading) = &mut self.leading {
            assert!(self.core.propose(), "it leads");
            leading.requests.push_back((self.log.last() + 1, request));
            self.absorb(vec![Content::Proposal(proposal)]);
        }
    }

    /// Takes over what the core has appended as a leader. `contents` are what was proposed; the core adds a leader's first entry
    /// and the end of a joint configuration by itself.
    fn absorb(&mut self, contents: Vec<Content>) {
        let Some((first, grown)) = self.core.take_grown() else {
            return;
        };
        assert_eq!(first, self.log.last() + 1, "a leader only appends");
        let mut contents = contents.into_iter();
        for (term, kind) in grown {
            let content = match kind {
                Grown::Begin => Content::Begin,
                Grown::Members => contents
                    .next()
                    .unwrap_or_else(|| Content::Members(self.log.members().completed())),
                Grown::Other => contents.next().expect("proposed by the caller"),
            };
            self.append(term, content);
        }
    }

    fn append(&mut self, term: u64, content: Content) {
        let time_ms = self.clock.time_ms(self.now);
        self.clock.learn(self.now, time_ms);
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
            self.meet_followers();
        }
    }

    /// Stops for good, until a program opens it that knows the entry.
    fn stop(&mut self, index: u64, error: EntryError) {
        self.has_ended = true;
        self.out.push(Effect::Stopped { index, error });
    }
}

/// The log as it was on disk, and its entries as the core sees them.
fn read_log(base: Base, entries: Vec<Bytes>) -> Result<(Log, Vec<Mark>), OpenError> {
    let mut log = Log::new(base);
    let mut marks = Vec::with_capacity(entries.len());
    for bytes in entries {
        let index = log.last() + 1;
        let mark = mark(&bytes).map_err(|error| OpenError::Entry { index, error })?;
        let members = members_of(&mark);
        marks.push(mark);
        log.push(bytes, members);
    }
    Ok((log, marks))
}

/// An entry as the core sees it.
fn mark(bytes: &Bytes) -> Result<Mark, EntryError> {
    let head = Head::read(bytes)?;
    if head.is_begin() {
        return Ok(Mark::Begin(head.term));
    }
    if !head.is_members() {
        return Ok(Mark::Other);
    }
    match Entry::decode(bytes)?.content {
        Content::Members(members) => Ok(Mark::Members(members)),
        _ => Err(EntryError::Damaged),
    }
}

fn members_of(mark: &Mark) -> Option<Members> {
    match mark {
        Mark::Members(members) => Some(members.clone()),
        _ => None,
    }
}
