//! TODO: describe this directory.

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
