//! The stored form of a handler's timers, messages and receipts.
//!
//! They are entries in the slot of the call's key, so replication, handoff, resize and backup carry
//! them like any other. A handler's own store keys have a hash of zero. These have their kind
//! there, which sorts them last in the slot and hides them from scans.
//!
//! ```text
//! timer:    header | length of the key (2) | key | name     due time (8) | ScheduledCommand
//! message:  header | message ID                             0 (8)        | ScheduledCommand
//! inbound:  header | message ID                             0 (8)        | ScheduledCommand
//! receipt:  header | CallId | key                           a tombstone, followed by the reply
//! ```
//!
//! Only a Raft service has *inbound* entries: the messages that it has accepted and not yet run.
//!
//! A *dead letter* is a timer or message that is parked after its failures. It has a later due time,
//! and a `DeadLetter` follows its command. Releases before ring version 16 ignore that.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::ServiceId;
use rkv_messages::service::admin::CommandId;
use rkv_messages::service::{CallExtras, CallId, pack, unpack};
use rkv_ring::{Partition, Slot, msgpack};
use rkv_storage::StoreKey;
use rkv_storage::key_encoding::{HASH_BYTES, HEADER_BYTES};
use serde::{Deserialize, Serialize};

use super::memory::WindowPermit;
use super::partition_reader::sorted_key;
use super::transaction::value_of;

/// The position of the kind in a store key.
const KIND_AT: usize = HEADER_BYTES - HASH_BYTES;
const DUE_BYTES: usize = 8;
/// The due time of a dead letter that waits for an operator.
pub(crate) const NEVER_MS: u64 = u64::MAX;

/// The kind of a hidden entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Timer = 1,
    Message = 2,
    Receipt = 3,
    Inbound = 4,
}

impl Kind {
    /// Returns the kind of a handler's store key, or `None` for an ordinary entry.
    pub(crate) fn of(store_key: &[u8]) -> Option<Kind> {
        let mut kinds = [Kind::Timer, Kind::Message, Kind::Receipt, Kind::Inbound].into_iter();
        kinds.find(|kind| store_key.get(KIND_AT) == Some(&(*kind as u8)))
    }

    fn store_key(self, service: ServiceId, call_key: &[u8], parts: &[&[u8]]) -> Bytes {
        let id = CommandId {
            slot: Slot::of(call_key),
            kind: self as u8,
            suffix: parts.concat().into(),
        };
        store_key_of(service, &id)
    }
}

/// Returns the ID by which operators know the timer or message under `store_key`.
pub(crate) fn command_id(store_key: &Bytes) -> CommandId {
    CommandId {
        slot: Slot(StoreKey::slot_of(store_key).unwrap_or_default()),
        kind: store_key[KIND_AT],
        suffix: store_key.slice(HEADER_BYTES..),
    }
}

/// The inverse of [`command_id`].
pub(crate) fn store_key_of(service: ServiceId, id: &CommandId) -> Bytes {
    let mut store_key = Vec::from(sorted_key(service, id.slot.0, &id.suffix));
    store_key[KIND_AT] = id.kind;
    store_key.into()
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

/// Returns the key and the name of the timer under `store_key`, or `None` if that is malformed.
pub(crate) fn timer_key_parts(store_key: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = store_key.get(HEADER_BYTES..)?.split_first_chunk()?;
    rest.split_at_checked(u16::from_be_bytes(*length).into())
}

/// Returns the store key of a message that a command on `key` sends.
pub(crate) fn message_key(service: ServiceId, key: &[u8], id: &[u8]) -> Bytes {
    Kind::Message.store_key(service, key, &[id])
}

/// Returns the store key of an accepted message to `key`.
pub(crate) fn inbound_key(service: ServiceId, key: &[u8], id: &[u8]) -> Bytes {
    Kind::Inbound.store_key(service, key, &[id])
}

/// Numbers the messages of a Raft partition. An ID is `partition | number`, with 8 bytes each.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MessageIds {
    /// A hash of the service's name and the partition.
    pub(crate) partition: u64,
    /// No earlier message has a higher number.
    pub(crate) last: u64,
}

