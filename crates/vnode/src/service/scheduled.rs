//! The stored form of a handler's timers, messages and receipts.
//!
//! They are entries in the slot of the call's key, so replication, handoff, resize and backup carry
//! them like any other. A handler's own store keys have a hash of zero. These have their kind
//! there, which sorts them last in the slot and hides them from scans.
//!
//! ```text
//! timer:    header | length of the key (2) | key | name     due time (8) | ScheduledCommand
//! message:  header | message ID                             0 (8)        | ScheduledCommand
//! receipt:  header | CallId | key                           a tombstone, followed by the reply
//! ```

use bytes::Bytes;
use rkv_messages::message::ServiceId;
use rkv_messages::service::{CallId, pack, unpack};
use rkv_ring::Slot;
use rkv_storage::key_encoding::{HASH_BYTES, HEADER_BYTES};
use serde::{Deserialize, Serialize};

use super::partition_reader::sorted_key;
use super::transaction::value_of;

/// The position of the kind in a store key.
const KIND_AT: usize = HEADER_BYTES - HASH_BYTES;
const DUE_BYTES: usize = 8;

/// The kind of a hidden entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Timer = 1,
    Message = 2,
    Receipt = 3,
}

impl Kind {
    /// Returns the kind of a handler's store key, or `None` for an ordinary entry.
    pub(crate) fn of(store_key: &[u8]) -> Option<Kind> {
        let mut kinds = [Kind::Timer, Kind::Message, Kind::Receipt].into_iter();
        kinds.find(|kind| store_key.get(KIND_AT) == Some(&(*kind as u8)))
    }

    fn store_key(self, service: ServiceId, call_key: &[u8], parts: &[&[u8]]) -> Bytes {
        let mut store_key = Vec::from(sorted_key(service, Slot::of(call_key).0, &parts.concat()));
        store_key[KIND_AT] = self as u8;
        store_key.into()
    }
}

/// Returns whether a handler's store key is that of a timer or a message.
pub fn is_scheduled(store_key: &[u8]) -> bool {
    matches!(Kind::of(store_key), Some(Kind::Timer | Kind::Message))
}

/// Returns the store key of a timer. `key` must be shorter than 64 KiB.
pub(crate) fn timer_key(service: ServiceId, key: &[u8], name: &[u8]) -> Bytes {
    Kind::Timer.store_key(
        service,
        key,
        &[&(key.len() as u16).to_be_bytes(), key, name],
    )
}

/// Returns the store key of a message that a command on `key` sends.
pub(crate) fn message_key(service: ServiceId, key: &[u8], id: &[u8]) -> Bytes {
    Kind::Message.store_key(service, key, &[id])
}

/// Returns the store key that records the execution of the call `id` on `key`.
pub(crate) fn receipt_key(service: ServiceId, key: &[u8], id: &CallId) -> Bytes {
    match id {
        CallId::Request(id) => {
            Kind::Receipt.store_key(service, key, &[b"r", &id.to_be_bytes(), key])
        }
        CallId::Message(id) => Kind::Receipt.store_key(service, key, &[b"m", id]),
    }
}

/// Returns the Unix time in milliseconds at which a timer or message is due. `None` for a
/// tombstone.
pub(crate) fn due_ms(entry: &Bytes) -> Option<u64> {
    let due = value_of(entry)?.first_chunk().copied();
    Some(due.map_or(0, u64::from_be_bytes))
}

/// The command of a timer or a message.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ScheduledCommand {
    /// The name of the receiving service. Empty for a timer.
    pub service: String,
    /// The key on which the command runs.
    pub key: Bytes,
    /// The encoded command.
    pub command: Bytes,
}

impl ScheduledCommand {
    pub(crate) fn to_value(&self, due_ms: u64) -> Bytes {
        [&due_ms.to_be_bytes(), &pack(self)[..]].concat().into()
    }

    pub(crate) fn from_entry(entry: &Bytes) -> Option<ScheduledCommand> {
        unpack(value_of(entry)?.get(DUE_BYTES..)?)
    }
}

/// A message on its way to its receiver.
#[derive(Debug, Clone)]
pub struct Delivery {
    pub(crate) store_key: Bytes,
    /// The receiver and the command.
    pub message: ScheduledCommand,
}

impl Delivery {
    /// Returns the ID by which the receiver recognises a repetition.
    pub fn id(&self) -> CallId {
        let id = self.store_key.get(HEADER_BYTES..).unwrap_or_default();
        CallId::Message(Bytes::copy_from_slice(id))
    }
}
