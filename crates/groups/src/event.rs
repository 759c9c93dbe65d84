//! The events and effects of a node's groups.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::groups::GroupMessage;
use rkv_raft::{GroupId, ReplicaId, StoreId};
use rkv_ring::keyspace::{Policy, ShardChange};
use rkv_ring::{ClusterId, Epoch, NodeName};
use rkv_storage::{Batch, Error, Scan};
use rkv_types::{EventClasses, Format, KeyEvent};

use crate::job::{Job, JobResult};
use crate::machine::SideEffect;
use crate::request::EncodedRequest;
use crate::task::{Task, TaskResult};

#[doc(hidden)]
pub use crate::compat::event_names::*;

/// The caller's ID for a request, which is returned with the reply.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u64);

/// One group that the ring lists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedGroup {
    /// The keyspace that it serves.
    pub keyspace: String,
    /// The keyspace's state machine, if it has one.
    pub machine: Option<String>,
    /// Its id.
    pub group: GroupId,
    /// The half-open slot range of its shard.
    pub slots: (u16, u16),
    /// The store that bootstraps it; `None` if it was created by a split.
    pub founder: Option<(NodeName, StoreId)>,
    /// Its preference list, without duplicates.
    pub row: Vec<NodeName>,
    /// The split or merge that the ring requests, with the number of that request.
    pub wish: Option<(u32, ShardPlan)>,
    /// Whether it is the result of a pending split and may not exist yet.
    pub is_expected: bool,
    /// The keyspace's policy for splits and merges.
    pub policy: Policy,
    /// The keyspace's number of shards, now and after all pending splits and merges.
    pub shards: (usize, usize),
}

impl ListedGroup {
    /// Returns whether it serves the log of a quorum keyspace.
    pub(crate) fn is_quorum_log(&self) -> bool {
        rkv_ring::quorum_log::source_of(&self.keyspace).is_some()
    }
}

/// A split or merge that the ring requests of a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShardPlan {
    /// Move the slots from `at` onwards to a new group.
    Split {
        /// The first slot of the new group.
        at: u16,
        /// The new group.
        into: GroupId,
    },
    /// Absorb the right neighbour.
    Absorb {
        /// The group to absorb.
        right: GroupId,
    },
    /// Be absorbed by the left neighbour.
    Yield {
        /// The absorbing group.
        left: GroupId,
    },
}

/// A node's view of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct View {
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// Lineage and epoch of the ring.
    pub ring: (u64, Epoch),
    /// All members but this node, and whether each is up.
    pub others: BTreeMap<NodeName, bool>,
    /// Recently force-removed nodes, which may still be running.
    pub removed: BTreeSet<NodeName>,
    /// The groups that the ring lists.
    pub groups: Vec<ListedGroup>,
    /// A group up to this number whose keyspace is not in `keyspaces` has been dropped.
    pub highest: u64,
    /// The current or future group numbers of the Raft keyspaces.
    pub keyspaces: BTreeSet<u64>,
    /// The numbers of groups that were merged into others.
    pub retired: BTreeSet<u64>,
    /// Whether this node owns nothing and is about to exit. It then accepts no new replicas.
    pub lets_go: bool,
    /// Whether the cluster is a standby. Its leaders then reject the writes of clients, also to a
    /// keyspace that is not a mirror yet.
    pub read_only: bool,
    /// The backups and standby clusters for which the shards retain their changes.
    pub change_consumers: BTreeSet<String>,
    /// The same for the logs of quorum keyspaces.
    #[doc(hidden)]
    pub quorum_consumers: BTreeSet<String>,
    /// Whether the change logs record the branches of their history.
    #[doc(hidden)]
    pub has_change_branches: bool,
    /// The names of the services that an operator has paused.
    #[doc(hidden)]
    pub paused_services: BTreeSet<String>,
    /// The cluster's data format.
    pub format: Format,
}

