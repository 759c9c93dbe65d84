//! The record of the corruption that an open store has found, and of the data lost to it.
//!
//! - [`loss`]: the lost key ranges, until their owners have rebuilt them.
//! - [`loss_file`]: keeps that list across restarts.
//! - `corruption`: the record that all layers of a store share.
//! - `scrub`: the position and result of a search for corruption.

pub(crate) mod corruption;
pub mod loss;
pub mod loss_file;
pub(crate) mod scrub;
