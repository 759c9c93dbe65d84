//! An embedded node's view of itself and its cluster.

use std::ops::Range;

use rkv_client::machine::Role;
use rkv_ring::{NodeName, Partition, Status as MemberState};

use crate::error::NodeError;
use crate::supervisor::State;

/// A node's view of itself and its cluster. Returned by
/// [`NodeHandle::status`](crate::NodeHandle::status).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct NodeStatus {
    /// Whether the node is a full member, reaches a majority of the members and has caught up.
    pub is_ready: bool,
    /// The epoch of the node's ring.
    pub epoch: u64,
    /// The members, including this node and staged joins, sorted by name.
    pub members: Vec<MemberStatus>,
    /// The Raft replicas on this node. Their roles lag by up to 250 ms.
    pub replicas: Vec<LocalReplica>,
    /// The node's alarms, each with its remedy.
    pub alarms: Vec<String>,
    /// The name of the node's storage backend.
    pub backend: String,
    /// The partitions that this node owns.
    pub ownership: Ownership,
}

/// The partitions of which a node is an owner, at any position of their preference lists.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Ownership {
    /// The number of partitions in the ring. When it changes, all partitions are renumbered.
    pub ring_size: u16,
    /// The owned partitions, in order.
    pub partitions: Vec<Partition>,
}

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemberStatus {
    /// Its name.
    pub name: NodeName,
    /// The address of its peer listener.
    pub address: String,
    /// Its state in the ring.
    pub state: MemberState,
    /// Whether this node considers it reachable.
    pub is_up: bool,
}

/// A replica of a Raft group on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LocalReplica {
    /// The name of the state machine or Raft keyspace.
    pub keyspace: String,
    /// The slots of its shard: `0..16384` if there is only one.
    pub slots: Range<u16>,
    /// Its role.
    pub role: Role,
}

impl NodeStatus {
    pub(crate) fn read(state: &State) -> Result<NodeStatus, NodeError> {
        let (node_core, strong) = state.parts()?;
        let view = node_core.view();
        let members = view.ring().members.iter();
        let members = members.map(|(name, member)| MemberStatus {
            name: name.clone(),
            address: member.addresses.peer.clone(),
            state: member.status,
            is_up: view.is_up(name),
        });
        let replicas = strong.local_roles(&node_core).into_iter();
        let replicas =
            replicas.filter(|it| rkv_ring::quorum_log::source_of(&it.keyspace).is_none());
        let replicas = replicas.map(|replica| LocalReplica {
            keyspace: replica.keyspace,
            slots: replica.slots.0..replica.slots.1,
            role: match replica.leader {
                Some(leader) if leader == *view.me() => Role::Leader,
                leader => Role::Follower { leader },
            },
        });
        let alarms = node_core.host().alarms().active().into_iter();
        let alarms = alarms.map(|alarm| format!("{}; {}", alarm.what, alarm.remedy));
        let store = node_core.host().status().store_report();
        let ring_size = view.ring().partitions;
        let partitions = ring_size.partitions();
        let ownership = Ownership {
            ring_size: ring_size.get(),
            partitions: partitions
                .filter(|partition| view.owns(*partition))
                .collect(),
        };
        Ok(NodeStatus {
            is_ready: view.serves()
                && !node_core.join_gate().awaits_join()
                && node_core.has_arrived()
                && !strong.catch_up().is_waiting(&view),
            epoch: view.ring().epoch.0,
            members: members.collect(),
            replicas: replicas.collect(),
            alarms: alarms.collect(),
            backend: store.and_then(|it| it.backend).unwrap_or_default(),
            ownership,
        })
    }
}
