//! The data types, on which the command handlers operate.
//!
//! - `string`: plain and segmented strings.
//! - `list`: lists.
//! - `members`, `member_order`: the fields of a hash and the members of a set, and their order.
//! - `sorted_set`, `rank`: sorted sets and their rank index.
//! - `algebra`: unions, intersections and differences.
//! - `stream`, `consumers`: streams and consumer groups.
//! - `decimal`, `hyperloglog`, `geo`: exact addition, HyperLogLogs and geohashes.
//! - `serialization`: values as the items of DUMP payloads.
//! - [`stored_key`]: small values, decoded for backups.

pub(crate) mod algebra;
pub(crate) mod consumers;
pub(crate) mod decimal;
pub(crate) mod geo;
pub(crate) mod hyperloglog;
pub(crate) mod list;
pub(crate) mod member_order;
pub(crate) mod members;
pub(crate) mod rank;
pub(crate) mod serialization;
pub(crate) mod sorted_set;
pub mod stored_key;
pub(crate) mod stream;
pub(crate) mod string;
