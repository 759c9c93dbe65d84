//! The commands that inspect and administer a running cluster.
//!
//! - [`show`]: the read-only commands; [`status`] and [`watch`] render two of them
//! - [`top`]: the full-screen view
//! - [`ready`]: waits until one node serves requests
//! - [`cluster`], [`join`]: stage and commit membership changes; [`wait`] waits for their end
//! - [`keyspace`], [`raft`]: manage keyspaces and their Raft groups
//! - [`databases`]: lists and changes the keyspaces of the Redis databases
//! - [`service`]: pauses user-defined services, and manages their timers and messages
//! - [`standby`]: follows another cluster, and changes roles
//! - [`repair`], [`scrub`]: check and repair replicas
//! - [`maintenance`]: format upgrades and compactions

mod change_logs;
pub(crate) mod cluster;
pub(crate) mod databases;
pub(crate) mod join;
pub(crate) mod keyspace;
pub(crate) mod maintenance;
pub(crate) mod raft;
pub(crate) mod ready;
pub(crate) mod repair;
pub(crate) mod scrub;
pub(crate) mod service;
pub(crate) mod show;
pub(crate) mod standby;
mod status;
pub(crate) mod top;
pub(crate) mod wait;
mod watch;
