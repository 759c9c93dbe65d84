//! The messages that nodes and clients exchange, and their encoding.
//!
//! This crate performs no I/O, so the state machines and the simulator can use it without
//! depending on sockets or TLS. `rkv-wire` transports the encoded frames.
//!
//! **Invariant:** decoding untrusted bytes takes bounded memory and never panics.
//!
//! In reading order:
//!
//! - [`message`]: all messages between nodes; `message::lane` has their traffic classes, and
//!   `message::expiry` the timeouts of those that carry a write
//! - [`request`]: client requests and replies; [`machine`] and [`siblings`] define those for state
//!   machines and for sibling values, and [`machine_keys`] those for ranges of a machine's keys
//! - [`batch`] and [`tunnel`]: a client's batches and scans, and its Redis connections
//! - [`handler`]: the typed interface of a service; [`service`] and [`coverage`] define its calls
//! - [`session`]: client writes that can be retried through any node
//! - [`items`]: many entries in one message body
//! - `rebuilding`: the reply to a read from a replica that is being rebuilt
//! - `stored_read`: the request for a read that excludes writes in flight
//! - `packed`: the commands of a coordinator's batch, and their replies
//! - `message::chunks`: the hashes of parts of a large slot, for anti-entropy
//! - [`groups`]: messages between Raft groups
//! - [`raft_status`] and [`raft_control`]: inspection and control of those groups
//! - [`redis`]: messages between the Redis listeners of different nodes
//! - [`alarm`]: the alarms that a node reports
//! - [`clock`]: a wall clock reading and the evidence for it
//! - `message::history`: the marks that reveal an older copy of a store
//! - [`scrub`]: the state of a node's scrubber
//! - [`change_report`]: the state of a change log and of its consumers
//! - [`codec`]: framing; `codec::compact` is a fixed layout for the most frequent messages

pub mod alarm;
pub mod batch;
pub mod change_report;
pub mod clock;
pub mod codec;
mod compat;
pub mod coverage;
pub mod groups;
pub mod handler;
pub mod items;
#[doc(hidden)]
pub mod listing;
pub mod machine;
pub mod machine_keys;
pub mod message;
#[doc(hidden)]
pub mod packed;
pub mod raft_control;
pub mod raft_status;
#[doc(hidden)]
pub mod rebuilding;
pub mod redis;
pub mod request;
pub mod scrub;
pub mod service;
pub mod session;
pub mod siblings;
#[doc(hidden)]
pub mod stored_read;
pub mod tunnel;

pub use codec::{MAX_BODY, MAX_HEADER};
#[doc(hidden)]
pub use compat::*;
pub use message::{Envelope, Lane, Message};
