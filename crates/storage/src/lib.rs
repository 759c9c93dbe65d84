//! Storage engines behind a common interface, with a write-ahead log (WAL) and group commit.
//!
//! **Invariant:** jobs are applied atomically and in submission order, and each completes exactly
//! once. On a disk backend, a completed job has been flushed to the operating system.
//!
//! Modules, in reading order:
//!
//! - [`order`]: key encoding and sort order.
//! - [`error`]: error types.
//! - [`backend`]: the engine interface.
//! - [`memory`], [`sled`], [`fjall`]: the engines. `preimage` adds snapshots to sled.
//! - [`cached`]: a cache of recently used entries.
//! - [`checked`]: value checksums.
//! - [`logged`]: the WAL and memtables in front of an engine.
//! - [`healing`]: handling of full disks, and reopening of failed engines.
//! - [`open`](mod@open): opens a data directory and assembles these layers.
//! - [`store`]: the interface that the rest of a node uses.
//! - [`direct`]: the store for volatile engines, without a writer thread.
//! - [`commit`]: the store for disk engines, with group commit.
//! - `commit_wait`, `backoff`: how long and how often group commit waits for more writes.
//! - [`prefetch`]: CPU cache prefetching.
//! - [`problem`]: problem reports for operators.
//! - `disk_latency`: slow disk detection.
//! - [`faults`]: fault injection.
//!
//! This crate's `README.md` describes the guarantees of each layer.

pub mod backend;
mod backoff;
pub mod cached;
pub mod checked;
pub mod commit;
mod commit_wait;
pub mod direct;
mod disk_latency;
pub mod error;
pub mod faults;
pub mod fjall;
pub mod healing;
pub mod logged;
pub mod memory;
pub mod open;
pub mod order;
pub mod prefetch;
mod preimage;
pub mod problem;
pub mod sled;
pub mod store;

pub use backend::{Backend, BackendKind, Batch, Op, Scan, Stats};
pub use backoff::Backoff;
pub use error::Error;
pub use faults::{DiskFault, Faults};
pub use open::{Opened, Sizes, folders_set_aside, loss_is_known, open, open_sized};
pub use order::{Space, StoreKey};
pub use problem::{Problem, ProblemKind};
pub use store::{Awaited, Done, Durability, Ended, Job, Listener, Snapshot, Store, start};
