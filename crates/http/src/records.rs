//! Reads and writes the [records](rkv_api::records) of a keyspace for export and import.
//!
//! [`eventual`] and [`strong`] handle the two kinds of keyspace; [`keyspace`] selects between them.

mod eventual;
pub(crate) mod keyspace;
mod strong;
