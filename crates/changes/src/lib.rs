//! The consumer's side of a Raft keyspace's change log, for watches, backups and standby clusters.
//!
//! **Invariant:** a reader returns exactly the committed changes after its position, in increasing
//! positions, or [`Error::Compacted`]. It also fails if the position is from another history.
//!
//! The crate performs no I/O and needs no runtime. Its futures wait only for a [`Transport`], so
//! the simulator runs them unchanged.
//!
//! Modules in reading order:
//!
//! - `position`: a place in the log of a keyspace.
//! - `history`: decides whether a position belongs to the keyspace's history.
//! - `record`: the store writes of one log entry.
//! - `change`: the effect of an entry on one key.
//! - `transport` and `error`: the way to a keyspace's shards.
//! - [`protocol`]: the requests to one shard.
//! - `fan_out`: sends a request to all shards while they split and merge.
//! - `reader`: merges their replies; `peek` waits for a record without merging them.
//! - `query`: the Redis commands that read the log.
//! - `status`: retention and the consumers' lag.
//! - [`mirror`]: applies a base and records to another keyspace.
//! - `events`: the keyspace events that records carry for a standby.
//! - `quorum`: the records and the state of a quorum keyspace's log.

mod change;
mod error;
#[doc(hidden)]
pub mod events;
mod fan_out;
#[doc(hidden)]
pub mod history;
pub mod mirror;
mod peek;
mod position;
pub mod protocol;
mod query;
#[doc(hidden)]
pub mod quorum;
mod reader;
mod record;
mod status;
mod transport;

pub use change::{Change, ChangeKind, KeyFilter};
pub use error::Error;
#[doc(hidden)]
pub use history::BaseProof;
pub use position::{InvalidPosition, Position};
pub use query::Query;
pub use reader::{BasePage, Page, Reader};
pub use record::{Cause, ChangedKeys, Record, RecordContents, RecordHeader, Write};
pub use status::{ConsumerStatus, Status};
pub use transport::{Endpoint, Transport};
