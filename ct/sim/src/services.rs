//! The user-defined services of simulated runs.
//!
//! - [`journal`]: the calls of clients and the executions of commands, for the checks
//! - [`counters`]: a `Handler` with a cache, timers, messages and futures
//! - [`bank`]: a `Handler` on Raft, in runs with `--raft-services`
//! - [`sets`]: an inline `Vnode` that merges sets

pub(crate) mod bank;
pub(crate) mod counters;
pub(crate) mod journal;
pub(crate) mod sets;
