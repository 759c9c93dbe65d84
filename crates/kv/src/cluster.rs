//! Operations on the cluster as a whole, as opposed to those on a key.
//!
//! - `ring_requests`: submits operator requests to the ring's state machine; `audit` logs them.
//! - `queries`: queries all members, using `gather` to collect the replies.
//! - [`repair`]: anti-entropy requests and their status.
//! - `joining`: restricts requests while this node joins another cluster.
//! - `role_gate`: restricts requests on a standby or a deposed primary.
//! - `quorums`: the replicas that each kind of request needs.
//! - `readiness`: the end of startup, and whether a keyspace is writable.
//! - [`flush`]: the FLUSHALL command.
//! - `replica_change`: ends the stages of a change of n.

mod audit;
pub mod flush;
mod gather;
mod joining;
mod queries;
#[doc(hidden)]
pub mod quorums;
mod readiness;
pub mod repair;
mod replica_change;
mod ring_requests;
mod role_gate;

#[doc(hidden)]
pub use audit::Caller;
pub use flush::Flusher;
pub use joining::JoinGate;
pub use queries::ClusterQueries;
#[doc(hidden)]
pub use readiness::Readiness;
pub(crate) use replica_change::ReplicaChangeDriver;
pub(crate) use ring_requests::RingRequests;
#[doc(hidden)]
pub use role_gate::RoleGate;
