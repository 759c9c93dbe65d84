//! Tells the connected Rust clients when this node loses or regains a quorum.
//!
//! A client that still reaches a node cannot see that a network partition has cut the node off. Its
//! requests would wait there until they time out.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use rkv_kv::NodeCore;
use rkv_messages::message::{Message, RequestId};
use rkv_messages::request::Remedy;
use rkv_ring::NodeName;
use rkv_vnode::View;

use super::routing_table;
use crate::env::NodeEnv;
use crate::reply;

/// The state of this node as its clients last heard of it.
#[derive(Default)]
pub(crate) struct ReachNotices {
    reviewed: Weak<View>,
    peers_down: BTreeSet<NodeName>,
    lacked_a_quorum: bool,
}

impl ReachNotices {
    /// Notifies all clients if the liveness of a member has changed, and this node lacks a quorum or
    /// did before.
    pub(crate) fn review(&mut self, node_core: &NodeCore, env: &NodeEnv) {
        let view = node_core.view();
        if std::ptr::eq(self.reviewed.as_ptr(), &*view) {
            return;
        }
        self.reviewed = Arc::downgrade(&view);
        let peers_down = view.peers().filter(|peer| !view.is_up(peer));
        let peers_down = BTreeSet::from_iter(peers_down.cloned());
        if peers_down == self.peers_down {
            return;
        }
        self.peers_down = peers_down;
        let lacks_a_quorum = routing_table::build(node_core).lacks_a_quorum();
        if std::mem::replace(&mut self.lacked_a_quorum, lacks_a_quorum) || lacks_a_quorum {
            let text = "this node has lost or regained a quorum; fetch the routing tables";
            env.notify_clients(Message::Reply {
                id: RequestId::UNSOLICITED,
                ring: view.id(),
                reply: Box::new(reply::error(
                    Remedy::Again,
                    "refused",
                    "reach_changed",
                    text,
                )),
                body: Bytes::new(),
            });
        }
    }
}
