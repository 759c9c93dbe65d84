//! Sends the operations of Raft services to their partitions: those of clients, of operators and of
//! other partitions.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use rkv_groups::Failure;
use rkv_kv::NodeCore;
use rkv_messages::service::raft::{ShardOp, ShardReply};
use rkv_ring::Slot;
use rkv_vnode::raft::{OnReply, RaftLink};

use super::{Deadline, RaftCall, Strong};

impl Strong {
    /// Sends `op` to the partition of `slot`, and calls `done` exactly once. The first operation of
    /// a service creates its keyspace.
    #[doc(hidden)]
    pub fn submit_to_service(
        &self,
        service: &str,
        slot: Slot,
        op: &ShardOp,
        timeout_ms: u64,
        done: impl FnOnce(Result<ShardReply, Failure>) + Send + 'static,
    ) {
        let request = rkv_groups::service::request(slot, op);
        let call = RaftCall::new(service, request, Deadline::AfterMs(timeout_ms));
        self.gateway.submit(call, move |result| {
            let decode = |replies: Bytes| rkv_groups::service::reply(&replies);
            done(result.and_then(|replies| decode(replies).ok_or(Failure::Unknown)));
        });
    }
}

/// Returns why an operation must not create the missing keyspace of the service `name` now.
pub(crate) fn obstacle_to_creation(node_core: &NodeCore, name: &str) -> Option<&'static str> {
    let view = node_core.view();
    if view.ring().keyspaces.named(name).is_some() {
        None
    } else if view.ring().paused_services.contains(name) {
        // A restore may be about to create it.
        Some("the service is paused")
    } else if view.ring().is_read_only() {
        Some("this cluster is a standby, and has not received the service yet")
    } else if node_core.host().raft_service_partitions(name).is_none() {
        Some("this node does not run the service, and no other member has started it yet")
    } else {
        None
    }
}

/// The link through which a node's Raft services reach its groups.
pub(super) struct GroupsLink {
    pub(super) node_core: Weak<NodeCore>,
    pub(super) strong: Arc<OnceLock<Weak<Strong>>>,
}

impl GroupsLink {
    fn strong(&self) -> Option<Arc<Strong>> {
        self.strong.get()?.upgrade()
    }
}

impl RaftLink for GroupsLink {
    fn submit(&self, service: &str, slot: Slot, op: &ShardOp, timeout_ms: u64, done: OnReply) {
        let node_core = self.node_core.upgrade();
        let may_send = node_core.is_some_and(|it| obstacle_to_creation(&it, service).is_none());
        match self.strong().filter(|_| may_send) {
            Some(strong) => {
                strong.submit_to_service(service, slot, op, timeout_ms, |result| done(result.ok()))
            }
            None => done(None),
        }
    }

    fn wake(&self, service: &str, slot: Slot) {
        if let Some(strong) = self.strong() {
            strong.driver.wake_service(service, slot.0);
        }
    }
}
