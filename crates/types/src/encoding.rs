//! The stored form of values.
//!
//! - `format`: the version of the stored data format.
//! - `head`: a key's metadata record.
//! - `pack`, `entry_buffer`: the elements of a small collection, stored and opened.
//! - `field_ttls`: the TTLs of hash fields.
//! - `score`: sorted set scores.

pub(crate) mod entry_buffer;
pub(crate) mod field_ttls;
pub(crate) mod format;
pub(crate) mod head;
pub(crate) mod pack;
pub(crate) mod score;
