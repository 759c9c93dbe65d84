//! The Redis front end: serves the store to any Redis client.
//!
//! **Invariant:** every request gets exactly one reply, and replies are sent in request order. The
//! commands of one connection on one key take effect in the order sent. A client uses a bounded
//! amount of memory whatever it sends or fails to read, and cannot affect other connections.
//!
//! Modules, in the order in which a request passes through them:
//!
//! - `listener` accepts the connection, `threads` picks its runtime, and `connection` drives it
//! - `socket` and `tls` read and write bytes, in plaintext or over TLS
//! - `tunnel` does so for Rust clients, and `front_end` runs it with or without a listener
//! - `prefetch` looks ahead at requests that are already buffered
//! - `connection/dispatch` looks up each command and chooses its executor
//! - `session` holds per-connection state; `credentials` authenticates the client as one of
//!   the replicated `users`, and `isolation` confines it to the keyspaces of its user
//! - `commands` implements the commands, using `operation` for one key, `multi_key` for several
//!   keys, `flush_all` for all databases and `transaction` for commands queued until EXEC
//! - `strong` sends requests to strong keyspaces, and `batch` batches them
//! - `scripts` caches scripts for EVALSHA, and `loaded_scripts` stores those from SCRIPT LOAD
//! - `functions` stores function libraries, `running_scripts` reports and aborts scripts, and
//!   `script_node` executes their commands about the node
//! - `internal_store` accesses the keyspaces that hold the front end's own state
//! - `pipeline` tracks requests in flight: `key_order` orders them per key, `inbox` collects
//!   results, `reply_queue` orders the replies, and `output` buffers them
//! - `slow_clients` enforces a minimum transfer rate
//! - `pubsub`, `subscription` and `events` implement Pub/Sub and keyspace notifications;
//!   `peers` connects them to the listeners of other nodes, and `minority` disconnects
//!   clients on the minority side of a network partition
//! - `sentinel` tells clients in standalone mode which node to use; `address` formats its address
//! - `tracking` implements client-side caching and `monitor` MONITOR; `observer` reports strong
//!   requests to both, and `mailbox` carries their messages to other connections
//! - `replication` reports the other members as replicas, for WAIT, ROLE, INFO and Sentinel
//! - `rdb_transfer` produces the RDB file for SYNC, which `connection/sync` sends
//! - `handle` gives the HTTP API access to the databases and function libraries
//! - `pause` and `unblock` implement CLIENT PAUSE and CLIENT UNBLOCK
//! - `cluster_clients` finds connections on all nodes, by the IDs from `client_ids`
//!
//! `server` holds the state that connections share: `client`, `stats`, `command_stats`,
//! `latency_stats`, `hot_keys`, `slow_log` and `acl_log`, without the secrets that `redact`
//! removes. `info`, `settings` and `metrics` report on it.
//!
//! This crate is part of `rkv-node` and has no stable API of its own.

mod acl_log;
mod address;
mod batch;
mod blocking_command;
mod blocking_keys;
mod client;
mod client_counts;
mod client_ids;
mod cluster_clients;
mod command_stats;
mod commands;
mod connection;
mod credentials;
mod database_agreement;
mod events;
mod flush_all;
mod front_end;
mod functions;
mod handle;
mod hot_keys;
mod inbox;
mod info;
mod internal_store;
mod isolation;
mod key_order;
mod keyspace_stats;
mod latency_stats;
mod listener;
mod loaded_scripts;
#[cfg(test)]
#[path = "../../tls/tests/made/mod.rs"]
mod made;
mod mailbox;
mod maxmemory;
mod metrics;
mod minority;
mod monitor;
mod multi_key;
mod observer;
mod operation;
mod output;
mod pause;
mod peers;
mod pipeline;
mod prefetch;
mod pubsub;
mod rdb_transfer;
mod redact;
mod replication;
mod reply_queue;
mod running_scripts;
mod scope;
mod script_node;
mod scripts;
mod sentinel;
mod server;
mod session;
mod settings;
mod slow_clients;
mod slow_log;
mod socket;
mod stats;
mod strong;
mod subscription;
#[cfg(test)]
mod tests;
mod threads;
mod tls;
mod tracking;
mod transaction;
mod tunnel;
mod unblock;
mod users;
mod watches;

pub use front_end::FrontEnd;
pub use handle::{LibraryState, RedisData, RedisHandle};
pub use listener::{Listeners, serve};
pub use metrics::{RedisMetrics, RedisMetricsSnapshot};
pub use rdb_transfer::{RdbContents, RdbExport};
pub use rkv_types::EventClasses;
pub use sentinel::{Sentinel, SentinelConfig};
pub use server::RedisConfig;
pub use slow_clients::ClientTimeouts;
pub use slow_log::SlowCommand;
pub use threads::Runtimes;
