//! The owners of a replica's partition, as this node sees them in one step.

use std::borrow::Cow;

use rkv_messages::message::{Answer, RequestId, VnodeId};
use rkv_messages::service::VnodeRequest;
use rkv_quorum::policy;
use rkv_ring::NodeName;

use crate::effect::Effect;
use crate::view::View;

/// The timeout of a request to another owner.
const REQUEST_TIMEOUT_MS: u64 = 1_000;

/// The owners that run a replica's service.
pub(super) struct Owners<'a> {
    pub(super) view: &'a View,
    pub(super) vnode_id: VnodeId,
    /// In the order of the preference list.
    pub(super) all: Cow<'a, [NodeName]>,
}

impl<'a> Owners<'a> {
    pub(super) fn of(view: &'a View, vnode_id: VnodeId) -> Owners<'a> {
        Owners {
            view,
            vnode_id,
            all: view.owners_of_local(vnode_id),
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
        self.request_within(peer, id, request, REQUEST_TIMEOUT_MS)
    }

    /// Like [`Owners::request`], with the timeout of a caller.
    pub(super) fn request_within(
        &self,
        peer: &NodeName,
        id: RequestId,
        request: &VnodeRequest,
        timeout_ms: u64,
    ) -> Effect {
        Effect::send(
            peer.clone(),
            self.view
                .vnode_request(self.vnode_id, id, request, timeout_ms),
        )
    }
}

/// Returns whether `reply` comes from an owner whose release does not know the request. Any other
/// error, such as that of a failed write, proves nothing about that owner.
pub(super) fn cannot_take_part(reply: &Answer) -> bool {
    VnodeRequest::is_unknown(reply)
}
