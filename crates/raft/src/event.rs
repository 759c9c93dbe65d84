//! The events and effects of a replica.

use rkv_ring::NodeName;
use rkv_ring::keyspace::RaftOptions;

use crate::entry::{Entry, EntryError, Proposal};
use crate::fault::Fault;
use crate::id::{ReplicaId, RequestId, StoreAddress};
use crate::members::Members;
use crate::message::Message;
use crate::record::{Record, SnapshotMeta};

#[doc(hidden)]
pub use crate::compat::event_names::*;

/// An input to a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The time returned by [`crate::Group::due`] has been reached.
    Tick,
    /// A message for this replica arrived.
    Heard {
        /// The sender.
        from: ReplicaId,
        /// The message.
        message: Message,
    },
    /// This write and all earlier ones have completed, and those that requested a sync are durable.
    /// If a write fails, drop the replica and reopen it from disk.
    Landed {
        /// The sequence number from [`Effect::Write`].
        write: u64,
    },
    /// Proposes a log entry. Results in an [`Effect::Apply`] with this request ID, or in
    /// [`Effect::Refused`].
    Propose {
        /// The request ID.
        request: RequestId,
        /// The proposal.
        proposal: Proposal,
    },
    /// Requests a linearizable read. Results in [`Effect::ReadAt`] or [`Effect::Refused`].
    Read {
        /// The request ID.
        request: RequestId,
    },
    /// The stores to which the ring assigns the group, most preferred first. Pass this to every
    /// replica when it opens and on every change. The leader reconfigures the group one safe step
    /// at a time.
    Target(Vec<StoreAddress>),
    /// Transfers leadership to a voter.
    Transfer {
        /// The new leader.
        to: ReplicaId,
    },
    /// Starts an election now, without a pre-vote, which deposes a working leader. A leader and a
    /// learner ignore this.
    Campaign,
    /// A node went down or came up. Report a restart that went unnoticed as both.
    Peer {
        /// The node.
        node: NodeName,
        /// Whether it is up.
        is_up: bool,
    },
    /// A wall clock reading, or `None` while the clock is too far from its peers' to be trusted.
    ///
    /// Pass one reading before bootstrapping a group, trusted or not. The log time starts from it,
    /// and a late correction would expire every key that has a TTL.
    Clock {
        /// Unix time in milliseconds.
        unix_ms: Option<u64>,
    },
    /// The applied state is durable up to this index, so the log can be compacted up to it.
    Synced {
        /// The applied index of that state.
        index: u64,
    },
    /// Bootstraps the group with these voters and an empty state. All initial members must get the
    /// same configuration. A replica with a non-empty log ignores this. Do not pass it to a replica
    /// that has a tombstone ([`crate::ReplicaTombstone`]).
    Found(Members),
    /// A snapshot from [`Effect::SendSnapshot`] is completely on disk, next to the old state.
    /// Results in [`Record::Install`] or [`Effect::Discard`].
    Received(SnapshotMeta),
    /// A snapshot transfer has finished, successfully or not.
    SnapshotEnded {
        /// The recipient.
        to: ReplicaId,
    },
}

/// An action that a replica asks its driver to perform. Effects must be executed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// Write these records atomically and in order, then report [`Event::Landed`]. Several writes
    /// may be in flight, but they must complete in order.
    Write {
        /// The write's sequence number, which increases.
        write: u64,
        /// The records.
        records: Vec<Record>,
        /// Whether the write must be synced before it is reported as complete.
        sync: bool,
    },
    /// Send this message as soon as possible and at most once.
    Send {
        /// The recipient.
        to: ReplicaId,
        /// The message.
        message: Message,
    },
    /// Send [`Message::Inquire`] from this replica to all nodes that the ring assigns to the group.
    Inquire,
    /// Apply this entry, which is committed and on the local disk. Every index is emitted once and
    /// in order, including those without a command. Store the applied index in the same batch as
    /// the changes; the batch need not be synced.
    Apply {
        /// The log index.
        index: u64,
        /// The entry.
        entry: Entry,
        /// The local request that proposed it, if any. Reply to it once the entry is applied.
        request: Option<RequestId>,
    },
    /// Serve this read as soon as the state is applied up to `index`.
    ReadAt {
        /// The request ID.
        request: RequestId,
        /// The read index: the minimum applied index that may serve the read.
        index: u64,
    },
    /// This request has failed.
    Refused {
        /// The request ID.
        request: RequestId,
        /// The reason.
        why: Rejection,
    },
    /// Send a snapshot to this member in chunks, with [`crate::Group::head`] of its applied index.
    /// Then report [`Event::SnapshotEnded`].
    SendSnapshot {
        /// The recipient.
        to: ReplicaId,
    },
    /// Delete a received snapshot, which is obsolete.
    Discard {
        /// The snapshot's index.
        index: u64,
    },
    /// The role of this replica changed.
    Role(Role),
    /// The replica was removed from the group. In one batch, delete its data and add its number to
    /// the group's tombstone ([`crate::ReplicaTombstone`]). It ignores further events.
    Leave,
    /// The log has an entry that this release cannot read. The replica ignores further events until
    /// it is reopened by a release that can.
    Stopped {
        /// The entry's index.
        index: u64,
        /// The reason.
        error: EntryError,
    },
}

