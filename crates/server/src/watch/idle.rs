//! Postpones the progress of many watches while few records are added to their log.
//!
//! A client's position expires through time, or through later records that fill the log. With
//! few such records, it needs renewing only a few times per retention period.

use std::sync::Arc;
use std::time::Duration;

use rkv_changes::Position;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// This many watches cost too little to postpone, and their clients may use progress as a heartbeat.
const FEW_WATCHES: usize = 200;
/// The size of the records that end a period: a quarter of the lowest `limits.change_log_bytes`.
const MAX_PERIOD_BYTES: usize = 256 << 10;
/// After a period, this many watches resume per interval, so that they do not delay requests.
const RESUME_BATCH: usize = 16;
const RESUME_INTERVAL: Duration = Duration::from_millis(10);

/// A span of a log that has few records.
#[derive(Default)]
pub(super) struct IdlePeriod {
    start: Position,
    /// The size of the records after `start`.
    bytes: usize,
    /// The age at which a client's position is renewed.
    max_age_ms: u64,
    /// Has permits once the period has ended.
    gate: Option<Arc<Semaphore>>,
}

impl IdlePeriod {
    pub(super) fn new(start: Position, retention_s: u32) -> IdlePeriod {
        IdlePeriod {
            start,
            bytes: 0,
            max_age_ms: u64::from(retention_s) * 1_000 / 4,
            gate: None,
        }
    }

    /// Counts a record. If the period is then full, ends it and starts the next.
    pub(super) fn add_record(&mut self, record: Position, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes < MAX_PERIOD_BYTES {
            return;
        }
        (self.start, self.bytes) = (record, 0);
        if let Some(gate) = self.gate.take() {
            gate.add_permits(RESUME_BATCH);
        }
    }

    /// Returns a wait that ends when a client at `client` needs a new position, or `None` if it
    /// gets one at the usual interval. The log has been read up to `through`.
    pub(super) fn postpone(
        &mut self,
        client: Position,
        through: Position,
        watches: usize,
    ) -> Option<impl Future<Output = ()> + use<>> {
        if watches <= FEW_WATCHES || client.offset() < self.start.offset() {
            return None;
        }
        let age_ms = through.ms.saturating_sub(client.ms);
        let remaining = Duration::from_millis(self.max_age_ms.checked_sub(age_ms)?);
        let gate = self
            .gate
            .get_or_insert_with(|| Arc::new(Semaphore::new(0)))
            .clone();
        Some(async move {
            if let Ok(_permit) = timeout(remaining, gate.acquire()).await {
                sleep(RESUME_INTERVAL).await;
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_watches_with_a_recent_position_in_the_period_are_postponed() {
        let at = Position::at_ms;
        let mut idle = IdlePeriod::new(at(1_000), 600);
        for (client, through, watches, is_postponed) in [
            (1_000, 9_000, FEW_WATCHES + 1, true),
            (1_000, 9_000, FEW_WATCHES, false),
            (999, 9_000, FEW_WATCHES + 1, false),
            (1_000, 152_000, FEW_WATCHES + 1, false),
        ] {
            let wait = idle.postpone(at(client), at(through), watches);
            assert_eq!(wait.is_some(), is_postponed, "{client} {through} {watches}");
        }
    }
}
