//! The load generator behind `rkv bench`.
//!
//! A [`Plan`] describes a run. [`run`](run::run) executes it and returns a [`Summary`].
//!
//! **Invariant:** every operation that was started is counted once, as a latency or as an error,
//! and every operation that was due but never started is reported. The sequence of operations
//! depends only on the seed, never on the clock. Their timing depends only on the mode.
//!
//! Modules, in reading order:
//!
//! - [`plan`]: the settings of a run.
//! - [`mix`], [`keys`], [`values`], [`seed`]: operation types, keys, values and random numbers.
//! - `script`: combines these into a worker's next operation.
//! - `own_puts`: remembers a worker's writes, to verify its reads.
//! - `schedule`: when an operation is due, in a closed or an open loop.
//! - `pacer`, `alarm`: release a worker at that time, with a high-resolution timer.
//! - [`template`]: the commands of a custom service.
//! - `driver`: sends operations to the target.
//! - `worker`: the loop of one worker.
//! - `load`: preloads keys.
//! - `report`, `ledger`: the workers' measurements, and their aggregation on a separate thread.
//! - `files`, `progress`, `events`: result files, progress output and external events.
//! - [`summary`], `ratio`, `machine`: the results, the comparison of two targets, and the host.
//! - [`mod@run`]: executes a run from start to finish.
//! - `open_loop`: paces the requests of other tools.

mod alarm;
mod compat;
mod driver;
mod events;
mod files;
pub mod keys;
mod ledger;
mod load;
mod machine;
pub mod mix;
#[doc(hidden)]
pub mod open_loop;
mod own_puts;
mod pacer;
pub mod plan;
mod progress;
mod ratio;
mod report;
pub mod run;
mod schedule;
mod script;
pub mod seed;
pub mod summary;
pub mod template;
pub mod values;
mod worker;

#[doc(hidden)]
pub use compat::*;
pub use plan::{BenchError, Driver, Mode, Plan, Quorum, RunLength, ServiceCommands};
pub use run::{Finished, run};
pub use summary::Summary;
