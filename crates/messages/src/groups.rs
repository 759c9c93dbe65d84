//! The messages between nodes that concern Raft groups.
//!
//! Raft messages of all groups that two nodes share are batched into one [`GroupMessage::Letters`].
//! The other messages announce a node's store, forward client commands to a leader, transfer
//! snapshots to lagging replicas, and coordinate shard merges.

use std::collections::{BTreeMap, BTreeSet};

use rkv_raft::{
    CommandId, GroupId, Position, ReplicaId, ReplicaRole, SnapshotMeta, StoreId, TrafficClass,
};
use rkv_ring::keyspace::Usage;
use rkv_ring::{Epoch, NodeName};
use serde::{Deserialize, Serialize};

use crate::message::lane::Lane;

#[doc(hidden)]
pub use crate::compat::groups_names::*;

/// Requests and replies with a larger body use the bulk connection, so that small ones do not wait
/// behind them. On a 2 Mbit/s link, this size takes one second.
pub const LARGE_BODY_BYTES: usize = 256 << 10;

/// A message that concerns Raft groups.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum GroupMessage {
    /// A batch of Raft messages. The body holds their log entries, in the same order.
    Letters(Vec<RaftEnvelope>),
    /// Announces the sender's store and replicas.
    Hello(Hello),
    /// Asks the leader to execute the client commands in the body.
    Ask {
        /// The Raft group.
        group: GroupId,
        /// Identifies the commands, so that retries are deduplicated.
        id: CommandId,
        /// Counts the attempts across all receivers. Echoed in the reply.
        attempt: u64,
        /// The half-open slot range of a shard, if the commands apply to all keys of that shard.
        /// `None` if they apply to specific keys or to the whole keyspace.
        #[serde(default)]
        part: Option<(u16, u16)>,
        /// The client writes that the commands consist of, each with its number of commands. Empty
        /// unless they are in sessions, which needs data format 2.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        client_writes: Vec<(rkv_raft::WriteId, usize)>,
        /// The remaining timeout of a write, in milliseconds. The message is dropped if it takes
        /// longer to arrive.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        within_ms: Option<u32>,
    },
    /// Follows a large [`GroupMessage::Ask`] or a [`GroupReply::Sending`], and is answered with
    /// [`GroupReply::Waits`] or [`GroupReply::Lost`]. Sent only to nodes that announce
    /// [`Hello::large_messages`].
    LossProbe {
        /// The Raft group.
        group: GroupId,
        /// The ID of the commands.
        id: CommandId,
        /// The attempt that is probed for.
        attempt: u64,
    },
    /// Cancels a blocked [`GroupMessage::Ask`] whose client has disconnected, or confirms that a
    /// large reply has arrived.
    Forget {
        /// The Raft group.
        group: GroupId,
        /// The ID of the commands.
        id: CommandId,
    },
    /// Tells a coordinator that there is an element for its blocked request. It replies with
    /// [`GroupMessage::Claim`] or [`GroupMessage::Forget`]. Sent only for a request whose body says
    /// that the coordinator supports it.
    Wake {
        /// The Raft group.
        group: GroupId,
        /// The ID of the blocked command.
        id: CommandId,
        /// Identifies this wake-up. Echoed in the claim.
        token: u64,
    },
    /// The reply to [`GroupMessage::Wake`] if the client is still connected: the leader may execute
    /// the command.
    Claim {
        /// The Raft group.
        group: GroupId,
        /// The ID of the blocked command.
        id: CommandId,
        /// The token of the wake-up.
        token: u64,
    },
    /// The reply to [`GroupMessage::Ask`].
    Answer {
        /// [`CommandId::boot`] and [`CommandId::number`] of the request.
        asked: (u64, u64),
        /// The attempt that this replies to.
        attempt: u64,
        /// The outcome.
        answer: GroupReply,
    },
    /// A chunk of a snapshot, for a replica that is too far behind the log. The body holds the
    /// key-value entries.
    Page {
        /// The Raft group.
        group: GroupId,
        /// The leader.
        from: ReplicaId,
        /// The receiving replica.
        to: ReplicaId,
        /// The log position and configuration that the snapshot corresponds to.
        base: Box<SnapshotMeta>,
        /// The chunk number, starting at 0. If the highest bit is set, the message is a loss probe
        /// and has no body.
        number: u64,
        /// Whether this is the last chunk.
        is_last: bool,
        /// Whether a majority without the receiver has the current state, so that the receiver may
        /// delete its own to make space.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_expendable: bool,
    },
    /// Acknowledges that a [`GroupMessage::Page`] is stored.
    Paged {
        /// The Raft group.
        group: GroupId,
        /// The replica that stored the chunk.
        from: ReplicaId,
        /// The leader that sent it.
        to: ReplicaId,
        /// The log index of the snapshot.
        index: u64,
        /// The chunk number, or the number of a loss probe whose chunk has not arrived.
        number: u64,
    },
    /// Forces an election. The candidate starts one, and a leader transfers leadership to it. Sent
    /// only to nodes whose [`GroupReport`] has `raft`.
    Elect {
        /// The Raft group.
        group: GroupId,
        /// The node whose replica should become the leader.
        candidate: NodeName,
        /// The term to end. A replica in a later term starts no election, so the message can be
        /// repeated.
        term: u64,
    },
    /// Tells the leader that the clocks are right and its log time is not. Sent only to a node that
    /// reports [`LeaderReport::log_ahead_ms`].
    CorrectTime {
        /// The Raft group.
        group: GroupId,
    },
    /// The digest of a replica, for the other replicas. Needs data format 2.
    Digest {
        /// The Raft group.
        group: GroupId,
        /// The index of the log entry that requested it.
        index: u64,
        /// The digest.
        digest: StateDigest,
    },
    /// Coordinates shard splits and merges.
    Shard(ShardMessage),
    /// A message about a client request on its way through a third node, because the direct link
    /// does not work. The body is one item: the encoded message and its own body. Sent only to
    /// nodes that announce [`Hello::relays`].
    Relayed {
        /// The original sender.
        from: NodeName,
        /// The final receiver.
        to: NodeName,
    },
}

