//! The front end's access to the rest of the cluster.
//!
//! - `peers`: requests to the front ends of other nodes.
//! - `internal_store`: the keyspaces that hold the front end's own state.
//! - `maxmemory`: the memory limits of strong keyspaces.
//! - `topology`: the ring as cluster clients see it.

pub(crate) mod internal_store;
pub(crate) mod maxmemory;
pub(crate) mod peers;
pub(crate) mod topology;