/// An input to the groups' state machine.
pub enum Event {
    /// A message arrived from another node.
    Heard {
        /// The sender.
        from: NodeName,
        /// The message.
        message: GroupMessage,
        /// Its payload.
        body: Bytes,
    },
    /// An [`Effect::Write`] has completed.
    Written {
        /// The issuer of the write.
        by: Writer,
        /// Its result.
        result: Result<(), Error>,
    },
    /// The scan requested by [`Effect::Snapshot`] is open.
    Opened {
        /// The sending replica.
        by: Writer,
        /// The receiving replica.
        to: ReplicaId,
        /// Its entries.
        entries: Result<Scan, Error>,
    },
    /// The ring or node liveness has changed.
    View(View),
    /// Short for [`Event::ClockReading`] of an agreed clock, in Unix milliseconds. With `None`, the
    /// log time continues by the monotonic clock.
    Clock(Option<u64>),
    /// The node's wall clock, with the majority's evidence for it.
    ClockReading(rkv_messages::clock::ClockReading),
    /// An operator confirms the clocks: sends [`GroupMessage::CorrectTime`] to a node, or to this
    /// one.
    CorrectTime {
        /// The leader's node.
        to: NodeName,
        /// The group.
        group: GroupId,
    },
    /// These nodes are reported up, but reply to no probe. Repeat it while that lasts.
    SilentPeers(BTreeSet<NodeName>),
    /// A client request to a keyspace. Completes with [`Effect::Answer`].
    Ask {
        /// The request's ID.
        ask: RequestId,
        /// The keyspace's name.
        keyspace: String,
        /// The encoded request.
        request: EncodedRequest,
        /// Its deadline.
        until_ms: u64,
    },
    /// The client of a blocked request has disconnected, so the request must not take an element.
    Forget(RequestId),
    /// Makes a blocked request time out now, unless it has already taken an element.
    Unblock(RequestId),
    /// An [`Effect::Evaluate`] has completed.
    Worked {
        /// The issuer of the job.
        by: Writer,
        /// The result of [`Job::run`].
        worked: Box<JobResult>,
    },
    /// An [`Effect::Task`] has completed.
    TaskDone(TaskResult),
    /// Sets whether this node has set a corrupt store aside and has not been rebuilt since. While
    /// any node has, a group without replicas does not start empty.
    AwaitsRebuild(bool),
    /// Starts or stops rejecting client writes. They are rejected while this node is joining
    /// another cluster, where its keys would be lost.
    HoldWrites(bool),
    /// Starts or stops measuring the size of all shards that this node leads, for the plan of a
    /// membership change.
    #[doc(hidden)]
    MeasureShards(bool),
    /// Compare all states of the state machines that this node leads, without the usual pauses. The
    /// request's number must be higher than that of any earlier one; repeating it is harmless.
    CompareStates(u64),
    /// Compare the replicas of all shards that this node leads, at a limited rate. Repeat the
    /// request until [`Groups::scrubs`](crate::Groups::scrubs) shows the results.
    Scrub(crate::ScrubRequest),
    /// From now on leaders on this node report these keyspace events.
    NotifyOf(EventClasses),
    /// Lets the leaders on this node count subscribers and publish messages.
    Subscribers(Arc<dyn crate::Subscribers>),
    /// The notifications for which these replies waited have been delivered.
    Delivered(Vec<(NodeName, GroupMessage, Bytes)>),
    /// Sets [`rkv_types::Limits::trim_batch`] for the leaders on this node.
    TrimBatch(u64),
    /// Other threads are serving reads, so the node is not idle.
    #[doc(hidden)]
    LocalReads {
        /// The group in which they wait for a round of heartbeats.
        round: Option<GroupId>,
    },
    /// The service of a keyspace may have work in the partition that starts at this slot.
    #[doc(hidden)]
    WakeService { keyspace: String, slot: u16 },
    /// Sets the space for change logs, which is initially unlimited.
    ChangeLogSpace {
        /// The limit on their total size.
        max_bytes: u64,
        /// Whether the store is almost full, which lowers that limit.
        is_low: bool,
    },
    /// This node is about to stop and lose its store, so its groups should remove it first.
    Leave,
    /// This node is about to stop, so it should transfer its leaderships to other voters.
    #[doc(hidden)]
    Resign,
    /// This node is shutting down gracefully, so its state machines are told that they stop.
    Shutdown,
    /// An operator accepts that these groups, which have permanently lost their majority, may lose
    /// their latest acknowledged writes. They recover from the most up-to-date replica.
    AcceptLoss(BTreeSet<GroupId>),
    /// An operator forces an election: sends [`GroupMessage::Elect`] to a node, or to this one.
    Elect {
        /// The candidate's node or the leader's.
        to: NodeName,
        /// The group.
        group: GroupId,
        /// The node whose replica should become the leader.
        candidate: NodeName,
        /// The term to end.
        term: u64,
    },
    /// The ring cannot list this keyspace's group, so requests to it fail.
    CannotBegin {
        /// The keyspace's name.
        keyspace: String,
        /// The error for clients, starting with its code.
        text: String,
    },
}

