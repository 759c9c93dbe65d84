//! The strongly consistent groups of one node: which replicas run here, and how clients reach a group's leader.
//!
//! **Invariant:** what a group has acknowledged is on the disks of a majority, and every command takes effect once, at one
//! moment between its request and its reply.
//!
//! [`Groups`] is a machine: it is given what happens as [`Event`]s, and says what is to be done as [`Effect`]s. It reads the
//! node's store and writes nothing itself. [`Carrier`] gives it a thread.
//!
//! In reading order: [`event`] all that happens and all that is wished for · `view` derives the placement of groups from the ring · [`groups`] all replicas of a node · `coordinator`
//! brings commands to a leader, and repeats them through elections, `company` those of several clients as one · `replica` one replica: `leader` evaluates commands,
//! `apply` what is committed, `snapshot` sends and takes in states · [`job`] requests that may take seconds · [`machine`] machines of a program's own · `evaluate` commands over a table · `own` those that are about all keys or other commands · `watches` for WATCH · `request` and
//! `outcome` what travels and what is logged · `shard` a group's slots, `step` entries that change them, `routes` who has which, `reach` and
//! `spanning` commands about many · `layers` writes that the store does not show yet · `state` what is applied ·
//! `journal` one batch at a time · `space` full stores · `outbox` gathers messages · `layout` where all this lies in the store · `opening` reads it · `aside` what is kept of it where a later generation lacks it · `plots` where states lie ·
//! [`carrier`] the thread.

mod aside;
pub mod carrier;
mod company;
mod coordinator;
mod evaluate;
pub mod event;
mod ground;
pub mod groups;
pub mod job;
mod journal;
mod layers;
mod layout;
mod listed;
pub mod machine;
mod opening;
mod outbox;
mod outcome;
mod own;
mod plots;
mod reach;
mod replica;
pub mod request;
mod routes;
mod script_slots;
mod shard;
mod space;
mod spanning;
mod state;
mod step;
mod view;
mod watches;

pub use aside::{Aside, Keep};
pub use carrier::{Carrier, Hand, Surroundings, Told};
pub use event::{AskId, Effect, Event, Failure, Listed, View, Wished, Writer};
pub use groups::{Figures, Groups, Identity, Leaderless, Leaders, MERGE_BYTES};
pub use job::{Job, Worked};
pub use listed::listed;
pub use machine::{Machine, Machines};
pub use own::limited;
pub use reach::{CROSSES_SLOTS, crosses_slots, is_about_all, keys_of, slot_of};
pub use replica::{Glance, Stop};
pub use request::{Bundle, Parcel, Published, Replies, Request, serves};
