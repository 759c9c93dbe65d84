//! Redis's data types and commands, implemented over an ordered key-value table.
//!
//! The crate is pure: it has no replication, I/O, clock or source of randomness. The leader of a
//! strong keyspace evaluates each command once, and the resulting writes and reply go into the Raft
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
//! - [`table`]: the read interface to the store.
//! - [`changes`], `index`: buffered writes over a table, and their index.
//! - [`budget`]: the work and memory that a request may use.
//! - [`key_layout`]: the layout of store keys.
//! - `format`: the version of the stored data format.
//! - [`evaluation`]: evaluates the commands of one log entry.
//! - [`command`], `error`: command lookup, and the ways in which a command can fail.
//! - `head`, `pack`: a key's metadata record, and the encoding of small collections.
//! - `elements`, `hidden`, `displaced`: a large collection's entries, its lazily deleted ranges,
//!   and its location after RENAME.
//! - `string`: plain and segmented strings.
//! - `members`, `member_order`: the fields of a hash and the members of a set, and their order.
//! - `field_ttls`: the stored form of the TTLs of hash fields.
//! - `sorted_set`, `score`, `ranking`, `blocks`, `block_cache`: sorted sets and their rank index.
//! - `list`: lists.
//! - `stream`, `consumers`: streams and consumer groups.
//! - `decimal`, `hyperloglog`, `geo`: exact addition, HyperLogLogs and geohashes.
//! - `serialization`: values as the items of DUMP payloads.
//! - [`stored_key`]: small values, decoded for backups.
//! - `commands`: the handlers, with one file per command family.
//! - `events`: keyspace events.
//! - [`expiry_index`]: the keys with a TTL, in order of expiry.
//! - `import_position`: the replication position of a keyspace that is being imported.
//! - [`sweep`]: background deletion of dropped collections.
//! - [`access`], [`footprint`]: the use and the size of keys, for eviction.

pub mod access;
mod block_cache;
mod blocks;
pub mod budget;
pub mod changes;
mod clock_offset;
pub mod command;
mod commands;
mod compat;
mod consumers;
mod counts;
mod decimal;
mod displaced;
mod elements;
mod error;
pub mod evaluation;
mod events;
pub mod expiry_index;
mod field_ttls;
pub mod footprint;
mod format;
mod geo;
mod head;
mod hidden;
mod hyperloglog;
mod import_position;
mod index;
pub mod key_layout;
mod list;
mod member_order;
mod members;
mod pack;
mod ranking;
mod score;
mod serialization;
mod sorted_set;
pub mod stored_key;
mod stream;
mod string;
mod sweep;
pub mod table;

pub use block_cache::BlockCache;
pub use budget::{Allowance, Budget, Exceeded};
pub use changes::{Changes, Write, apply, range_back_over, range_over};
pub use clock_offset::ClockOffset;
pub use command::Spec;
pub use commands::sorted_ranges::shortlist::Shortlist;
pub use commands::walk::{ExpiryScan, scan_from, scan_slot};
#[doc(hidden)]
pub use compat::*;
pub use counts::Counts;
pub use displaced::{has_displaced, relocate};
pub use evaluation::{Context, Evaluation, Limits, Outcome};
pub use events::{EventClasses, KeyEvent};
pub use format::Format;
pub use import_position::import_position;
pub use index::WriteIndex;
pub use key_layout::KeyPrefix;
pub use score::number as parse_score;
pub use sweep::{ended, notes, sweep};
pub use table::{EmptyTable, Entry, ReadError, Table};
