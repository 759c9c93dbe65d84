//! Versions of values, and when a quorum is reached. Pure: no clock, no randomness, no I/O.
//!
//! **Invariant:** a put is acknowledged only when w places hold exactly the acknowledged version, and "not applied" is said
//! only of a write that is on no disk and in no message.
//!
//! In reading order: [`clock`] hybrid logical time · [`object`] versions and their merge · [`policy`] n, r, w, pr, pw ·
//! [`tally`] counts answers · [`outcome`] the result of a request · [`roster`] which replicas were asked, and their state ·
//! [`put`] and [`get`] one request each, with its fast path · [`repair`] replicas that are behind.
//! `ALGORITHM.md` in this crate has the promises and the argument for them.

pub mod clock;
pub mod get;
pub mod object;
pub mod outcome;
pub mod policy;
pub mod put;
pub mod repair;
pub mod roster;
mod row;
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