/// The hash of a part of a replica's state, and what decides whether two hashes can be compared.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateDigest {
    /// The version of the machine in the replica's program; 0 for a Redis keyspace.
    pub version: u32,
    /// `None` if the states could not be read.
    pub hash: Option<u64>,
    /// The hash of the name of each struct in the states, with the hash of its field names.
    pub schema: BTreeSet<(u64, u64)>,
}

/// A message between two groups of the same keyspace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardMessage {
    /// Requests the usage statistics of a shard.
    Measure {
        /// The group to measure.
        of: GroupId,
        /// The requesting group.
        by: GroupId,
    },
    /// The reply to [`ShardMessage::Measure`].
    Measured {
        /// The measured group.
        of: GroupId,
        /// The requesting group.
        by: GroupId,
        /// The usage statistics.
        usage: Usage,
        /// Whether the shard may be merged, because it has not changed recently.
        has_rested: bool,
    },
    /// Requests the state of a group, provided that it is sealed.
    Pull {
        /// The right-hand group of the merge.
        right: GroupId,
        /// The left-hand group, which absorbs it.
        left: GroupId,
        /// The ID of the merge request.
        wish: u32,
    },
    /// The reply to [`ShardMessage::Pull`]. The body holds the state.
    Content {
        /// The right-hand group of the merge.
        right: GroupId,
        /// The left-hand group, which absorbs it.
        left: GroupId,
        /// The ID of the merge request.
        wish: u32,
    },
    /// Sent by a sealed group to ask whether it has been merged.
    Fate {
        /// The right-hand group of the merge.
        right: GroupId,
        /// The number of the left-hand group, which decides the outcome.
        left: u64,
        /// The ID of the merge request.
        wish: u32,
        /// Whether the sealed group has timed out and asks to abort the merge and reopen.
        gives_up: bool,
    },
    /// The reply to [`ShardMessage::Fate`].
    FateIs {
        /// The right-hand group of the merge.
        right: GroupId,
        /// The ID of the merge request.
        wish: u32,
        /// The group that absorbed it. `None` if it may reopen.
        heir: Option<SlotOwner>,
    },
}

/// A slot range and the group that owns it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotOwner {
    /// The half-open slot range.
    pub slots: (u16, u16),
    /// The owning group.
    pub group: GroupId,
    /// The nodes that hosted the group when this record was made.
    pub nodes: Vec<NodeName>,
}

/// A Raft message with its addressing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RaftEnvelope {
    /// The Raft group.
    pub group: GroupId,
    /// The sending replica.
    pub from: ReplicaId,
    /// The receiving replica. `None` addresses whichever replica of the group the node has.
    pub to: Option<ReplicaId>,
    /// The Raft message.
    pub message: rkv_raft::Message,
}

