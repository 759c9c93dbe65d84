//! The vnode framework: runs the vnodes of a node, and hands off, rebuilds and repairs their
//! replicas.
//!
//! To write a service, implement [`Service`] and [`Vnode`], and test it with [`trial::Trial`].
//!
//! **Invariants:**
//!
//! - A replica serves a partition only if the ring or a handoff assigns it.
//! - During a handoff, no write is acknowledged before the target has it.
//! - No replica is dropped before the current owners have all of its entries.
//!
//! # Modules in reading order
//!
//! - [`vnode`]: the traits that a service implements.
//! - [`host`]: runs the vnodes of this node.
//! - [`router`]: sends a command to a local or remote vnode.
//! - [`view`]: the ring and the liveness of its members.
//! - [`actor`]: the state machine of one replica.
//! - [`phase`]: a replica's persisted state.
//! - [`holding`]: a replica's contents. [`mask`] hides its flushed entries.
//! - [`handoff_out`], [`handoff_in`]: the two sides of an ownership handoff.
//! - [`hint`], [`hint_drain`]: hinted handoff.
//! - [`compare`], [`survey`], [`stretch`]: anti-entropy, its Merkle tree diff and its key range
//!   diff.
//! - [`catch_up`]: when a recovering replica counts towards read quorums again.
//! - [`progress`]: the progress of a transfer.
//! - [`places`], [`budget`], [`throttle`]: limits on the concurrency, bandwidth and CPU time of
//!   transfers.
//! - [`figures`]: the node's metrics.
//! - [`trial`]: an in-process cluster for testing a service.
//! - [`settings`], [`world`], [`fault`]: configuration, clocks and network, and fault injection.
//! - [`ping`]: a minimal service.
//! - `resize`: converts replica records when the partition count changes.
//!
//! # Terms used in API names
//!
//! | name | meaning |
//! |---|---|
//! | copy | the replica of one partition of one service |
//! | row | a partition's replica set |
//! | move | ownership handoff |
//! | comparison | anti-entropy exchange |
//! | floor | watermark: writes at or below this timestamp are deleted or rejected |
//! | trace | tombstone |
//! | whole, part | a collection's metadata record, and one of its elements |
//! | land | of a write: complete at the configured durability |
//! | place | a permit to run a transfer, or a position in a replica set |
//! | trouble | alarm |

pub mod actor;
pub mod budget;
pub mod catch_up;
pub mod compare;
pub mod fault;
pub mod figures;
pub mod handoff_in;
pub mod handoff_out;
pub mod hint;
pub mod hint_drain;
pub mod holding;
pub mod host;
pub mod mask;
pub mod phase;
pub mod ping;
pub mod places;
pub mod progress;
pub(crate) mod resize;
pub mod router;
pub mod settings;
pub mod stretch;
pub mod survey;
pub mod throttle;
pub mod trial;
pub mod view;
pub mod vnode;
pub mod world;

pub use fault::Fault;
pub use host::{Beginning, Host, Upward};
pub use phase::Phase;
pub use router::Router;
pub use settings::{Limits, Settings};
pub use view::{Offered, View};
pub use vnode::{Context, Cut, Decision, Fate, Known, Merged, Nature, Service, Vnode, Weighed};
pub use world::World;
