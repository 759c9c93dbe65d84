//! The small files in a node's data directory, beside the store.
//!
//! - [`files`] and [`permissions`]: atomic writes and file modes.
//! - [`identity`]: the node's identity.
//! - [`ring_file`]: the ring. `ring_disk` injects faults into its writes.

pub mod files;
pub mod identity;
pub mod permissions;
pub(crate) mod ring_disk;
pub mod ring_file;
