//! The key-value store as its callers see it.
//!
//! **Invariant:** each request ends exactly once, at the latest at its deadline; "not applied" is said only of a write that
//! is on no disk and in no message.
//!
//! In reading order: [`store`] put, get and delete · `at_once` requests that are answered within the call · `errand` a command of any
//! service · `inspect` what each replica holds · [`keyspace`] where a key lies · [`parts`] hashes, sets, sorted sets and counted numbers ·
//! [`coordinate`] carries out a request · [`deadline`] EXPIRE and PERSIST · [`replica`] the vnode of the store · [`flush`] FLUSHALL ·
//! [`key_count`] counts keys, [`scan`] walks them · [`repair`] how copies compare · `gather` what several members answer · [`engine`]
//! connects a node's state machines · `joining` what a node serves while it joins a cluster ·
//! `newcomers` recently admitted members · `untried` members that were not heard yet · `vitals` what is wrong between this node and the
//! others · [`figures`] and [`per_thread`] counters for metrics · [`error`].

#[cfg(test)]
mod alone;
mod asked;
mod at_once;
pub mod coordinate;
pub mod deadline;
pub mod engine;
mod errand;
pub mod error;
pub mod figures;
pub mod flush;
mod gather;
mod inspect;
mod joining;
pub mod key_count;
pub mod keyspace;
mod newcomers;
pub mod parts;
pub mod per_thread;
pub mod repair;
pub mod replica;
pub mod scan;
pub mod store;
mod untried;
mod vitals;

pub use at_once::{Landing, Located};
pub use deadline::{Ended, Ending, When};
pub use engine::{Bounds, Done, Engine, Heard, Surroundings};
pub use error::KvError;
pub use inspect::ReplicaView;
pub use keyspace::{Keyspace, KeyspaceTable, Strings};
pub use per_thread::PerThread;
pub use replica::KvService;
pub use store::Write;
