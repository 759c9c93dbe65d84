//! The types that the HTTP API and the command line share.
//!
//! - [`documents`]: JSON requests and responses
//! - [`databases`]: those that describe Redis databases and function libraries
//! - [`maintenance`]: those of format upgrades and compactions
//! - [`configuration`]: those of reloads, and of the configuration in force
//! - [`secrets`]: that of `rkv config secrets`
//! - [`scrub`]: those of scrubs and rebuilds
//! - [`live_import`]: those that mirror a running Redis server
//! - [`watch`]: those of `rkv watch`
//! - [`raft`]: those that inspect and control Raft groups
//! - [`services`]: those that inspect and control user-defined services
//! - [`backup`]: those of continuous backup
//! - [`snapshot`]: the point in time of a backup
//!
//! This crate is part of `rkv-node` and has no stable API of its own.

pub mod backup;
mod compat;
pub mod configuration;
pub mod databases;
#[cfg(feature = "json")]
pub mod documents;
pub mod live_import;
pub mod maintenance;
pub mod raft;
pub mod scrub;
#[doc(hidden)]
pub mod secrets;
#[doc(hidden)]
pub mod services;
pub mod snapshot;
pub mod watch;

#[doc(hidden)]
pub use compat::*;