impl Effect {
    pub(crate) fn refused(request: RequestId, reason: Rejection) -> Effect {
        Effect::Refused {
            request,
            why: reason,
        }
    }

    pub(crate) fn send(to: ReplicaId, message: Message) -> Effect {
        Effect::Send { to, message }
    }
}

/// The reason why a request failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rejection {
    /// Nothing was appended. Retry at the leader.
    NotLeader {
        /// The leader, if known.
        leader: Option<ReplicaId>,
    },
    /// Nothing was appended, because too many proposals are pending. Retry soon.
    Busy,
    /// The replica lost leadership, and the proposal may still commit. Retry at the next leader
    /// with the same command ID.
    Unsure,
}

/// The role of a replica, as its driver sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// A follower, a candidate, or a new leader that has not yet committed an entry of its term.
    Follower {
        /// The leader, if known.
        leader: Option<ReplicaId>,
    },
    /// The leader. All entries that earlier leaders committed have been emitted as
    /// [`Effect::Apply`].
    Leader,
}

/// Timeouts and size limits. All replicas of a group should use the same timeouts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// The heartbeat interval. All groups of a node send heartbeats at the same instants, so that
    /// they can be batched.
    pub heartbeat_ms: u64,
    /// The minimum election timeout; a leader steps down after twice this time without contact
    /// with a majority.
    pub election_ms: u64,
    /// The maximum election timeout. `None` means twice the minimum.
    pub max_election_ms: Option<u64>,
    /// A leader steps down if a write takes longer than this and than twice `election_ms`.
    pub min_disk_stall_ms: u64,
    /// Multiplies the time for which a disk, or a member that is not known to be down, may be
    /// silent. Tests on a busy host raise it.
    #[doc(hidden)]
    pub stall_factor: u32,
    /// How long entries may be unacknowledged before the leader checks whether they were lost.
    pub resend_ms: u64,
    /// How long a group must be idle before it quiesces.
    pub sleep_after_ms: u64,
    /// Maximum bytes of entries per message. A single entry may exceed it.
    pub message_bytes: usize,
    /// Maximum number of entries per message.
    pub message_entries: usize,
    /// Minimum number of replicas that must store a proposal before it is applied. It has no effect
    /// unless it exceeds a majority.
    pub min_majority: usize,
    /// For how long a leader serves reads without confirming its leadership again; 0 disables
    /// leases. A new leader waits for up to 5/4 of this time. All members must support leases.
    pub lease_ms: u64,
    /// The upper bound of `lease_ms`, which must be the same on all members at all times.
    pub max_lease_ms: u64,
    /// Maximum bytes in flight to one follower.
    pub window_bytes: usize,
    /// Maximum bytes of a leader's unapplied proposals, and of a follower's committed but unapplied
    /// entries. A single entry may exceed it.
    pub pending_bytes: usize,
    /// Maximum bytes of log retained for lagging members. A member that is further behind gets a
    /// snapshot.
    pub keep_bytes: usize,
    /// A deliberate bug to inject, for testing.
    pub fault: Fault,
}

impl Options {
    /// Returns the maximum election timeout.
    pub fn longest_election_ms(&self) -> u64 {
        self.max_election_ms.unwrap_or(2 * self.election_ms)
    }
}

impl Default for Options {
    fn default() -> Options {
        Options {
            heartbeat_ms: 250,
            election_ms: 1_000,
            max_election_ms: None,
            min_disk_stall_ms: 0,
            stall_factor: 1,
            resend_ms: 500,
            sleep_after_ms: 5_000,
            message_bytes: 1 << 20,
            message_entries: usize::MAX,
            min_majority: 1,
            lease_ms: 0,
            max_lease_ms: RaftOptions::MAX_LEASE_MS,
            window_bytes: 4 << 20,
            pending_bytes: 64 << 20,
            keep_bytes: 16 << 20,
            fault: Fault::None,
        }
    }
}
