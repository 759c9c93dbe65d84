//! The messages between the replicas of a group.
//!
//! Messages may be delayed, duplicated, reordered or lost. A message's header is encoded with
//! serde, and its log entries are sent separately as raw bytes ([`Message::take_bodies`],
//! [`Message::put_bodies`]). One frame can thus carry the messages of all groups that two nodes
//! share, with a single body.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::id::Position;

/// Returns how long `bytes` take at 2 Mbit/s. Extends a retransmission timeout where loss cannot be
/// detected otherwise.
pub fn transfer_allowance_ms(bytes: usize) -> u64 {
    bytes as u64 / 250
}

/// How a message should be transported. Replication is efficient if the messages of `Log`, and
/// those of `Bulk`, arrive in order; it is correct in any order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrafficClass {
    /// Small appends and their loss probes.
    Log,
    /// Large appends, the appends that follow them, and their loss probes.
    Bulk,
    /// Heartbeats, votes and acknowledgements, which must not wait behind large messages.
    Control,
}

/// A message between two replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// A pre-vote request. It changes no term, so a replica that returns from a partition does not
    /// disrupt the group.
    PreVote {
        /// The term in which the sender would be a candidate.
        term: u64,
        /// The position of the candidate's last log entry.
        last: Position,
    },
    /// Grants a pre-vote.
    PreVoted {
        /// The term from the request.
        term: u64,
        /// The election must be in a later term than this, because the voter may have forgotten
        /// earlier ones.
        #[serde(default, skip_serializing_if = "is_zero")]
        used_term: u64,
    },
    /// RequestVote.
    Vote {
        /// The candidate's term.
        term: u64,
        /// The position of the candidate's last log entry.
        last: Position,
    },
    /// The reply to RequestVote. Also rejects a pre-vote request with a stale term.
    Voted {
        /// The voter's term.
        term: u64,
        /// Whether the vote is granted.
        is_granted: bool,
        /// How long the voter's promise to an earlier leader still lasts. See
        /// [`Append::promise_ms`].
        #[serde(default, skip_serializing_if = "is_zero")]
        promise_ms: u64,
    },
    /// AppendEntries, which also serves as the heartbeat.
    Append(Append),
    /// The reply to AppendEntries.
    Appended {
        /// The follower's term.
        term: u64,
        /// The position of the follower's last entry that is on disk.
        last: Position,
        /// The latest read round that the follower has received.
        round: u64,
        /// Whether the follower has quiesced.
        is_asleep: bool,
        /// The [`Append::loss_probe`] that arrived without the entries before it, or 0. `None`
        /// from releases that do not reply to probes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        failed_probe: Option<u64>,
        /// Whether the follower needs a snapshot although its log may be complete. See
        /// [`Group::lose_state`](crate::Group::lose_state).
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        has_lost_state: bool,
    },
    /// TimeoutNow: tells the target of a leadership transfer to start an election immediately.
    Stand {
        /// The leader's term.
        term: u64,
    },
    /// Wakes a quiesced leader, because a follower received a request.
    Wake,
    /// Asks whether the sender, which hears no leader, is still a member. Sent to all nodes that
    /// the ring assigns to the group. Each delivers it to its replica, whatever its number. It may
    /// also be addressed to a leader that is no longer in the ring.
    Inquire,
    /// Tells the recipient that it was removed from the group.
    Dismissed,
}

/// The arguments of AppendEntries.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Append {
    /// The leader's term.
    pub term: u64,
    /// The position preceding the first entry (`prevLogTerm` and `prevLogIndex`).
    pub prev: Position,
    /// The leader's commit index.
    pub commit: u64,
    /// The highest index that all members have stored.
    pub everywhere: u64,
    /// The number of the latest read round.
    pub round: u64,
    /// For how long after the arrival of this message the leader may hold a lease. No later leader
    /// applies an entry before then.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub promise_ms: u64,
    /// Whether the follower may quiesce once it is up to date.
    pub may_sleep: bool,
    /// Asks the follower to report if it lacks `prev`. The value is the leader's time of sending.
    /// Sent only to followers that set `failed_probe` in their replies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss_probe: Option<u64>,
    /// Whether the class is [`TrafficClass::Bulk`]. Not transmitted.
    #[serde(skip)]
    pub is_bulk: bool,
    /// The length of each entry in bytes.
    pub lengths: Vec<u32>,
    /// The encoded entries. See [`crate::Entry::decode`].
    #[serde(skip)]
    pub entries: Vec<Bytes>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Message {
    /// Removes and returns the encoded entries, which are sent after the header.
    pub fn take_bodies(&mut self) -> Vec<Bytes> {
        match self {
            Message::Append(append) => std::mem::take(&mut append.entries),
            _ => Vec::new(),
        }
    }

    /// Restores the entries that [`Message::take_bodies`] removed, consuming them from the front of
    /// `body`. Returns `false` if `body` is too short.
    #[must_use]
    pub fn put_bodies(&mut self, body: &mut Bytes) -> bool {
        let Message::Append(append) = self else {
            return true;
        };
        append.entries.clear();
        for length in &append.lengths {
            let length = usize::try_from(*length).unwrap_or(usize::MAX);
            if length > body.len() {
                return false;
            }
            append.entries.push(body.split_to(length));
        }
        true
    }

    /// Returns the traffic class of an outgoing message, also after [`Message::take_bodies`].
    pub fn class(&self) -> TrafficClass {
        match self {
            Message::Append(append) if append.is_bulk => TrafficClass::Bulk,
            Message::Append(append) if !append.lengths.is_empty() => TrafficClass::Log,
            Message::Append(append) if append.loss_probe.is_some() => TrafficClass::Log,
            _ => TrafficClass::Control,
        }
    }

    /// Returns the total size of the entries in bytes.
    pub fn body_bytes(&self) -> usize {
        match self {
            Message::Append(append) => append.entries.iter().map(Bytes::len).sum(),
            _ => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_round_trip_separately_from_the_header() {
        let entries = vec![Bytes::from_static(b"one"), Bytes::from_static(b"three")];
        let sent = Message::Append(Append {
            term: 4,
            lengths: vec![3, 5],
            entries,
            ..Append::default()
        });
        let mut header = sent.clone();
        let mut body = Bytes::from(header.take_bodies().concat());
        let header = rmp_serde::to_vec_named(&header).unwrap();
        let mut received: Message = rmp_serde::from_slice(&header).unwrap();
        assert!(!received.clone().put_bodies(&mut body.slice(1..)));
        assert!(received.put_bodies(&mut body));
        assert_eq!((received, body.len()), (sent, 0));
    }
}
