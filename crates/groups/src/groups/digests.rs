//! Starts and reports the comparisons of replicas. See `replica/digests`.

use super::Groups;
use crate::replica::{Comparison, Replica, ScrubRequest, ShardScrub};

impl Groups {
    /// Returns the latest comparison of each local replica.
    pub fn comparisons(&self) -> Vec<Comparison> {
        self.replicas.values().map(Replica::comparison).collect()
    }

    /// Returns the part of each local replica in the last [`Event::Scrub`](crate::Event::Scrub).
    pub fn scrubs(&self, now: u64) -> Vec<ShardScrub> {
        let listed = self.view.iter().flat_map(|view| &view.groups);
        let statuses = listed.filter_map(|listed| {
            let replica = self.replicas.get(&listed.group).filter(|it| it.holds())?;
            Some(replica.scrub_status(now, &listed.keyspace, &self.hellos))
        });
        statuses.collect()
    }

    /// Passes the request to all replicas, dividing its rate among the unfinished comparisons.
    pub(super) fn scrub(&mut self, now: u64, mut request: ScrubRequest) {
        let replicas = self.replicas.values();
        let count = replicas.filter(|it| it.is_scrubbing(request.id)).count();
        request.bytes_per_s = request.bytes_per_s.div_ceil(count.max(1) as u64);
        for of in Vec::from_iter(self.replicas.keys().copied()) {
            self.with(now, of, |replica, env| replica.scrub(request, env));
        }
    }

    pub(super) fn compare_states(&mut self, now: u64, request: u64) {
        for of in Vec::from_iter(self.replicas.keys().copied()) {
            self.with(now, of, |replica, env| replica.compare_states(request, env));
        }
    }
}
