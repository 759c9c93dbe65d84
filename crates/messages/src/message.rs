//! All messages that one node can send to another.
//!
//! A message consists of a header and an optional raw body. The header is MessagePack with named
//! fields, so that different versions interoperate; the most frequent messages use a compact layout
//! instead. Bodies are slices of the receive buffer and never pass through serde.
//!
//! Every message is one-way: a reply is a separate message that carries the request's ID. Delivery
//! is at most once and may be late, so each protocol handles loss itself.
//!
//! Variant and field names are part of the wire format. In them, a "copy" is a replica of a
//! partition, "sums" are range hashes, and a "trace" is a tombstone or an expired-value marker.

#[doc(hidden)]
pub mod chunks;
mod expiry;
#[doc(hidden)]
pub mod history;
pub(crate) mod lane;
mod report;

use bytes::Bytes;
use rkv_quorum::clock::Timestamp;
use rkv_ring::cluster::ClusterMessage;
use rkv_ring::{ClusterId, NodeName, Partition, RingId, Slot};
use serde::{Deserialize, Serialize};

use crate::groups::GroupMessage;
use crate::redis::RedisMessage;
use crate::request::{Reply, Request};

#[doc(hidden)]
pub use crate::compat::message_names::*;
pub use lane::Lane;
pub use report::{
    CompactionReport, HintReport, KeyCount, NodeHealth, RemovalSlots, RepairReport, ReplicaReport,
    Report, StoreReport, TransferKind, TransferReport,
};

/// A message together with the sender's clock, which advances the receiver's.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Envelope {
    /// The sender's hybrid logical clock (HLC) at the time of sending.
    pub clock: u64,
    /// The message.
    pub message: Message,
}

/// Identifies a request within one boot of its sender. The reply echoes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RequestId(pub u64);

impl RequestId {
    /// The ID of a [`Message::Reply`] that a node sends unasked, because it has lost or regained a
    /// quorum. An older client ignores it, but would disconnect after a new kind of message.
    pub const UNSOLICITED: RequestId = RequestId(u64::MAX);
}

/// Identifies a service. It is the first byte of the service's store keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ServiceId(pub u8);

/// Identifies a replica on a node: the vnode of one service for one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct VnodeId {
    /// The service.
    pub service: ServiceId,
    /// The partition.
    pub partition: Partition,
}

/// Identifies a transfer session between two replicas. Never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct SessionId {
    /// Boot ID of the node that opened the session.
    pub boot: u64,
    /// Sequence number within that boot.
    pub number: u64,
}

/// The role in which a node receives a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Role {
    /// The node is in the partition's replica set.
    Owner,
    /// The node is outside the replica set and stores writes as hints.
    Fallback,
    /// The node is the target of a handoff and replies on behalf of the source, which forwarded the
    /// command.
    Relayed(SessionId),
}

/// A command for a vnode. Keys are store keys (see [`rkv_storage`]), which encode the service, slot
/// and keyspace.
///
/// [`rkv_storage`]: https://docs.rs/rkv-storage
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Merges the object in the body, unless a newer version is stored.
    Put {
        /// The key.
        key: Bytes,
        /// Unreachable owners, for which the node stores a hint in the same write batch.
        hint_for: Vec<NodeName>,
    },
    /// Reads a key.
    Get {
        /// The key.
        key: Bytes,
    },
    /// Merges the object in the body regardless of the stored version. Used for read repair and
    /// hinted handoff, which are not new writes.
    Repair {
        /// The key.
        key: Bytes,
    },
    /// Stores a hint for owners that did not reply. For a node outside the replica set, the body
    /// holds the object.
    Hint {
        /// The key.
        key: Bytes,
        /// The owners that have not stored the write.
        missing: Vec<NodeName>,
    },
    /// Returns the stored object without interpreting it, for `RKV.REPLICAS`.
    Inspect {
        /// The key.
        key: Bytes,
    },
    /// Lists one page of the live keys in a range, from this replica only. Used for key scans.
    /// The body may request the [evidence](crate::listing) for collections.
    Keys {
        /// Start of the range, inclusive.
        from: Bytes,
        /// End of the range, exclusive. Must be in the same partition.
        to: Bytes,
        /// Maximum number of keys to return.
        most: u32,
    },
    /// Returns a collection's metadata record and one page of its elements in `from..to`. Sent only
    /// if the ring enables collections, which implies that all members support it. A fallback
    /// replies from its hints, or with [`Answer::NotOwner`] if it is too old to list them.
    Parts {
        /// The key of the collection.
        whole: Bytes,
        /// Start of the element range, inclusive.
        from: Box<Bytes>,
        /// End of the element range, exclusive.
        to: Box<Bytes>,
        /// Maximum number of elements to return.
        most: u32,
        /// Whether to omit the values of the elements.
        bare: bool,
    },
    /// A command of a custom service, opaque to the framework.
    Custom(Bytes),
}

