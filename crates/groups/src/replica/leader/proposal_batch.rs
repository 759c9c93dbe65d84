//! Group commit: batches proposals when disk syncs dominate the latency.
//!
//! Clients often write again right after a reply. If the first of them did not wait for the others,
//! its entry would be synced alone on three disks, and the rest would wait for two syncs every
//! time. Requests that arrive during a sync therefore join the next batch. That batch is proposed
//! when it has about as many commands as were in flight, or [`MAX_DELAY_MS`] after the sync. A
//! single client never waits. If waiting does not fill the batch, it is tried less and less often.
//!
//! A batch whose CPU time equals the sync time is full and is proposed immediately. From that size
//! on, it is better to evaluate one batch while another is being synced. The same holds if the node's
//! other shards have that much work, so the node then suspends batching. A pipeline that spans
//! shards would otherwise wait for one shard's batch, while that batch waits for its next commands.

use rkv_raft::RequestId;
use rkv_storage::Backoff;

/// Maximum time after a sync for which a batch waits for more requests.
const MAX_DELAY_MS: u64 = 5;
/// One in this many expected commands may be missing from a batch.
const LATE_DIVISOR: usize = 8;
/// Minimum sync duration for which batching pays off, in milliseconds.
const MIN_SYNC_MS: f64 = 0.5;
/// Approximate number of commands per millisecond of CPU time, from request through replication to
/// reply.
const COMMANDS_PER_MS: f64 = 64.0;
/// Weight of the latest sync in the moving average.
const SYNC_EWMA_WEIGHT: f64 = 1.0 / 16.0;

/// A leader's next batch of proposals.
#[derive(Debug, Default)]
pub(crate) struct ProposalBatch {
    requests: Vec<RequestId>,
    commands: usize,
    /// The start time of the sync in progress.
    synced_since: Option<u64>,
    /// The number of commands expected after a sync, and the deadline for them.
    awaits: Option<(usize, u64)>,
    /// Moving average of the sync duration, from samples in whole milliseconds.
    sync_ms: f64,
    backoff: Backoff,
    /// No request waits for a sync that starts before this time.
    suspended_until: u64,
}

impl ProposalBatch {
    /// Returns whether a new request should join the batch.
    pub(crate) fn waits(&self) -> bool {
        let is_worth_it = self.sync_ms >= MIN_SYNC_MS && !self.backoff.rests();
        self.awaits.is_some() || (self.synced_since.is_some() && is_worth_it)
    }

    pub(crate) fn add(&mut self, request: RequestId, commands: usize) {
        self.requests.push(request);
        self.commands += commands;
    }

    /// Starts no new batch before `until`. The current one is proposed as usual.
    pub(crate) fn suspend(&mut self, until: u64) {
        self.suspended_until = self.suspended_until.max(until);
    }

    /// Records the start of a synced write.
    pub(crate) fn sync_started(&mut self, now: u64) {
        if now >= self.suspended_until {
            self.synced_since.get_or_insert(now);
        }
    }

    /// Records the end of a sync. `in_flight` counts all pending commands, including this batch.
    pub(crate) fn sync_finished(&mut self, now: u64, in_flight: usize) {
        let Some(since) = self.synced_since.take() else {
            return;
        };
        let took = now.saturating_sub(since) as f64;
        self.sync_ms += (took - self.sync_ms) * SYNC_EWMA_WEIGHT;
        if self.backoff.rests() {
            self.backoff.skip();
        } else if in_flight > 1 && self.sync_ms >= MIN_SYNC_MS {
            let max_late = in_flight / LATE_DIVISOR;
            self.awaits = Some((in_flight - max_late, now + MAX_DELAY_MS));
        }
    }

    pub(super) fn into_all(self) -> impl Iterator<Item = RequestId> {
        self.requests.into_iter()
    }

    /// Returns the deadline of the batch.
    pub(super) fn due(&self) -> Option<u64> {
        self.awaits.map(|(_, until)| until)
    }

