//! Strongly consistent groups: one replica of one Raft group as a pure machine. No clock, no randomness, no I/O.
//!
//! **Invariant:** what a majority has on disk is never lost or changed, and each replica applies it in the same order.
//!
//! A carrier gives a [`Group`] what happens as [`Event`]s and carries out its [`Effect`]s: it writes [`Record`]s beside other
//! data, sends [`Message`]s, applies committed entries, and calls again when [`Group::due`] has come.
//!
//! In reading order: [`id`] names · [`event`] all that happens and all that is wished for · [`group`] the machine · [`message`]
//! what replicas say to each other · [`entry`] the log's format · [`record`] what is on disk · [`members`] configurations ·
//! [`session`] commands are carried out once · [`stone`] replicas that have left. `README.md` in this crate has the promises.

mod clock;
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
pub mod stone;

pub use entry::{CommandId, Content, Entry, EntryError, Proposal};
pub use event::{Effect, Event, Options, Refusal, Role};
pub use fault::Fault;
pub use group::{Group, OpenError, Status};
pub use id::{GroupId, Position, ReplicaId, RequestId, Site, StoreId};
pub use members::Members;
pub use message::{Append, Message, TrafficClass};
pub use record::{Base, Record, Saved, Vote};
pub use session::{Change, Sessions, Standing};
pub use stone::{Delivery, Stone};
