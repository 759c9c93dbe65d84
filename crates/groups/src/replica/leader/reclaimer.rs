//! Decides what a leader has to expire, evict, purge and relocate, and when. `reclaim` logs the steps.

use std::sync::Arc;

use rkv_changes::mirror::protocol::MirrorState;
use rkv_messages::groups::MemoryReport;
use rkv_ring::keyspace::Eviction;
use rkv_types::Format;
use rkv_types::reclaim::access::AccessTable;

use super::dry_run::DryRuns;
use super::eviction::{LeaderEviction, Pressure};
use super::expiry_scan::KeyScan;
use super::indexed_expiry::IndexedExpiry;
use super::relocation::Relocation;
use super::sweep::Sweep;
use super::tail::LogTail;
use crate::evaluate::memory_status::MemoryStatus;
use crate::replica::raft_node::RaftNode;
use crate::replica::request_context::RequestContext;
use crate::state::State;

/// The state of a leader's background deletions.
#[derive(Default)]
pub(crate) struct Reclaimer {
    pub(super) expiry: IndexedExpiry,
    pub(super) expiry_scan: KeyScan,
    pub(super) eviction: LeaderEviction,
    pub(super) sweep: Sweep,
    pub(super) relocation: Relocation,
    pub(super) dry_runs: DryRuns,
}

impl Reclaimer {
    /// Returns whether nothing is left to purge and no key is about to expire.
    pub(crate) fn is_idle(&self, tail: &LogTail, last_index: u64, log_ms: u64) -> bool {
        let is_expiry_idle = match tail.format() {
            Format::V1 => self.expiry_scan.is_idle(last_index, log_ms),
            Format::V2 => self.expiry_delay(tail, log_ms).is_none(),
        };
        (self.sweep.is_idle(&tail.shard) || !tail.owns_data()) && is_expiry_idle
    }

    /// Returns whether all elements are in their key's slot as of the last appended entry, which a
    /// split requires. If not, starts to move them.
    pub(crate) fn prepare_split(&mut self, tail: &LogTail, state: &State) -> bool {
        !tail.shard.is_whole() || tail.read(state, |table| self.relocation.check(table))
    }

    fn expiry_delay(&self, tail: &LogTail, log_ms: u64) -> Option<u64> {
        let is_indexed = tail.format() >= Format::V2 && !tail.has_machine && !tail.is_importing;
        is_indexed.then(|| self.expiry.delay(&tail.shard, tail.expiry_clock_ms(log_ms)))?
    }

    pub(super) fn schedule_expiry(
        &mut self,
        tail: &LogTail,
        may_write: bool,
        cx: &mut RequestContext<'_, '_>,
    ) {
        if tail.keys() == 0 && !self.expiry.index.is_counted() {
            self.expiry.index.clear();
        }
        let delay = self.expiry_delay(tail, cx.log_time_ms());
        let delay = delay.filter(|_| may_write);
        let at = delay.map(|delay| {
            cx.env
                .activity
                .expiry
                .next_step_at()
                .max(cx.env.now + delay)
        });
        self.expiry.schedule(at, cx.state.applied.index);
        let expired_keys = self.expiry.index.take_expired();
        cx.stats.count_expired(expired_keys, cx.env);
    }

    /// Returns the number of keys with a TTL, as of the last scan unless the index is counted.
    pub(crate) fn keys_with_ttl(&self, tail: &LogTail) -> u64 {
        let totals = self.expiry.index.totals();
        let totals = totals.filter(|_| tail.format() > Format::V1);
        totals.map_or(self.expiry_scan.keys_with_ttl(), |totals| totals.keys)
    }

    /// Returns the mean expiry time of the keys with a TTL, once they have been counted.
    pub(crate) fn mean_expiry_ms(&self, tail: &LogTail) -> Option<u64> {
        let data_ms = self.expiry.index.totals()?.mean_expiry_ms()?;
        Some(tail.shard.mirror.log_ms(data_ms))
    }

    pub(super) fn pressure(&self, tail: &LogTail) -> Pressure {
        Pressure {
            keys: tail.key_count(),
            is_purging: self.sweep.backlog() > 0,
            is_importing: tail.is_importing || !tail.owns_data(),
        }
    }

    /// Adds what only the leader knows to a replica's report.
    pub(crate) fn complete_report(&self, tail: &LogTail, report: &mut MemoryReport) {
        let mut status = MemoryStatus::default();
        self.eviction.describe(&mut status, self.pressure(tail));
        report.used_bytes = status.used_bytes;
        let totals = self.expiry.index.totals();
        report.hashes_with_ttls = totals.map_or(0, |totals| totals.hashes);
    }

    /// Adapts eviction to the settings, the slots and the number of keys.
    pub(crate) fn follow_eviction(
        &mut self,
        tail: &LogTail,
        now: u64,
        settings: Eviction,
        raft: &RaftNode,
    ) {
        let (slots, keys) = (tail.shard.slots(), tail.key_count());
        match tail.has_machine {
            true => self.eviction = LeaderEviction::default(),
            false => self.eviction.follow(settings, slots, keys, || {
                tail.shard.mirror.data_ms(raft.log_time_ms(now))
            }),
        }
    }

    pub(super) fn schedule_eviction(
        &mut self,
        tail: &LogTail,
        may_write: bool,
        cx: &RequestContext<'_, '_>,
    ) {
        self.follow_eviction(tail, cx.env.now, cx.evaluator.eviction(), cx.raft);
        let earliest = cx.env.activity.eviction.next_step_at();
        let (index, pressure) = (cx.state.applied.index, self.pressure(tail));
        self.eviction.schedule(earliest, index, may_write, pressure);
    }

    /// Returns whether a write should be preceded by evictions.
    pub(super) fn must_evict_first(&mut self, tail: &LogTail, cx: &RequestContext<'_, '_>) -> bool {
        self.follow_eviction(tail, cx.env.now, cx.evaluator.eviction(), cx.raft);
        self.eviction.is_urgent(cx.env.now, self.pressure(tail))
    }

    /// Returns whether writes that add data must wait until eviction has caught up.
    pub(super) fn is_behind(&self, tail: &LogTail) -> bool {
        self.eviction.is_behind(self.pressure(tail))
    }

    /// Returns the number of deleted collections and ranges that this leader has yet to purge.
    pub(crate) fn pending_purges(&self) -> usize {
        self.sweep.backlog()
    }

    /// Returns the table in which evaluations record their accesses.
    pub(crate) fn accesses(&self) -> Option<&Arc<AccessTable>> {
        self.eviction.accesses()
    }

    /// Adapts to an appended step of a mirror.
    pub(super) fn record_mirror_step(&mut self, before: MirrorState, state: MirrorState) {
        if before.role != state.role {
            // Steps do not report drop markers, so the shard is searched once it is writable.
            self.sweep = Sweep::default();
        }
        if before.shift_ms != state.shift_ms {
            // The recorded accesses are in data time.
            self.eviction = LeaderEviction::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::TestNode;

    #[test]
    fn import_suspends_expiry_and_eviction() {
        let (mut tail, reclaimer) = (
            LogTail::new(&TestNode::new().empty_state()),
            Reclaimer::default(),
        );
        tail.shard.upgrade(0);
        assert_eq!(reclaimer.expiry_delay(&tail, 0), Some(0));
        tail.is_importing = true;
        assert_eq!(reclaimer.expiry_delay(&tail, 0), None);
        assert!(reclaimer.pressure(&tail).is_importing);
    }
}
