//! The requests of [`Endpoint::Log`](crate::Endpoint::Log) to one shard, and its replies.
//!
//! Each request passes the leader's read barrier. The positions here have no timeline. Times are
//! [change times](Position::ms): the log time plus the lead that a lagging shard takes.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::history::Branches;
use crate::{Change, ConsumerStatus, Error, KeyFilter, Position, Record};

/// Maximum time for which a leader delays a reply. It is less than the timeout of one attempt.
pub const MAX_WAIT_MS: u64 = 400;

/// Generous estimates of the encoded size of a reply and of a record, without the records' bodies.
const REPLY_FRAME_BYTES: usize = 512;
const RECORD_FRAME_BYTES: usize = 48;

/// A request to a shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardRequest {
    /// The leader first tries to commit an entry with a later change time than this.
    pub close_ms: u64,
    /// It does the same if its last entry is older than this.
    pub max_age_ms: u64,
    /// The operation.
    pub op: Op,
}

/// A [`ShardRequest`] with a field that leaders of ring version 11 ignore, and their readers omit.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogRequest {
    pub close_ms: u64,
    pub max_age_ms: u64,
    pub op: Op,
    /// Requests the shard's branches, individually from this change time on.
    #[serde(default)]
    pub branches_from_ms: Option<u64>,
}

/// An operation on a shard's log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Returns only the [`ShardView`].
    Probe,
    /// Returns [`Output::Status`].
    Status,
    /// Returns [`Output::Page`].
    Read(Read),
    /// Returns [`Output::Entries`] from this cursor on.
    Scan(Bytes),
    /// Releases the records up to a position on behalf of the named consumer.
    Acknowledge(String, Position),
}

/// The parameters of [`Op::Read`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Read {
    /// The exclusive start.
    pub after: Position,
    /// The inclusive end.
    pub until: Position,
    /// Requests changes instead of records.
    pub filter: Option<KeyFilter>,
    /// The size of the records at which the page ends.
    pub max_bytes: usize,
    /// How long to wait if there is no record.
    pub wait_ms: u64,
}

/// The state of a shard's log at the time of a reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardView {
    /// The half-open slot range.
    pub slots: (u16, u16),
    /// The change time since which the shard has had these slots.
    pub changed_ms: u64,
    /// Its share of the root timeline. Splits and merges preserve the sum over all shards.
    pub timeline_share: u32,
    /// All records after this position are retained.
    pub floor: Position,
    /// The position of the last record, or the floor if that is later.
    pub last: Position,
    /// All future records of these slots have later positions.
    pub frontier: Position,
    /// The change time minus Unix time.
    pub clock_offset_ms: i64,
    /// The highest collection ID.
    pub last_id: u64,
}

/// The result of an [`Op`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Output {
    /// The operation has no result, or a read starts below the floor.
    None,
    /// The size of the log and its consumers.
    Status(ShardStatus),
    /// All requested records, or changes, up to a position.
    Page {
        /// The records, without a filter.
        records: Vec<Record>,
        /// The changes, with a filter.
        changes: Vec<Change>,
        /// The inclusive end.
        through: Position,
    },
    /// Store entries under prefix 0, and the cursor of the next page in this shard or the next.
    Entries(Vec<(Bytes, Bytes)>, Option<Bytes>),
}

/// One shard's part of a [`Status`](crate::Status), which describes the fields.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct ShardStatus {
    pub keys: u64,
    pub retained_bytes: u64,
    pub dropped_ago_ms: Option<u64>,
    pub consumers: Vec<ConsumerStatus>,
}

/// The reply of a shard.
pub type ShardReply = Result<(ShardView, Output), Error>;

/// The result in a [`ShardReply`], followed by the shard's branches if they were requested.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogReply(
    pub ShardView,
    pub Output,
    #[serde(default, skip_serializing_if = "Option::is_none")] pub Option<Branches>,
);

/// Encodes a message as MessagePack with named fields.
pub fn encode(message: &impl Serialize) -> Bytes {
    rmp_serde::to_vec_named(message)
        .expect("a plain structure")
        .into()
}

/// Like [`encode`], but allocates the space for a page of records only once.
pub fn encode_reply(reply: &ShardReply) -> Bytes {
    encode_with_output(reply, reply.as_ref().ok().map(|it| &it.1))
}

/// Like [`encode_reply`].
#[doc(hidden)]
pub fn encode_log_reply(reply: &Result<LogReply, Error>) -> Bytes {
    encode_with_output(reply, reply.as_ref().ok().map(|it| &it.1))
}

fn encode_with_output(reply: &impl Serialize, output: Option<&Output>) -> Bytes {
    let Some(Output::Page { records, .. }) = output else {
        return encode(reply);
    };
    let sizes = records.iter().map(|it| RECORD_FRAME_BYTES + it.body.len());
    let mut out = Vec::with_capacity(REPLY_FRAME_BYTES + sizes.sum::<usize>());
    rmp_serde::encode::write_named(&mut out, reply).expect("a plain structure");
    out.into()
}

/// Decodes the output of [`encode`].
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let malformed = |error| Error::Failed(format!("malformed message of the change log: {error}"));
    rkv_ring::msgpack::from_slice(bytes).map_err(malformed)
}

/// Returns the slot at which a scan continues. A cursor is a store key, or empty at the start.
pub fn cursor_slot(cursor: &[u8]) -> u16 {
    match cursor {
        [_, _, high, low, ..] => u16::from_be_bytes([*high, *low]),
        _ => 0,
    }
}
