//! TODO: describe this directory.

pub mod budget;
pub mod permits;
pub mod progress;
pub mod throttle;
