//! Object storage, and continuous backup. `README.md` has the format.
//!
//! **Invariant:** the uploader acknowledges a position only after the store has all records of its
//! chain up to it. A restore yields the log's state at the requested time, or an error.
//!
//! Modules in reading order:
//!
//! - `store`, `error`: the objects in a directory or on S3
//! - [`object`]: their encoding; [`names`]: their names
//! - [`catalog`]: the definitions of the keyspaces
//! - `chain`: lists the bases and segments of an unbroken stretch of a log; `heartbeat` extends it
//! - [`history`]: finds and verifies the objects that restore a time
//! - [`replay`]: applies them to a keyspace
//! - `host`, `destination`: a node and its access to the store; `lease` admits one writer
//! - `succession`: decides whether a cluster may replace a writer that has stopped
//! - `uploader`: writes a keyspace's chains, and repairs them
//! - `housekeeping`: writes the heartbeat and the catalogs, and runs `retention`
//! - [`status`]: the times that can be restored now
//! - [`service`]: runs these jobs on a node
//! - [`time`]: times as people type them
//!
//! This crate is part of `rkv-node` and has no stable API of its own.

pub mod catalog;
mod chain;
mod destination;
mod error;
mod heartbeat;
pub mod history;
mod host;
mod housekeeping;
mod lease;
pub mod names;
pub mod object;
pub mod replay;
mod retention;
pub mod service;
#[cfg(test)]
mod simulation;
pub mod status;
mod store;
mod succession;
#[cfg(test)]
mod tests;
pub mod time;
mod uploader;

pub use error::BackupError;
pub use store::{Listing, Store, Version, max_buffer_bytes};

/// The name of continuous backup among the ring's consumers of the change log.
pub const CONSUMER: &str = "backup";
