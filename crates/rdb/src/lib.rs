//! Reads and writes Redis's serialization format: RDB files and DUMP payloads.
//!
//! A value is a sequence of [`Item`]s, whatever its encoding, so a key of any size passes through
//! bounded memory. The crate is pure: the caller supplies the reader or writer.
//!
//! **Invariant:** no input causes a panic, and memory is allocated for bytes that have arrived,
//! never for an announced length.
//!
//! ```
//! use rkv_rdb::{Item, Limits, payload};
//!
//! let items = vec![Item::Member("a".into()), Item::Member("b".into())];
//! let dumped = payload::dump(&items)?;
//! assert_eq!(payload::restore(&dumped, Limits::default())?, items);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Modules, in reading order:
//!
//! - `item`, `error`: the contents of values, and the ways in which reading fails.
//! - `codes`, `crc`: the format's type bytes and opcodes, and its checksum.
//! - `read`: [`FileReader`], and the decoders of all encodings.
//! - `write`: [`FileWriter`], and the encoder of values.
//! - [`payload`]: the payloads of DUMP, RESTORE, FUNCTION DUMP and FUNCTION RESTORE.

mod codes;
mod crc;
mod error;
mod item;
pub mod payload;
mod read;
mod write;

pub use error::{Error, Unsupported};
pub use item::{Consumer, Counters, Group, Item, Pending, StreamId};
pub use read::file::{Entry, FileReader, Key};
pub use read::{CHUNK_BYTES, Limits, Remarks};
pub use write::Dialect;
pub use write::file::FileWriter;
#[doc(hidden)]
pub use write::stream::StreamEncoding;
pub use write::value::{Outline, ValueWriter};
