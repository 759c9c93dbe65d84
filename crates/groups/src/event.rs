//! The events and effects of a node's groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::groups::GroupMessage;
use rkv_raft::{GroupId, ReplicaId, StoreId};
use rkv_ring::keyspace::{Policy, ShardChange};
use rkv_ring::{ClusterId, Epoch, NodeName};
use rkv_storage::{Batch, Error, Scan};
use rkv_types::{EventClasses, KeyEvent};

use crate::job::{Job, Worked};
use crate::machine::Later;
use crate::request::Parcel;

/// The caller's number for a request; it comes back with the answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AskId(pub u64);

/// One group that the ring lists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// The keyspace that it serves.
    pub keyspace: String,
    /// Its id.
    pub group: GroupId,
    /// The slots of its shard: the first, and the first behind them.
    pub slots: (u16, u16),
    /// Who begins it; none: it came from a split.
    pub founder: Option<(NodeName, StoreId)>,
    /// Where it is to be, the most preferred first; each node once.
    pub row: Vec<NodeName>,
    /// What is wished of it, with the number of the wish.
    pub wish: Option<(u32, Wished)>,
    /// It is to come from a split, and may not be there yet.
    pub is_expected: bool,
    /// When shards of its keyspace are split and merged.
    pub policy: Policy,
    /// How many shards the keyspace has, and will have when nothing is wished any more.
    pub shards: (usize, usize),
}

/// What the ring wishes of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wished {
    /// It gives the slots from `at` on to a new one.
    Split {
        /// The first of them.
        at: u16,
        /// The new group.
        into: GroupId,
    },
    /// It takes its right neighbour in.
    Absorb {
        /// Which.
        right: GroupId,
    },
    /// Its left neighbour takes it in.
    Yield {
        /// Which.
        left: GroupId,
    },
}

/// What a node knows of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    /// Which cluster.
    pub cluster: ClusterId,
    /// Lineage and epoch of the ring.
    pub ring: (u64, Epoch),
    /// All members but this node, and whether each is up.
    pub others: BTreeMap<NodeName, bool>,
    /// Nodes that were removed by force lately, and may still run.
    pub removed: BTreeSet<NodeName>,
    /// The groups that the ring lists.
    pub groups: Vec<Listed>,
    /// Groups up to this number whose keyspace is not in `keyspaces` are over: it was dropped.
    pub highest: u64,
    /// The numbers of groups that strong keyspaces have, or will have.
    pub keyspaces: BTreeSet<u64>,
    /// The numbers of groups that others have taken in.
    pub retired: BTreeSet<u64>,
    /// Whether the ring gives this node nothing any more, and it is about to go: it takes no new replicas.
    pub lets_go: bool,
}

/// All that can happen.
pub enum Event {
    /// Another node says something.
    Heard {
        /// Who.
        from: NodeName,
        /// What.
        message: GroupMessage,
        /// What stands behind it.
        body: Bytes,
    },
    /// [`Effect::Write`] has ended.
    Written {
        /// Whose write it was.
        by: Writer,
        /// How.
        result: Result<(), Error>,
    },
    /// The state that [`Effect::Snapshot`] asked for can be read.
    Opened {
        /// Whose.
        by: Writer,
        /// For whom.
        to: ReplicaId,
        /// Its entries.
        entries: Result<Scan, Error>,
    },
    /// The ring changed, or who is up.
    View(View),
    /// What the wall clock shows; none while it is too far from its peers' to be trusted.
    Clock(Option<u64>),
    /// A client asks something of a keyspace. Ends with [`Effect::Answer`].
    Ask {
        /// Names it.
        ask: AskId,
        /// Which.
        keyspace: String,
        /// What.
        request: Parcel,
        /// When it ends at the latest.
        until_ms: u64,
    },
    /// The client of a request is gone: whatever it waits for is not to be taken for it.
    Forget(AskId),
    /// [`Effect::Evaluate`] has ended.
    Worked {
        /// Whose job it was.
        by: Writer,
        /// What [`Job::run`] returned.
        worked: Box<Worked>,
    },
    /// From now on clients' writes are refused, or are taken again: this node is on its way into another cluster, where its
    /// keys would be lost.
    HoldWrites(bool),
    /// From now on leaders on this node report these keyspace events.
    NotifyOf(EventClasses),
    /// This node is about to stop, and its store goes with it: its groups are to let it go before.
    Leave,
    /// These groups have lost a majority for good. An operator accepts that what they acknowledged last may be lost: they go on
    /// from the replica that has most.
    AcceptLoss(BTreeSet<GroupId>),
    /// The ring cannot list this keyspace's group: so all requests to it end with this text.
    CannotBegin {
        /// Which.
        keyspace: String,
        /// The error that clients get, its code first.
        text: String,
    },
}

