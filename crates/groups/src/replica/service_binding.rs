//! Connects a replica to the Raft service of its keyspace, as the ring describes it.

use rkv_messages::service::shard::{ServiceReplica, ShardExecutor};
use rkv_raft::GroupId;
use rkv_ring::Slot;

use super::context::ReplicaContext;

/// What a replica knows about its service. The default is that it has none.
#[derive(Default)]
pub(crate) struct ServiceBinding {
    /// The version of the node's settings that the other fields reflect.
    version: u64,
    /// Whether the keyspace belongs to a service.
    pub(super) is_service: bool,
    pub(super) is_paused: bool,
    /// `None` if this node's program lacks the service, or the replica has left its group.
    replica: Option<Box<dyn ServiceReplica>>,
}

impl ServiceBinding {
    /// Follows the view. Cheap unless that has changed.
    pub(super) fn update(&mut self, group_id: GroupId, has_left: bool, env: &ReplicaContext<'_>) {
        if has_left {
            self.replica = None;
            return;
        }
        if std::mem::replace(&mut self.version, env.settings.version) == env.settings.version {
            return;
        }
        let Some((view, listed)) = env.view.zip(env.ring_group(group_id)) else {
            return;
        };
        let Some(partitions) = listed.policy.partitions else {
            return;
        };
        self.is_service = true;
        self.is_paused = view.paused_services.contains(&listed.keyspace);
        if let (None, Some(services)) = (&self.replica, &env.settings.services) {
            let partition = partitions.partition_of(Slot(listed.slots.0));
            self.replica = services.open(&listed.keyspace, partitions, partition);
        }
    }

    /// Returns whether this node can run the service.
    pub(super) fn is_bound(&self) -> bool {
        self.replica.is_some()
    }

    pub(super) fn executor(&self) -> Option<Box<dyn ShardExecutor>> {
        self.replica.as_ref().map(|replica| replica.executor())
    }
}
