//! The store writes of one log entry. Shards and backups store this format.
//!
//! ```text
//! body:         flags (1) | first slot (2) | end slot (2) | clock offset (8) | last ID (8) | item...
//! item:         0 | key               a delete
//!               1 | key | value       a put
//!               2 | changed keys      or keyspace events, if another such item follows
//! changed keys: cause (1) | key...
//! ```
//!
//! Keys, values and the changed keys have a length prefix of four bytes. Numbers are big-endian.
//! The items are those of the Raft entry, so a replica copies them without decoding.

use bytes::{Buf, BufMut, Bytes};
use serde::{Deserialize, Serialize};

use crate::{Error, Position};

/// A store key under prefix 0, with its new value or `None` for a delete.
pub type Write = (Bytes, Option<Bytes>);

/// The record of a log entry that changed a shard. It contains whole transactions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "(Position, Bytes)", into = "(Position, Bytes)")]
pub struct Record {
    /// The position of its last change.
    pub position: Position,
    /// The encoded [`RecordContents`].
    pub body: Bytes,
}

/// The fixed part of a record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RecordHeader {
    /// Whether all entries in `slots` are deleted before the writes.
    pub flushes: bool,
    /// The half-open slot range of the shard.
    pub slots: (u16, u16),
    /// The shard's change time minus Unix time.
    pub clock_offset_ms: i64,
    /// The highest collection ID that the shard has allocated.
    pub last_id: u64,
}

/// The reason for an entry's changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Cause {
    /// Commands of clients.
    Command = 0,
    /// The TTLs of keys or fields.
    Expiry = 1,
    /// `maxmemory`.
    Eviction = 2,
}

/// The user keys that an entry has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangedKeys {
    /// The reason.
    pub cause: Cause,
    /// The keys, possibly repeated. Those whose metadata record is among the writes may be omitted.
    pub keys: Vec<Bytes>,
}

/// A decoded record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecordContents {
    /// The fixed part.
    pub header: RecordHeader,
    /// `None` for maintenance that clients cannot see, such as the purge of a deleted collection.
    pub changed: Option<ChangedKeys>,
    /// The writes, in order.
    pub writes: Vec<Write>,
}

pub(crate) fn put(out: &mut Vec<u8>, bytes: &[u8]) {
    out.put_u32(u32::try_from(bytes.len()).expect("requests are bounded"));
    out.put_slice(bytes);
}

pub(crate) fn take(bytes: &mut Bytes) -> Option<Bytes> {
    let length = bytes.try_get_u32().ok()? as usize;
    (length <= bytes.len()).then(|| bytes.split_to(length))
}

impl RecordHeader {
    /// The encoded size.
    pub const BYTES: usize = 21;

    /// Appends the encoded header.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(u8::from(self.flushes));
        out.put_u16(self.slots.0);
        out.put_u16(self.slots.1);
        out.put_i64(self.clock_offset_ms);
        out.put_u64(self.last_id);
    }

    fn decode(mut body: &[u8]) -> Option<RecordHeader> {
        (body.len() >= RecordHeader::BYTES && body[0] <= 1).then(|| RecordHeader {
            flushes: body.get_u8() == 1,
            slots: (body.get_u16(), body.get_u16()),
            clock_offset_ms: body.get_i64(),
            last_id: body.get_u64(),
        })
    }
}

impl ChangedKeys {
    /// The tag of the item.
    pub const TAG: u8 = 2;

    /// Encodes the item, without its tag and length.
    pub fn encode(cause: Cause, keys: &[Bytes]) -> Bytes {
        let mut out = Vec::with_capacity(keys.iter().fold(1, |sum, key| sum + 4 + key.len()));
        out.push(cause as u8);
        keys.iter().for_each(|key| put(&mut out, key));
        out.into()
    }

    fn decode(mut bytes: Bytes) -> Option<ChangedKeys> {
        let causes = [Cause::Command, Cause::Expiry, Cause::Eviction];
        let cause = *causes.get(usize::from(bytes.try_get_u8().ok()?))?;
        let mut keys = Vec::new();
        while !bytes.is_empty() {
            keys.push(take(&mut bytes)?);
        }
        Some(ChangedKeys { cause, keys })
    }
}

impl RecordContents {
    /// Returns the body of a record.
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::new();
        self.header.encode(&mut out);
        if let Some(changed) = &self.changed {
            out.push(ChangedKeys::TAG);
            put(&mut out, &ChangedKeys::encode(changed.cause, &changed.keys));
        }
        for (key, value) in &self.writes {
            out.push(u8::from(value.is_some()));
            put(&mut out, key);
            value.iter().for_each(|value| put(&mut out, value));
        }
        out.into()
    }

    fn decode(body: &Bytes) -> Option<RecordContents> {
        let header = RecordHeader::decode(body)?;
        let (mut items, mut changed, mut writes) =
            (body.slice(RecordHeader::BYTES..), None, Vec::new());
        while let Ok(tag) = items.try_get_u8() {
            let first = take(&mut items)?;
            match tag {
                0 => writes.push((first, None)),
                1 => writes.push((first, Some(take(&mut items)?))),
                ChangedKeys::TAG => changed = Some(ChangedKeys::decode(first)?),
                _ => return None,
            }
        }
        Some(RecordContents {
            header,
            changed,
            writes,
        })
    }
}

impl Record {
    /// Decodes only the header.
    pub fn header(&self) -> Result<RecordHeader, Error> {
        RecordHeader::decode(&self.body).ok_or_else(|| self.malformed())
    }

    /// Decodes the record. Keys and values are slices of its body.
    pub fn contents(&self) -> Result<RecordContents, Error> {
        RecordContents::decode(&self.body).ok_or_else(|| self.malformed())
    }

    /// Returns the Unix time at which the entry was logged, in milliseconds.
    pub fn unix_ms(&self) -> Result<u64, Error> {
        Ok(self.position.unix_ms(self.header()?.clock_offset_ms))
    }

    fn malformed(&self) -> Error {
        Error::Failed(format!(
            "the change record {} is corrupt or from a newer release",
            self.position
        ))
    }
}

impl From<(Position, Bytes)> for Record {
    fn from((position, body): (Position, Bytes)) -> Record {
        Record { position, body }
    }
}

impl From<Record> for (Position, Bytes) {
    fn from(record: Record) -> (Position, Bytes) {
        (record.position, record.body)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn contents_round_trip_and_a_truncated_body_never_yields_them(
            (flushes, slots, clock_offset_ms, last_id) in any::<(bool, (u16, u16), i64, u64)>(),
            keys: Option<Vec<Vec<u8>>>,
            writes: Vec<(Vec<u8>, Option<Vec<u8>>)>,
            cut: prop::sample::Index,
        ) {
            let contents = RecordContents {
                header: RecordHeader { flushes, slots, clock_offset_ms, last_id },
                changed: keys.map(|keys| ChangedKeys {
                    cause: Cause::Eviction,
                    keys: keys.into_iter().map(Bytes::from).collect(),
                }),
                writes: writes.into_iter().map(|it| (it.0.into(), it.1.map(Bytes::from))).collect(),
            };
            let body = contents.encode();
            let truncated = body.slice(..cut.index(body.len()));
            prop_assert_ne!(RecordContents::decode(&truncated), Some(contents.clone()));
            prop_assert_eq!(RecordContents::decode(&body), Some(contents));
        }
    }
}
