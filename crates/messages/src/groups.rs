//! The messages between nodes about strongly consistent groups.
//!
//! Replicas talk in letters, those of all groups that two nodes share in one message. Besides, a node tells the others which
//! store it has, asks a group's leader to carry out commands, and sends the state to a replica that lacks too much of the log.

use std::collections::{BTreeMap, BTreeSet};

use rkv_raft::{Base, CommandId, GroupId, Position, ReplicaId, StoreId, TrafficClass};
use rkv_ring::keyspace::Usage;
use rkv_ring::{Epoch, NodeName};
use serde::{Deserialize, Serialize};

use crate::message::Lane;

/// One message about groups.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum GroupMessage {
    /// What replicas say to each other. The entries of all letters are the body, in their order.
    Letters(Vec<Letter>),
    /// What the sender has.
    Hello(Hello),
    /// Carry out these commands of a client, which are the body.
    Ask {
        /// Whom.
        group: GroupId,
        /// Names them, so that they are carried out once.
        id: CommandId,
        /// How often they were sent, to whomever; it comes back with the answer.
        attempt: u64,
        /// They are about all keys of a shard: its first slot, and the first behind it. None: about some keys, or all of the
        /// keyspace.
        #[serde(default)]
        part: Option<(u16, u16)>,
    },
    /// The client of a [`GroupMessage::Ask`] that waits is gone.
    Forget {
        /// Whom.
        group: GroupId,
        /// What was asked.
        id: CommandId,
    },
    /// Answers [`GroupMessage::Ask`].
    Answer {
        /// [`CommandId::boot`] and [`CommandId::number`] of what was asked.
        asked: (u64, u64),
        /// Which attempt is answered.
        attempt: u64,
        /// What came of it.
        answer: GroupAnswer,
    },
    /// A part of the state, for a replica that lacks too much of the log. Entries are the body.
    Page {
        /// Whose.
        group: GroupId,
        /// The leader.
        from: ReplicaId,
        /// For whom.
        to: ReplicaId,
        /// What the state is applied up to.
        base: Box<Base>,
        /// 0, 1, 2, ... With the highest bit set, the message is a loss probe and has no body.
        number: u64,
        /// Whether the state is complete with it.
        is_last: bool,
    },
    /// This page is stored; answers [`GroupMessage::Page`].
    Paged {
        /// Whose.
        group: GroupId,
        /// Who has it.
        from: ReplicaId,
        /// Who sent it.
        to: ReplicaId,
        /// The index of its base.
        index: u64,
        /// Its number, or that of a loss probe whose page has not arrived.
        number: u64,
    },
    /// Splits and merges.
    Shard(ShardMessage),
    /// An `Ask`, `Forget` or `Answer` on its way through a third node, because the direct link does
    /// not work. The body is one item: the encoded message and its own body. Sent only to nodes
    /// that announce [`Hello::relays`].
    Relayed {
        /// The original sender.
        from: NodeName,
        /// The final receiver.
        to: NodeName,
    },
}

/// What groups of one keyspace say to each other.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardMessage {
    /// What is your shard used for?
    Measure {
        /// Who is asked.
        of: GroupId,
        /// Who asks.
        by: GroupId,
    },
    /// Answers [`ShardMessage::Measure`].
    Measured {
        /// Who answers.
        of: GroupId,
        /// Who asked.
        by: GroupId,
        /// What for.
        usage: Usage,
        /// Whether it may be merged: nothing has changed there lately.
        has_rested: bool,
    },
    /// Hand out your state, if you are sealed.
    Pull {
        /// The right group.
        right: GroupId,
        /// Who is to take it in.
        left: GroupId,
        /// The number of the wish.
        wish: u32,
    },
    /// Answers [`ShardMessage::Pull`]: the body has the state.
    Content {
        /// The right group.
        right: GroupId,
        /// Who is to take it in.
        left: GroupId,
        /// The number of the wish.
        wish: u32,
    },
    /// A group is sealed: was it taken in?
    Fate {
        /// The right group.
        right: GroupId,
        /// The number of the one that decides.
        left: u64,
        /// The number of the wish.
        wish: u32,
        /// It has waited for long enough, and wants to open again.
        gives_up: bool,
    },
    /// Answers [`ShardMessage::Fate`].
    FateIs {
        /// The right group.
        right: GroupId,
        /// The number of the wish.
        wish: u32,
        /// Who has taken it in; none: it may open again.
        heir: Option<Elsewhere>,
    },
}

/// Slots, and the group that has them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Elsewhere {
    /// The first slot, and the first behind them.
    pub slots: (u16, u16),
    /// Which group.
    pub group: GroupId,
    /// Where it was when this was written.
    pub nodes: Vec<NodeName>,
}

