//! Redis's data types and commands, implemented over an ordered key-value table.
//!
//! The crate is pure: it has no replication, I/O, clock or source of randomness. The leader of a
//! Raft keyspace evaluates each command once, and the resulting writes and reply go into the Raft
//! log.
//!
//! **Invariant:** state changes only through the returned writes, and a command that replies with
//! an error writes nothing.
//!
//! ```
//! use std::collections::BTreeMap;
//! use bytes::Bytes;
//! use rkv_types::{Context, Evaluation};
//!
//! let mut table = BTreeMap::<Bytes, Bytes>::new();
//! let mut evaluation = Evaluation::new(&table, Context::default());
//! let reply = evaluation.run(&[Bytes::from("INCR"), Bytes::from("visits")])?;
//! assert_eq!(reply, rkv_resp::Reply::Integer(1));
//! let outcome = evaluation.finish();
//! rkv_types::apply(&mut table, outcome.writes);
//! # Ok::<(), rkv_types::ReadError>(())
//! ```
//!
//! Modules, in reading order:
//!
//! - [`store`]: the table, the layout of its keys, and buffered writes.
//! - `encoding`: the stored form of values.
//! - [`evaluation`]: evaluates the commands of one log entry.
//! - [`command`], `error`: command lookup, and the ways in which a command can fail.
//! - `elements`: the separately stored entries of a large collection.
//! - [`values`]: strings, lists, hashes, sets, sorted sets and streams.
//! - `key_scan`: iteration over all keys.
//! - `commands`: the handlers, with one file per command family.
//! - `events`: keyspace events.
//! - [`reclaim`]: expiry, eviction and the deletion of dropped collections.
//! - `import_position`: the replication position of a keyspace that is being imported.
//! - [`replay`]: applies the store writes of another keyspace.

pub mod command;
mod commands;
mod compat;
mod elements;
mod encoding;
mod error;
pub mod evaluation;
mod events;
mod import_position;
mod key_scan;
pub mod reclaim;
pub mod replay;
pub mod store;
pub mod values;

pub use command::Spec;
pub use commands::sorted_ranges::shortlist::Shortlist;
#[doc(hidden)]
pub use compat::*;
pub use elements::displaced::{has_displaced, relocate};
pub use encoding::format::Format;
pub use encoding::head::plain_string;
pub use encoding::score::number as parse_score;
pub use evaluation::clock_offset::ClockOffset;
pub use evaluation::counts::Counts;
pub use evaluation::{Context, Evaluation, Limits, Outcome};
pub use events::{EventClasses, KeyEvent};
pub use import_position::import_position;
pub use key_scan::{scan_from, scan_slot};
pub use reclaim::sweep::{ExpiryScan, ended, notes, sweep};
pub use store::budget::{Allowance, Budget, Exceeded};
pub use store::changes::{Changes, Write, apply, range_back_over, range_over};
pub use store::key_layout::KeyPrefix;
pub use store::table::{EmptyTable, Entry, ReadError, Table};
pub use store::visit::{Order, Visitor, visit_heads_over, visit_over};
pub use store::write_index::WriteIndex;
pub use values::rank::block_cache::BlockCache;
