//! Inspection and control of the groups of a Raft keyspace or a state machine.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rkv_messages::raft_control::{
    CHANGE_VERB, ControlError, ControlRequest, ControlResult, MemberChange, RaftChange,
    STATUS_VERB, reason,
};
#[doc(inline)]
pub use rkv_messages::raft_status::{GroupStatus, MemberStatus, RaftStatus, ReplicaRole};
use rkv_messages::request::{Request, STRONG_SERVICE};
#[doc(inline)]
pub use rkv_ring::keyspace::RaftOptions;
use rkv_ring::{NodeName, Slot};

use crate::client::Client;
use crate::dispatch::operation::Operation;
use crate::dispatch::order::WrittenKeys;
use crate::error::{Error, Result};
use crate::keyspaces::{KEYSPACE_COMMAND, Policy};
use crate::strong::Strong;
use crate::typed::{decode, encode};

/// Default timeout of a change, which may have to copy the keyspace to another node.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// How much earlier than the client the node gives up, so that its explanation still arrives.
const MAX_REPLY_MARGIN: Duration = Duration::from_millis(1_500);

/// A handle to the Raft groups of a keyspace, one per shard. Created by [`Client::raft`] and by the
/// `raft` methods of [`Strong`], [`Replicated`](crate::Replicated) and
/// [`Machines`](crate::Machines); cheap to clone.
///
/// Options and members apply to all shards. [`group`](Raft::group), [`leader`](Raft::leader) and
/// [`trigger_election`](Raft::trigger_election) concern one: that of the key given to
/// [`at`](Raft::at), or else the first.
///
/// ```no_run
/// # async fn run(client: rkv_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let raft = client.raft("accounts");
/// raft.set_members(["node1", "node2", "node3"]).await?;
/// raft.add_server("node4").await?;
/// raft.trigger_election(Some(&"node4".into())).await?;
/// for group in raft.status().await?.groups {
///     for member in group.members {
///         println!("{}: {:?}, {:?} entries behind", member.node, member.role, member.lag);
///     }
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Chosen members
///
/// The ring places each group until members are chosen. From then on all shards stay on those
/// nodes, also after a split. A chosen node that is down remains a member. One that leaves the
/// cluster, is force-removed or no longer runs the state machine is replaced by a node that the
/// ring selects, until a node of that name can take the replica back.
///
/// A change returns once every group has committed it, and by default waits for up to a minute.
/// After [`Error::Unknown`] it may still complete; repeat the call to wait for it again.
#[derive(Clone)]
pub struct Raft {
    client: Client,
    keyspace: Arc<str>,
    slot: Slot,
    timeout: Option<Duration>,
}

