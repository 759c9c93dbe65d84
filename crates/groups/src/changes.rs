//! A shard's part of the change log, which `rkv_changes` reads.
//!
//! Applying an entry with writes also stores its record, in the same batch and as part of the
//! replicated state. Snapshots therefore carry the log, and any leader can serve it.
//!
//! - `retention`: the replicated metadata, and the entry that changes it.
//! - `branches`: the points at which the history may have forked.
//! - `rows`: the stored records.
//! - `writer`: applies entries to the log.
//! - `trim` and `space`: decide which records to release.
//! - `page`: reads records and bases.
//! - `key_changes`: turns a record into the changes that a watch reports.
//! - `request`: carries the requests of a `Transport`.

mod branches;
mod key_changes;
pub(crate) mod page;
mod request;
pub(crate) mod retention;
pub(crate) mod rows;
pub(crate) mod space;
pub(crate) mod trim;
pub(crate) mod writer;

use bytes::Bytes;
use rkv_types::Write;

use crate::evaluate::outcome::Outcome;
use crate::request::client_writes;

pub use request::endpoint_result;

/// Returns whether the body of a log entry flushes its shard, and its writes. `None` if it changes
/// no data. A simulator compares these with the change log.
pub fn logged_writes(body: Bytes) -> Option<(bool, Vec<Write>)> {
    let (_, body) = client_writes::decode(body)?;
    let outcome = Outcome::decode(body, None).filter(Outcome::changes)?;
    Some((outcome.empties, outcome.writes))
}
