//! Makes a keyspace a copy of another, for restores and standby clusters.
//!
//! **Invariant:** a mirror's shard either rejects reads, or has exactly the store entries that the
//! source had in its slots at the shard's position.
//!
//! ```text
//!              begin                     fence
//! Restoring <--------- Writable <-------------------> Fenced
//!           --------->  |    ^          unfence         |
//!    finish, abandon    |    | promote, discard         | reverse
//!              Follower v    |                          |
//!                      Following <----------------------+
//! ```
//!
//! Every operation can be repeated after a [transient](MirrorError::is_transient) error. Those of
//! a standby carry an *epoch* above 0, which the caller raises with each change of roles. A shard
//! never returns to a lower epoch, and within one it moves only from fenced to following to
//! writable. A deposed caller therefore cannot undo the work of its successor.
//!
//! - [`protocol`]: a shard's state, and the step that replaces it.
//! - `shards`: sends steps until all shards have the state that an operation needs.
//! - `source`: the source's clocks and sharding.
//! - `batch`: selects the writes of a shard's next step.
//! - `applier`: loads a base and applies records.
//! - `follower`: feeds the applier from a running keyspace.
//! - `staging`: takes a new copy beside the old one.
//! - `merge_wait`: pauses a follower while the mirror's shards merge.
//! - `switchover`: fences, promotion and the exchange of roles.

mod applier;
mod batch;
mod error;
mod follower;
mod merge_wait;
pub mod protocol;
mod shards;
mod source;
mod staging;
mod switchover;

pub use applier::{Mirror, abandon};
pub use error::MirrorError;
pub use follower::{Follower, Progress};
pub use shards::{Status, status};
pub use source::{Source, describe};
#[doc(hidden)]
pub use staging::{Round, StagingFollower, Target};
pub use switchover::{Fence, discard, fence, prepare_takeover, promote, reverse, unfence};
