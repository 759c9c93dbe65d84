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
mod compat;
pub mod contract;
pub mod disk;
pub mod engines;
pub mod error;
pub mod faults;
pub mod integrity;
pub mod key_encoding;
pub mod layers;
mod memory_limits;
pub mod open;
pub mod problem;
pub mod salvage;
pub mod store;
pub mod wal;

pub use backend::discard::{Discard, PrefixSet};
pub use backend::layout::{Compacted, Layout};
pub use backend::page::Direction;
pub use backend::{Backend, BackendKind, Batch, CompactionStats, Op, Scan, Stats};
#[doc(hidden)]
pub use compat::*;
pub use disk::set_aside::folders_set_aside;
pub use engines::custom::{CustomBackend, Engine};
pub use error::{Error, OpenError};
pub use faults::{BadBlocks, DiskFault, Faults};
pub use integrity::loss::{Loss, LossExtent, Losses, Owner};
pub use integrity::scrub::ScrubStep;
pub use key_encoding::{Space, StoreKey};
pub use memory_limits::{MemoryLimits, MemoryUse};
pub use open::{
    OnDamage, Opened, Sizes, loss_is_known, open, open_backend, open_backend_with, open_sized,
    open_within,
};
pub use problem::{Problem, ProblemKind};
pub use store::backoff::Backoff;
pub use store::commit::{DeferredWakeup, defer_wakeup};
pub use store::{
    Done, Durability, Job, Listener, Snapshot, Store, WriteResult, WriteTicket, start, start_within,
};
