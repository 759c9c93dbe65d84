//! Finds the data that a leader deletes in the background.
//!
//! - [`expiry_index`]: the keys with a TTL, in order of expiry.
//! - `sweep`: the elements of dropped collections.
//! - [`access`], [`footprint`]: the use and the size of keys, for eviction.

pub mod access;
pub mod expiry_index;
pub mod footprint;
pub(crate) mod sweep;
