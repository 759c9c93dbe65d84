//! The ordered key-value table that holds a keyspace, and buffered writes to it.
//!
//! - [`key_layout`]: the layout of store keys.
//! - [`table`], `visit`: the read interface.
//! - [`changes`], `write_index`: buffered writes over a table, and their index.
//! - [`budget`]: the work and memory that a request may use.

pub mod budget;
pub mod changes;
pub mod key_layout;
pub mod table;
pub(crate) mod visit;
pub(crate) mod write_index;
