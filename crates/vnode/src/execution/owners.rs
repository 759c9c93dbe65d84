//! The owners of a replica's partition, as this node sees them in one step.

use rkv_messages::message::{Answer, Message, RequestId, Role, VnodeId};
use rkv_messages::service::VnodeRequest;
use rkv_quorum::policy;
use rkv_ring::{NodeName, Slot};

use crate::effect::Effect;
use crate::view::View;

/// The timeout of a request to another owner.
const REQUEST_TIMEOUT_MS: u32 = 1_000;

/// The owners that run a replica's service.
pub(super) struct Owners<'a> {
    pub(super) view: &'a View,
    pub(super) vnode_id: VnodeId,
    /// In the order of the preference list.
    pub(super) all: Vec<NodeName>,
}

impl<'a> Owners<'a> {
    pub(super) fn of(view: &'a View, vnode_id: VnodeId) -> Owners<'a> {
        Owners {
            view,
            vnode_id,
            all: view.owners_of(vnode_id),
        }
    }

    /// Returns the owners that are not known to be down.
    pub(super) fn live(&self) -> impl Iterator<Item = &NodeName> {
        self.all.iter().filter(|node| !self.view.is_down(node))
    }

    /// Returns [`Owners::live`] without this node.
    pub(super) fn live_peers(&self) -> impl Iterator<Item = &NodeName> {
        self.live().filter(|node| *node != self.view.me())
    }

    pub(super) fn is_live(&self, node: &NodeName) -> bool {
        self.all.contains(node) && !self.view.is_down(node)
    }

    /// Returns the number of owners that store an acknowledged write.
    pub(super) fn majority(&self) -> usize {
        usize::from(policy::majority(self.view.ring().replicas)).min(self.all.len())
    }

    pub(super) fn has_live_majority(&self) -> bool {
        self.live().count() >= self.majority()
    }

    /// Returns whether this node comes before `other` in the preference list.
    pub(super) fn precedes(&self, other: &NodeName) -> bool {
        let mut before = self.all.iter().take_while(|node| *node != other);
        before.any(|node| node == self.view.me())
    }

    /// Returns the effect that sends `request` to the replica on `peer`.
    pub(super) fn request(&self, peer: &NodeName, id: RequestId, request: &VnodeRequest) -> Effect {
        let (command, body) = request.to_command();
        let slots = self.view.ring().partitions.slots(self.vnode_id.partition);
        let message = Message::Command {
            id,
            service: self.vnode_id.service,
            slot: Slot(*slots.start()),
            ring: self.view.id(),
            role: Role::Owner,
            within_ms: REQUEST_TIMEOUT_MS,
            command,
            body,
        };
        Effect::send(peer.clone(), message)
    }
}

/// Returns whether `reply` comes from an owner whose release does not know the request. Any other
/// error, such as that of a failed write, proves nothing about that owner.
pub(super) fn cannot_take_part(reply: &Answer) -> bool {
    VnodeRequest::is_unknown(reply)
}
