//! The interface between a node's state machines and the process that runs them.

use std::sync::Arc;

use rkv_messages::message::Lane;
use rkv_ring::cluster::{ClusterMessage, Event, GossipState, Target};
use rkv_ring::{NodeName, Ring};
use rkv_vnode::World;

/// A callback that is called once with the result of a request.
pub type Done<T> = Box<dyn FnOnce(T) + Send>;

/// The services that the node core needs from its environment, in addition to [`World`].
pub trait Environment: World {
    /// Queues an event for the ring driver. The event must not be processed within this call.
    fn tell_keeper(&self, event: Event);
    /// Sends a ring protocol message. The target need not be a member.
    fn send_cluster(&self, to: Target, message: ClusterMessage);
    /// Publishes this node's state by gossip.
    fn publish(&self, state: GossipState);
    /// Called when a ring is adopted. The members and their addresses may have changed.
    fn adopted(&self, ring: &Arc<Ring>);
    /// Called when this node has been removed from the cluster and should shut down.
    fn left(&self);
    /// Called when a process started from this node's data directory, or from a clone of it, has
    /// taken over its identity. The node must stop. If `may_return` is set, it may rejoin with a
    /// new incarnation.
    fn superseded(&self, may_return: bool) {
        let _ = may_return;
        self.left();
    }
    /// Starts or stops rejecting writes to Raft keyspaces.
    fn hold_strong_writes(&self, hold: bool) {
        let _ = hold;
    }
    /// Starts or stops rejecting all requests to Raft keyspaces; see
    /// [`JoinGate::awaits_join`](crate::JoinGate::awaits_join).
    fn reject_strong_requests(&self, reject: bool) {
        let _ = reject;
    }
    /// Calls `done` with the Raft keyspaces in which this node has keys, taking all previously
    /// accepted writes into account.
    fn strong_keys(&self, done: Done<Vec<String>>) {
        done(Vec::new());
    }
    /// Runs `task` soon, after the other work that is ready. Unlike [`World::defer`], a node does so
    /// whichever thread calls this.
    #[doc(hidden)]
    fn yield_to_others(&self, task: Box<dyn FnOnce() + Send>) {
        self.defer(task);
    }
    /// Returns how long the oldest large message for `to` has been waiting to be written on `lane`.
    #[doc(hidden)]
    fn send_delay_ms(&self, to: &NodeName, lane: Lane) -> u64 {
        let _ = (to, lane);
        0
    }
    /// Logs a warning.
    fn warn(&self, text: String);
}
