//! The wrappers around a disk engine. Each implements [`Backend`](crate::Backend) itself.
//!
//! From the engine upwards:
//!
//! - [`checksum`]: value checksums.
//! - [`cached`]: caches of entries and key intervals. The [WAL](crate::wal) is above them.
//! - [`reopen`]: handling of full disks, and reopening of failed engines.
//! - `fence`: fails the reads that lost data affects.

pub mod cached;
pub mod checksum;
pub(crate) mod fence;
pub mod reopen;
