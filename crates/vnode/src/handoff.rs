//! TODO: describe this directory.

pub mod hint_drain;
pub mod source;
pub mod target;
