//! One node without its Redis and HTTP listeners.
//!
//! It puts data folder, ring, store, vnodes, keeper, gossip and the peers' listener together, and takes them apart in
//! reverse order. The program adds the other listeners, signals and configuration; a test cluster adds nothing.
//!
//! **Invariant:** whatever a part needs is open before it, and closed after it; a node that is stopped finishes what it has
//! begun. A ring or a promise is synced to disk before anything that depends on it is sent; only facts and suspicions come out of
//! gossip.
//!
//! In reading order: [`settings`] a node's settings · `services` what runs on its ring · [`node`] how its parts start and stop · `opening` the folder and the
//! machines on it · [`identity`] whose folder it is · [`ring_file`] the ring on disk · [`files`] how small files are written · [`permissions`] file modes · [`gossip`]
//! what nodes publish · `twins` whether another process has that folder's identity · `comeback` what follows from that ·
//! `hearing` events from gossip · `routine` periodic work · `membership` whether the cluster goes by this node · `seeds`
//! which node it asks to join · `join_gate` rejects strong requests until it has joined · `address_book` which node is at
//! which address · `reached` whether addresses lead to members · `ring_disk` makes the ring's files fail on
//! purpose · `world` sockets and clocks · [`process`] resource usage and limits · `strong` the strong keyspaces, `asides` what is kept of theirs · `redis_peers` what Redis listeners tell each other · `inbox` messages that arrive ·
//! [`clients`] which requests of clients are accepted · [`users`] ACL rules for them · `request` carries them out, `strong_request` those to strong keyspaces, [`plain_values`] gets and puts there, `keyspace_request` those about them, `siblings_request` those about values side by side.
//!
//! For user-defined state machines: `service_numbers` assigns their numbers · `service_registry`
//! persists them · `service_call` validates calls · `stopped_replicas` raises their alarms.

mod address_book;
mod asides;
pub mod clients;
mod comeback;
pub mod files;
pub mod gossip;
mod hearing;
pub mod identity;
mod inbox;
mod join_gate;
mod keyspace_request;
mod machine_request;
mod membership;
pub mod node;
mod opening;
pub mod permissions;
pub mod plain_values;
mod presence;
pub mod process;
mod reached;
mod redis_peers;
mod request;
mod ring_disk;
pub mod ring_file;
mod routine;
mod seeds;
mod service_call;
mod service_numbers;
mod service_registry;
mod services;
pub mod settings;
mod siblings_request;
mod stopped_replicas;
mod strong;
mod strong_request;
mod twins;
pub mod users;
mod world;

pub use node::{Ending, Node};
pub use redis_peers::RedisPeers;
pub use rkv_raft::GroupId;
pub use services::{Services, Unnumbered, custom_names, led};
pub use settings::{Settings, Switches};
pub use strong::{Strong, seen_by_groups};
pub use twins::Twin;
