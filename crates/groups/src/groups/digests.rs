//! Starts and reports the comparisons of replicas. See `replica/digests`.

use super::Groups;
use crate::replica::{Comparison, ScrubRequest, ShardScrub};

impl Groups {
    /// Returns the latest comparison of each local replica.
    pub fn comparisons(&self) -> Vec<Comparison> {
        let replicas = self.replicas.values();
        replicas
            .map(|it| it.digests.comparison(&it.raft, it.state()))
            .collect()
    }

    /// Returns the part of each local replica in the last [`Event::Scrub`](crate::Event::Scrub).
    pub fn scrubs(&self, now: u64) -> Vec<ShardScrub> {
        let ring_groups = self.view.iter().flat_map(|view| &view.groups);
        let statuses = ring_groups.filter_map(|ring_group| {
            let replica = self.replica_with_data(ring_group.group)?;
            Some(replica.scrub_status(now, &ring_group.keyspace, &self.hellos))
        });
        statuses.collect()
    }

    /// Passes the request to all replicas, dividing its rate among the unfinished comparisons.
    pub(super) fn scrub(&mut self, now: u64, mut request: ScrubRequest) {
        let leaders = self.replicas.values().filter(|it| it.leads());
        let count = leaders
            .filter(|it| it.digests.awaits_scrub(request.id, &it.raft, it.state()))
            .count();
        request.bytes_per_s = request.bytes_per_s.div_ceil(count.max(1) as u64);
        self.with_each(now, |replica, env| replica.scrub(request, env));
    }
}
