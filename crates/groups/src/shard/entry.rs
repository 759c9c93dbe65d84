//! The log entries of splits, merges, format upgrades and retention. The leader validates and
//! proposes an entry, and all replicas apply it.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rkv_raft::{Content, Entry, GroupId, Proposal, ReplicaId};
use serde::{Deserialize, Serialize};

use crate::changes::retention::{Retain, SealedLog};
use crate::shard::Shard;

/// The first byte of the entry. Command entries start with a smaller value.
const MARK: u8 = 16;

/// A change to a shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ShardEntry {
    /// Moves the slots from `at` onwards to a new group.
    Split {
        at: u16,
        group: GroupId,
        /// Its initial members, on the stores of this group's voters. They are logged because the
        /// membership may have changed by the time a replica applies the entry.
        founders: Vec<ReplicaId>,
        /// The number of keys that move.
        keys: i64,
    },
    /// Stops serving until the left neighbour has decided.
    Seal { left: u64, wish: u32 },
    /// Resumes serving, because the left neighbour has declined.
    Unseal { wish: u32 },
    /// Absorbs the right neighbour, whose data follows this header.
    Absorb {
        wish: u32,
        right: u64,
        shard: Box<Shard>,
        keys: i64,
        last_id: u64,
        /// Its state machine and the highest command version so far.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        machine: Option<(String, u32)>,
        /// Its change log.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        changes: Option<Box<SealedLog>>,
    },
    /// Declines to absorb the right neighbour.
    Decline { wish: u32 },
    /// Starts, stops or trims the change log.
    Retain(Retain),
    /// Switches to format 2, and records that the expiry index is complete below this slot.
    Upgrade { indexed_to: u16 },
}

impl ShardEntry {
    /// Encodes the entry for the log, followed by any absorbed data.
    pub(crate) fn encode(&self, entries: &Bytes) -> Bytes {
        let head = rmp_serde::to_vec_named(self).expect("a plain structure");
        let mut out = BytesMut::with_capacity(5 + head.len() + entries.len());
        out.put_u8(MARK);
        out.put_u32(u32::try_from(head.len()).expect("a short structure"));
        out.put_slice(&head);
        out.put_slice(entries);
        out.freeze()
    }

    /// Returns whether a log entry's body is a shard entry.
    pub(crate) fn is_one(body: &[u8]) -> bool {
        body.first() == Some(&MARK)
    }

    /// Decodes an entry of the Raft log; `None` if it is of another kind.
    pub(crate) fn of_log_entry(entry: &Bytes) -> Option<ShardEntry> {
        match Entry::decode(entry).ok()?.content {
            Content::Proposal(Proposal::Command { body, .. }) => Some(ShardEntry::decode(body)?.0),
            _ => None,
        }
    }

    /// Decodes the output of [`ShardEntry::encode`]; `None` if it is corrupt or from a newer
    /// version.
    pub(crate) fn decode(mut body: Bytes) -> Option<(ShardEntry, Bytes)> {
        if body.len() < 5 || body.get_u8() != MARK {
            return None;
        }
        let length = body.get_u32() as usize;
        let head = (length <= body.len()).then(|| body.split_to(length))?;
        Some((rkv_ring::msgpack::from_slice(&head).ok()?, body))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::evaluate::outcome::Outcome;

    #[test]
    fn shard_entries_round_trip_and_differ_from_outcomes() {
        let step = ShardEntry::Absorb {
            wish: 3,
            right: 1 << 40,
            shard: Box::default(),
            keys: 5,
            last_id: 7,
            changes: None,
            machine: Some(("stock".to_owned(), 2)),
        };
        let entries = Bytes::from_static(b"entries");
        let body = step.encode(&entries);
        assert!(ShardEntry::is_one(&body) && Outcome::decode(body.clone(), None).is_none());
        assert_eq!(ShardEntry::decode(body.clone()), Some((step, entries)));
        assert_eq!(ShardEntry::decode(body.slice(..9)), None);
        let outcome = Outcome::default().encode();
        assert!(!ShardEntry::is_one(&outcome) && ShardEntry::decode(outcome).is_none());
    }
}
