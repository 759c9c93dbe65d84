//! Tests and measurements of clusters of real processes. `rkv-sim` simulates clusters.
//!
//! In reading order:
//!
//! - [`processes`]: starts and stops nodes
//! - `usage`: their CPU time and disk writes
//! - [`redis`]: connects to them
//! - [`sentinel`]: nodes in standalone mode, and their master
//! - [`prometheus`]: a server that scrapes them
//! - [`clock`], [`disk`]: nodes with a wrong clock or a faulty disk
//! - [`firewall`]: nodes whose peer port is blocked
//! - [`chaos`]: failures and membership changes under load
//! - [`damage`]: nodes whose files are corrupt or missing
//! - [`netns`]: database 1 on a network that drops packets silently
//! - [`crowd`]: memory use with many connections
//! - [`replies`]: compares replies with those of redis-server
//! - [`differential`]: does the same with generated commands
//! - [`template`]: generates commands for the next two
//! - [`compare`]: compares performance with other systems
//! - [`stalls`]: checks that large requests and keys do not delay other clients

pub mod chaos;
pub mod clock;
pub mod compare;
mod compat;
pub mod crowd;
pub mod damage;
pub mod differential;
pub mod disk;
pub mod firewall;
pub mod netns;
pub mod processes;
pub mod prometheus;
pub mod redis;
pub mod replies;
pub mod sentinel;
pub mod stalls;
pub mod template;
mod usage;

pub use compat::*;