/// A replica's reply to a [`Command`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The write is stored with the configured durability.
    Stored,
    /// Rejected, because this newer version is stored. An earlier delivery of the same request may
    /// still have been applied.
    Newer(Timestamp),
    /// Rejected, because the timestamp is at or below this watermark. The replica lacks the write
    /// and need not have a newer version.
    Floor(Timestamp),
    /// The key exists. The body holds the object.
    Found,
    /// The key does not exist. For a put of an expiry time: the value that it applies to is not
    /// stored.
    NotFound,
    /// The replica may lack writes that it once acknowledged. The body holds its object, or is
    /// empty. The reply is merged but does not count towards the quorum.
    CatchingUp,
    /// The node is not an owner in this ring, which is at least as new as the sender's. Does not
    /// count towards the quorum.
    NotOwner(RingId),
    /// The partition moved, in this ring, while the write was in flight. This replica has the
    /// write, but the new owners may not. Does not count towards the quorum; retry with that ring.
    Moved(RingId),
    /// The node's ring is older than the sender's, and it is fetching the newer one. Does not count
    /// towards the quorum.
    Behind(RingId),
    /// The replica is overloaded. Nothing was applied.
    Busy,
    /// The command failed.
    Failed {
        /// The error message.
        text: String,
        /// Whether the write may nevertheless have been applied.
        maybe_applied: bool,
    },
    /// The reply to [`Command::Inspect`]: the replica's state. The body holds the object, or is
    /// empty.
    Held(ReplicaState),
    /// The reply to [`Command::Keys`], with the keys in the body as items. Also the
    /// reply to [`Command::Parts`], with the metadata record, if any, followed by the elements.
    Keys {
        /// Number of live keys among those scanned, or the number of elements.
        live: u32,
        /// The key at which to resume. `None` if the range is exhausted.
        next: Option<Bytes>,
    },
    /// The reply of a custom service.
    Custom(Bytes),
}

/// The state of a replica, as reported to other nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ReplicaState {
    /// Serves reads and writes as an owner.
    Serving,
    /// May lack writes that it once acknowledged. Accepts writes but does not count for reads.
    CatchingUp,
    /// Serves requests, and forwards every write to the target of a handoff.
    Sending,
    /// The handoff target is ready. All requests are forwarded to it until a new epoch decides the
    /// outcome.
    Forwarding,
    /// The target of a handoff, not yet an owner.
    Receiving,
    /// No longer in the replica set. Kept until the owners have all of its data.
    Draining,
    /// Holds only hints.
    Hinted,
    /// Holds no data.
    Absent,
}

/// A summary of a replica's contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Totals {
    /// Number of entries, including tombstones.
    pub entries: u64,
    /// Total size of the keys and values.
    pub bytes: u64,
    /// Sum, modulo 2^64, of a hash of each entry's key and digest.
    pub hash: u64,
}

impl Totals {
    /// Returns whether two replicas are equal, with an error probability of 2^-64. Sizes are
    /// ignored, because one of two equal replicas may already have dropped expired values.
    pub fn is_equal_copy(&self, other: &Totals) -> bool {
        (self.entries, self.hash) == (other.entries, other.hash)
    }

    /// Estimates the size of `entries` entries in bytes, from the average entry size.
    pub fn share(&self, entries: u64) -> u64 {
        let bytes = u128::from(self.bytes) * u128::from(entries);
        let share = bytes.checked_div(u128::from(self.entries)).unwrap_or(0);
        u64::try_from(share).unwrap_or(u64::MAX)
    }
}

/// An inclusive range of slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Span {
    /// The first slot.
    pub first: u16,
    /// The last slot.
    pub last: u16,
}

