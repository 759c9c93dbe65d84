//! Presents the Raft replicas on the other members as Redis replicas, in standalone mode.
//!
//! - `progress`: the commit indexes of a node's replicas
//! - `table`: the replicas that ROLE, INFO and Sentinel list, from the members' announcements
//! - `wait`: WAIT and WAITAOF, which query the members
//! - `rdb_transfer`: the RDB file that SYNC sends

pub(crate) mod progress;
pub(crate) mod rdb_transfer;
pub(crate) mod table;
pub(crate) mod wait;
