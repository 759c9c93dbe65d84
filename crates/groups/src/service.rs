//! Raft services: handlers whose entries, timers and messages are the keys of a Raft keyspace.
//!
//! Only a shard's leader runs the handler. It logs the resulting writes like those of a script, so
//! followers, watches, backups and standbys see ordinary data. [`rkv_messages::service::shard`] is
//! the interface to the handler.
//!
//! - `job`: consecutive steps on the handler's thread.
//! - `replica::leader::service_queue`: the requests that wait, and the running job.
//! - `replica::leader::service`: starts the jobs, and appends their results.
//! - `replica::service_binding`: tells the service that this node has a replica.

pub(crate) mod job;

use bytes::Bytes;
use rkv_messages::service::raft::{ShardOp, ShardReply};
use rkv_messages::service::{pack, unpack};
use rkv_ring::Slot;

use crate::request::keyspace_commands::service_command_name;
use crate::request::slots::SlotSpan;
use crate::request::{EncodedRequest, Replies, Request};

/// The error for an operation on a keyspace that belongs to no service.
pub(crate) const NO_SERVICE: &str = "ERR this keyspace belongs to no service";

/// Returns the request that carries `op` to the partition of `slot`.
pub fn request(slot: Slot, op: &ShardOp) -> EncodedRequest {
    let name = Bytes::from_static(service_command_name(op.class()).as_bytes());
    let args = vec![
        name,
        Bytes::copy_from_slice(&slot.0.to_be_bytes()),
        pack(op),
    ];
    EncodedRequest {
        reach: Some(SlotSpan::Slots(slot.0, slot.0)),
        ..Request::single(args).into()
    }
}

/// Decodes the replies to a [`request`]. Returns `None` if they are malformed.
pub fn reply(replies: &[u8]) -> Option<ShardReply> {
    let bulk = Replies::each(replies).next()?.strip_prefix(b"$")?;
    let header = bulk.iter().position(|byte| *byte == b'\n')?;
    unpack(bulk[header + 1..].strip_suffix(b"\r\n")?)
}
