//! Storage engines behind a common interface, with a write-ahead log (WAL) and group commit.
//!
//! **Invariant:** jobs are applied atomically and in submission order, and each completes exactly
//! once. On a disk backend, a completed job has been flushed to the operating system.
//!
//! Modules, in reading order:
//!
//! - [`key_encoding`]: key encoding and sort order.
//! - [`error`]: error types.
//! - [`backend`]: the engine interface. `page` has the direction and limit of a range read.
//! - `dir_watch`: detects that the directory of an open store is gone.
//! - `page_cache`: makes reads of a file reach the disk.
//! - [`layout`]: the versions of the disk layout.
//! - [`memory`], [`sled`], [`fjall`]: the engines. `preimage` adds snapshots to those
//!   without.
//! - [`custom`]: engines that a program supplies. [`contract`] tests them and the built-in ones.
//! - `lsm`, `upgrade`: layout 2 of the fjall backend, and the migration to it.
//! - [`discard`]: removal of unused key prefixes.
//! - [`cached`]: a cache of recently used entries.
//! - [`checksum`]: value checksums.
//! - [`loss`]: data that was lost to corruption. `scrub` has the steps that search for it.
//! - `corruption`, [`loss_file`]: the shared and the durable record of losses.
//! - [`wal`]: the WAL and memtables in front of an engine.
//! - [`reopen`]: handling of full disks, and reopening of failed engines.
//! - `fence`: fails the reads that lost data affects.
//! - `headroom`, [`ballast`]: the disk space that is kept free, and that which is held back.
//! - [`open`](mod@open): opens a data directory and assembles these layers.
//! - [`set_aside`]: keeps damaged stores and files until they have been rebuilt.
//! - [`store`]: the interface that the rest of a node uses.
//! - [`direct`]: the store for volatile engines, without a writer thread.
//! - [`commit`]: the store for disk engines, with group commit.
//! - `commit_wait`, `backoff`: how long and how often group commit waits for more writes.
//! - `memory_limits`: the sizes of caches, memtables and the commit queue.
//! - [`prefetch`]: CPU cache prefetching.
//! - [`problem`]: problem reports for operators.
//! - `disk_latency`: slow disk detection.
//! - [`salvage`]: reads a damaged store offline.
//! - [`faults`]: fault injection.
//!
//! This crate's `README.md` describes the guarantees of each layer. The Cargo features `fjall`
//! and `sled` select the disk engines.

// Shared modules have helpers that only the disk engines use.
#![cfg_attr(not(feature = "fjall"), allow(dead_code))]

pub mod backend;
mod backoff;
pub mod ballast;
pub mod cached;
pub mod checksum;
pub mod commit;
mod commit_wait;
mod compat;
pub mod contract;
mod corruption;
pub mod custom;
mod dir_watch;
pub mod direct;
pub mod discard;
mod disk_latency;
pub mod error;
pub mod faults;
mod fence;
#[cfg(feature = "fjall")]
pub mod fjall;
mod headroom;
pub mod key_encoding;
pub mod layout;
pub mod loss;
pub mod loss_file;
#[cfg(feature = "fjall")]
mod lsm;
pub mod memory;
mod memory_limits;
pub mod open;
mod page;
mod page_cache;
pub mod prefetch;
mod preimage;
pub mod problem;
pub mod reopen;
pub mod salvage;
mod scrub;
pub mod set_aside;
#[cfg(feature = "sled")]
pub mod sled;
pub mod store;
#[cfg(feature = "fjall")]
mod upgrade;
pub mod wal;

pub use backend::{Backend, BackendKind, Batch, CompactionStats, Op, Scan, Stats};
pub use backoff::Backoff;
pub use commit::{DeferredWakeup, defer_wakeup};
#[doc(hidden)]
pub use compat::*;
pub use custom::{CustomBackend, Engine};
pub use discard::{Discard, PrefixSet};
pub use error::{Error, OpenError};
pub use faults::{BadBlocks, DiskFault, Faults};
pub use key_encoding::{Space, StoreKey};
pub use layout::{Compacted, Layout};
pub use loss::{Loss, LossExtent, Losses, Owner};
pub use memory_limits::{MemoryLimits, MemoryUse};
pub use open::{
    OnDamage, Opened, Sizes, loss_is_known, open, open_backend, open_backend_with, open_sized,
    open_within,
};
pub use page::Direction;
pub use problem::{Problem, ProblemKind};
pub use scrub::ScrubStep;
pub use set_aside::folders_set_aside;
pub use store::{
    Done, Durability, Job, Listener, Snapshot, Store, WriteResult, WriteTicket, start, start_within,
};
