//! The log entry of evaluated commands: their writes and their replies.
//!
//! Only the leader evaluates commands, and all replicas apply the outcome. Randomness, clocks and
//! version differences therefore cannot make replicas diverge.

use bytes::{Buf, Bytes};
use rkv_changes::ChangedKeys;
use rkv_changes::mirror::protocol::MirrorState;
use rkv_types::Write;

use crate::request::{put, take};

const EMPTIES: u8 = 1;
/// The flag for a [`MirrorState`] after the replies.
const HAS_MIRROR: u8 = 4;
/// The flag for [`Outcome::record`] after that.
const HAS_RECORD: u8 = 32;
const PUT: u8 = 1;
const DELETE: u8 = 0;
/// An upper bound of the size of an encoded [`MirrorState`].
const MAX_MIRROR_BYTES: usize = 256;
/// The size of an encoded outcome without replies or writes.
pub(crate) const HEAD_BYTES: usize = 1 + 8 + 8 + 4;

/// The writes and replies of a request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Outcome {
    /// Whether all existing keys are deleted first.
    pub(crate) empties: bool,
    /// The change in the number of keys; with `empties`, the resulting number.
    pub(crate) keys: i64,
    /// See [`rkv_types::Outcome::last_id`].
    pub(crate) last_id: u64,
    /// See [`crate::Replies`].
    pub(crate) replies: Bytes,
    /// The state after a step of a mirror.
    pub(crate) mirror: Option<Box<MirrorState>>,
    /// In the log of a quorum keyspace, the items to record instead of the writes.
    pub(crate) record: Option<Bytes>,
    /// The item of [`rkv_changes::events`]; empty unless `changed` is set and there is a standby.
    pub(crate) events: Bytes,
    /// The encoded [`ChangedKeys`]; empty unless the shard keeps a change log.
    pub(crate) changed: Bytes,
    /// The writes, with keys under prefix 0.
    pub(crate) writes: Vec<Write>,
}

impl Outcome {
    /// Returns whether an entry's body is an outcome.
    pub(crate) fn is_in(body: &[u8]) -> bool {
        body.first()
            .is_some_and(|tag| tag & !(EMPTIES | HAS_MIRROR | HAS_RECORD) == 0)
    }

    /// Returns the items of an encoded outcome's change record; `None` if it is corrupt.
    pub(crate) fn items(mut body: Bytes) -> Option<Bytes> {
        let flags = *body.first().filter(|_| body.len() >= HEAD_BYTES)?;
        body.advance(HEAD_BYTES - size_of::<u32>());
        take(&mut body)?;
        if flags & HAS_MIRROR != 0 {
            take(&mut body)?;
        }
        if flags & HAS_RECORD != 0 {
            return take(&mut body);
        }
        Some(body)
    }

    /// Returns an upper bound of the encoded size.
    pub(crate) fn bytes(&self) -> usize {
        let write = |(key, value): &Write| 9 + key.len() + value.as_ref().map_or(0, Bytes::len);
        let writes: usize = self.writes.iter().map(write).sum();
        let changed = if self.changed.is_empty() {
            0
        } else {
            self.events.len() + 5 + self.changed.len()
        };
        let mirror = self.mirror.as_ref().map_or(0, |_| MAX_MIRROR_BYTES);
        let record = self.record.as_ref().map_or(0, |it| 4 + it.len());
        HEAD_BYTES + self.replies.len() + mirror + record + changed + writes
    }

    /// Returns whether the outcome changes the state.
    pub(crate) fn changes(&self) -> bool {
        self.empties || !self.writes.is_empty()
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.bytes());
        let has_mirror = self.mirror.as_ref().map_or(0, |_| HAS_MIRROR);
        let has_record = self.record.as_ref().map_or(0, |_| HAS_RECORD);
        out.push(has_mirror | has_record | if self.empties { EMPTIES } else { 0 });
        out.extend_from_slice(&self.keys.to_be_bytes());
        out.extend_from_slice(&self.last_id.to_be_bytes());
        put(&mut out, &self.replies);
        if let Some(state) = &self.mirror {
            put(&mut out, &rkv_changes::protocol::encode(state));
        }
        if let Some(record) = &self.record {
            put(&mut out, record);
        }
        // Otherwise the remainder is also that of the entry's change record.
        if !self.changed.is_empty() {
            out.extend_from_slice(&self.events);
            out.push(ChangedKeys::TAG);
            put(&mut out, &self.changed);
        }
        for (key, value) in &self.writes {
            out.push(if value.is_some() { PUT } else { DELETE });
            put(&mut out, key);
            if let Some(value) = value {
                put(&mut out, value);
            }
        }
        out.into()
    }

    /// Decodes the output of [`Outcome::encode`]; `None` if it is corrupt or from a newer version.
    /// A caller that still has the writes passes them to skip decoding them.
    pub(crate) fn decode(mut bytes: Bytes, writes: Option<Vec<Write>>) -> Option<Outcome> {
        if bytes.len() < HEAD_BYTES || !Outcome::is_in(&bytes) {
            return None;
        }
        let flags = bytes.get_u8();
        let mut outcome = Outcome {
            empties: flags & EMPTIES != 0,
            keys: bytes.get_i64(),
            last_id: bytes.get_u64(),
            replies: take(&mut bytes)?,
            ..Outcome::default()
        };
        if flags & HAS_MIRROR != 0 {
            outcome.mirror = Some(rkv_ring::msgpack::from_slice(&take(&mut bytes)?).ok()?);
        }
        if flags & HAS_RECORD != 0 {
            outcome.record = Some(take(&mut bytes)?);
        }
        if bytes.first() == Some(&ChangedKeys::TAG) {
            outcome.events = rkv_changes::events::split_off(&mut bytes);
            bytes.advance(1);
            outcome.changed = take(&mut bytes)?;
        }
        if let Some(writes) = writes {
            outcome.writes = writes;
            return Some(outcome);
        }
        // Estimate the capacity, assuming short writes.
        outcome.writes.reserve((bytes.len() / 64).min(256));
        while !bytes.is_empty() {
            let kind = bytes.get_u8();
            let key = take(&mut bytes)?;
            let value = match kind {
                PUT => Some(take(&mut bytes)?),
                DELETE => None,
                _ => return None,
            };
            outcome.writes.push((key, value));
        }
        Some(outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outcomes_round_trip() {
        let outcome = Outcome {
            empties: true,
            keys: -3,
            last_id: 9,
            mirror: Some(Box::default()),
            record: Some("items".into()),
            events: rkv_changes::events::encode([["set", "a"]]),
            changed: Bytes::from_static(&[0]),
            replies: Bytes::from_static(b":1\r\n"),
            writes: vec![
                (Bytes::from_static(b"a"), Some(Bytes::new())),
                (Bytes::from_static(b"b"), None),
            ],
        };
        let bytes = outcome.encode();
        assert_eq!(Outcome::items(bytes.clone()), outcome.record);
        assert_eq!(Outcome::decode(bytes.clone(), None), Some(outcome));
        assert_eq!(Outcome::decode(bytes.slice(..bytes.len() - 1), None), None);
        assert_eq!(Outcome::decode(Bytes::new(), None), None);
    }
}
