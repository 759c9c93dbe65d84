//! Switches a group to data format 2.
//!
//! The ring only permits the format; the log decides. A leader whose ring has format 2 logs an
//! upgrade entry, and evaluates in format 2 from that entry on. A later leader therefore either has
//! the entry or has none of the writes that followed it, however old its own ring is.

use bytes::Bytes;
use rkv_ring::slot::SLOTS;

use super::{Replica, ReplicaContext};
use crate::shard::entry::ShardEntry;

impl Replica {
    /// Logs the upgrade if this replica is the leader and the ring is ahead of the group.
    pub(super) fn follow_format(&mut self, env: &mut ReplicaContext<'_>) {
        let Some(leader_state) = &self.leader_state else {
            return;
        };
        if env.format > leader_state.shard.format() {
            let has_no_ttls = leader_state.keys() == 0 || leader_state.has_machine;
            self.log_upgrade(if has_no_ttls { SLOTS } else { 0 }, env);
        }
    }

    /// Logs that the group uses format 2 and that its expiry index is complete below `indexed_to`,
    /// unless the leader cannot append now.
    pub(super) fn log_upgrade(&mut self, indexed_to: u16, env: &mut ReplicaContext<'_>) {
        if self.leader_state.as_ref().is_some_and(|it| it.may_write())
            && self.append_step(&ShardEntry::Upgrade { indexed_to }, &Bytes::new(), env)
            && let Some(leader_state) = &mut self.leader_state
        {
            leader_state.shard.upgrade(indexed_to);
        }
    }
}
