//! Sends a command to one replica of a service, for callers that collect the replies themselves.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::{Command, ServiceId};
use rkv_ring::{NodeName, Slot};

use crate::coordinate::{Reply, VnodeCommand};
use crate::listing::key_count::PAGE_TIMEOUT_MS;
use crate::node_core::{Done, NodeCore};

impl NodeCore {
    /// Sends a command to the vnode of `service` for `slot` on `node`. Calls `done` with the reply,
    /// or with `None` if there is none in time.
    pub fn call_vnode(
        self: &Arc<Self>,
        node: &NodeName,
        (service, slot): (ServiceId, Slot),
        (command, body): (Command, Bytes),
        done: Done<Option<Reply>>,
    ) {
        let command = VnodeCommand {
            service,
            slot,
            ring: self.view().id(),
            command,
            body,
            timeout_ms: PAGE_TIMEOUT_MS,
        };
        self.coordinator().ask(node, command, self.now(), done);
    }
}
