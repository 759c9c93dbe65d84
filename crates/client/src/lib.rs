#![doc = include_str!("../README.md")]
//!
//! ## Internals
//!
//! By default, the client never applies a write twice. Modules in reading order:
//!
//! - [`client`] has the handle and its key-value operations; `batch` has those on many keys
//! - [`builder`] configures and connects it; `credentials` changes its secret or user
//! - `dispatch` delivers an operation to the nodes, with failover, hedging and retries
//! - [`retry`], [`error`], [`outcome`] define retry policies, errors, options and results
//! - [`service`], [`typed`], [`siblings`] add service calls, serde values and concurrent values
//! - [`scan`] streams the keys of a keyspace
//! - [`strong`], [`keyspaces`] add strongly consistent values and their sharding
//! - [`lock`], [`redis`], [`blocking`] add locks, Redis commands and a blocking facade
//! - [`changes`] watches a keyspace
//! - [`raft`] inspects and controls their Raft groups
//! - [`machine`] calls user-defined state machines
//! - [`registry`] registers and lists keyspaces, and changes their policies
//! - [`vnodes`], [`coverage`] call a typed service on one partition, or on all
//! - [`ring`] lists the members and the owners of each partition

#![cfg_attr(docsrs, feature(doc_cfg))]

// Rustdoc lists the methods of `Client` in the order of these modules, which is the order of use.
// The blank lines keep rustfmt from sorting them.
pub mod builder;
pub mod client;

mod batch;
pub mod scan;
pub mod typed;

pub mod strong;

pub mod lock;
pub mod redis;
pub mod siblings;

pub mod keyspaces;
pub mod registry;

pub mod machine;
pub mod vnodes;

pub mod service;

pub mod raft;
pub mod ring;

pub mod blocking;
mod compat;
pub mod coverage;
mod credentials;
mod dispatch;
pub mod error;
pub mod outcome;
pub mod prelude;
pub mod retry;
#[cfg(feature = "test-cluster")]
pub mod test_cluster;

#[doc(inline)]
pub use builder::Builder;
#[doc(no_inline)]
pub use bytes::Bytes;
#[doc(inline)]
pub use client::Client;
#[doc(hidden)]
pub use compat::*;
#[doc(inline)]
pub use coverage::{Coverage, CoverageOptions};
#[doc(inline)]
pub use error::{Error, QuorumNotMet, Result};
#[doc(no_inline)]
pub use futures::{Stream, StreamExt, TryStreamExt};
#[doc(inline)]
pub use keyspaces::{Policy, Shard};
#[doc(inline)]
pub use lock::Lock;
#[doc(inline)]
pub use machine::keys::WriteAllOutcome;
#[doc(inline)]
pub use machine::{Cx, Machine, Machines, Merging, Replicated};
#[doc(inline)]
pub use outcome::{Outcome, ReadOptions, Reason, WriteOptions};
#[doc(inline)]
pub use raft::{Raft, RaftError, RaftOptions};
#[doc(inline)]
pub use redis::{Redis, changes};
#[doc(inline)]
pub use registry::{KeyspaceError, KeyspaceInfo};
#[doc(inline)]
pub use retry::{Backoff, Never, RetryPolicy};
#[doc(inline)]
pub use ring::{RingMember, RingSnapshot};
#[doc(inline)]
pub use rkv_messages::handler::{Entries, Handler, HandlerError};
#[doc(inline)]
pub use rkv_quorum::outcome::{ReplicaResult as Replica, ReplicaStatus};
#[doc(inline)]
pub use rkv_quorum::tally::Role as QuorumRole;
#[doc(inline)]
pub use rkv_ring::{NodeName, Partition};
#[doc(inline)]
pub use rkv_yielding::yield_before_park;
#[doc(inline)]
pub use scan::Scan;
#[doc(inline)]
pub use service::{CallOptions, Located, ServiceClient};
#[doc(inline)]
pub use siblings::{CausalContext, Siblings};
#[doc(inline)]
pub use strong::{Data, Strong};
#[cfg(feature = "test-cluster")]
#[doc(inline)]
pub use test_cluster::TestCluster;
#[doc(inline)]
pub use typed::Typed;
#[doc(inline)]
pub use vnodes::Vnodes;