/// The reason why a change to Raft groups failed. Only [`RaftError::Request`] may mean that
/// something was changed: see [`Error::was_maybe_applied`].
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum RaftError {
    /// The change would leave the groups without a member.
    #[error("a group needs at least one member")]
    LastMember,
    /// The node is not a member of the cluster, or is joining or leaving it.
    #[error("{0} is not a member of the cluster, or is joining or leaving")]
    UnknownNode(NodeName),
    /// The node's program lacks the state machine.
    #[error("{0} does not run this state machine")]
    MissingMachine(NodeName),
    /// The node is unreachable. A candidate may also have a stopped replica, or run a version that
    /// cannot be asked to campaign.
    #[error("{0} is unavailable")]
    NodeDown(NodeName),
    /// The candidate is not a voter of the group.
    #[error("{0} is not a voter of this group")]
    NotVoter(NodeName),
    /// Another change of the members has not completed. Retry later.
    #[error("another change of the members is in progress")]
    ChangeInProgress,
    /// The shards are on different nodes. Call [`Raft::set_members`] first.
    #[error("the shards are on different nodes: choose all members at once")]
    ShardsDiffer,
    /// Any other failure, such as invalid options, a missing leader or a timeout.
    #[error("{0}")]
    Request(#[from] Error),
}

impl From<ControlError> for RaftError {
    fn from(ControlError { error, node }: ControlError) -> RaftError {
        match (error.reason.as_str(), node) {
            (reason::LAST_MEMBER, _) => RaftError::LastMember,
            (reason::UNKNOWN_NODE, Some(node)) => RaftError::UnknownNode(node),
            (reason::MISSING_MACHINE, Some(node)) => RaftError::MissingMachine(node),
            (reason::NODE_DOWN, Some(node)) => RaftError::NodeDown(node),
            (reason::NOT_VOTER, Some(node)) => RaftError::NotVoter(node),
            (reason::CHANGE_IN_PROGRESS, _) => RaftError::ChangeInProgress,
            (reason::SHARDS_DIFFER, _) => RaftError::ShardsDiffer,
            _ => RaftError::Request(Error::from(*error)),
        }
    }
}

/// # Raft groups
impl Client {
    /// Returns a handle to the groups of a Raft keyspace or a state machine.
    pub fn raft(&self, keyspace: &str) -> Raft {
        Raft {
            client: self.clone(),
            keyspace: keyspace.into(),
            slot: Slot(0),
            timeout: self.timeout,
        }
    }
}

impl<V> Strong<V> {
    /// Returns a handle to the keyspace's Raft groups.
    pub fn raft(&self) -> Raft {
        self.client.with_timeout(self.timeout).raft(&self.keyspace)
    }
}

impl Policy {
    /// Sets the Raft options that the keyspace starts with. [`Raft::set_options`] changes them.
    pub fn raft(self, options: RaftOptions) -> Policy {
        let add = |policy: Policy, (name, value): (&'static str, Option<u64>)| match value {
            Some(value) => policy.set(name, value),
            None => policy,
        };
        options.properties().fold(self, add)
    }
}

impl Raft {
    /// Returns a handle whose calls on a single group concern the shard of `key`.
    pub fn at(&self, key: impl AsRef<[u8]>) -> Raft {
        Raft {
            slot: Slot::of(key.as_ref()),
            ..self.clone()
        }
    }

    /// Returns a handle that uses `timeout` for each call.
    pub fn within(&self, timeout: Duration) -> Raft {
        Raft {
            timeout: Some(timeout),
            ..self.clone()
        }
    }

    /// Returns the options and the status of all groups. It needs neither a leader nor a majority,
    /// and waits at most a second for slow members. The values may be about a second old.
    pub async fn status(&self) -> Result<RaftStatus> {
        let timeout = self.client.timeout_for(self.timeout)?;
        let result = self.send(vec![STATUS_VERB.into()], true, timeout).await?;
        result.map_err(|failure| Error::from(*failure.error))
    }

    /// Returns the status of this handle's group, or `None` before the keyspace's first request.
    pub async fn group(&self) -> Result<Option<GroupStatus>> {
        Ok(self.status().await?.group_at(self.slot.0).cloned())
    }

    /// Returns the leader's node, or `None` if there is none. Unlike
    /// [`Replicated::leader`](crate::Replicated::leader), it does not wait for an election.
    pub async fn leader(&self) -> Result<Option<NodeName>> {
        Ok(self.group().await?.and_then(|group| group.leader))
    }

    /// Replaces all Raft options of the keyspace, without a restart. Fails with [`Error::Invalid`]
    /// if they are out of range or contradict each other.
    pub async fn set_options(&self, options: RaftOptions) -> Result<(), RaftError> {
        self.change(RaftChange::Options(options)).await.map(drop)
    }

    /// Forces an election, with or without a working leader, and returns the new leader.
    ///
    /// `None` selects the most up-to-date voter other than the leader. If the candidate is the
    /// leader already, it stays. Another node wins if the candidate lacks committed entries and
    /// cannot catch up. The balancer leaves an elected candidate in place for 15 minutes.
    ///
    /// Fails with [`Error::NoLeader`] if no leader is elected in time. Without a candidate, fails
    /// with [`Error::Again`] if the group has other members, but none of them can lead.
    pub async fn trigger_election(
        &self,
        candidate: Option<&NodeName>,
    ) -> Result<NodeName, RaftError> {
        let (slot, candidate) = (self.slot.0, candidate.cloned());
        let status = self
            .change(RaftChange::Election { slot, candidate })
            .await?;
        let leader = status.group_at(slot).and_then(|it| it.leader.clone());
        Ok(leader.ok_or(Error::NoLeader)?)
    }

    /// Adds a node to the current members, which ends automatic placement. The node receives the
    /// log before it votes. Nothing changes if it is a member already.
    ///
    /// The call waits for an earlier change for half of its timeout, and then fails with
    /// [`RaftError::ChangeInProgress`].
    pub async fn add_server(&self, node: impl Into<NodeName>) -> Result<(), RaftError> {
        self.change_members(MemberChange::Add(node.into())).await
    }

    /// Removes a node from the current members, which ends automatic placement. A leader transfers
    /// leadership first. Nothing changes if the node has no replica.
    ///
    /// It waits for an earlier change like [`add_server`](Raft::add_server), unless the node does
    /// not vote yet.
    pub async fn remove_server(&self, node: impl Into<NodeName>) -> Result<(), RaftError> {
        self.change_members(MemberChange::Remove(node.into())).await
    }

    /// Makes exactly these nodes the members. It supersedes a change that is in progress.
    pub async fn set_members(
        &self,
        nodes: impl IntoIterator<Item = impl Into<NodeName>>,
    ) -> Result<(), RaftError> {
        let nodes = nodes.into_iter().map(Into::into).collect();
        self.change_members(MemberChange::Set(nodes)).await
    }

    /// Lets the ring place the groups again. It supersedes a change that is in progress.
    pub async fn reset_members(&self) -> Result<(), RaftError> {
        self.change_members(MemberChange::Automatic).await
    }

    async fn change_members(&self, change: MemberChange) -> Result<(), RaftError> {
        self.change(RaftChange::Members(change)).await.map(drop)
    }

    async fn change(&self, change: RaftChange) -> Result<RaftStatus, RaftError> {
        let timeout = self
            .client
            .timeout_for(self.timeout.or(Some(CHANGE_TIMEOUT)))?;
        let node_timeout = timeout - MAX_REPLY_MARGIN.min(timeout / 4);
        let timeout_ms = node_timeout.as_millis() as u64;
        let request = encode(&ControlRequest { change, timeout_ms })?;
        let args = vec![CHANGE_VERB.into(), request];
        Ok(self.send(args, false, timeout).await??)
    }

    async fn send(
        &self,
        mut args: Vec<Bytes>,
        is_repeatable: bool,
        timeout: Duration,
    ) -> Result<ControlResult> {
        args.insert(0, KEYSPACE_COMMAND.into());
        let keyspace = Bytes::copy_from_slice(self.keyspace.as_bytes());
        let operation = Operation {
            name: "raft",
            key: keyspace.clone(),
            request: Request::Custom {
                service: STRONG_SERVICE.to_owned(),
                key: keyspace.clone(),
                command: keyspace,
            },
            leader_scope: None,
            target: None,
            value: encode(&args)?,
            is_repeatable,
            written: WrittenKeys::default(),
            timeout,
        };
        let (_, body) = self.client.run(&operation).await?;
        decode(&body).map_err(|error| operation.bad_reply(error))
    }
}

impl std::fmt::Debug for Raft {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Raft")
            .field("keyspace", &self.keyspace)
            .finish_non_exhaustive()
    }
}
