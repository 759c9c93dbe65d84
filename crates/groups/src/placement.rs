//! Derives from the ring which groups exist, where their replicas belong, and their options.
//!
//! - `view`: the groups' view of the cluster.
//! - `from_ring`: the groups of each keyspace.
//! - `raft_options`: a keyspace's timeouts, and those that depend on them.

pub(crate) mod from_ring;
pub(crate) mod raft_options;
pub(crate) mod view;
