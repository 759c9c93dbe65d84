//! The requests that read Raft keyspaces as they were at one point in time, for backups.
//!
//! A leader *freezes* its applied state for the reader, which calls that a snapshot. It is
//! unrelated to the snapshots that Raft sends to followers.
//!
//! ```text
//!  locate all shards -> open all -> confirm all -> page, read, renew, ... -> close
//!                       +-- writes are held --+
//! ```
//!
//! Opening and confirming are linearizable reads. A shard confirms only if it has applied no change
//! since its position. If all confirm, each was therefore at its position when the last one was
//! opened. Holding writes only makes that likely; safety does not depend on it.
//!
//! The later requests go to the replica that has the snapshot, so it survives a change of leaders,
//! a split and a flush. It is lost if that replica is removed or restarts, if too much is
//! overwritten, or if its lease ends. Its requests then fail with [`LOST_CODE`].

use bytes::{Buf, Bytes};
use rkv_resp::Protocol;
use serde::{Deserialize, Serialize};

use crate::machine::backup::Cursor;
use crate::request::keyspace_commands::{KeyspaceCommand, SnapshotOp};
use crate::request::{EncodedRequest, Request};
use crate::store::to_msgpack;

pub use crate::request::Holder;

/// The start of the error of a request whose snapshot does not exist or cannot be confirmed.
pub const LOST_CODE: &str = "NOSNAPSHOT";
/// Maximum time for which one snapshot holds a shard's writes.
pub const MAX_HOLD_MS: u64 = 1_000;
/// How long a snapshot stays open after its last request.
pub const LEASE_MS: u64 = 30_000;
/// Maximum age of a snapshot.
pub const MAX_AGE_MS: u64 = 12 * 3_600_000;

/// Returns the error for a snapshot that was lost for this reason.
pub fn lost(reason: &str) -> String {
    format!("{LOST_CODE} {reason}")
}

/// Returns the request for the current [`Position`] of the shard that has `slot`. It waits for an
/// election, which must not take place while other shards hold their writes.
pub fn locate(slot: u16) -> EncodedRequest {
    request(SnapshotOp::Locate, 0, &slot.to_be_bytes(), &[])
}

/// Returns the request that freezes the shard that has `slot`. Its reply is a [`Position`]. The
/// reader chooses a random `id`, and may use it for many shards.
///
/// With `holds`, the leader defers writes until [`Position::confirm`], for at most [`MAX_HOLD_MS`].
/// A snapshot of only one shard needs neither.
pub fn open(id: u64, slot: u16, holds: bool) -> EncodedRequest {
    let op = match holds {
        true => SnapshotOp::HoldAndOpen,
        false => SnapshotOp::Open,
    };
    request(op, id, &slot.to_be_bytes(), &[])
}

impl Request {
    /// Returns the operation, the ID and the value if this is a request about a snapshot.
    pub(crate) fn snapshot(&self) -> Option<(SnapshotOp, u64, Bytes)> {
        let args = self.commands.first()?;
        match (KeyspaceCommand::find(args)?, &args[..]) {
            (KeyspaceCommand::Snapshot(op), [_, id, value]) => {
                Some((op, (&id[..]).try_get_u64().ok()?, value.clone()))
            }
            _ => None,
        }
    }
}

/// The snapshot of one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The ID that the reader has chosen.
    pub id: u64,
    /// The replica that has it.
    pub holder: Holder,
    /// The half-open range of the shard's slots.
    pub slots: (u16, u16),
    /// The last log entry that it includes.
    pub index: u64,
    /// The log time in milliseconds at which TTLs are evaluated.
    pub time_ms: u64,
    /// The log time minus Unix time.
    #[serde(default)]
    pub clock_offset_ms: i64,
}

impl Position {
    /// Decodes the reply to [`locate`] or [`open`]; `None` if it is corrupt.
    pub fn decode(reply: &[u8]) -> Option<Position> {
        rkv_ring::msgpack::from_slice(reply).ok()
    }

    /// Returns the request that ends the hold, and fails if the shard has changed since it was
    /// frozen. It must be sent after all shards have been opened.
    pub fn confirm(&self) -> EncodedRequest {
        let value = [&self.slots.0.to_be_bytes()[..], &to_msgpack(self)].concat();
        request(SnapshotOp::Confirm, self.id, &value, &[])
    }

    /// Returns the request for the [`Page`](crate::machine::backup::Page) of the shard that starts
    /// at `from`. It has keys with their metadata records, or with the states of a machine.
    ///
    /// The slots before `from` can no longer be read afterwards.
    pub fn page(&self, from: &Cursor) -> EncodedRequest {
        self.to_holder(SnapshotOp::Page, &from.0, &[])
    }

    /// Returns the request that evaluates read-only commands against the snapshot, at its time.
    pub fn read(&self, commands: &[Vec<Bytes>]) -> EncodedRequest {
        self.to_holder(SnapshotOp::Read, &[], commands)
    }

    /// Returns the request that extends the lease.
    pub fn renew(&self) -> EncodedRequest {
        self.to_holder(SnapshotOp::Renew, &[], &[])
    }

    /// Returns the request that releases the snapshot and ends its hold.
    pub fn close(&self) -> EncodedRequest {
        self.to_holder(SnapshotOp::Close, &[], &[])
    }

    fn to_holder(&self, op: SnapshotOp, value: &[u8], commands: &[Vec<Bytes>]) -> EncodedRequest {
        EncodedRequest {
            holder: Some(Box::new(self.holder.clone())),
            ..request(op, self.id, value, commands)
        }
    }
}

fn request(op: SnapshotOp, id: u64, value: &[u8], commands: &[Vec<Bytes>]) -> EncodedRequest {
    let args = [op.name().as_bytes(), &id.to_be_bytes(), value];
    let first = Vec::from(args.map(Bytes::copy_from_slice));
    EncodedRequest::of(Protocol::Resp2, None, [&first].into_iter().chain(commands))
}
