//! Sends commands to Raft keyspaces, which a client selects with `SELECT 1`, for example. Their
//! Raft groups evaluate them. Commands about the connection and the node do not come here.
//!
//! - `request`: one client request. `batch` combines consecutive plain commands more cheaply.
//! - `queue`: the requests of one connection that wait for earlier ones.
//! - `send`: resolves scripts, splits requests by shard and sends them.
//! - `sharded_batch`: splits a batch of writes by shard, and merges the replies.
//! - `feed`: serves the `__changes__` streams from the change log instead.
//! - `watches`: the state of WATCH.
//! - `observer`: reports requests to client-side caching and to monitors.

pub(crate) mod batch;
pub(crate) mod feed;
pub(crate) mod observer;
pub(crate) mod queue;
pub(crate) mod request;
pub(crate) mod send;
pub(crate) mod sharded_batch;
pub(crate) mod watches;
