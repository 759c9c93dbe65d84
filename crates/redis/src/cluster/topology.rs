//! Presents the ring, or the shards of a strong keyspace, as the hash slots of Redis Cluster.
//!
//! - `snapshot`: the members and slot ranges of one routing view.
//! - `leaders`: finds the leader of each shard.
//! - `replies`: formats a snapshot for the CLUSTER command.

pub(crate) mod leaders;
pub(crate) mod replies;
pub(crate) mod snapshot;
