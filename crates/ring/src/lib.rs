//! The ring: who owns which partition, and how that changes. Pure: no clock, no randomness, no I/O.
//!
//! **Invariant:** for each (lineage, epoch) at most one ring is ever chosen, and nobody routes by a ring that is not known
//! to be chosen.
//!
//! In reading order: [`slot`] a key's place · [`member`] members and their states · [`ring`] the document that says who
//! owns what · `difference` how it is sent to who has the one before · [`keyspace`] keyspaces and their floors · [`handoff`] settings for transfers · [`walk`] the order in which a
//! partition considers nodes · [`mod@claim`] assigns partitions to members · [`mod@preflist`] who answers for a key ·
//! [`change`] what can be staged · [`plan`] staging and committing · [`boot`] which start of a folder is the later ·
//! [`refusal`] why a request is refused · [`moves`] which copies move · [`resize`] more or fewer partitions · [`claimant`] Paxos · [`cluster`] all of these as
//! one state machine · [`keeper`] carries out its effects in order.

pub mod boot;
pub mod change;
pub mod claim;
pub mod claimant;
pub mod cluster;
mod difference;
pub mod handoff;
pub mod keeper;
pub mod keyspace;
pub mod member;
pub mod moves;
pub mod plan;
pub mod preflist;
pub mod refusal;
pub mod resize;
pub mod ring;
pub mod slot;
pub mod walk;

pub use change::{Change, Removed};
pub use claim::{Claimable, claim};
pub use claimant::{Accepted, Acceptor, Ballot, Decree};
pub use cluster::Cluster;
pub use handoff::{Handoff, HandoffChange, MOST_TRANSFERS};
pub use keyspace::{DEFAULT_KEYSPACE, Floors, KeyspaceChange, Keyspaces};
pub use member::{Addresses, Incarnation, Member, NodeName, Status};
pub use moves::Transfer;
pub use plan::{MemberShare, Plan};
pub use preflist::{Place, Preflist, preflist};
pub use refusal::Refusal;
pub use ring::{
    ClusterId, Epoch, Move, RING_VERSION, Ring, RingDigest, RingId, Row, WITH_COLLECTIONS,
    WITH_DIFFERENCES, WITH_EVENTS, WITH_RESIZE, WITH_STRICT_QUORUMS, WITH_TEXTS,
};
pub use slot::{Partition, PartitionCount, SLOTS, Slot};
pub use walk::Walk;
