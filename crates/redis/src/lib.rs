//! The Redis front end: serves the store to any Redis client.
//!
//! **Invariant:** every request gets exactly one reply, and replies are sent in request order. The
//! commands of one connection on one key take effect in the order sent. A client uses a bounded
//! amount of memory whatever it sends or fails to read, and cannot affect other connections.
//!
//! Modules, in the order in which a request passes through them:
//!
//! - `front_end` starts the front end and accepts connections; `net` has their byte streams.
//! - `connection` drives one connection, and chooses the executor of each command.
//! - `session` holds the state of a connection, and `acl` authenticates and authorises its user.
//! - `commands` has the handlers, with one file per command family; `custom` has an application's.
//! - `pipeline` tracks the requests in flight.
//! - `quorum` executes them on quorum keyspaces, and `raft` on Raft keyspaces.
//! - `replies` collects the results, and orders and buffers the replies.
//!
//! `server` holds the `config` and the components that connections share. Apart from `settings`,
//! whose parameters reach all others, a component is given what it uses and never the server:
//!
//! - `clients`: the connected clients.
//! - `cluster`: keyspaces, peers and the topology.
//! - `pubsub`: Pub/Sub and keyspace notifications.
//! - `scripting`: Lua scripts and function libraries.
//! - `tracking`: client-side caching.
//! - `replication`: presents the other members as replicas, for WAIT, ROLE and SYNC.
//! - `settings`: CONFIG GET and CONFIG SET.
//! - `stats`: counters, SLOWLOG and MONITOR.
//!
//! `sentinel` tells clients in standalone mode which node to use, and `handle` gives the HTTP API
//! access to the databases and function libraries.
//!
//! This crate is part of `rkv-node` and has no stable API of its own.

mod acl;
mod clients;
mod cluster;
mod commands;
mod config;
mod connection;
mod custom;
mod front_end;
mod handle;
#[cfg(test)]
#[path = "../../tls/tests/made/mod.rs"]
mod made;
mod net;
mod pipeline;
mod pubsub;
mod quorum;
mod raft;
mod replication;
mod replies;
mod scripting;
mod sentinel;
mod server;
mod session;
mod settings;
mod stats;
#[cfg(test)]
mod tests;
mod tracking;

#[doc(hidden)]
pub use acl::users::UserChanges;
pub use config::RedisConfig;
pub use custom::{CustomCommands, CustomHandler, CustomRequest};
pub use front_end::FrontEnd;
pub use front_end::listener::{Listeners, serve, serve_sockets};
pub use front_end::threads::Runtimes;
pub use handle::{LibraryState, RedisData, RedisHandle};
pub use net::slow_clients::ClientTimeouts;
pub use replication::rdb_transfer::{RdbContents, RdbExport};
pub use rkv_types::EventClasses;
pub use sentinel::{Sentinel, SentinelConfig};
pub use stats::metrics::{RedisMetrics, RedisMetricsSnapshot};
pub use stats::slow_log::SlowCommand;
