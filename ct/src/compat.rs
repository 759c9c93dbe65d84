//! Released paths of modules that moved to `rkv-sim`.

#[doc(hidden)]
pub use rkv_sim::{self as sim, check, collections, commands, history};
