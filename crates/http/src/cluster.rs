//! The `/v1/cluster` routes.
//!
//! - `members`, `ring`, `transfers`, `settled`, `can_stop`: one document each
//! - `change`: stages and commits membership changes; `plan` describes their effect
//! - `advice`: the next command after a rejected change; `joiner`: the plan on a joining node
//! - `bootstrap`: confirms a new cluster
//! - `handoff`, `repair`: the handoff settings, and anti-entropy
//! - `upgrade`, `compact`, `scrub`: the data format, and the maintenance of the members' stores

mod advice;
pub(crate) mod bootstrap;
pub(crate) mod can_stop;
pub(crate) mod change;
pub(crate) mod compact;
pub(crate) mod handoff;
pub(crate) mod joiner;
pub(crate) mod members;
pub(crate) mod plan;
pub(crate) mod repair;
pub(crate) mod ring;
pub(crate) mod scrub;
pub(crate) mod settled;
#[cfg(test)]
mod stop_simulation;
pub(crate) mod transfers;
pub(crate) mod upgrade;

use std::time::SystemTime;

fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as u64)
}
