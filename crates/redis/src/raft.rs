//! Sends commands to strong keyspaces, whose Raft groups evaluate them.
//!
//! - `send`: queues a connection's requests, sends them and builds their replies.
//! - `batch`: consecutive plain commands that form one request.
//! - `watches`: the state of WATCH.
//! - `observer`: reports requests to client-side caching and to monitors.

pub(crate) mod batch;
pub(crate) mod observer;
pub(crate) mod send;
pub(crate) mod watches;
