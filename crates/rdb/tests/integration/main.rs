//! The crate's integration tests.

mod common;
mod damaged;
mod fixtures;
mod irregular;
mod round_trip;
