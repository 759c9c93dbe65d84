//! Value versions and quorum reads and writes, as pure state machines: no clock, no randomness and
//! no I/O.
//!
//! **Invariant:** a put is acknowledged only when w replica positions store the acknowledged
//! version or a newer one. A write is reported as "not applied" only if it is on no disk and in no
//! message.
//!
//! Modules, in reading order:
//!
//! - [`clock`]: hybrid logical clock and drift detection.
//! - [`object`]: stored versions and how they merge.
//! - [`policy`]: n, r, w, pr and pw of a request.
//! - [`tally`]: counting replies towards a quorum.
//! - [`outcome`]: the result of a request.
//! - [`tracker`]: per-replica state of a request.
//! - [`put`] and [`get`]: one state machine per request.
//! - `batch`: stands in for them while all owners are up and agree.
//! - `full_read`: a read from all owners while too few of them have caught up.
//! - [`repair`]: read repair.
//!
//! `ALGORITHM.md` in this crate states the guarantees and explains why they hold.

#[doc(hidden)]
pub mod batch;
pub mod clock;
mod compat;
#[doc(hidden)]
pub mod full_read;
pub mod get;
pub mod object;
pub mod outcome;
pub mod policy;
pub mod put;
pub mod repair;
pub mod tally;
pub mod tracker;

pub use clock::{Clock, Drift, Timestamp};
#[doc(hidden)]
pub use compat::*;
pub use get::Get;
pub use object::{Collection, CollectionVersion, Expiry, Object, ObjectError, Version};
pub use outcome::{ErrorKind, GetOutcome, PutOutcome, QuorumError, ReplicaResult, ReplicaStatus};
pub use policy::{Defaults, GetOptions, GetPolicy, PolicyError, PutOptions, PutPolicy};
pub use put::{Put, WriteOp};
pub use rkv_ring::{Preflist, ReplicaPosition};
pub use tally::Role;
pub use tracker::{Liveness, Rejection, ReplicaRequestId};

#[cfg(test)]
mod fixtures;
#[cfg(test)]
mod partition_tests;
