//! The change log of quorum keyspaces, and their replication between two sites.
//!
//! **Invariant:** after an owner's entry has changed, an append that starts later carries that
//! version or a newer one.
//!
//! The crate performs no I/O and needs no runtime, so the simulator runs its futures unchanged.
//! It is part of `rkv-node` and has no stable API of its own.
//!
//! Modules in reading order:
//!
//! - `environment`: what the crate needs from its process.
//! - `replicas`: the entries and marks of one node.
//! - `local`: their implementation on the vnodes.
//! - `cluster`: the operations on all nodes.
//! - `replay`: restores a backup.
//! - [`sites`]: the replication between two sites.
//! - `anti_entropy`: compares and repairs their contents.
//! - `reaped`: keeps the other site from bringing deleted keys back.
//! - `watch`: resolves logged keys for watches.
//! - `protocol` and `peers`: the calls between members.
//! - `layout` and `quorums`: scans, reads and merges on a majority of the owners.
//! - `log`: a log and its last known state.
//! - `export`: appends the marked entries.
//! - `progress`: the time up to which a log is complete.
//! - `base`: scans of a whole keyspace.
//! - `node`: [`Feed`], which assembles these.
//! - `fault`: the bugs that the simulator injects.

#[doc(hidden)]
pub mod anti_entropy;
mod base;
mod cluster;
mod environment;
mod export;
mod fault;
mod fuzz;
mod layout;
mod local;
mod log;
mod node;
mod peers;
mod progress;
mod protocol;
mod quorums;
mod reaped;
mod replay;
mod replicas;
pub mod sites;
mod watch;

pub use cluster::Cluster;
pub use environment::Environment;
pub use fault::Fault;
pub use fuzz::fuzz;
pub use local::local_replicas;
pub use node::Feed;
pub use replay::replay;
pub use replicas::{Backlog, EntryPage, Export, LogLimits, Replicas, Ticket};
pub use watch::{logged_keys, watched};

/// The result of an operation that may be cancelled, and repeated after any error.
pub type Pending<'a, T> = futures::future::BoxFuture<'a, Result<T, rkv_changes::Error>>;
