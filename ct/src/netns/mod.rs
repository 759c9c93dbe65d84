//! Tests of database 1 on a real network that drops packets silently.
//!
//! Each node runs in its own network namespace, connected by a bridge to the clients. nftables
//! drops packets and `tc` limits bandwidth, so nodes see faults as they would in production: TCP
//! retransmits, buffers fill, and nothing reports an error.
//!
//! In reading order:
//!
//! - [`sandbox`]: runs a test in namespaces of its own
//! - [`network`]: the bridge, packet filters and bandwidth limits
//! - [`cluster`]: nodes on that network
//! - [`history`]: timing and outcome of client operations
//! - [`append`], [`queue`], [`lock`]: the checkers, which are pure functions of a history
//! - [`client`], [`workloads`]: the clients that record histories
//! - [`nemesis`]: faults and membership changes
//! - [`run`]: one seeded run of all of these

pub mod append;
pub mod client;
pub mod cluster;
pub mod history;
pub mod lock;
pub mod nemesis;
pub mod network;
pub mod queue;
pub mod run;
pub mod sandbox;
pub mod workloads;
