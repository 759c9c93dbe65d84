//! TODO: describe this directory.

pub mod cached;
pub mod checksum;
pub(crate) mod fence;
pub mod reopen;
