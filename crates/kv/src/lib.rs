//! The eventually consistent key-value store: its request API, coordinator and vnode.
//!
//! **Invariant:** every request completes exactly once, no later than its deadline. A write is
//! reported as "not applied" only if it is on no disk and in no message.
//!
//! Modules in reading order:
//!
//! - [`store`]: quorum put, get and delete.
//! - `local_fast_path`: inline execution when this node holds all replicas of a key.
//! - `service_call`: routes a command of any service to an owner of its key.
//! - `service_each`: executes such a command on each owner.
//! - [`coverage`]: runs a service's query on one page of its entries.
//! - `inspect`: reports the contents of each replica of a key.
//! - [`keyspace`]: keyspace settings and the mapping of keys to store keys.
//! - [`collections`]: hashes, sets, sorted sets, counters and siblings.
//! - [`coordinate`]: drives the state machines of in-flight requests.
//! - [`expire`]: EXPIRE and PERSIST.
//! - [`replica`]: the key-value vnode.
//! - [`flush`]: the FLUSHALL command.
//! - [`key_count`] and [`scan`]: count and iterate over the keys of the cluster.
//!   `replica_failure` keeps the cause if they fail.
//! - [`repair`]: starts anti-entropy and reports its status.
//! - `vnode_call`: sends a command to one replica of a service.
//! - `gather`: collects the replies of several members to one query.
//! - [`node_core`]: the node core, which connects a node's state machines.
//! - `admin_requests`: pending operator requests.
//! - `joining`: restricts requests while the node joins a cluster.
//! - `newcomers`: recently admitted members.
//! - `untried`: members whose liveness is still unknown.
//! - `round_trips`: probes that find the peers that do not reply.
//! - `majority_clock`: whether the wall clock agrees with a majority.
//! - `health`: alarms for clock drift, broken links and loss of majority.
//! - [`metrics`] and [`per_thread`]: counters for metrics.
//! - [`error`]: request errors.

mod clock;
pub mod cluster;
pub mod collections;
mod compat;
pub mod coordinate;
pub mod error;
pub mod expire;
pub mod keyspace;
pub mod listing;
pub mod metrics;
pub mod node_core;
mod peers;
pub mod replica;
pub mod service;
pub mod store;
#[doc(hidden)]
pub mod test_node;

#[doc(hidden)]
pub use compat::*;
pub use error::KvError;
pub use expire::{ExpiryChange, ExpiryCondition, ExpiryOutcome};
pub use keyspace::{Keyspace, KeyspaceTable, StringMode};
pub use metrics::per_thread::PerThread;
pub use node_core::{Done, Environment, NodeCore, NodeLimits, SenderStatus};
pub use replica::KvService;
pub use service::call::ServiceError;
pub use service::each::EachResult;
pub use store::Write;
pub use store::fast_path::{Located, PendingFlush};
pub use store::inspect::ReplicaView;
