//! The log entry of evaluated commands: their writes and their replies.
//!
//! The leader evaluates, all replicas apply this. So nothing random, no clock and no difference between programs can make
//! replicas differ.

use bytes::{Buf, Bytes};
use rkv_types::Write;

use crate::request::{put, take};

const EMPTIES: u8 = 1;
const PUT: u8 = 1;
const DELETE: u8 = 0;
const HEAD_BYTES: usize = 1 + 8 + 8 + 4;

/// What came of commands.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Outcome {
    /// Everything that was there before is deleted first.
    pub(crate) empties: bool,
    /// By how many keys there are more afterwards; with `empties` how many there are.
    pub(crate) keys: i64,
    /// See [`rkv_types::Outcome::last_id`].
    pub(crate) last_id: u64,
    /// See [`crate::Replies`].
    pub(crate) replies: Bytes,
    /// Under keys of plot 0.
    pub(crate) writes: Vec<Write>,
}

impl Outcome {
    /// How long it is as bytes, at most.
    pub(crate) fn bytes(&self) -> usize {
        let write = |(key, value): &Write| 9 + key.len() + value.as_ref().map_or(0, Bytes::len);
        let writes: usize = self.writes.iter().map(write).sum();
        HEAD_BYTES + self.replies.len() + writes
    }

    /// Whether the state is another one afterwards.
    pub(crate) fn changes(&self) -> bool {
        self.empties || !self.writes.is_empty()
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.bytes());
        out.push(if self.empties { EMPTIES } else { 0 });
        out.extend_from_slice(&self.keys.to_be_bytes());
        out.extend_from_slice(&self.last_id.to_be_bytes());
        put(&mut out, &self.replies);
        for (key, value) in &self.writes {
            out.push(if value.is_some() { PUT } else { DELETE });
            put(&mut out, key);
            if let Some(value) = value {
                put(&mut out, value);
            }
        }
        out.into()
    }

    /// Reads what [`Outcome::encode`] wrote; none: it is damaged, or a later program wrote it. Who has the writes still gives them.
    pub(crate) fn decode(mut bytes: Bytes, writes: Option<Vec<Write>>) -> Option<Outcome> {
        if bytes.len() < HEAD_BYTES || bytes[0] > EMPTIES {
            return None;
        }
        let mut outcome = Outcome {
            empties: bytes.get_u8() == EMPTIES,
            keys: bytes.get_i64(),
            last_id: bytes.get_u64(),
            replies: take(&mut bytes)?,
            writes: Vec::new(),
        };
        if let Some(writes) = writes {
            outcome.writes = writes;
            return Some(outcome);
        }
        // About as many as short ones that fill it.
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

    /// Lost without it: followers write something else than the leader, or a restart loses the log.
    #[test]
    fn outcomes_are_read_as_they_were_written() {
        let outcome = Outcome {
            empties: true,
            keys: -3,
            last_id: 9,
            replies: Bytes::from_static(b":1\r\n"),
            writes: vec![
                (Bytes::from_static(b"a"), Some(Bytes::new())),
                (Bytes::from_static(b"b"), None),
            ],
        };
        let bytes = outcome.encode();
        assert_eq!(Outcome::decode(bytes.clone(), None), Some(outcome));
        assert_eq!(Outcome::decode(bytes.slice(..bytes.len() - 1), None), None);
        assert_eq!(Outcome::decode(Bytes::new(), None), None);
    }
}
