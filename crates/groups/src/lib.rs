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

mod compat;
mod coordinator;
pub mod driver;
mod evaluate;
pub mod event;
pub mod export;
pub mod groups;
pub mod job;
pub mod machine;
mod outbox;
mod placement;
mod reclaim;
mod replica;
pub mod request;
pub mod salvage;
mod shard;
mod state;
mod stats;
mod store;
pub mod task;
pub mod tracking;

#[doc(hidden)]
pub use compat::*;
pub use coordinator::CLIENT_DISCONNECTED;
pub use driver::{Driver, Environment, GroupsStatus, InlineGuard};
pub use evaluate::ScriptNode;
pub use evaluate::import::StepRefusal;
pub use evaluate::memory_status::{MemoryStatus, OUT_OF_MEMORY};
pub use evaluate::notifications::Subscribers;
pub use evaluate::script_trace::ScriptTrace;
pub use evaluate::watched_keys::WATCH_RENEWAL_INTERVAL;
pub use event::{Effect, Event, Failure, ListedGroup, RequestId, ShardPlan, View, Writer};
pub use export::diverged::{DivergedExport, ExportSink};
pub use groups::{
    Groups, Identity, Leaderless, Leaders, MAX_MERGE_BYTES, RebuildStatus, ReplicaCounts,
};
pub use job::{Job, JobResult};
pub use machine::stop::Stop;
pub use machine::{Machine, Machines};
pub use placement::from_ring::listed;
pub use placement::view::replica_set;
pub use replica::{Comparison, ReplicaStatus, ScrubRequest, ShardScrub, ShardScrubState};
pub use request::client_writes::NO_SESSION_CODE;
pub use request::keyspace_commands::limited;
pub use request::script_call::{resolve_function, script_flags};
pub use request::slots::{CROSSES_SLOTS, crosses_slots, is_about_all, keys_of, slot_of};
pub use request::{EncodedPipeline, EncodedRequest, Published, Replies, Request, serves};
pub use rkv_scripts::{Flags as ScriptFlags, RunningScript};
pub use stats::hot_keys::HotKeys;
pub use stats::leader::{CommandCalls, LeaderStats, ScriptCalls};
pub use stats::raft::{COMMIT_BOUNDS_US, RaftMetrics};
pub use task::Task;
