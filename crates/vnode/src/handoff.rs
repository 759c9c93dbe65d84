//! The protocols that hand data to its owners.
//!
//! - [`source`], [`target`]: the two sides of an ownership handoff session.
//! - [`hint_drain`]: one pass of hinted handoff. `hint_delivery` schedules the passes.

pub(crate) mod hint_delivery;
pub mod hint_drain;
pub mod source;
pub mod target;
