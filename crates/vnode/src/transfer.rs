//! The limits and progress that all transfers share: handoffs, hint delivery and anti-entropy.
//!
//! - [`permits`]: limits the number of concurrent transfers.
//! - [`budget`]: limits their bandwidth.
//! - `backoff`: the delay before a failed transfer is retried.
//! - [`progress`]: the progress and rate of one transfer.
//! - `rejection`: the message for a peer's rejection.
//! - `scan_budget`: the read rate of expiry and reaping.

pub(crate) mod backoff;
pub mod budget;
pub mod permits;
pub mod progress;
pub(crate) mod rejection;
pub(crate) mod scan_budget;

#[doc(hidden)]
pub use crate::compat::throttle;
