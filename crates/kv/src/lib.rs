//! The eventually consistent key-value store: its request API, coordinator and vnode.
//!
//! **Invariant:** every request completes exactly once, no later than its deadline. A write is
//! reported as "not applied" only if it is on no disk and in no message.
//!
//! [`NodeCore`] assembles the components and hands them out. Modules in reading order:
//!
//! - [`node_core`]: assembles the components, and passes messages and ticks to them.
//! - `environment`: what the components need from the process that runs them.
//! - `local_node`: the vnode host, the time and the next tick, which all components use.
//! - [`keyspace`]: keyspace settings and the mapping of keys to store keys.
//! - `key_store`: GET, SET and DEL.
//! - [`store`]: quorum reads and writes of single records, and the sole-owner path.
//! - `range_read`: quorum reads of pages of keys or elements.
//! - `trampoline`: bounds the stack of requests that complete inline.
//! - [`coordinate`]: drives the state machines of in-flight requests.
//! - [`replica`]: the key-value vnode.
//! - [`collections`]: hashes, sets, sorted sets, counters and siblings.
//! - [`expire`]: EXPIRE and PERSIST.
//! - [`listing`]: counts, scans and searches the keys of the cluster.
//! - [`service`]: routes the commands and queries of any service to its vnodes.
//! - [`cluster`]: operator requests, queries to all members, joins and flushes.
//! - `clock`: timestamps, and whether the wall clock agrees with those of the peers.
//! - `stall`: whether this process has been paused.
//! - `peers`: the identity and reachability of other nodes, and the alarms about them.
//! - `component`: declares a component and its dependencies.
//! - `limits`, [`metrics`] and [`error`]: request limits, counters and errors.

#[macro_use]
mod component;

mod clock;
pub mod cluster;
pub mod collections;
mod compat;
pub mod coordinate;
mod environment;
pub mod error;
pub mod expire;
mod key_store;
pub mod keyspace;
mod limits;
pub mod listing;
mod local_node;
pub mod metrics;
pub mod node_core;
mod peers;
mod range_read;
pub mod replica;
pub mod service;
mod stall;
pub mod store;
#[doc(hidden)]
pub mod test_node;
mod trampoline;

pub use clock::ClockGuard;
#[doc(hidden)]
pub use cluster::Caller;
pub use cluster::JoinGate;
#[doc(hidden)]
pub use cluster::RoleGate;
#[doc(hidden)]
pub use compat::*;
pub use environment::{Done, Environment};
pub use error::KvError;
pub use expire::{ExpiryChange, ExpiryCondition, ExpiryOutcome};
pub use key_store::KeyStore;
pub use keyspace::{Keyspace, KeyspaceTable, StringMode};
pub use limits::NodeLimits;
pub use metrics::per_thread::PerThread;
pub use node_core::NodeCore;
pub use peers::{PeerTracker, SenderStatus};
pub use replica::KvService;
pub use service::{EachResult, ServiceError};
pub use store::{Located, PendingFlush, ReplicaView, Write};
