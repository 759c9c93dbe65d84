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
//! - [`event`]: inputs and outputs.
//! - [`request`]: the encoding of requests and replies, and the slots that they touch.
//! - `placement`: which groups the ring lists, and where their replicas belong.
//! - [`groups`]: all replicas of a node.
//! - `coordinator`: sends requests to leaders and retries them.
//! - `replica`: one replica, which logs, applies and transfers state.
//! - `evaluate`: runs commands against a table, and returns their writes.
//! - `evaluator`: the budget for inline evaluation.
//! - `local_reads`: reads on the callers' threads, through the handles that leaders publish.
//! - [`job`]: long requests on worker threads.
//! - [`task`]: user code and large reads, which run outside the driver's turns.
//! - `state` and `shard`: a replica's applied state, and its slots.
//! - `store`: the layout in the store, and the reads and writes of a replica.
//! - `reclaim`: chooses the keys to expire and to evict.
//! - `changes`: the change log.
//! - [`machine`]: custom replicated state machines.
//! - `service`: handlers that run on the leaders of a keyspace.
//! - [`tracking`]: client-side caching.
//! - [`export`]: snapshots for backups, and the data of a stale generation.
//! - [`salvage`]: reads the replicas in a damaged store.
//! - `stats`, `log_names`: statistics for operators, and the names of groups in the log.
//! - `outbox`: collects effects and batches messages.
//! - [`driver`]: the driver.

mod changes;
mod compat;
mod coordinator;
pub mod driver;
mod evaluate;
mod evaluator;
pub mod event;
pub mod export;
pub mod groups;
pub mod job;
#[doc(hidden)]
pub mod local_reads;
mod log_names;
pub mod machine;
mod outbox;
mod placement;
mod reclaim;
mod replica;
pub mod request;
pub mod salvage;
#[doc(hidden)]
pub mod service;
mod shard;
mod state;
mod stats;
mod store;
pub mod task;
pub mod tracking;

pub use changes::{endpoint_result, logged_writes};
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
#[doc(hidden)]
pub use replica::TransferBudget;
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
