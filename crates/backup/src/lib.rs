//! Object storage, and the continuous backup of Raft keyspaces. `README.md` has the format.
//!
//! **Invariant:** the uploader acknowledges a position only after the store has all records of its
//! chain up to it. A restore yields the state at the requested time, or an error.
//!
//! Modules in reading order:
//!
//! - `store`, `error`: the objects in a directory or on S3
//! - [`object`]: their encoding; [`names`]: their names
//! - [`catalog`]: the definitions of the keyspaces
//! - `chain`: lists the bases and segments of an unbroken stretch of a log
//! - `uploader`: writes them; `retention` deletes them; [`service`] runs both on a node
//! - [`history`]: finds and verifies the objects that restore a time
//! - [`replay`]: applies them to a keyspace
//! - [`time`]: times as people type them
//!
//! This crate is part of `rkv-node` and has no stable API of its own.

pub mod catalog;
mod chain;
mod error;
pub mod history;
pub mod names;
pub mod object;
pub mod replay;
mod retention;
pub mod service;
mod store;
#[cfg(test)]
mod tests;
pub mod time;
mod uploader;

pub use error::BackupError;
pub use store::{Listing, Store, Version};

/// The name of continuous backup among the ring's consumers of the change log.
pub const CONSUMER: &str = "backup";