    fn is_full(&self) -> bool {
        self.commands as f64 >= self.sync_ms.max(1.0) * COMMANDS_PER_MS
    }

    /// Removes and returns the requests to propose now.
    pub(crate) fn take(&mut self, now: u64) -> Vec<RequestId> {
        if let Some((awaited, until)) = self.awaits {
            let is_complete = self.commands >= awaited || self.is_full();
            if !is_complete && now < until {
                return Vec::new();
            }
            self.awaits = None;
            self.backoff.tried(!is_complete);
        } else if self.waits() && !self.is_full() {
            return Vec::new();
        }
        self.commands = 0;
        std::mem::take(&mut self.requests)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a batch for a disk whose syncs take 2 ms.
    fn proposal_batch() -> ProposalBatch {
        let mut proposal_batch = ProposalBatch::default();
        for now in 0..32 {
            proposal_batch.sync_started(4 * now);
            proposal_batch.sync_finished(4 * now + 2, 1);
        }
        proposal_batch
    }

    fn add(proposal_batch: &mut ProposalBatch, requests: std::ops::Range<u64>) {
        requests.for_each(|number| proposal_batch.add(RequestId(number), 1));
    }

    #[test]
    fn batch_waits_for_clients_that_just_got_replies() {
        let mut proposal_batch = proposal_batch();
        assert!(!proposal_batch.waits(), "no sync is in progress");
        proposal_batch.sync_started(1_000);
        assert!(proposal_batch.waits());
        add(&mut proposal_batch, 0..16);
        assert_eq!(
            proposal_batch.take(1_001),
            [],
            "they would wait for the disk anyway"
        );
        proposal_batch.sync_finished(1_002, 64);
        assert_eq!(proposal_batch.take(1_002), []);
        add(&mut proposal_batch, 16..56);
        assert_eq!(proposal_batch.take(1_003).len(), 56, "a few may be late");
        assert!(!proposal_batch.waits());
    }

    #[test]
    fn full_batch_is_proposed_immediately() {
        let mut proposal_batch = proposal_batch();
        proposal_batch.sync_started(1_000);
        add(&mut proposal_batch, 0..100);
        assert_eq!(
            proposal_batch.take(1_001),
            [],
            "a sync takes longer than they do"
        );
        add(&mut proposal_batch, 100..128);
        assert_eq!(proposal_batch.take(1_001).len(), 128);
        proposal_batch.sync_finished(1_002, 512);
        add(&mut proposal_batch, 128..256);
        assert_eq!(proposal_batch.take(1_002).len(), 128);
    }

    #[test]
    fn single_client_or_fast_store_never_waits() {
        let mut proposal_batch = proposal_batch();
        proposal_batch.sync_started(1_000);
        proposal_batch.sync_finished(1_002, 1);
        assert!(!proposal_batch.waits());
        let mut quick = ProposalBatch::default();
        quick.sync_started(1_000);
        assert!(!quick.waits());
        quick.sync_finished(1_000, 64);
        assert!(!quick.waits());
    }

    #[test]
    fn no_request_waits_during_a_suspension() {
        let mut proposal_batch = proposal_batch();
        proposal_batch.suspend(1_010);
        proposal_batch.sync_started(1_000);
        assert!(!proposal_batch.waits());
        proposal_batch.sync_finished(1_002, 64);
        assert!(!proposal_batch.waits());
        proposal_batch.sync_started(1_010);
        assert!(proposal_batch.waits());
    }

    #[test]
    fn unsuccessful_waiting_backs_off() {
        let (mut proposal_batch, mut now, mut late) = (proposal_batch(), 1_000, 0);
        for _ in 0..10_000 {
            proposal_batch.sync_started(now);
            proposal_batch.sync_finished(now + 2, 64);
            now = proposal_batch.due().unwrap_or(now + 2);
            late += u32::from(proposal_batch.waits());
            add(&mut proposal_batch, 0..3);
            assert_eq!(proposal_batch.take(now).len(), 3);
        }
        assert!((30..100).contains(&late), "{late}");
    }
}
