//! Decides whether an unsettled cluster is advancing, and describes what is left.
//!
//! Only a new best value counts as progress. A transfer that keeps failing and starting over, or
//! hints that come and go, therefore cannot prolong a wait for ever.

use std::collections::BTreeMap;
use std::time::Duration;

use rkv_api::documents::{ClusterStatus, Transfer};
use rkv_ring::handoff::PAUSED;

use crate::output::table::{bytes, waits};
use crate::output::time_format::span;

/// How often a transfer may start over and still have its repeated work count as progress.
const MAX_RESTARTS: u32 = 3;
/// Maximum number of the cluster's reasons that a message quotes.
const MAX_REASONS: usize = 2;
/// Time after which the measured rate is used for an estimate.
const MIN_SAMPLE_TIME: Duration = Duration::from_secs(3);

/// The kind, keyspace, partition, source and target of a transfer.
type TransferId = (String, Option<String>, u16, String, String);

/// The last position of a transfer.
#[derive(Debug, Default)]
struct Position {
    /// The sum of the keys and bytes that it has sent.
    sent: u64,
    restarts: u32,
}

/// The best values that a wait has seen. Times are relative to the start of the wait.
#[derive(Debug, Default)]
pub(super) struct ProgressTracker {
    progressed_at: Duration,
    epoch: u64,
    /// The fewest transfers, hints, unreachable members and other reasons to wait in this epoch.
    fewest: [Option<u64>; 4],
    positions: BTreeMap<TransferId, Position>,
    /// The time at which the most bytes were left, and their number.
    most_bytes_left: (Duration, u64),
}

impl ProgressTracker {
    /// Returns the time since the last progress.
    pub(super) fn stalled_for(&self, now: Duration) -> Duration {
        now.saturating_sub(self.progressed_at)
    }

    /// Records the result of a poll.
    pub(super) fn observe(&mut self, now: Duration, status: &ClusterStatus, all: &[Transfer]) {
        if status.epoch > self.epoch {
            self.epoch = status.epoch;
            self.fewest = [None; 4];
            self.positions.clear();
            self.progressed_at = now;
        }
        let counts = [
            status.transfers_pending + status.transfers_active,
            status.hints,
            status.unreachable.len() as u64,
            status.waits_for.len() as u64,
        ];
        for (fewest, count) in self.fewest.iter_mut().zip(counts) {
            if fewest.is_none_or(|fewest| count < fewest) {
                *fewest = Some(count);
                self.progressed_at = now;
            }
        }
        if self.have_advanced(all) {
            self.progressed_at = now;
        }
        if bytes_left(all) > self.most_bytes_left.1 {
            self.most_bytes_left = (now, bytes_left(all));
        }
    }

    /// Updates the positions of the transfers, and returns whether any has advanced.
    fn have_advanced(&mut self, all: &[Transfer]) -> bool {
        // The transfers of several services or shards can have the same ID.
        let mut sums: BTreeMap<TransferId, u64> = BTreeMap::new();
        for transfer in all {
            let id = (
                transfer.kind.clone(),
                transfer.keyspace.clone(),
                transfer.partition,
                transfer.from.clone(),
                transfer.to.clone(),
            );
            *sums.entry(id).or_default() += transfer.keys_done + transfer.bytes_done;
        }
        let mut has_advanced = false;
        for (id, sent) in sums {
            let position = self.positions.entry(id).or_default();
            if sent > position.sent {
                position.sent = sent;
                has_advanced = true;
            } else if sent < position.sent && position.restarts < MAX_RESTARTS {
                position.sent = sent;
                position.restarts += 1;
            }
        }
        has_advanced
    }

    /// Summarizes in one line what is left.
    pub(super) fn describe(
        &self,
        now: Duration,
        status: &ClusterStatus,
        all: &[Transfer],
    ) -> String {
        let mut parts = Vec::from_iter(self.describe_transfers(now, status, all));
        if status.handoff_paused {
            parts.push(format!("transfers are {PAUSED}"));
        } else if status.transfers_active == 0 {
            let mut reasons = all.iter().filter_map(|it| it.waiting_for.as_deref());
            parts.extend(reasons.next().map(|it| format!("the first {}", waits(it))));
        }
        let mut errors = all.iter().filter_map(|it| it.last_error.as_ref());
        parts.extend(errors.next().map(|error| format!("last error: {error}")));
        if status.hints > 0 {
            parts.push(format!("{} hints to deliver", status.hints));
        }
        parts.extend(status.waits_for.iter().take(MAX_REASONS).cloned());
        if let Some(more @ 1..) = status.waits_for.len().checked_sub(MAX_REASONS) {
            parts.push(format!("{more} more in `rkv cluster status`"));
        }
        if parts.is_empty() && !status.settled {
            parts.push("the members are adopting a new ring".to_owned());
        }
        if !status.unreachable.is_empty() {
            parts.push(format!("unreachable: {}", status.unreachable.join(", ")));
        }
        if status.staged > 0 && !parts.is_empty() {
            parts.push("staged changes await `rkv cluster commit`".to_owned());
        }
        parts.join("; ")
    }

