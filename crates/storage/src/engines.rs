//! The storage engines, which implement [`Backend`](crate::Backend).
//!
//! - [`memory`]: the volatile engine, which also serves as the WAL's memtable. It uses
//!   [`prefetch`].
//! - [`fjall`]: layout 1 of the default backend.
//! - `lsm`, `upgrade`: layout 2 of the default backend, and the migration to it.
//! - [`sled`]: the sled backend.
//! - [`custom`]: engines that a program supplies.
//! - `preimage`: snapshots for the engines that have none.

pub mod custom;
#[cfg(feature = "fjall")]
pub mod fjall;
#[cfg(feature = "fjall")]
pub(crate) mod lsm;
pub mod memory;
pub mod prefetch;
pub(crate) mod preimage;
#[cfg(feature = "sled")]
pub mod sled;
#[cfg(feature = "fjall")]
pub(crate) mod upgrade;
