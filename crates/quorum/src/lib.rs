//! Value versions and quorum reads and writes, as pure state machines: no clock, no randomness and
//! no I/O.
//!
//! **Invariant:** a put is acknowledged only when w replica positions store exactly the
//! acknowledged version. A write is reported as "not applied" only if it is on no disk and in no
//! message.
//!
//! Modules, in reading order:
//!
//! - [`clock`]: hybrid logical clock and drift detection.
//! - [`object`]: stored versions and how they merge.
//! - [`policy`]: n, r, w, pr and pw of a request.
//! - [`tally`]: counting replies towards a quorum.
//! - [`outcome`]: the result of a request.
//! - [`roster`]: per-replica state of a request.
//! - [`put`] and [`get`]: one state machine per request, each with a fast path.
//! - [`repair`]: read repair.
//!
//! `ALGORITHM.md` in this crate states the guarantees and explains why they hold.

pub mod clock;
mod fast_tracker;
pub mod get;
pub mod object;
pub mod outcome;
pub mod policy;
pub mod put;
pub mod repair;
pub mod roster;
pub mod tally;

pub use clock::{Clock, Drift, Stamp};
pub use get::Get;
pub use object::{Birth, Collection, Deadline, Object, ObjectError, Under, Version};
pub use outcome::{ErrorKind, GetOutcome, PutOutcome, QuorumError, ReplicaResult, ResultWord};
pub use policy::{Defaults, GetOptions, GetPolicy, PolicyError, PutOptions, PutPolicy};
pub use put::{Draft, Put};
pub use rkv_ring::{Place, Preflist};
pub use roster::{Ask, Refusal};
pub use tally::Role;

#[cfg(test)]
mod fast_path_tests;
#[cfg(test)]
mod strict_tests;