/// The hash of the entries in a slot range: a Merkle tree node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RangeHash {
    /// Number of entries, including tombstones.
    pub entries: u64,
    /// Sum, modulo 2^64, of a hash of each entry's key and digest.
    pub hash: u64,
}

/// A replica's hash of a slot range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(u16, u16, u64, u64)", into = "(u16, u16, u64, u64)")]
pub struct SpanHash {
    /// The slot range.
    pub span: Span,
    /// The hash of its entries.
    pub sum: RangeHash,
}

impl From<(u16, u16, u64, u64)> for SpanHash {
    fn from((first, last, entries, hash): (u16, u16, u64, u64)) -> SpanHash {
        SpanHash {
            span: Span { first, last },
            sum: RangeHash { entries, hash },
        }
    }
}

impl From<SpanHash> for (u16, u16, u64, u64) {
    fn from(SpanHash { span, sum }: SpanHash) -> (u16, u16, u64, u64) {
        (span.first, span.last, sum.entries, sum.hash)
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
fn is_zero(number: &u16) -> bool {
    *number == 0
}

/// A message between nodes, or between a client and a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Message {
    // ---- Requests to one replica ----
    /// A command for the vnode of a service and slot. The receiver executes it only if both nodes
    /// have the same ring; the node with the older ring fetches the newer one first.
    Command {
        /// The request ID.
        id: RequestId,
        /// The service.
        service: ServiceId,
        /// The key's slot.
        slot: Slot,
        /// The ring that the sender used for routing.
        ring: RingId,
        /// The receiver's role.
        role: Role,
        /// The remaining timeout in milliseconds. The command is void after that.
        within_ms: u32,
        /// The command.
        command: Command,
        /// The object, if the command has one.
        #[serde(skip)]
        body: Bytes,
    },
    /// The reply to [`Message::Command`].
    Answer {
        /// The ID of the request.
        id: RequestId,
        /// The reply.
        answer: Answer,
        /// The object, if the reply has one.
        #[serde(skip)]
        body: Bytes,
    },

    // ---- Ownership handoff, initiated by the source ----
    /// From the source: opens a session. Retransmitted until the target replies.
    HandoffOpen {
        /// The replica.
        copy: VnodeId,
        /// The new session.
        session: SessionId,
        /// The ring that lists the handoff.
        ring: RingId,
        /// The attempt number of the handoff in that ring.
        attempt: u32,
        /// Whether the target may keep data from earlier sessions of the same handoff. Otherwise it
        /// starts with an empty replica.
        #[serde(default)]
        resume: bool,
        /// The highest HLC time of any tombstone that the source has reaped.
        #[serde(default)]
        reaped: u64,
    },
    /// From the target: accepts or rejects the session. After a rejection the source retries later.
    HandoffOpened {
        /// The replica.
        copy: VnodeId,
        /// The transfer session.
        session: SessionId,
        /// A summary of the data kept from an earlier session. Only the difference needs to be
        /// sent.
        #[serde(default)]
        kept: Option<Totals>,
        /// The human-readable reason, if the session is rejected.
        refused: Option<String>,
        /// Whether the only reason is the limit on concurrent incoming transfers, so that a retry
        /// may succeed at any moment.
        #[serde(default)]
        full: bool,
    },
    /// From the source: entries of its snapshot. The target merges them and never overwrites.
    HandoffItems {
        /// The replica.
        copy: VnodeId,
        /// The transfer session.
        session: SessionId,
        /// Sequence number among the session's messages of this kind, starting at 1.
        seq: u64,
        /// The entries, encoded as [`items`](crate::items).
        #[serde(skip)]
        body: Bytes,
    },
    /// From the source: a write applied since the session began. Sent in the order of application.
    HandoffForward {
        /// The replica.
        copy: VnodeId,
        /// The transfer session.
        session: SessionId,
        /// Sequence number among the session's messages of this kind, starting at 1.
        seq: u64,
        /// The write, encoded as one item.
        #[serde(skip)]
        body: Bytes,
    },
    /// From the target: acknowledges that all messages up to these sequence numbers are stored.
    HandoffTook {
        /// The replica.
        copy: VnodeId,
        /// The transfer session.
        session: SessionId,
        /// Acknowledged sequence number of [`Message::HandoffItems`].
        items: u64,
        /// Acknowledged sequence number of [`Message::HandoffForward`].
        forwards: u64,
    },
    /// From the source: a checkpoint with a summary of its replica at this point in the stream.
    HandoffMark {
        /// The replica.
        copy: VnodeId,
        /// The transfer session.
        session: SessionId,
        /// Total number of [`Message::HandoffItems`] sent.
        items: u64,
        /// Number of [`Message::HandoffForward`] sent before the checkpoint.
        forwards: u64,
        /// A summary of the source's replica at the checkpoint.
        totals: Totals,
    },
    /// From the target: whether its replica matches the source's at the checkpoint. If it does, the
    /// data has been synced to disk.
    HandoffMarked {
        /// The replica.
        copy: VnodeId,
        /// The transfer session.
        session: SessionId,
        /// Identifies the checkpoint by the number of forwarded writes before it.
        forwards: u64,
        /// Whether the summaries were equal.
        equal: bool,
    },
    /// From either side: aborts the session.
    HandoffBroken {
        /// The replica.
        copy: VnodeId,
        /// The transfer session.
        session: SessionId,
        /// The human-readable reason.
        reason: String,
    },

    // ---- Anti-entropy, hinted handoff and rebuilds ----
    /// Sends the hashes of slot ranges and asks which of them differ at the receiver.
    AskSums {
        /// The request ID.
        id: RequestId,
        /// The replica.
        copy: VnodeId,
        /// The ID of the sender's ring.
        ring: RingId,
        /// The partition count that the sender's replica IDs refer to, or 0 if the ring has never
        /// been resized.
        #[serde(default, skip_serializing_if = "is_zero")]
        numbered: u16,
        /// Whether the sender also wants the entries that it lacks. If not, it only wants to drop
        /// its own data, and the reply must reflect synced state.
        both_ways: bool,
        /// The sender's hash of each range.
        sums: Vec<SpanHash>,
        /// Hashes of key ranges within a large slot. Older releases ignore them.
        #[doc(hidden)]
        #[serde(default, skip_serializing_if = "Option::is_none")]
        chunks: Option<Box<chunks::ChunkHashes>>,
    },
    /// The reply to [`Message::AskSums`].
    SumsAre {
        /// The ID of the request.
        id: RequestId,
        /// The reason, if the request was rejected.
        refused: Option<Answer>,
        /// The replier's hashes of the requested ranges that differ.
        differ: Vec<SpanHash>,
        /// The highest HLC time of any tombstone that the replier has reaped.
        #[serde(default)]
        reaped: u64,
        /// The positions of the request's chunks that are equal. `None` if they were not compared.
        #[doc(hidden)]
        #[serde(default, skip_serializing_if = "Option::is_none")]
        equal_chunks: Option<Vec<u32>>,
    },
    /// Sends the digests of all entries in `from..to`, and asks which entries either side lacks.
    Compare {
        /// The request ID.
        id: RequestId,
        /// The replica.
        copy: VnodeId,
        /// The ID of the sender's ring.
        ring: RingId,
        /// The partition count that the sender's replica IDs refer to, or 0 if the ring has never
        /// been resized.
        #[serde(default, skip_serializing_if = "is_zero")]
        numbered: u16,
        /// Start of the store key range, inclusive.
        from: Bytes,
        /// End of the store key range, exclusive.
        to: Bytes,
        /// Whether the sender also wants the entries that it lacks. If not, it only wants to drop
        /// its own data.
        both_ways: bool,
        /// Whether to skip tombstones that are old enough to be reaped, if the other replica has no
        /// entry for the key.
        #[serde(default)]
        spares: bool,
        /// Items of a store key and an 8-byte digest, in key order.
        #[serde(skip)]
        body: Bytes,
    },
    /// The reply to [`Message::Compare`]. Reflects only synced state.
    Compared {
        /// The ID of the request.
        id: RequestId,
        /// Indexes into the request's list of the entries that are missing or different at the
        /// replier.
        lacking: Vec<u32>,
        /// The subset of `lacking` for which the replier has no entry at all. Set only if the
        /// request has `spares`.
        #[serde(default)]
        absent: Vec<u32>,
        /// Whether the replier skipped any of its tombstones.
        #[serde(default)]
        spared: bool,
        /// The reason, if the request was rejected.
        refused: Option<Answer>,
        /// The key up to which the replier's entries were compared. The rest needs another request.
        upto: Bytes,
        /// The items that are missing or different at the requester.
        #[serde(skip)]
        body: Bytes,
    },
    /// Asks the receiver to merge items and sync them before replying. The items are hints, data of
    /// a former owner, or entries that [`Message::Compared`] reported as lacking.
    Fill {
        /// The request ID.
        id: RequestId,
        /// The replica.
        copy: VnodeId,
        /// The ID of the sender's ring.
        ring: RingId,
        /// The partition count that the sender's replica IDs refer to, or 0 if the ring has never
        /// been resized.
        #[serde(default, skip_serializing_if = "is_zero")]
        numbered: u16,
        /// Whether anti-entropy found the items missing, so that any change counts as a repair.
        #[serde(default)]
        mends: bool,
        /// The entries, encoded as [`items`](crate::items).
        #[serde(skip)]
        body: Bytes,
    },
    /// The reply to [`Message::Fill`].
    Filled {
        /// The ID of the request.
        id: RequestId,
        /// Number of items that changed the replica.
        #[serde(default)]
        changed: u32,
        /// [`Answer::Stored`] after fsync, or a rejection.
        answer: Answer,
    },
    /// Asks for which replicas the receiver holds hints that counted towards a write quorum.
    AskHints {
        /// The request ID.
        id: RequestId,
    },
    /// Asks for which replicas the receiver holds hints, or data other than as a regular owner.
    AskUnsettled {
        /// The request ID.
        id: RequestId,
    },
    /// The reply to [`Message::AskUnsettled`].
    UnsettledAre {
        /// The ID of the request.
        id: RequestId,
        /// By which ring the sender routes.
        ring: RingId,
        /// The matching replicas.
        copies: Vec<VnodeId>,
    },
    /// The reply to [`Message::AskHints`].
    HintsAre {
        /// The ID of the request.
        id: RequestId,
        /// The partition count that the sender's replica IDs refer to, or 0 if the ring has never
        /// been resized.
        #[serde(default, skip_serializing_if = "is_zero")]
        numbered: u16,
        /// The matching replicas.
        counted: Vec<VnodeId>,
        /// `None` from older releases. A node also sends it unasked, with the ID 0.
        #[doc(hidden)]
        #[serde(default, skip_serializing_if = "Option::is_none")]
        history: Option<history::HistoryReport>,
    },

    // ---- Cluster ----
    /// A message about the ring, membership or epochs. See [`ClusterMessage`].
    Cluster(Box<ClusterMessage>),
    /// Requests the node's status report.
    AskReport {
        /// The request ID.
        id: RequestId,
    },
    /// The reply to [`Message::AskReport`].
    ReportIs {
        /// The ID of the request.
        id: RequestId,
        /// The report.
        report: Box<Report>,
    },
    /// Requests the anti-entropy status of the node's replicas, and optionally starts exchanges.
    AskRepair {
        /// The request ID.
        id: RequestId,
        /// The ID of the sender's ring.
        ring: RingId,
        /// Restricts the request to one partition.
        partition: Option<Partition>,
        /// Whether to start exchanges now.
        begin: bool,
    },
    /// The reply to [`Message::AskRepair`].
    RepairIs {
        /// The ID of the request.
        id: RequestId,
        /// Number of replicas that are starting an exchange with each live peer.
        begun: u32,
        /// The status of all requested replicas.
        copies: Vec<RepairReport>,
    },
    /// Asks the node to compact its store. Sent only to nodes whose [`Report`] has `store`, which
    /// also carries the result.
    Compact {
        /// The compaction's number. Ignored unless it exceeds [`CompactionReport::number`].
        number: u64,
    },
    /// Asks the node to scrub its data now. Sent only to nodes whose [`StoreReport`] has `scrub`,
    /// which also carries the result.
    Scrub {
        /// The number of the pass. Ignored unless it exceeds that of the last requested one.
        number: u64,
        /// The rate at which to read.
        bytes_per_s: u64,
    },
    /// History and slow logs for the dashboard. Sent only to members that support it.
    Telemetry {
        /// A request or a reply, which `rkv-http` defines.
        #[serde(skip)]
        body: Bytes,
    },

    /// The change log of quorum keyspaces. Sent only under ring version 14 or later.
    #[doc(hidden)]
    Feed {
        /// A request or a reply, which `rkv-feed` defines.
        #[serde(skip)]
        body: Bytes,
    },

    // ---- Raft keyspaces ----
    /// A [`GroupMessage`]. Sent only once the ring lists a Raft keyspace, which implies that all
    /// members support it.
    Raft {
        /// The message.
        message: Box<GroupMessage>,
        /// Log entries, commands, replies or a snapshot chunk, depending on the message.
        #[serde(skip)]
        body: Bytes,
    },

    // ---- Pub/Sub and scripts ----
    /// A [`RedisMessage`]. Sent only to members that support it.
    Redis {
        /// The message.
        message: RedisMessage,
        /// Its arguments.
        #[serde(skip)]
        body: Bytes,
    },

    // ---- Clients ----
    /// A client request. Clients may send no other message: see [`Message::is_clients`].
    Request {
        /// The request ID, unique on this connection.
        id: RequestId,
        /// The remaining timeout in milliseconds. For a write, it counts from the time of sending.
        within_ms: u32,
        /// The expected cluster, if the client knows it. A node of another cluster does not serve
        /// the request.
        #[serde(default)]
        cluster: Option<ClusterId>,
        /// The request.
        request: Request,
        /// The value, if the request has one.
        #[serde(skip)]
        body: Bytes,
    },
    /// The reply to [`Message::Request`], sent on the same connection.
    Reply {
        /// The ID of the request.
        id: RequestId,
        /// The node's ring. A client with an older ring fetches this one.
        ring: RingId,
        /// The outcome.
        reply: Box<Reply>,
        /// The value, if the reply has one.
        #[serde(skip)]
        body: Bytes,
    },

    // ---- Batches, which have only a compact layout ----
    /// Several of [`Message::Command`].
    #[doc(hidden)]
    #[serde(skip)]
    Commands(crate::packed::Commands),
    /// Several of [`Message::Answer`].
    #[doc(hidden)]
    #[serde(skip)]
    Answers(crate::packed::Answers),
}

impl Message {
    /// Returns the body, or `None` if this message type has none.
    pub fn body(&self) -> Option<&Bytes> {
        match self {
            Message::Command { body, .. }
            | Message::Answer { body, .. }
            | Message::HandoffItems { body, .. }
            | Message::HandoffForward { body, .. }
            | Message::Compare { body, .. }
            | Message::Compared { body, .. }
            | Message::Fill { body, .. }
            | Message::Telemetry { body }
            | Message::Feed { body }
            | Message::Raft { body, .. }
            | Message::Redis { body, .. }
            | Message::Request { body, .. }
            | Message::Reply { body, .. } => Some(body),
            _ => None,
        }
    }