/// A node's announcement of its store, replicas and capabilities.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The ID of the node's store.
    pub store: StoreId,
    /// The lineage and epoch of the node's ring.
    pub ring: (u64, Epoch),
    /// The groups of which the node has a non-empty replica.
    pub holds: Vec<HostedReplica>,
    /// Whether the receiver should reply with its own `Hello`.
    pub asks: bool,
    /// Whether the node is about to exit and lose its non-persistent store. Groups should remove
    /// its replicas first.
    #[serde(default)]
    pub leaves: bool,
    /// Whether the node is about to exit, and should not be made a leader.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub resigns: bool,
    /// Groups that have permanently lost their majority and may recover from the surviving
    /// replicas. An operator has accepted that their latest acknowledged writes may be lost.
    #[serde(default)]
    pub accepts: BTreeSet<GroupId>,
    /// The state machines in the node's program, each with the newest command version that it
    /// supports.
    #[serde(default)]
    pub machines: BTreeMap<String, u32>,
    /// Whether the node understands [`GroupMessage::Relayed`].
    #[serde(default)]
    pub relays: bool,
    /// Whether the node's store is full.
    #[serde(default)]
    pub is_full: bool,
    /// Whether the node understands [`GroupMessage::LossProbe`] and [`GroupReply::Sending`], and
    /// accepts bodies of up to [`MAX_NODE_BODY`](crate::codec::MAX_NODE_BODY).
    #[serde(default)]
    pub large_messages: bool,
    /// Whether the node has set a corrupt store aside and has not been rebuilt since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_rebuild: bool,
    /// Whether the node's replicas send a [`GroupMessage::Digest`] for a scrub.
    #[serde(default)]
    pub scrubs: bool,
    /// The node's repairs. Older releases omit it.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repairs: Option<Box<Repairs>>,
}

/// The part of a [`Hello`] with which nodes coordinate their repairs.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Repairs {
    /// Whether the node's store is beyond repair, and waits for its replacement.
    pub is_store_lost: bool,
    /// Whether the node's store is too old to merge, so that only its Raft replicas are of any use.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_store_obsolete: bool,
    /// The ID of the node's request for consent to discard a store.
    pub request: Option<u64>,
    /// The ID of the receiver's request, and whether the node consents.
    pub reply: Option<(u64, bool)>,
    /// The replicas that have lost log entries, each with the position that its log may have reached.
    pub lost_entries: Vec<(GroupId, Position)>,
    /// The slots in which the node has lost entries to corruption, until its vnodes are rebuilt.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub damaged_slots: Vec<StoreSlots>,
    /// Whether the node has been rebuilding vnodes since its start, so that any slot may lack writes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_started_incomplete: bool,
}

/// An inclusive range of slots. A bound is the first four bytes of a store key, in big-endian order:
/// its space, service and slot.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct StoreSlots {
    /// The first slot.
    pub first: u32,
    /// The last slot.
    pub last: u32,
}

impl StoreSlots {
    /// Returns the slots that have store keys in `start..end`.
    pub fn of_keys(start: &[u8], end: &[u8]) -> StoreSlots {
        let prefix = |key: &[u8]| {
            u32::from_be_bytes(std::array::from_fn(|index| {
                key.get(index).copied().unwrap_or(0)
            }))
        };
        let ends_before_slot = end.len() <= size_of::<u32>();
        StoreSlots {
            first: prefix(start),
            last: prefix(end).saturating_sub(ends_before_slot.into()),
        }
    }

    /// Returns the slots that are in both ranges, if there are any.
    pub fn intersection(self, other: StoreSlots) -> Option<StoreSlots> {
        let first = self.first.max(other.first);
        let last = self.last.min(other.last);
        (first <= last).then_some(StoreSlots { first, last })
    }
}

/// A non-empty replica, in a [`Hello`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostedReplica {
    /// The Raft group.
    pub group: GroupId,
    /// The position of its last log entry.
    pub last: Position,
    /// Whether it knows of a leader.
    #[serde(default)]
    pub is_led: bool,
    /// Its last committed entry, if it could become the leader. `None` from older releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub committed: Option<Position>,
    /// Its current term. 0 from older releases.
    #[serde(default)]
    pub term: u64,
}

