//! The channels over which a front end reaches its counterparts on the other nodes.
//!
//! - `redis`: messages between the Redis listeners.
//! - `telemetry`: the dashboard's history and slow logs, between the HTTP listeners.

pub(crate) mod redis;
pub(crate) mod telemetry;
