//! The user-defined services of runs with `--services`.
//!
//! - [`journal`]: the calls of clients and the executions of commands, for the checks
//! - [`counters`]: a `Handler` with a cache, timers, messages and futures
//! - [`sets`]: an inline `Vnode` that merges sets

pub(crate) mod counters;
pub(crate) mod journal;
pub(crate) mod sets;
