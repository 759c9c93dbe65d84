//! The messages between replicas of one group.
//!
//! Nothing is reliable here: a message may come late, twice, out of order or never. The header of a message goes through
//! serde; entries travel as raw bytes behind it ([`Message::take_bodies`], [`Message::put_bodies`]), so that one body behind
//! many headers can serve all groups that two nodes share.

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

/// One message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// Would you vote for me in this term? Changes nothing, so that who comes back after a cut disturbs nobody.
    PreVote {
        /// The term that it would stand in.
        term: u64,
        /// The end of its log.
        last: Position,
    },
    /// I would.
    PreVoted {
        /// In this term.
        term: u64,
    },
    /// Vote for me.
    Vote {
        /// In this term.
        term: u64,
        /// The end of its log.
        last: Position,
    },
    /// The answer, or to an outdated question the term that it is.
    Voted {
        /// The voter's term.
        term: u64,
        /// Whether it is a vote.
        is_granted: bool,
    },
    /// A leader's entries, its commit, and the sign that it lives.
    Append(Append),
    /// A follower's answer.
    Appended {
        /// The follower's term.
        term: u64,
        /// The end of its log, which is on its disk.
        last: Position,
        /// The read round of the call that is answered.
        round: u64,
        /// It sleeps until it is spoken to.
        is_asleep: bool,
        /// The [`Append::loss_probe`] that arrived without the entries before it, or 0. `None`
        /// from releases that do not reply to probes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        failed_probe: Option<u64>,
    },
    /// The leader hands over: stand for election at once.
    Stand {
        /// The leader's term.
        term: u64,
    },
    /// Somebody wants something of this group: wake up.
    Wake,
    /// I hear no leader: do I still belong to this group? Sent to all nodes that the ring gives the group; each hands it to
    /// the replica that it has, whatever its number.
    Inquire,
    /// You do not belong to the group any more.
    Dismissed,
}

/// What a leader says to one follower.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Append {
    /// The leader's term.
    pub term: u64,
    /// The position before the first entry.
    pub prev: Position,
    /// Entries up to here are committed.
    pub commit: u64,
    /// All members have the log up to here.
    pub everywhere: u64,
    /// Number of the latest round of reads.
    pub round: u64,
    /// Whether the follower may sleep once it has everything.
    pub may_sleep: bool,
    /// Asks the follower to report if it lacks `prev`. The value is the leader's time of sending.
    /// Sent only to followers that set `failed_probe` in their replies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss_probe: Option<u64>,
    /// Whether the class is [`TrafficClass::Bulk`]. Not transmitted.
    #[serde(skip)]
    pub is_bulk: bool,
    /// How long each entry is.
    pub lengths: Vec<u32>,
    /// The entries, see [`crate::Entry::decode`].
    #[serde(skip)]
    pub entries: Vec<Bytes>,
}

impl Message {
    /// Takes out what travels behind the header.
    pub fn take_bodies(&mut self) -> Vec<Bytes> {
        match self {
            Message::Append(append) => std::mem::take(&mut append.entries),
            _ => Vec::new(),
        }
    }

    /// Puts back what [`Message::take_bodies`] took out, from the front of `body`. False: it is too short.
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

    /// Returns the number of bytes behind the header.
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

    /// Lost without it: entries of one group are read as those of another that shares the frame.
    #[test]
    fn bodies_travel_behind_the_header() {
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
        let mut heard: Message = rmp_serde::from_slice(&header).unwrap();
        assert!(!heard.clone().put_bodies(&mut body.slice(1..)));
        assert!(heard.put_bodies(&mut body));
        assert_eq!((heard, body.len()), (sent, 0));
    }
}
