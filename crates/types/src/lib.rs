//! Redis's data types and their commands, over an ordered table of entries.
//!
//! Pure: no replication, no I/O, no clock, no randomness of its own. The leader of a strong keyspace evaluates each command
//! once; what it writes, and its reply, go into the log. **Invariant:** nothing is changed but through the writes that come
//! out, and a command that answers with an error writes nothing.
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
//! # Ok::<(), rkv_types::Unreadable>(())
//! ```
//!
//! In reading order: [`table`] what is read · [`changes`] what was written so far, over it, `index` finds a write · [`place`] where entries lie ·
//! [`evaluation`] one entry of the log, a command or several · [`command`] finds a command's row · `head` a key's own
//! entry · `members` fields of a hash, members of a set ·
//! `sorted_set`, `ranking`, `blocks`, `known_blocks` those with scores · `list` elements in a row · `stream` entries with ids, `consumers` who reads them together · `hyperloglog` counts in strings, `geo` places in sorted sets · `commands/` one file for each family of commands · `events` what subscribers hear of them · [`sweep`] what large collections leave.

mod blocks;
pub mod changes;
pub mod command;
mod commands;
mod consumers;
mod decimal;
pub mod evaluation;
mod events;
mod geo;
mod head;
mod hyperloglog;
mod index;
mod known_blocks;
mod list;
mod members;
mod pack;
pub mod place;
mod ranking;
mod refusal;
mod score;
mod sorted_set;
mod stream;
mod sweep;
pub mod table;

pub use changes::{Changes, Write, apply, range_back_over, range_over};
pub use command::Spec;
pub use commands::walk::{Ended, scan_from, scan_slot};
pub use evaluation::{Context, Evaluation, Limits, Outcome};
pub use events::{EventClasses, KeyEvent};
pub use index::WriteIndex;
pub use known_blocks::KnownBlocks;
pub use place::Place;
pub use sweep::{ended, notes, sweep};
pub use table::{Entry, Nothing, Table, Unreadable};
