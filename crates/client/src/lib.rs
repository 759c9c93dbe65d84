#![doc = include_str!("../README.md")]
//!
//! ## Inside
//!
//! In reading order: [`client`] what can be done · [`builder`] what a client is told · `operation` how one operation finds
//! its way · `routing` which nodes, in which order · `leaders` who leads · `calls` who waits for which reply · `scout` who is there again ·
//! [`retry`] · [`error`] · [`outcome`] · [`service`] · [`typed`] · [`siblings`] · [`strong`] ·
//! [`keyspaces`] · [`machine`].

pub mod builder;
mod calls;
pub mod client;
pub mod error;
pub mod keyspaces;
mod leaders;
pub mod machine;
mod operation;
pub mod outcome;
pub mod retry;
mod routing;
mod scout;
pub mod service;
pub mod siblings;
pub mod strong;
#[cfg(feature = "test-cluster")]
pub mod test_cluster;
pub mod typed;

#[doc(inline)]
pub use builder::Builder;
#[doc(no_inline)]
pub use bytes::Bytes;
#[doc(inline)]
pub use client::Client;
#[doc(inline)]
pub use error::{Error, QuorumNotMet, Result};
#[doc(inline)]
pub use keyspaces::{Policy, Shard};
#[doc(inline)]
pub use machine::{Cx, Machine, Machines, Merging, Replicated};
#[doc(inline)]
pub use outcome::{Outcome, ReadOptions, Reason, WriteOptions};
#[doc(inline)]
pub use retry::{Backoff, Never, RetryPolicy};
#[doc(inline)]
pub use rkv_quorum::outcome::{ReplicaResult as Replica, ResultWord};
#[doc(inline)]
pub use rkv_quorum::tally::Role;
#[doc(inline)]
pub use rkv_ring::{NodeName, Partition};
#[doc(inline)]
pub use rkv_yielding::let_others_go;
#[doc(inline)]
pub use service::{Located, Service};
#[doc(inline)]
pub use siblings::{Context, Siblings};
#[doc(inline)]
pub use strong::{Data, Strong};
#[cfg(feature = "test-cluster")]
#[doc(inline)]
pub use test_cluster::TestCluster;
#[doc(inline)]
pub use typed::Typed;
