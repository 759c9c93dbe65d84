//! The protocols that hand data to its owners.
//!
//! - [`source`], [`target`]: the two sides of an ownership handoff session.
//! - [`hint_drain`]: hinted handoff.

pub mod hint_drain;
pub mod source;
pub mod target;
