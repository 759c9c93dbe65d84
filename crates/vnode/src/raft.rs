//! Runs a [`Handler`](crate::Handler) on the shards of a Raft keyspace.
//!
//! Commands, timers, dead letters and an operator's requests run through the same code as on the
//! ring, in terms of store keys and entries. Only their storage and the delivery of messages
//! differ.
//!
//! **Invariants:**
//!
//! - A command's entries, timers, messages and receipt are in one step, and thus in one log entry.
//! - Nothing leaves the node before the entries that it depends on are committed.
//!
//! Modules in reading order:
//!
//! - `layout`: stores the entries as Redis data.
//! - `executor`: chooses each step of a partition's leader. `step` is its context.
//! - `requests`, `timers`: execute requests, and due timers and messages.
//! - `numbers`, `outbox`, `inbox`: deliver messages once and in order.
//! - `partition`, `lease`: keep the handler between leaderships, and lend it to one executor.
//! - `tickets`: the deferred replies.

mod executor;
mod inbox;
mod layout;
mod lease;
mod numbers;
mod outbox;
pub(crate) mod partition;
mod requests;
mod step;
pub(crate) mod tickets;
mod timers;

use std::sync::Arc;

use rkv_messages::message::ServiceId;
use rkv_messages::service::raft::{ShardOp, ShardReply};
use rkv_ring::{Partition, Slot};

use crate::service::ping::Ping;
use crate::service::{Service, Vnode};

/// A handler, and the partition count with which its keyspace is created.
#[derive(Clone)]
pub struct RaftHandler {
    pub handler: Arc<dyn Service>,
    pub partitions: u16,
}

/// Announces a [`RaftHandler`] to the other members. Its vnodes store nothing and get no commands.
pub struct RaftService {
    /// See [`announced_name`](rkv_messages::service::raft::announced_name).
    pub announced_name: &'static str,
    pub handler: RaftHandler,
}

impl Service for RaftService {
    fn id(&self) -> ServiceId {
        self.handler.handler.id()
    }

    fn name(&self) -> &'static str {
        self.announced_name
    }

    fn vnode(&self, partition: Partition) -> Box<dyn Vnode> {
        Ping.vnode(partition)
    }

    fn has_entries(&self) -> bool {
        false
    }

    fn raft_handler(&self) -> Option<RaftHandler> {
        Some(self.handler.clone())
    }
}

/// Receives the reply to a [`ShardOp`], or `None` if there is none.
pub type OnReply = Box<dyn FnOnce(Option<ShardReply>) + Send>;

/// The node's Raft groups, as its services need them. No method may block.
pub trait RaftLink: Send + Sync {
    /// Sends `op` to the partition of `slot`, and creates the service's keyspace if necessary.
    fn submit(&self, service: &str, slot: Slot, op: &ShardOp, timeout_ms: u64, done: OnReply);

    /// Has the local leader of the partition that starts at `slot` run its executor.
    fn wake(&self, service: &str, slot: Slot);
}