/// The issuer of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writer {
    /// A replica, with its local incarnation.
    Replica(GroupId, u64),
    /// The background deletion of unused key prefixes.
    Plots,
}

/// The reason why a request failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// No leader was found in time. The request was not applied and never will be.
    NoLeader,
    /// The request was sent, but no reply arrived in time. It may have been applied.
    Unknown,
    /// The request was rejected with this error for the client.
    Refused(String),
}

/// An output of the groups' state machine, for the driver to execute.
pub enum Effect {
    /// Write a batch. A node's writes must be applied in the order of these effects.
    Write {
        /// Returned in [`Event::Written`].
        by: Writer,
        /// The batch.
        batch: Arc<Batch>,
        /// Whether it must be durable before it is reported as written.
        sync: bool,
    },
    /// Open a scan of a store range that reflects all earlier writes.
    Snapshot {
        /// Returned in [`Event::Opened`].
        by: Writer,
        /// The receiving replica, also returned in that event.
        to: ReplicaId,
        /// The half-open key range.
        range: (Bytes, Bytes),
    },
    /// Run a job on a thread where it may take seconds.
    Evaluate {
        /// Returned in [`Event::Worked`].
        by: Writer,
        /// The job; see [`Job::run`].
        job: Box<Job>,
    },
    /// Call [`Task::run`] and deliver the event that it returns. Other events must not wait for it.
    Task(Task),
    /// Run a side effect of a state machine command, on the leader that accepted the command.
    Run(SideEffect),
    /// Publish the keyspace events of a committed entry.
    Notify {
        /// The keyspace's name.
        keyspace: String,
        /// The events, in order.
        events: Vec<KeyEvent>,
    },
    /// Publish a message of a committed entry.
    Publish(crate::Published),
    /// Deliver the event once the subscribers' nodes have everything that was published so far.
    AfterDelivery(Box<Event>),
    /// Delete an unreferenced range of the store.
    DropRange(Bytes, Bytes),
    /// Send a message to another node, at most once.
    Send {
        /// The recipient.
        to: NodeName,
        /// The message.
        message: GroupMessage,
        /// Its payload.
        body: Bytes,
    },
    /// Complete a request.
    Answer {
        /// The request's ID.
        ask: RequestId,
        /// The encoded [`crate::Replies`], or the reason for the failure.
        result: Result<Bytes, Failure>,
    },
    /// Ask the ring to list a keyspace's group with this node's store as its bootstrap store.
    /// Either the group does not exist yet, or it is being recovered as the generation after
    /// `over`.
    Begin {
        /// The keyspace's name.
        keyspace: String,
        /// The group's number within the keyspace.
        group: u32,
        /// The generation to replace; `None` if the ring lists no group.
        over: Option<u32>,
        /// This node's store.
        store: StoreId,
    },
    /// Ask the ring for a split or merge, or report the result of one. Repeated until the ring
    /// reflects it.
    Shards {
        /// The keyspace's name.
        keyspace: String,
        /// The request or result.
        change: ShardChange,
    },
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Returns the view of node a, with peers b and c and these shards of the keyspace `strong`.
    pub(crate) fn view_of(shards: &[(u16, u16, GroupId)]) -> View {
        let listed = |(first, end, group): &(u16, u16, GroupId)| ListedGroup {
            keyspace: "strong".to_owned(),
            machine: None,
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
            change_consumers: BTreeSet::new(),
            quorum_consumers: BTreeSet::new(),
            has_change_branches: true,
            paused_services: BTreeSet::new(),
            read_only: false,
            format: Format::V2,
        }
    }
}