    /// Sets the body. Does nothing if this message type has none.
    pub fn set_body(&mut self, bytes: Bytes) {
        match self {
            Message::Command { body, .. }
            | Message::Answer { body, .. }
            | Message::HandoffItems { body, .. }
            | Message::HandoffForward { body, .. }
            | Message::Compare { body, .. }
            | Message::Compared { body, .. }
            | Message::Fill { body, .. }
            | Message::Telemetry { body }
            | Message::Feed { body }
            | Message::Raft { body, .. }
            | Message::Redis { body, .. }
            | Message::Request { body, .. }
            | Message::Reply { body, .. } => *body = bytes,
            _ => {}
        }
    }

    /// Returns whether a client may send this message. A client that sends any other is
    /// disconnected.
    pub fn is_clients(&self) -> bool {
        matches!(self, Message::Request { .. })
    }

    /// Returns the traffic class. Background transfers and large values use the bulk lane.
    pub fn lane(&self) -> Lane {
        match self {
            Message::HandoffItems { .. }
            | Message::Compare { .. }
            | Message::Compared { .. }
            | Message::Fill { .. }
            | Message::RepairIs { .. }
            | Message::ReportIs { .. } => Lane::Bulk,
            Message::Telemetry { body } | Message::Feed { body } if body.len() > 16 << 10 => {
                Lane::Bulk
            }
            Message::Command { body, .. } | Message::Answer { body, .. } => {
                Lane::of_value(body.len())
            }
            Message::Raft { message, body } => message.lane_for(body.len()),
            _ => Lane::Requests,
        }
    }
}
