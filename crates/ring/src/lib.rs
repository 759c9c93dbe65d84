//! The ring: which nodes own which partitions, and how ownership changes. The crate is pure: no
//! clock, no randomness and no I/O.
//!
//! **Invariant:** at most one ring is ever chosen for each (lineage, epoch), and no node routes by
//! a ring that is not known to be chosen.
//!
//! Modules, in reading order:
//!
//! - [`slot`]: maps keys to slots and slots to partitions.
//! - [`member`]: members and their states.
//! - [`ring`]: the ring document.
//! - [`keyspace`]: keyspaces, their flush watermarks and their shards.
//! - [`databases`]: the keyspaces that Redis database numbers select.
//! - [`handoff`]: cluster-wide transfer settings.
//! - [`change_log`]: the consumers of the change log, and the role of a standby.
//! - [`walk`]: the order in which a partition considers nodes.
//! - [`claim::placement`]: whether zones outrank shares.
//! - [`mod@claim`]: assigns partitions to members.
//! - [`mod@preflist`]: preference lists.
//! - [`change`]: changes that an operator can stage.
//! - [`plan`]: staging, planning and committing changes.
//! - [`boot`]: boot IDs, which reveal a rolled-back data directory.
//! - `ring::ancestry`: recognises the forks that a rollback or a forced recovery can cause.
//! - `ring::tenures`: proves that a ring descends from an earlier one of its lineage.
//! - [`error`]: errors of cluster operations.
//! - [`moves`]: ownership handoffs.
//! - [`resize`]: changing the number of partitions.
//! - [`claimant`]: Paxos ballots, acceptors and majorities.
//! - `remedy`: the commands that an operator needs next.
//! - [`cluster`]: the membership state machine that combines all of these.
//! - [`driver`]: the driver that performs the state machine's effects in order.
//! - [`discovery`]: chooses the seed to join, and decides when new nodes become a cluster.
//! - `msgpack`: decodes the ring, and the messages and files of the crates above.
//!
//! `ALGORITHM.md` in this crate explains the design, and `SIZE.md` its scaling limits.

pub mod boot;
pub mod change;
pub mod change_log;
pub mod claim;
pub mod claimant;
pub mod cluster;
mod compat;
pub mod databases;
pub mod discovery;
pub mod driver;
pub mod error;
pub mod handoff;
mod injected_bugs;
pub mod keyspace;
pub mod member;
pub mod moves;
#[doc(hidden)]
pub mod msgpack;
pub mod plan;
pub mod preflist;
#[doc(hidden)]
pub mod quorum_log;
#[doc(hidden)]
pub mod remedy;
pub mod resize;
pub mod ring;
pub mod slot;
pub mod walk;

pub use change::{Change, Removed};
pub use change_log::{ChangeLog, ChangeLogChange};
pub use claim::placement::Placement;
pub use claim::{Claimable, claim};
pub use claimant::{Accepted, Acceptor, Ballot, Decree};
pub use cluster::Cluster;
#[doc(hidden)]
pub use compat::*;
pub use databases::DatabaseMapping;
pub use error::AdminError;
pub use handoff::{Handoff, HandoffChange, MAX_TRANSFERS};
pub use keyspace::{DEFAULT_KEYSPACE, FlushWatermarks, KeyspaceChange, Keyspaces};
pub use member::{Addresses, Incarnation, Member, NodeName, Status};
pub use moves::Transfer;
pub use plan::{MemberShare, Plan};
pub use preflist::{Preflist, ReplicaPosition, preflist};
pub use ring::{
    ClusterId, Epoch, Move, RING_VERSION, ReplicaSet, Ring, RingDigest, RingId,
    WITH_BACKUP_SNAPSHOTS, WITH_BRANCHES, WITH_CHANGE_LOG, WITH_CLIENT_CONTROL, WITH_COLLECTIONS,
    WITH_COUNTER_CUTOFFS, WITH_COUNTERS, WITH_DATABASE_CHECK, WITH_DELTAS, WITH_EVENTS,
    WITH_FORMAT_2, WITH_FULL_READS, WITH_FUNCTIONS, WITH_LASTING_TTLS, WITH_LISTENER_QUERIES,
    WITH_ORDERED_PUBSUB, WITH_PACKED_PAGES, WITH_QUORUM_LOG, WITH_RESIZE, WITH_SAFE_DEFAULTS,
    WITH_SENTINEL, WITH_SERVER_STATE, WITH_SERVICE_CONTROL, WITH_STALE_TTL_CHECK,
    WITH_STRICT_QUORUMS, WITH_TELEMETRY, WITH_TIMESTAMP_ORDER, WITH_ZONE_PLACEMENT,
};
pub use slot::{Partition, PartitionCount, SLOTS, Slot};
pub use walk::Walk;
