//! Serves a read in one call, without the coordinator, if its leader is on this node and needs no
//! round trip.

use bytes::Bytes;

use super::Groups;
use crate::replica::reads::read_locally;
use crate::request::EncodedRequest;

impl Groups {
    /// Returns the encoded [`Replies`](crate::Replies) to a read, if this node leads its shard as
    /// the sole voter or under a lease. The read is linearizable, provided that `now` was read after
    /// the request arrived. It has no effects, so the groups need not be settled.
    ///
    /// After `None`, the caller submits `request` as an [`Event::Ask`](crate::Event::Ask). That is
    /// also the way of every read that fails, is long, or finds a key that has just expired.
    pub fn read_locally(
        &mut self,
        now: u64,
        keyspace: &str,
        request: &mut EncodedRequest,
    ) -> Option<Bytes> {
        let view = self.view.as_deref().filter(|_| !request.is_write)?;
        let group_id = self.coordinator.group_of(view, keyspace, request)?;
        self.schedule.record_activity(now);
        let mut replies = None;
        self.with_leader(now, group_id, |leader, cx| {
            replies = read_locally(request, leader, cx)
        });
        replies
    }
}
