//! One rkv node, without its Redis and HTTP listeners.
//!
//! This crate assembles the data directory, ring, store, vnodes, ring driver, gossip and peer
//! listener, and shuts them down in reverse order. The `rkv` binary adds the other listeners,
//! signal handling and configuration. A test cluster needs nothing more.
//!
//! **Invariant:** a component's dependencies are opened before it and closed after it, and a
//! stopping node completes the work that it has started. A ring or a Paxos promise is synced to
//! disk before any message that depends on it is sent. Gossip yields only node state and
//! suspicions.
//!
//! Modules in reading order. Each depends only on those after it.
//!
//! - [`node`]: starts and stops the components, and dispatches incoming messages.
//! - [`salvage`]: reads the data directory of a stopped node.
//! - `peers`: messages between the front ends of different nodes.
//! - [`clients`]: admits and executes the requests of Rust clients.
//! - [`watch`]: reads the changes of a keyspace for a client.
//! - [`standby`]: mirrors another cluster, and exchanges roles with it.
//! - `maintenance`: scrubs, repairs, compacts and migrates the store, and monitors change logs.
//! - [`membership`]: joins a cluster, and detects clones and wrong addresses.
//! - `feed`: the environment of the change log of quorum keyspaces.
//! - [`changes`]: access to the change logs, and their space.
//! - `env`: the sockets and clocks behind the state machines.
//! - [`raft`]: the Raft keyspaces, and the one entry for requests to them.
//! - [`settings`]: a node's settings and its memory budget.
//! - `keyring`: the keys that are derived from the secrets.
//! - `services`: the services that run on the ring, and their numbers.
//! - [`access`]: ACL users and internal keyspaces.
//! - [`gossip`]: spreads node state and detects failures.
//! - [`data_dir`]: the identity and the ring on disk.
//! - [`process`]: resource usage and limits.
//! - `shutdown`: the phases of a graceful shutdown, and how long each waits.
//! - `reply`: the replies that several kinds of client request share.
//! - `caller`: the client on whose behalf a task changes the ring.
//! - `task`: spawns tasks.
//! - `clock` and `shutdown::reason`: the monotonic clock, and why a node stops on its own.

pub mod access;
#[doc(hidden)]
pub mod caller;
pub mod changes;
pub mod clients;
mod clock;
mod compat;
pub mod data_dir;
mod env;
mod feed;
pub mod gossip;
#[doc(hidden)]
pub mod keyring;
mod maintenance;
pub mod membership;
pub mod node;
mod peers;
pub mod process;
pub mod raft;
mod reply;
pub mod salvage;
mod services;
pub mod settings;
#[doc(hidden)]
pub mod shutdown;
pub mod standby;
#[doc(hidden)]
pub mod task;
pub mod watch;

#[doc(hidden)]
pub use compat::*;
pub use maintenance::change_monitor::logged_keyspaces;
pub use maintenance::compaction::Compactor;
pub use maintenance::scrubber::Scrubber;
pub use node::Node;
pub use node::startup::{InvalidProgram, OtherCluster};
pub use peers::redis::RedisPeers;
pub use peers::telemetry::TelemetryPeers;
pub use raft::join_data::LIBRARIES_KEY;
pub use raft::local_roles::LocalRole;
pub use raft::shard_placement::ShardPlacement;
pub use raft::{Strong, seen_by_groups};
pub use rkv_raft::GroupId;
#[doc(hidden)]
pub use rkv_storage::stall_factor;
#[doc(hidden)]
pub use services::raft_service_names;
pub use services::{Services, Unnumbered, custom_names, led};
pub use settings::{FaultSwitches, ScrubSettings, Settings};
pub use shutdown::reason::{CloneDetected, StopReason};
