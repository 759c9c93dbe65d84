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
//! - [`power`]: nodes that lose their unsynced writes
//! - [`firewall`]: nodes whose peer port is blocked
//! - [`replies`]: compares replies with those of redis-server
//! - [`tutorial`]: runs the tutorial's commands
//!
//! With the feature `tools`:
//!
//! - `admin`, `transient`: admin requests, and the errors after which they may be repeated
//! - `chaos`: failures and membership changes under load
//! - `damage`: nodes whose files are corrupt or missing
//! - `netns`: database 1 on a network that drops packets silently
//! - `crowd`: memory use with many connections
//! - `soak`: leaks under a long, steady load
//! - `life`: the effect of each event of a cluster's life on its requests
//! - `differential`: compares generated commands with redis-server
//! - `template`: generates commands for the next two
//! - `compare`: compares performance with other systems
//! - `stalls`: checks that large requests and keys do not delay other clients

// Only selects the features of other dependencies.
use rkv_test_features_net as _;

#[cfg_attr(not(feature = "tools"), allow(dead_code))]
mod admin;
#[cfg(feature = "tools")]
pub mod chaos;
pub mod clock;
#[cfg(feature = "tools")]
pub mod compare;
mod compat;
#[cfg(feature = "tools")]
pub mod crowd;
#[cfg(feature = "tools")]
pub mod damage;
#[cfg(feature = "tools")]
pub mod differential;
pub mod disk;
pub mod firewall;
#[cfg(feature = "tools")]
pub mod life;
#[cfg(feature = "tools")]
pub mod netns;
pub mod power;
pub mod processes;
pub mod prometheus;
pub mod redis;
pub mod replies;
pub mod sentinel;
#[cfg(feature = "tools")]
pub mod soak;
#[cfg(feature = "tools")]
pub mod stalls;
#[cfg(feature = "tools")]
pub mod template;
#[cfg_attr(not(feature = "tools"), allow(dead_code))]
pub mod transient;
pub mod tutorial;
#[cfg_attr(not(feature = "tools"), allow(dead_code))]
mod usage;

pub use compat::*;
