//! Storage engines behind a common interface, with a write-ahead log (WAL) and group commit.
//!
//! **Invariant:** jobs are applied atomically and in submission order, and each completes exactly
//! once. On a disk backend, a completed job has been flushed to the operating system.
//!
//! Modules, in reading order:
//!
//! - [`key_encoding`]: key encoding and sort order. `key_filter` is a Bloom filter of keys.
//! - [`error`], [`problem`]: errors, and problem reports for operators.
//! - `backend_kind`, `memory_limits`: the choice of an engine, and the sizes of its buffers.
//! - [`disk`]: the storage directory and free disk space.
//! - [`integrity`]: the record of corruption and lost data.
//! - [`backend`]: the engine interface.
//! - [`engines`]: the memory, fjall, sled and custom engines.
//! - [`wal`]: the WAL and memtables in front of an engine.
//! - [`layers`]: checksums, the entry cache, reopening after a failure, and the fence around
//!   losses.
//! - [`open`](mod@open): opens a data directory and assembles the engine, the WAL and the layers.
//! - [`store`]: the interface that the rest of a node uses, with group commit.
//! - `fetch`: the reader threads that overlap the reads of a slow disk.
//! - [`salvage`]: reads a damaged store offline.
//! - [`contract`], [`faults`]: the tests that every engine must pass, and fault injection.
//! - `steps`: the stall detector, which times the steps of the threads that requests share.
//! - `file_budget`: the shares of the open file limit.
//! - `stall_factor`: longer failure detection, for tests on a busy host.
//!
//! This crate's `README.md` describes the guarantees of each layer. The Cargo features `fjall`
//! and `sled` select the disk engines.

// Shared modules have helpers that only the disk engines use.
#![cfg_attr(not(feature = "fjall"), allow(dead_code))]

pub mod backend;
mod backend_kind;
mod compat;
pub mod contract;
pub mod disk;
pub mod engines;
pub mod error;
pub mod faults;
#[doc(hidden)]
pub mod fetch;
#[doc(hidden)]
pub mod file_budget;
pub mod integrity;
pub mod key_encoding;
mod key_filter;
pub mod layers;
mod memory_limits;
pub mod open;
pub mod problem;
pub mod salvage;
#[doc(hidden)]
pub mod stall_factor;
#[doc(hidden)]
pub mod steps;
pub mod store;
pub mod wal;

pub use backend::discard::{Discard, PrefixSet};
pub use backend::layout::{Compacted, Layout};
pub use backend::page::Direction;
pub use backend::span::{Caching, RangeCursor, Span, SpanRequest};
pub use backend::{Backend, Batch, CompactionStats, Op, Scan, Stats};
pub use backend_kind::BackendKind;
#[doc(hidden)]
pub use compat::*;
pub use disk::set_aside::folders_set_aside;
pub use engines::custom::{CustomBackend, Engine};
pub use error::{Error, OpenError};
pub use faults::{BadBlocks, DiskFault, Faults};
pub use integrity::loss::{Loss, LossExtent, Losses, Owner};
pub use integrity::scrub::ScrubStep;
pub use key_encoding::{Space, StoreKey};
pub use memory_limits::{MemoryLimits, MemoryUse, Sizes};
pub use open::{
    OnDamage, Opened, loss_is_known, open, open_backend, open_backend_with, open_sized, open_within,
};
pub use problem::{Problem, ProblemKind};
pub use store::backoff::Backoff;
pub use store::commit::{DeferredWakeup, defer_wakeup};
pub use store::{
    Done, Durability, Job, Listener, Snapshot, Store, WriteResult, WriteTicket, start, start_within,
};
