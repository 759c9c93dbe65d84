//! The events and effects of a replica.

use rkv_ring::NodeName;

use crate::entry::{Entry, EntryError, Proposal};
use crate::fault::Fault;
use crate::id::{ReplicaId, RequestId, Site};
use crate::members::Members;
use crate::message::Message;
use crate::record::{Base, Record};

/// All that can happen to a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// [`crate::Group::due`] has come.
    Tick,
    /// A message for this replica arrived.
    Heard {
        /// Who sent it.
        from: ReplicaId,
        /// What it said.
        message: Message,
    },
    /// This write, and all before it, are on disk; those that asked for it survive a power cut. When a write fails, drop the
    /// replica and open it again from what is on disk.
    Landed {
        /// The number of [`Effect::Write`].
        write: u64,
    },
    /// Somebody wants this in the log. Ends with [`Effect::Apply`] that names the request, or with [`Effect::Refused`].
    Propose {
        /// Names it.
        request: RequestId,
        /// What.
        proposal: Proposal,
    },
    /// Somebody wants to read what is true now. Ends with [`Effect::ReadAt`] or [`Effect::Refused`].
    Read {
        /// Names it.
        request: RequestId,
    },
    /// The ring wants the group on these sites, the most preferred first. Tell every replica, at opening and whenever it
    /// changes; the leader goes there one safe step at a time.
    Target(Vec<Site>),
    /// Hand leadership over to this member.
    Transfer {
        /// Whom.
        to: ReplicaId,
    },
    /// A node went down or came up. A restart that nobody saw is both.
    Peer {
        /// Which.
        node: NodeName,
        /// What it is.
        is_up: bool,
    },
    /// What the wall clock shows; none while it is too far from its peers' to be trusted. Tell it once before a group is founded,
    /// whatever the peers say: the group's time begins there, and a late correction would end every key that has a deadline.
    Clock {
        /// Unix milliseconds.
        unix_ms: Option<u64>,
    },
    /// The replica's state, applied up to here, survives a power cut: the log up to here may go.
    Synced {
        /// The applied index of that state.
        index: u64,
    },
    /// The group begins with these voters and an empty state. Every founder is told the same; who already has more than that
    /// ignores it. Not for who has a [`crate::Stone`].
    Found(Members),
    /// The state that [`Effect::SendSnapshot`] had sent here is complete and on disk, beside the old one. Ends with
    /// [`Record::Install`] or with [`Effect::Discard`].
    Received(Base),
    /// The sending of a snapshot is over, however it went.
    SnapshotEnded {
        /// Who was to get it.
        to: ReplicaId,
    },
}

/// All that a replica may wish for. To be carried out in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Write these in one batch and in this order; answer with [`Event::Landed`]. Several may be under way, but they must land
    /// in order.
    Write {
        /// Names it; rises.
        write: u64,
        /// What.
        records: Vec<Record>,
        /// Whether it must survive a power cut before it counts as landed.
        sync: bool,
    },
    /// Send this, as soon as possible and at most once.
    Send {
        /// To whom.
        to: ReplicaId,
        /// What.
        message: Message,
    },
    /// Send [`Message::Inquire`] from this replica to all nodes that the ring gives the group.
    Inquire,
    /// Apply this entry: it is committed, and on this disk. Each index comes once and in order, those without a command too.
    /// The state notes the index in the same batch, which need not be synced.
    Apply {
        /// Its index.
        index: u64,
        /// What it says.
        entry: Entry,
        /// The request that proposed it here, to be answered once it is applied.
        request: Option<RequestId>,
    },
    /// Answer this read from the state as soon as that is applied up to the index.
    ReadAt {
        /// Which.
        request: RequestId,
        /// The least applied index that may answer it.
        index: u64,
    },
    /// This request ends here.
    Refused {
        /// Which.
        request: RequestId,
        /// Why.
        why: Refusal,
    },
    /// Send the state to this member, page by page, with [`crate::Group::head`] of the index that it is applied up to. End with
    /// [`Event::SnapshotEnded`].
    SendSnapshot {
        /// To whom.
        to: ReplicaId,
    },
    /// Drop the state that was received: it is not wanted any more.
    Discard {
        /// The index that it was for.
        index: u64,
    },
    /// The role of this replica changed.
    Role(Role),
    /// The group has let this replica go: in one batch drop all that is its own, and note its number on the group's
    /// [`crate::Stone`]. It takes no more events.
    Leave,
    /// The log has an entry that this program cannot read. The replica takes no more events until a program opens it that can.
    Stopped {
        /// Where.
        index: u64,
        /// Why.
        error: EntryError,
    },
}

/// Why a request ended without success.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// Nothing was appended: ask the leader, if it is known.
    NotLeader {
        /// Who leads.
        leader: Option<ReplicaId>,
    },
    /// Nothing was appended: too much is under way. Try again soon.
    Busy,
    /// This replica led, and leads no more: the proposal may still be carried out. Send it again to the next leader, under the
    /// same command id.
    Unsure,
}

/// What a replica is in its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// It follows this leader, or looks for one.
    Follower {
        /// Who leads, if it is known.
        leader: Option<ReplicaId>,
    },
    /// It leads, and everything that earlier leaders committed has been given out as [`Effect::Apply`].
    Leader,
}

/// Times and sizes. All replicas of a group should have the same times.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// How often a leader shows that it lives. All groups of a node do so at the same moments, so that messages travel together.
    pub heartbeat_ms: u64,
    /// A follower waits this long for its leader, and up to as much again; a leader for a majority.
    pub election_ms: u64,
    /// How long entries may be unacknowledged before the leader checks whether they were lost.
    pub resend_ms: u64,
    /// A group without work falls asleep after this long.
    pub sleep_after_ms: u64,
    /// How many bytes of entries one message carries; one entry may be larger.
    pub message_bytes: usize,
    /// How many bytes may be under way to one follower.
    pub window_bytes: usize,
    /// How many bytes of proposals may wait to be committed.
    pub pending_bytes: usize,
    /// How many bytes of log are kept for members that are behind; who lacks more gets a snapshot.
    pub keep_bytes: usize,
    /// A fault built in on purpose.
    pub fault: Fault,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            heartbeat_ms: 250,
            election_ms: 1_000,
            resend_ms: 500,
            sleep_after_ms: 5_000,
            message_bytes: 1 << 20,
            window_bytes: 4 << 20,
            pending_bytes: 64 << 20,
            keep_bytes: 16 << 20,
            fault: Fault::None,
        }
    }
}