/// The status of a Raft replica, for operators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupReport {
    /// The Raft group.
    pub group: GroupId,
    /// The lineage and epoch of the ring that the node's groups use.
    pub ring: (u64, Epoch),
    /// Number of keys.
    pub keys: u64,
    /// The half-open slot range of the shard.
    #[serde(default)]
    pub slots: (u16, u16),
    /// Whether a majority of the group's replicas is permanently lost, possibly with the latest
    /// acknowledged writes.
    #[serde(default)]
    pub is_lost: bool,
    /// Whether the replica has stopped at data that it cannot apply. It does not vote.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stopped: bool,
    /// Whether the replica has lost its state and waits for a snapshot. It still votes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_lost_state: bool,
    /// The leader's view of the group. `None` on other replicas.
    #[serde(default)]
    pub led: Option<LeaderReport>,
    /// The replica's Raft state. `None` from older releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub raft: Option<RaftReport>,
    /// The shard's size, and the keys that this replica has removed.
    #[serde(default, skip_serializing_if = "MemoryReport::is_empty")]
    pub memory: MemoryReport,
}

/// A replica's share in the memory statistics of its keyspace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryReport {
    /// The bytes that count towards `maxmemory`. 0 on a follower, and without a limit.
    pub used_bytes: u64,
    /// The number of keys that the replica has evicted as a leader since it was opened.
    pub evicted_keys: u64,
    /// The same for expired keys.
    pub expired_keys: u64,
    /// The same for expired hash fields.
    pub expired_fields: u64,
    /// The number of keys that its reads have found since it was opened.
    pub hits: u64,
    /// The same for keys that were missing.
    pub misses: u64,
    /// The number of hashes with field TTLs. 0 on a follower.
    pub hashes_with_ttls: u64,
}

impl MemoryReport {
    fn is_empty(&self) -> bool {
        *self == MemoryReport::default()
    }
}

/// The Raft state of one replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftReport {
    /// Its role.
    pub role: ReplicaRole,
    /// Its current term.
    pub term: u64,
    /// The highest index that it knows to be committed and has on disk.
    pub commit_index: u64,
    /// The highest index that it has applied.
    pub applied_index: u64,
    /// The index of its last log entry.
    pub last_index: u64,
    /// The term of that entry.
    pub last_term: u64,
    /// Its latest configuration, committed or not.
    pub members: Vec<MemberReport>,
    /// Whether it leads and commits nothing, or follows and stores nothing, although entries wait.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stalled: bool,
}

/// A member of a group, as one replica sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReport {
    /// The member's node.
    pub node: NodeName,
    /// Whether it is a voter rather than a learner.
    pub is_voter: bool,
    /// The highest index that it has on disk. Only a leader knows it.
    pub match_index: Option<u64>,
}

/// A leader's view of its group.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct LeaderReport {
    /// The nodes that host voters.
    pub voters: BTreeSet<NodeName>,
    /// The nodes that host learners.
    pub learners: BTreeSet<NodeName>,
    /// The nodes whose individual loss would leave the group without a majority.
    pub needs: BTreeSet<NodeName>,
    /// The voters that are up and lack entries, and have acknowledged none for some seconds.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub lagging: BTreeSet<NodeName>,
    /// The voters that are unresponsive or have not caught up. Older releases report none.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub behind: BTreeSet<NodeName>,
    /// Whether the replicas are on the nodes that the ring assigns.
    pub is_placed: bool,
    /// Number of keys with an expiry time. In format 1, as of the last full scan.
    #[serde(default)]
    pub ending: u64,
    /// The mean of their expiry times in Unix milliseconds, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mean_expiry_ms: Option<u64>,
    /// The progress of indexing the TTLs that were set in format 1, while it is incomplete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub indexed_percent: Option<u8>,
    /// Usage statistics, if the shard can be split. `None` while they are being computed.
    #[serde(default)]
    pub usage: Option<Usage>,
    /// The estimated size of the shard. Unless it can be split, it is measured only while
    /// membership changes are staged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// Why the shard is not split or merged although it is too large or too small.
    #[serde(default)]
    pub waits_for: Option<String>,
    /// The keys with the most commands in the last seconds, in descending order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub hot_keys: Vec<HotKey>,
    /// The snapshots that the leader is sending.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub snapshots: Vec<SnapshotReport>,
    /// How far the log time is ahead of the clocks, if that is far and has not been corrected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_ahead_ms: Option<u64>,
    /// Whether the restore of a continuous backup has begun and not ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restoring: bool,
}

