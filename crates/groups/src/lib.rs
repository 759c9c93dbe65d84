//! The Raft groups of one node: runs the local replicas and routes client requests to leaders.
//!
//! **Invariant:** every acknowledged write is on the disks of a majority, and every command takes
//! effect once, at a single point between its request and its reply.
//!
//! [`Groups`] is a state machine that consumes [`Event`]s and produces [`Effect`]s. It reads the
//! node's store and leaves the writes to its driver, [`Driver`], which runs it on a thread.
//!
//! Modules in reading order:
//!
//! - [`event`]: inputs and outputs. `view` and `from_ring` derive placement from the ring.
//! - [`groups`]: all replicas of a node.
//! - `coordinator`: sends requests to leaders and retries them. `request_batch` combines them.
//! - `client_writes`: the IDs by which a client can retry a write through another coordinator.
//! - `replica`: one replica, which evaluates, applies and transfers state.
//! - [`job`]: long requests on worker threads. `request_budget` has their limits, and `read_view`
//!   lets them read while writes continue.
//! - [`task`]: user code and large reads, which run outside the driver's turns.
//! - [`machine`]: custom replicated state machines.
//! - [`digest`] and [`machine_backup`]: hash, export and restore their states, which `state_scan`
//!   reads.
//! - [`frozen`] and `frozen_state`: snapshots of shards at one point in time, for backups.
//! - `evaluate`: runs commands against a table, with `keyspace_commands`, `watches`,
//!   `script_call` and `script_slots`.
//! - [`tracking`]: client-side caching, with the leader's `change_log` and `script_trace`.
//! - [`request`] and `outcome`: the encodings of requests and log entries.
//! - `shard`, `shard_entry` and `routes`: a group's slots, their changes, and routing by slot.
//! - `request_slots` and `cross_shard`: commands on several slots.
//! - `overlay`, `state` and `write_queue`: pending writes, applied state, and writes to the store.
//! - `read_guard`: detects corruption in a replica's state.
//! - `entry_chunks`: large log entries in the store.
//! - `timeline`: keeps the log time steady while wall clocks are wrong.
//! - `expiry_index`: finds expired keys. `slot_scan` lets a new leader skip unused slots.
//! - `eviction` and `memory_status`: enforce and report `maxmemory`.
//! - `hot_keys`: finds the keys with the most commands.
//! - `import`: the state of a keyspace that mirrors a running Redis server.
//! - `raft_metrics`: elections and commit latency.
//! - `space`: full stores.
//! - `raft_options`: a keyspace's timeouts, and those that depend on them.
//! - `outbox`: collects effects and batches messages.
//! - `layout`, `opening`, `prefixes` and `prefix_map`: the layout in the store.
//! - `diverged_export`: exports the data of a stale generation.
//! - [`salvage`]: reads the replicas in a damaged store.
//! - [`driver`]: the driver.

mod change_log;
mod client_writes;
mod compat;
mod coordinator;
mod cross_shard;
pub mod digest;
mod diverged_export;
pub mod driver;
mod entry_chunks;
mod evaluate;
pub mod event;
mod eviction;
mod expiry_index;
mod from_ring;
pub mod frozen;
mod frozen_state;
pub mod groups;
mod hot_keys;
mod import;
pub mod job;
mod keyspace_commands;
mod layout;
mod leader_stats;
pub mod machine;
pub mod machine_backup;
mod memory_status;
mod notifications;
mod opening;
mod outbox;
mod outcome;
mod overlay;
mod prefix_map;
mod prefixes;
mod raft_metrics;
mod raft_options;
mod read_guard;
mod read_view;
mod replica;
pub mod request;
mod request_batch;
mod request_budget;
mod request_slots;
mod routes;
pub mod salvage;
mod script_call;
mod script_slots;
mod script_trace;
mod shard;
mod shard_entry;
mod slot_scan;
mod space;
mod state;
mod state_scan;
pub mod task;
mod timeline;
pub mod tracking;
mod view;
mod watched_keys;
mod watches;
mod write_queue;

pub use client_writes::NO_SESSION_CODE;
#[doc(hidden)]
pub use compat::*;
pub use coordinator::CLIENT_DISCONNECTED;
pub use diverged_export::{DivergedExport, ExportSink};
pub use driver::{Driver, Environment, GroupsStatus, InlineGuard};
pub use evaluate::ScriptNode;
pub use event::{Effect, Event, Failure, ListedGroup, RequestId, ShardPlan, View, Writer};
pub use from_ring::listed;
pub use groups::{
    Groups, Identity, Leaderless, Leaders, MAX_MERGE_BYTES, RebuildStatus, ReplicaCounts,
};
pub use hot_keys::HotKeys;
pub use import::StepRefusal;
pub use job::{Job, JobResult};
pub use keyspace_commands::limited;
pub use leader_stats::{CommandCalls, LeaderStats, ScriptCalls};
pub use machine::{Machine, Machines};
pub use memory_status::{MemoryStatus, OUT_OF_MEMORY};
pub use notifications::Subscribers;
pub use raft_metrics::{COMMIT_BOUNDS_US, RaftMetrics};
pub use replica::{Comparison, ReplicaStatus, ScrubRequest, ShardScrub, ShardScrubState, Stop};
pub use request::{EncodedPipeline, EncodedRequest, Published, Replies, Request, serves};
pub use request_slots::{CROSSES_SLOTS, crosses_slots, is_about_all, keys_of, slot_of};
pub use rkv_scripts::{Flags as ScriptFlags, RunningScript};
pub use script_call::{resolve_function, script_flags};
pub use script_trace::ScriptTrace;
pub use task::Task;
pub use view::replica_set;
pub use watched_keys::WATCH_RENEWAL_INTERVAL;