    fn describe_transfers(
        &self,
        now: Duration,
        status: &ClusterStatus,
        all: &[Transfer],
    ) -> Option<String> {
        let active = status.transfers_active;
        let mut text = match status.transfers_pending + active {
            0 => return None,
            1 => format!("1 transfer left ({active} active)"),
            count => format!("{count} transfers left ({active} active)"),
        };
        let keys = all
            .iter()
            .map(|it| it.keys_total.saturating_sub(it.keys_done));
        if let keys @ 2.. = keys.sum::<u64>() {
            text += &format!(", {keys} keys");
        }
        let left = bytes_left(all);
        if left > 0 {
            text += &format!(", {}", bytes(left));
        }
        let (since, most) = self.most_bytes_left;
        let elapsed = now.saturating_sub(since);
        if active > 0 && (1..most).contains(&left) && elapsed >= MIN_SAMPLE_TIME {
            let estimate = elapsed.as_secs_f64() * left as f64 / (most - left) as f64;
            text += &format!(", about {}", span((estimate.ceil() * 1_000.0) as u64));
        }
        Some(text)
    }
}

fn bytes_left(all: &[Transfer]) -> u64 {
    let left = |transfer: &Transfer| transfer.bytes_total.saturating_sub(transfer.bytes_done);
    all.iter().map(left).sum()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn status(epoch: u64, hints: u64) -> ClusterStatus {
        let status = json!({
            "settled": false, "ring_ready": true, "epoch": epoch, "ring_digest": "",
            "transfers_pending": 0, "transfers_active": 1, "hints": hints, "unreachable": [],
        });
        serde_json::from_value(status).unwrap()
    }

    /// Returns a transfer of 1000 keys of 1 kB.
    fn transfer(keys_done: u64) -> [Transfer; 1] {
        let transfer = json!({
            "kind": "ownership", "partition": 3, "from": "a", "to": "b", "state": "active",
            "keys_done": keys_done, "keys_total": 1_000,
            "bytes_done": keys_done * 1_000, "bytes_total": 1_000_000,
        });
        [serde_json::from_value(transfer).unwrap()]
    }

    /// Polls once a second for 1000 s, and returns the longest time without progress in seconds.
    /// `poll` returns the epoch, the hints and the keys sent.
    fn longest_stall(poll: impl Fn(u64) -> (u64, u64, u64)) -> u64 {
        let mut tracker = ProgressTracker::default();
        let stall_at = |second| {
            let (now, (epoch, hints, keys)) = (Duration::from_secs(second), poll(second));
            tracker.observe(now, &status(epoch, hints), &transfer(keys));
            tracker.stalled_for(now).as_secs()
        };
        (0..1_000).map(stall_at).max().unwrap()
    }

    #[test]
    fn sent_keys_delivered_hints_and_new_epochs_are_progress() {
        assert_eq!(longest_stall(|second| (1, 0, second)), 0);
        assert_eq!(longest_stall(|second| (1, 1_000 - second, 0)), 0);
        assert_eq!(longest_stall(|second| (second / 10, 0, 0)), 9);
        assert_eq!(longest_stall(|_| (1, 0, 7)), 999);
    }

    #[test]
    fn transfer_may_start_over_but_not_for_ever() {
        assert_eq!(longest_stall(|second| (1, 0, second % 500)), 1);
        assert!(longest_stall(|second| (1, 0, second % 10)) > 900);
    }

    #[test]
    fn hints_that_come_and_go_are_not_progress() {
        assert!(longest_stall(|second| (1, second % 7, 0)) > 900);
    }

    #[test]
    fn message_shows_what_is_left_and_an_estimate() {
        let (mut tracker, now) = (ProgressTracker::default(), Duration::from_secs(10));
        tracker.observe(Duration::ZERO, &status(1, 0), &transfer(0));
        tracker.observe(now, &status(1, 0), &transfer(200));
        assert_eq!(
            tracker.describe(now, &status(1, 0), &transfer(200)),
            "1 transfer left (1 active), 800 keys, 800.0 kB, about 40 s"
        );
    }
}
