//! TODO: describe this directory.

pub mod anti_entropy;
pub mod catch_up;
pub mod merkle_diff;
pub mod range_diff;
pub(crate) mod read_barrier;
