//! Converts between records and the values of an RDB file.
//!
//! - [`Chunker`] turns the items of a value into records
//! - `Assembler` turns the lines of an export into keys, each a `SpooledKey` that writes its items

#[cfg(feature = "json")]
mod assembler;
mod chunker;
#[cfg(feature = "json")]
mod spooled_key;

#[cfg(feature = "json")]
pub use assembler::Assembler;
pub use chunker::Chunker;
#[cfg(feature = "json")]
pub use spooled_key::SpooledKey;
