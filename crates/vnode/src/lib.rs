//! The vnode framework: runs the vnodes of a node, and hands off, rebuilds and repairs their
//! replicas.
//!
//! To write a service, implement [`Handler`]. For control over the stored bytes, implement
//! [`Service`] and [`Vnode`] instead. [`test_ring::TestRing`] tests either kind.
//!
//! **Invariants:**
//!
//! - A replica serves a partition only if the ring or a handoff assigns it.
//! - During a handoff, no write is acknowledged before the target has it.
//! - No replica is dropped before the current owners have all of its entries.
//!
//! # Modules in reading order
//!
//! - [`service`]: the traits that a service implements, and the adapter for a [`Handler`].
//! - [`settings`], [`world`], [`fault`]: configuration, clocks and network, and fault injection.
//! - [`view`]: the ring and the liveness of its members.
//! - [`phase`]: a replica's persisted state. `resize` converts it to another partition count.
//! - [`transfer`]: limits on the concurrency and the bandwidth of transfers.
//! - `background`: runs all work that grows with the data in short slices.
//! - `cx`, `effect`, `reply`, `ids`: the context, the output and the request IDs of a replica's step.
//! - `logs`: what the change logs of quorum keyspaces require of the replicas.
//! - [`replica_store`]: a replica's entries and hints.
//! - [`repair`]: anti-entropy and catch-up.
//! - [`handoff`]: ownership handoff and hinted handoff.
//! - `writer`: submits a replica's writes, and passes merged entries to a handoff target.
//! - `gc`: frees expired, deleted and flushed data.
//! - `history`: recognises an older copy of the store.
//! - `execution`: executes and replicates the commands of user-defined services.
//! - `raft`: does the same for a handler whose partitions are Raft shards.
//! - [`actor`]: the state machine of one replica, which sequences all of the above.
//! - [`host`]: runs the actors of this node.
//! - [`router`]: sends a command to a local or remote vnode.
//! - [`metrics`], `status`: the node's metrics, alarms and health data.
//! - [`test_ring`]: an in-process cluster for testing a service.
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
#[doc(hidden)]
pub mod background;
mod compat;
mod cx;
mod effect;
mod execution;
pub mod fault;
#[cfg(test)]
mod fixtures;
mod gc;
pub mod handoff;
mod history;
pub mod host;
mod ids;
mod logs;
pub mod metrics;
pub mod phase;
#[doc(hidden)]
pub mod raft;
pub mod repair;
pub mod replica_store;
mod reply;
pub(crate) mod resize;
pub mod router;
pub mod service;
pub mod settings;
#[doc(hidden)]
pub mod status;
pub mod test_ring;
pub mod transfer;
pub mod view;
pub mod world;
mod writer;

#[doc(hidden)]
pub use compat::*;
pub use fault::Fault;
#[doc(hidden)]
pub use host::runner::Task;
pub use host::{BootKind, Host, HostEvents, is_replicated};
#[doc(hidden)]
pub use logs::LogLimits;
pub use phase::Phase;
pub use rkv_messages::handler::{Entries, Handler, HandlerError};
pub use router::Router;
#[doc(hidden)]
pub use service::aborts::{AbortFile, MemoryAbortFile};
pub use service::handler::HandlerService;
#[doc(hidden)]
pub use service::job::DetachedVnode;
#[doc(hidden)]
pub use service::scheduled::{Delivery, is_scheduled};
pub use service::{
    Context, Decision, ElementAction, EntryMeta, FlushFilter, Merged, Service, SizedMeta, Vnode,
    WriteMeta,
};
pub use settings::{Limits, Settings};
pub use view::{ServiceNames, View};
pub use world::World;
