//! Routes the commands of any service to its vnodes.
//!
//! - `call`: executes a command on one owner of its key. `routing` chooses that owner.
//! - `each`: executes it on each owner.
//! - [`coverage`]: runs a query on one page of a service's entries.

mod call;
pub mod coverage;
mod each;
mod routing;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use rkv_messages::message::{Command, Role, ServiceId};
use rkv_messages::service::VnodeRequest;
use rkv_messages::service::raft::ReplyTicket;
use rkv_ring::{NodeName, Slot};

use crate::clock::ClockGuard;
use crate::coordinate::{Coordinator, OnSuspicion, Reply, VnodeCommand};
use crate::environment::Done;
use crate::local_node::LocalNode;

#[doc(hidden)]
pub use call::RoutedCall;
pub use call::ServiceError;
pub use each::EachResult;

/// Timeout for a command that is addressed to one replica.
const VNODE_CALL_TIMEOUT_MS: u64 = 2_000;

component! {
    /// Sends the commands and queries of services to the owners of their keys.
    pub struct ServiceRouter {
        node: Arc<LocalNode>,
        clock: Arc<ClockGuard>,
        coordinator: Arc<Coordinator>,
    }
    state {
        /// Each unfinished call of a client holds a clone.
        calls: Arc<()>,
        is_draining: AtomicBool,
    }
}

impl ServiceRouter {
    /// Returns the number of clients' calls in progress, including those that wait for a retry.
    #[doc(hidden)]
    pub fn in_flight(&self) -> usize {
        Arc::strong_count(&self.calls) - 1
    }

    /// Returns rejections to the clients from now on, which retry through other nodes. A node that
    /// has left the cluster adopts no further ring, so its own retries could never succeed.
    #[doc(hidden)]
    pub fn drain(&self) {
        self.is_draining.store(true, Ordering::Relaxed);
    }

    /// Counts a call as in flight until `done` has been called or dropped.
    fn counted<T: 'static>(&self, done: Done<T>) -> Done<T> {
        let call = self.calls.clone();
        Box::new(move |result| {
            done(result);
            drop(call);
        })
    }

    /// Fetches the deferred reply of a Raft service from the node that runs its future. Calls
    /// `done` with `None` if it does not arrive in time.
    #[doc(hidden)]
    pub fn await_reply(&self, ticket: &ReplyTicket, timeout_ms: u64, done: Done<Option<Reply>>) {
        let (command, body) = VnodeRequest::AwaitReply(ticket.ticket).to_command();
        let command = VnodeCommand {
            service: ticket.service,
            slot: Slot(0),
            ring: self.node.view().id(),
            command,
            body,
            timeout_ms,
        };
        let (to, done) = ((&ticket.node, Role::Owner), self.counted(done));
        (self.coordinator).call_as(to, OnSuspicion::Wait, command, self.node.now(), done);
    }

    /// Sends a command to the vnode of `service` for `slot` on `node`. Calls `done` with the reply,
    /// or with `None` if there is none in time.
    pub fn call_vnode(
        &self,
        node: &NodeName,
        (service, slot): (ServiceId, Slot),
        (command, body): (Command, Bytes),
        done: Done<Option<Reply>>,
    ) {
        let command = VnodeCommand {
            service,
            slot,
            ring: self.node.view().id(),
            command,
            body,
            timeout_ms: VNODE_CALL_TIMEOUT_MS,
        };
        self.coordinator
            .call_owner(node, command, self.node.now(), done);
    }
}
