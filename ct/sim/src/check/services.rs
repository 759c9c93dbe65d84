//! The invariants of user-defined services.
//!
//! | file | invariant |
//! |---|---|
//! | [`output_gate`] | 50: a majority has the versions that a reply, message or future reveals |
//! | [`fresh_reads`] | 50: a read includes the writes that were acknowledged before it |
//! | [`executors`] | 51: a partition has one executor |
//! | [`exactly_once`] | 52: with only planned changes, increments, timers and messages apply once |
//! | [`at_least_once`] | 53: acknowledged inserts, timers and messages are never lost |
//! | [`indexes`] | 54: the indexes of timers and messages agree with the entries |
//!
//! The handler in `services/counters.rs` checks its cache (54) and the actor's lock (55).
//! [`replicas`] reads the rings and disks for these checks. [`late_timers`] is the exemption from 53.

pub(crate) mod at_least_once;
pub(crate) mod exactly_once;
pub(crate) mod executors;
pub(crate) mod fresh_reads;
pub(crate) mod indexes;
pub(crate) mod late_timers;
pub(crate) mod output_gate;
pub(crate) mod replicas;