impl MessageIds {
    /// Returns the ID of the `n`th further message, counting from 1.
    pub(crate) fn nth(self, n: u64) -> [u8; 16] {
        (u128::from(self.partition) << 64 | u128::from(self.last + n)).to_be_bytes()
    }

    /// Returns the number of the message under `store_key`.
    pub(crate) fn number_of(store_key: &[u8]) -> u64 {
        store_key
            .last_chunk()
            .copied()
            .map_or(0, u64::from_be_bytes)
    }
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

/// The failures for which a timer or message is parked.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct DeadLetter {
    pub(crate) attempts: u32,
    pub(crate) error: String,
}

/// An entry of a timer or message, without a copy of its command.
#[derive(Debug, Default)]
pub(crate) struct CommandEntry<'a> {
    pub(crate) address: Address<'a>,
    /// The encoded [`ScheduledCommand`].
    command: &'a [u8],
    /// The encoded [`DeadLetter`], or nothing.
    trailer: &'a [u8],
}

/// The fields of a [`ScheduledCommand`] that name its receiver.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct Address<'a> {
    pub(crate) service: &'a str,
    pub(crate) key: &'a [u8],
}

impl<'a> CommandEntry<'a> {
    /// Parses an entry's value. Returns `None` if it is malformed.
    pub(crate) fn parse(value: &'a [u8]) -> Option<CommandEntry<'a>> {
        let encoded = value.get(DUE_BYTES..)?;
        let mut trailer = encoded;
        let address = msgpack::take(&mut trailer).ok()?;
        Some(CommandEntry {
            address,
            command: &encoded[..encoded.len() - trailer.len()],
            trailer,
        })
    }

    pub(crate) fn is_dead(&self) -> bool {
        !self.trailer.is_empty()
    }

    pub(crate) fn dead_letter(&self) -> Option<DeadLetter> {
        unpack(self.trailer)
    }

    /// Returns the value of the same command with another due time, and parked or not.
    pub(crate) fn to_value(&self, due_ms: u64, dead_letter: Option<&DeadLetter>) -> Vec<u8> {
        let trailer = dead_letter.map(pack).unwrap_or_default();
        [&due_ms.to_be_bytes(), self.command, &trailer].concat()
    }
}

/// The partition that receives a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Destination {
    /// A hash of the service's name.
    pub(crate) receiver: u32,
    pub(crate) partition: Partition,
}

/// A message on its way to its receiver.
#[derive(Debug, Clone)]
pub struct Delivery {
    pub(crate) store_key: Bytes,
    /// The receiver and the command.
    pub message: ScheduledCommand,
    /// See [`CallExtras::revision`].
    pub(crate) revision: u64,
    pub(crate) permit: Arc<WindowPermit>,
}

impl Delivery {
    /// Returns the ID by which the receiver recognises a repetition.
    pub fn id(&self) -> CallId {
        let id = self.store_key.get(HEADER_BYTES..).unwrap_or_default();
        CallId::Message(Bytes::copy_from_slice(id))
    }

    /// Returns the options of the call that delivers the message.
    pub fn extras(&self) -> CallExtras {
        CallExtras {
            id: Some(self.id()),
            is_sloppy: false,
            revision: self.revision,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dead_letter_has_the_same_command_for_a_reader_that_ignores_its_failures() {
        let command = ScheduledCommand {
            service: "bank".to_owned(),
            key: "ann".into(),
            command: "deposit".into(),
        };
        let dead_letter = DeadLetter {
            attempts: 10,
            error: "broken".to_owned(),
        };
        let value = command.to_value(0);
        let parked = CommandEntry::parse(&value)
            .unwrap()
            .to_value(7, Some(&dead_letter));
        let decoded: ScheduledCommand = unpack(&parked[DUE_BYTES..]).unwrap();
        assert_eq!(decoded.to_value(0), value);

        let entry = CommandEntry::parse(&parked).unwrap();
        assert_eq!(
            (entry.address.service, entry.address.key),
            ("bank", &b"ann"[..])
        );
        assert_eq!(entry.dead_letter().unwrap().attempts, 10);
        assert_eq!(entry.to_value(0, None), value);
        assert!((0..value.len()).all(|end| CommandEntry::parse(&value[..end]).is_none()));
    }
}
