//! The progress and pacing of a scrub's sweep over one shard.
//!
//! Every replica follows the sweep in the log, so a new leader continues it. A node's request
//! stands until a sweep has ended, so a shard is compared however its leadership moves.

use bytes::Bytes;

/// Interval at which a window is repeated if a digest is missing.
const RETRY_MS: u64 = super::RETRY_MS;
/// A sweep that has waited for this long is stalled.
const STALL_MS: u64 = 15_000;
/// Interval at which a stalled sweep repeats its window.
const STALLED_RETRY_MS: u64 = 30_000;
/// How much unused time a sweep may make up for. It is woken about once a second.
const BURST_MS: u64 = 1_000;
/// The rate of a sweep that another node has requested.
const ADOPTED_BYTES_PER_S: u64 = 1 << 20;

/// A node's request to compare the replicas of the shards that it leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScrubRequest {
    /// Identifies the scrub. Must be positive and below 2^63.
    pub id: u64,
    /// The rate for all shards together. 0 only announces the scrub.
    pub bytes_per_s: u64,
}

struct LocalRequest {
    request: ScrubRequest,
    /// Whether the replica has led, or lacked a leader, during the scrub.
    is_responsible: bool,
    /// Set when a sweep has ended, to the divergence that it found.
    result: Option<Option<String>>,
}

/// One replica's view of the scrubs of its shard.
#[derive(Default)]
pub(super) struct ScrubSweep {
    local: Option<LocalRequest>,
    /// The ID of the unfinished sweep in the log, and the start of its current window.
    position: Option<(u64, Bytes)>,
    /// The earliest time of the next window in microseconds, according to the rate.
    paced_until_us: u64,
    retry_at: u64,
    /// Since when the sweep has been waiting for its current window.
    waiting_since: Option<u64>,
}

impl ScrubSweep {
    /// Records the node's request, which may be repeated with another rate.
    pub(super) fn request(&mut self, now: u64, request: ScrubRequest, is_responsible: bool) {
        self.local.take_if(|it| it.request.id != request.id);
        let local = self.local.get_or_insert(LocalRequest {
            request: ScrubRequest {
                bytes_per_s: 0,
                ..request
            },
            is_responsible,
            result: None,
        });
        if local.request.bytes_per_s == 0 && request.bytes_per_s > 0 {
            (self.paced_until_us, self.retry_at) = (now * 1_000, 0);
            self.waiting_since = Some(now);
        }
        local.request = request;
        local.is_responsible |= is_responsible && local.result.is_none();
    }

    /// Returns the ID of the node's request, or 0.
    pub(super) fn id(&self) -> u64 {
        self.local.as_ref().map_or(0, |it| it.request.id)
    }

    /// Returns whether the node reports this shard's result.
    pub(super) fn is_responsible(&self) -> bool {
        self.local.as_ref().is_some_and(|it| it.is_responsible)
    }

    /// Returns the result of the node's request, once its sweep has ended.
    pub(super) fn result(&self) -> Option<&Option<String>> {
        self.local.as_ref()?.result.as_ref()
    }

    fn open_request(&self) -> Option<ScrubRequest> {
        let local = self.local.as_ref().filter(|it| it.result.is_none());
        local.map(|it| it.request).filter(|it| it.bytes_per_s > 0)
    }

    /// Returns the ID of the sweep to advance and the start of its next window. The node's own
    /// request takes precedence.
    pub(super) fn next_window(&self) -> Option<(u64, Bytes)> {
        let Some(ScrubRequest { id, .. }) = self.open_request() else {
            return self.position.clone();
        };
        let position = self.position.clone().filter(|(current, _)| *current == id);
        position.or(Some((id, Bytes::new())))
    }

    /// Returns the next window if it is due, and expects the leader to log it.
    pub(super) fn take_due_window(&mut self, now: u64) -> Option<(u64, Bytes)> {
        let is_due = now >= self.retry_at && now >= self.paced_until_us / 1_000;
        let window = self.next_window().filter(|_| is_due)?;
        self.waiting_since.get_or_insert(now);
        let delay_ms = match self.is_stalled(now) {
            true => STALLED_RETRY_MS,
            false => RETRY_MS,
        };
        self.retry_at = now + delay_ms;
        Some(window)
    }

    /// Returns whether the current window is long overdue.
    pub(super) fn is_stalled(&self, now: u64) -> bool {
        (self.waiting_since).is_some_and(|since| now >= since + STALL_MS)
    }

    /// Records that the log has a window of the sweep `id`.
    pub(super) fn follow(&mut self, id: u64, from: Bytes) {
        self.position = Some((id, from));
    }

    /// Delays the next window by the time that the rate allows for `cost_bytes`.
    pub(super) fn charge(&mut self, now: u64, cost_bytes: u64) {
        let request = self.open_request();
        let bytes_per_s = request.map_or(ADOPTED_BYTES_PER_S, |it| it.bytes_per_s);
        let earliest_us = now.saturating_sub(BURST_MS) * 1_000;
        self.paced_until_us =
            self.paced_until_us.max(earliest_us) + cost_bytes * 1_000_000 / bytes_per_s;
    }

    /// Moves the sweep `id` to the window that starts at `next`.
    pub(super) fn advance(&mut self, now: u64, id: u64, next: Bytes) {
        (self.position, self.retry_at) = (Some((id, next)), 0);
        self.waiting_since = Some(now.max(self.paced_until_us / 1_000));
    }

    /// Ends the sweep `id`. It also satisfies a request for which this node reports nothing.
    pub(super) fn finish(&mut self, now: u64, id: u64, divergence: Option<String>) {
        (self.position, self.retry_at, self.waiting_since) = (None, 0, Some(now));
        let local = self.local.as_mut().filter(|it| it.result.is_none());
        if let Some(local) = local.filter(|it| it.request.id == id || !it.is_responsible) {
            local.result = Some(divergence);
        }
    }
}
