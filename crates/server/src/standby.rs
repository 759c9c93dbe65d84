//! A standby cluster, which mirrors the Redis-type Raft keyspaces of a primary.
//!
//! Each of the two *sites* stores its phase in its own ring, and polls that of the other. Any node
//! can therefore continue a switchover, and no command has to stay connected.
//!
//! **Invariant:** unless an operator forces a promotion, at most one site accepts writes, and it
//! has all acknowledged ones.
//!
//! - `phase`: the stored state, and the pure decisions about it.
//! - `definitions`: compares the keyspace tables of the sites.
//! - `protocol`, `link`, `service`: the requests between the sites, their client and their server.
//! - `site`: access to the local ring and keyspaces.
//! - `coordinator`: executes the decisions.
//! - `followers`: runs the mirror of each keyspace.
//! - `commands`, `status`: the operator's interface.

mod commands;
mod coordinator;
mod definitions;
mod followers;
mod link;
mod phase;
mod protocol;
pub(crate) mod service;
mod site;
mod status;

pub use commands::Standby;
pub use status::{MirrorStatus, Role, StandbyStatus};
