//! TODO: describe this directory.

pub(crate) mod sweep;
pub(crate) mod reaping;
pub(crate) mod collections;
pub(crate) mod expiry;