/// A message from one replica to another.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Letter {
    /// Whose.
    pub group: GroupId,
    /// Who says it.
    pub from: ReplicaId,
    /// To whom; none: whichever replica of the group the node has.
    pub to: Option<ReplicaId>,
    /// What.
    pub message: rkv_raft::Message,
}

/// What a node has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// Its store.
    pub store: StoreId,
    /// The epoch of the ring that it knows, in its lineage.
    pub ring: (u64, Epoch),
    /// The groups of which it has more than an empty replica.
    pub holds: Vec<Held>,
    /// Whether the receiver is to say the same of itself.
    pub asks: bool,
    /// Its store goes with its process, which is about to end: groups are to let it go before.
    #[serde(default)]
    pub leaves: bool,
    /// Groups that have lost a majority for good and may go on from what is left: an operator has accepted that what they
    /// acknowledged last may be lost.
    #[serde(default)]
    pub accepts: BTreeSet<GroupId>,
    /// The machines of its program, each with the latest version of its commands that it understands.
    #[serde(default)]
    pub machines: BTreeMap<String, u32>,
    /// Whether the node understands [`GroupMessage::Relayed`].
    #[serde(default)]
    pub relays: bool,
    /// Whether the node's store is full.
    #[serde(default)]
    pub is_full: bool,
}

/// A replica with something in it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// Whose.
    pub group: GroupId,
    /// Where its log ends.
    pub last: Position,
    /// Whether it knows a leader.
    #[serde(default)]
    pub is_led: bool,
}

/// What a node tells people about a replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupReport {
    /// Whose.
    pub group: GroupId,
    /// The epoch of the ring that the node's groups go by, in its lineage.
    pub ring: (u64, Epoch),
    /// How many keys it has.
    pub keys: u64,
    /// Its slots: the first, and the first behind them.
    #[serde(default)]
    pub slots: (u16, u16),
    /// Whether most of the group's replicas are lost for good, and with them perhaps what it acknowledged last.
    #[serde(default)]
    pub is_lost: bool,
    /// Whether the replica has stopped at data that it cannot apply. It does not vote.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_stopped: bool,
    /// What only the leader knows.
    #[serde(default)]
    pub led: Option<Led>,
}

/// What a leader knows of its group.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Led {
    /// The nodes of those that vote.
    pub voters: BTreeSet<NodeName>,
    /// The nodes that receive a copy.
    pub learners: BTreeSet<NodeName>,
    /// The nodes without any one of which there would be no majority.
    pub needs: BTreeSet<NodeName>,
    /// Whether it lies where the ring wants it.
    pub is_placed: bool,
    /// How many of its keys end at some time, as of its last walk over all of them.
    #[serde(default)]
    pub ending: u64,
    /// What its shard is used for, where that may be split; none: that is being counted.
    #[serde(default)]
    pub usage: Option<Usage>,
    /// Why its shard is not split or merged although it is too large or too small.
    #[serde(default)]
    pub waits_for: Option<String>,
}

/// What came of commands.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupAnswer {
    /// They were carried out: the replies are the body.
    Done,
    /// The leader has them and will answer: they wait for something, or take long. A non-empty body
    /// is the request to send from now on, with `$` of `XREAD` resolved.
    Waits,
    /// Nothing was appended: ask the leader, if it is known.
    NotLeader {
        /// Who leads.
        leader: Option<NodeName>,
    },
    /// Nothing was appended: these slots are not the group's.
    WrongShard {
        /// Its own: the first, and the first behind them.
        slots: (u16, u16),
        /// Where those are that it has had.
        others: Vec<Elsewhere>,
    },
    /// Nothing was appended: ask again soon.
    Busy,
    /// They may have been appended: ask the next leader, under the same id.
    Unsure,
    /// Nothing was appended, nor will be.
    Refused {
        /// The error that the client gets, its code first.
        text: String,
    },
}

impl GroupMessage {
    /// Returns the connection that the message uses.
    pub fn lane(&self) -> Lane {
        let is_bulk = |letter: &Letter| letter.message.class() == TrafficClass::Bulk;
        match self {
            GroupMessage::Page { .. } => Lane::Bulk,
            GroupMessage::Shard(ShardMessage::Content { .. }) => Lane::Bulk,
            GroupMessage::Letters(letters) if letters.iter().any(is_bulk) => Lane::Bulk,
            _ => Lane::Requests,
        }
    }

    /// Returns whether this is Raft control traffic, which may overtake other messages.
    pub fn is_control(&self) -> bool {
        let is_control = |letter: &Letter| letter.message.class() == TrafficClass::Control;
        matches!(self, GroupMessage::Letters(letters) if letters.iter().all(is_control))
    }
}