/// The progress of a snapshot transfer. Keys are sent in slot order, so those that were stored are
/// a sample from which the rest is estimated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotReport {
    /// The receiving node.
    pub to: NodeName,
    /// The number of keys that it has stored.
    pub keys_done: u64,
    /// The number of keys in the snapshot.
    pub keys_total: u64,
    /// The number of bytes that it has stored.
    pub bytes_done: u64,
    /// The time since the transfer began.
    pub elapsed_ms: u64,
}

impl SnapshotReport {
    /// Scales an amount from the stored keys to all keys; `None` if none is stored.
    fn extrapolate(&self, amount: u64) -> Option<u64> {
        let scaled = u128::from(amount) * u128::from(self.keys_total);
        u64::try_from(scaled.checked_div(self.keys_done.into())?).ok()
    }

    /// Returns the estimated size of the snapshot.
    pub fn bytes_total(&self) -> u64 {
        self.extrapolate(self.bytes_done).unwrap_or(self.bytes_done)
    }

    /// Returns the average rate so far.
    pub fn keys_per_s(&self) -> u64 {
        let keys = self.keys_done.saturating_mul(1_000);
        keys.div_ceil(self.elapsed_ms.max(1))
    }

    /// Returns the estimated time left in seconds; `None` until a key is stored.
    pub fn eta_s(&self) -> Option<u64> {
        let total_ms = self.extrapolate(self.elapsed_ms)?;
        Some(total_ms.saturating_sub(self.elapsed_ms).div_ceil(1_000))
    }
}

/// A key that receives many commands.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HotKey {
    /// The start of the key, with bytes other than printable ASCII escaped.
    pub key: String,
    /// The rate, estimated from samples.
    pub commands_per_s: u64,
}

/// The outcome of a [`GroupMessage::Ask`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupReply {
    /// The commands were executed. The body holds the replies.
    Done,
    /// The leader has the commands and will reply later, because they block or are slow. A
    /// non-empty body is the request to send from now on, with `$` of `XREAD` resolved.
    Waits,
    /// The commands were executed, and a large [`GroupReply::Done`] follows on the bulk connection.
    Sending {
        /// The size of its body.
        bytes: usize,
    },
    /// The request of a [`GroupMessage::LossProbe`] is not pending. It has not arrived, or its
    /// reply was sent before this one. The commands may have been appended.
    Lost,
    /// Nothing was appended. Retry at the leader.
    NotLeader {
        /// The leader's node, if known.
        leader: Option<NodeName>,
    },
    /// Nothing was appended, because the group does not own these slots.
    WrongShard {
        /// The half-open slot range that it owns.
        slots: (u16, u16),
        /// The current owners of slots that it used to own.
        others: Vec<SlotOwner>,
    },
    /// Nothing was appended. Retry soon.
    Busy,
    /// The commands may have been appended. Retry at the next leader with the same ID.
    Unsure,
    /// The commands were rejected and will not be appended.
    Refused {
        /// The error for the client, starting with its code.
        text: String,
    },
}

impl GroupMessage {
    /// Returns the traffic class of the message with a body of this size.
    pub fn lane_for(&self, body_bytes: usize) -> Lane {
        match self {
            GroupMessage::Ask { .. }
            | GroupMessage::Answer { .. }
            | GroupMessage::Relayed { .. }
                if body_bytes > LARGE_BODY_BYTES =>
            {
                Lane::Bulk
            }
            _ => self.traffic_class(),
        }
    }

    /// Returns the traffic class of the message, unless its body is large.
    pub fn traffic_class(&self) -> Lane {
        let is_bulk = |letter: &RaftEnvelope| letter.message.class() == TrafficClass::Bulk;
        match self {
            GroupMessage::Page { .. } | GroupMessage::LossProbe { .. } => Lane::Bulk,
            GroupMessage::Answer {
                answer: GroupReply::Lost,
                ..
            } => Lane::Bulk,
            GroupMessage::Shard(ShardMessage::Content { .. }) => Lane::Bulk,
            GroupMessage::Letters(letters) if letters.iter().any(is_bulk) => Lane::Bulk,
            _ => Lane::Requests,
        }
    }

    /// Returns whether this is Raft control traffic, which may overtake other messages.
    pub fn is_control(&self) -> bool {
        let is_control = |letter: &RaftEnvelope| letter.message.class() == TrafficClass::Control;
        matches!(self, GroupMessage::Letters(letters) if letters.iter().all(is_control))
    }
}
