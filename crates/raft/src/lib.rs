//! One replica of a Raft group as a pure state machine, without I/O, clocks or system randomness.
//!
//! **Invariant:** an entry that is committed on a majority's disks is never lost or changed, and
//! every replica applies entries in the same order.
//!
//! A driver passes [`Event`]s to a [`Group`] and executes its [`Effect`]s: it persists [`Record`]s,
//! sends [`Message`]s, applies committed entries, and ticks the group at [`Group::due`]. The
//! crate's `README.md` lists the guarantees and the driver's obligations.
//!
//! In reading order:
//!
//! - [`id`]: identifiers of groups, replicas and log positions
//! - [`event`]: the inputs and outputs of a replica
//! - [`group`]: the state machine
//! - [`message`]: messages between replicas
//! - [`entry`]: the log format
//! - [`record`]: persistent state
//! - [`members`]: voters and learners
//! - [`session`]: deduplication of retried commands
//! - [`tombstone`]: tombstones of removed replicas

mod clock;
mod compat;
mod core;
pub mod entry;
pub mod event;
mod fault;
pub mod group;
pub mod id;
mod log;
pub mod members;
pub mod message;
mod progress;
pub mod record;
mod rng;
pub mod session;
pub mod tombstone;

#[doc(hidden)]
pub use clock::LogClock;
pub use clock::LoggedClock;
#[doc(hidden)]
pub use compat::*;
pub use entry::{CommandId, Content, Entry, EntryError, Proposal};
pub use event::{Effect, Event, Options, Rejection, Role};
pub use fault::Fault;
#[doc(hidden)]
pub use group::ReadAuthority;
pub use group::{ArchiveRead, Group, OpenError, ReplicaRole, Status, StepDown, VoteGuard};
pub use id::{GroupId, Position, ReplicaId, RequestId, StoreAddress, StoreId};
pub use members::Members;
pub use message::{Append, Message, TrafficClass};
pub use record::{PersistentState, Record, SnapshotMeta, Vote};
pub use session::{CLIENT_SESSION_TTL_MS, Change, DedupResult, Sessions, WriteId};
pub use tombstone::{Delivery, ReplicaTombstone};
