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
//! Modules in reading order, starting with startup and shutdown:
//!
//! - [`settings`]: a node's settings.
//! - [`settings_drift`]: finds settings that differ from the ring or between members.
//! - `services`: the services that run on the ring.
//! - [`node`]: starts and stops the components.
//! - `startup`: opens the data directory and builds the state machines.
//! - [`identity`]: the identity stored in the data directory.
//! - [`ring_file`]: the ring on disk. `ring_disk` injects faults into it.
//! - [`files`] and [`permissions`]: atomic file writes and file modes.
//! - `world`: the sockets and clocks behind the state machines.
//! - `ticker`: periodic work and the ring driver's thread.
//! - `layout_upgrade` and `compaction`: migrate the store to format 2, and compact it on request.
//! - `repair_watch`: follows the repair of corrupt data.
//! - `scrubber`: verifies all stored data, periodically and on request.
//! - [`process`] and `cgroup`: resource usage and limits.
//! - [`memory_budget`]: divides the node's memory among its parts.
//!
//! Membership and failure detection:
//!
//! - [`gossip`]: spreads node state. `gossip_events` passes its output to the node core.
//! - `liveness`: combines gossip with connection failures.
//! - `clone_detection`: detects another process with this node's identity.
//! - `rejoin`: reclaims the identity after a clone has taken it over.
//! - `membership`: confirms that the cluster still recognises this node.
//! - `seeds`: probes the seeds, and joins one or forms a new cluster.
//! - `join_gate`: rejects strong requests until the node has joined.
//! - `telemetry`: carries the dashboard's history and slow logs between members.
//! - [`convergence`]: decides whether the cluster has settled.
//! - `local_roles`: lists the roles of this node's Raft replicas.
//! - `address_book`: maps node names to addresses.
//! - `reachability`: diagnoses wrong addresses and blocked UDP.
//!
//! Messages and requests:
//!
//! - `inbox`: dispatches incoming messages.
//! - `strong`: connects the strong keyspaces. `diverged_export` saves their diverged writes.
//! - `diverged_replicas`: the alarm for Raft replicas that differ.
//! - `redis_peers`: messages between the Redis listeners.
//! - [`clients`] and [`users`]: admission control and ACLs for Rust clients.
//! - [`user_gate`]: rejects users until the stored ones are loaded.
//! - [`internal_keyspaces`]: the keyspaces that no client may access.
//! - `client_sessions`: the writes that those clients may retry through any node.
//! - `request`: executes their requests on eventual keyspaces and services.
//! - `strong_request` and [`plain_values`]: commands, gets and puts on strong keyspaces.
//! - `batch_request` and `scan_request`: requests for many keys.
//! - [`redis_tunnel`]: passes their Redis commands to the front end.
//! - [`request_metrics`]: counts commands on strong keyspaces.
//! - `keyspace_request`: creates and describes strong keyspaces.
//! - [`raft_control`]: inspects Raft groups, chooses their members and forces elections.
//! - `keyspace_registry`: registers, drops and lists keyspaces, and sets their policies.
//! - `siblings_request`: requests on keyspaces with siblings.
//!
//! User-defined state machines:
//!
//! - `machine_request`: executes calls of Raft-backed machines.
//! - `service_numbers` and `service_registry`: assign and persist service numbers.
//! - `service_call`: validates calls.
//! - `vnodes_request`: executes calls with quorums, and coverage calls.
//! - `stopped_replicas`: raises alarms for stopped replicas.

mod address_book;
mod batch_request;
mod cgroup;
mod client_sessions;
pub mod clients;
mod clone_detection;
mod compaction;
mod compat;
pub mod convergence;
mod diverged_export;
mod diverged_replicas;
pub mod files;
pub mod gossip;
mod gossip_events;
pub mod identity;
mod inbox;
pub mod internal_keyspaces;
mod join_data;
mod join_gate;
mod keyspace_registry;
mod keyspace_request;
mod layout_upgrade;
mod liveness;
mod local_roles;
mod log_time;
mod machine_request;
mod membership;
pub mod memory_budget;
pub mod node;
pub mod permissions;
pub mod plain_values;
pub mod process;
pub mod raft_control;
mod reachability;
mod redis_peers;
pub mod redis_tunnel;
mod rejoin;
mod repair_watch;
mod request;
pub mod request_metrics;
mod ring_disk;
pub mod ring_file;
pub mod salvage;
mod scan_request;
mod scrubber;
mod seeds;
mod service_call;
mod service_numbers;
mod service_registry;
mod services;
pub mod settings;
pub mod settings_drift;
mod shard_placement;
mod siblings_request;
mod startup;
mod stopped_replicas;
mod strong;
mod strong_request;
mod telemetry;
mod ticker;
pub mod user_gate;
pub mod users;
mod vnodes_request;
mod world;

pub use clone_detection::CloneDetected;
pub use compaction::Compactor;
#[doc(hidden)]
pub use compat::*;
pub use join_data::LIBRARIES_KEY;
pub use local_roles::LocalRole;
pub use node::{Node, StopReason};
pub use redis_peers::RedisPeers;
pub use rkv_raft::GroupId;
pub use scrubber::{ScrubSettings, Scrubber};
pub use services::{Services, Unnumbered, custom_names, led};
pub use settings::{FaultSwitches, Settings};
pub use shard_placement::ShardPlacement;
pub use startup::InvalidProgram;
pub use strong::{Strong, seen_by_groups};
pub use telemetry::TelemetryPeers;