/// Whose write it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writer {
    /// A replica's, in this life of it.
    Replica(GroupId, u64),
    /// Deletions that nobody waits for.
    Plots,
}

/// Why a request has no replies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// No leader was found in time: nothing was carried out, nor will be.
    NoLeader,
    /// It was sent, and no answer came in time: it may be carried out.
    Unknown,
    /// It was refused, with the error that the client gets.
    Refused(String),
}

/// All that may be wished for.
pub enum Effect {
    /// Write this; the writes of one node land in the order of these effects.
    Write {
        /// Comes back with [`Event::Written`].
        by: Writer,
        /// What.
        batch: Arc<Batch>,
        /// Whether it must survive a power cut before it counts as written.
        sync: bool,
    },
    /// Open a range of the store as it is behind all that was to be written so far.
    Snapshot {
        /// Comes back with [`Event::Opened`].
        by: Writer,
        /// The same.
        to: ReplicaId,
        /// The first key, and the first behind the last.
        range: (Bytes, Bytes),
    },
    /// Run this where it may take seconds.
    Evaluate {
        /// Comes back with [`Event::Worked`].
        by: Writer,
        /// [`Job::run`]
        job: Box<Job>,
    },
    /// Do this outside, as a machine's command wants it of the leader that took it on.
    Run(Later),
    /// Publish the keyspace events of a committed entry.
    Notify {
        /// Where they happened.
        keyspace: String,
        /// In their order.
        events: Vec<KeyEvent>,
    },
    /// Delete a range of the store that nobody refers to.
    DropRange(Bytes, Bytes),
    /// Send this to another node, at most once.
    Send {
        /// To whom.
        to: NodeName,
        /// What.
        message: GroupMessage,
        /// What stands behind it.
        body: Bytes,
    },
    /// A request ends here.
    Answer {
        /// Which.
        ask: AskId,
        /// The replies, see [`crate::Replies`]; or why there are none.
        result: Result<Bytes, Failure>,
    },
    /// The ring is to list the group of this keyspace, and this node's store as its founder: there is none, or all that it held
    /// is lost (then its generation is the one after this).
    Begin {
        /// Which keyspace.
        keyspace: String,
        /// Which of its groups, by its number there.
        group: u32,
        /// The generation that is over; none: the ring lists no group.
        over: Option<u32>,
        /// This node's store.
        store: StoreId,
    },
    /// The ring is to wish for a split or a merge, or to learn what came of one. It is said again until the ring shows it.
    Shards {
        /// Which keyspace.
        keyspace: String,
        /// What.
        change: ShardChange,
    },
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Node a sees b and c, and these shards of the keyspace `strong`.
    pub(crate) fn view_of(shards: &[(u16, u16, GroupId)]) -> View {
        let listed = |(first, end, group): &(u16, u16, GroupId)| Listed {
            keyspace: "strong".to_owned(),
            group: *group,
            slots: (*first, *end),
            founder: Some(("b".into(), StoreId(2))),
            row: vec!["b".into(), "c".into()],
            wish: None,
            is_expected: false,
            policy: Policy::default(),
            shards: (shards.len(), shards.len()),
        };
        View {
            cluster: ClusterId(1),
            ring: (0, Epoch(1)),
            others: BTreeMap::from([("b".into(), true), ("c".into(), true)]),
            removed: BTreeSet::new(),
            groups: shards.iter().map(listed).collect(),
            highest: 1 << 32,
            keyspaces: BTreeSet::from([1 << 32]),
            retired: BTreeSet::new(),
            lets_go: false,
        }
    }
}
