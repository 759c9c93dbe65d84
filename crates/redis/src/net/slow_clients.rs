//! Enforces a minimum transfer rate on clients.
//!
//! A client with no partial request and no unread replies may idle indefinitely. Partial requests
//! and unread replies use memory, so they get a timeout, extended by the time that the transferred
//! bytes take on a slow link. A large value thus passes over a slow link, but an occasional byte
//! does not keep a connection alive.

use std::time::{Duration, Instant};

/// The minimum transfer rate in bytes per second.
const MIN_BYTES_PER_S: u64 = 4 << 10;

/// Timeouts for clients.
#[derive(Debug, Clone, Copy)]
pub struct ClientTimeouts {
    /// The time allowed for authentication.
    pub auth: Duration,
    /// The time allowed to finish sending a request or to read pending replies. It is extended by
    /// one second for every 4 KiB transferred.
    pub slow: Duration,
}

impl Default for ClientTimeouts {
    fn default() -> ClientTimeouts {
        ClientTimeouts {
            auth: Duration::from_secs(10),
            slow: Duration::from_secs(60),
        }
    }
}

/// Tracks a pending transfer in one direction of a connection.
#[derive(Debug, Default)]
pub(crate) struct TransferTimer {
    since: Option<Instant>,
    bytes: u64,
}

impl TransferTimer {
    /// Starts the timer at `now`, unless it is already running.
    pub(crate) fn begin(&mut self, now: Instant) {
        if self.since.is_none() {
            self.since = Some(now);
            self.bytes = 0;
        }
    }

    /// Records transferred bytes.
    pub(crate) fn moved(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
    }

    /// Stops the timer.
    pub(crate) fn end(&mut self) {
        self.since = None;
    }

    /// Returns the deadline for further progress, or `None` if no transfer is pending.
    pub(crate) fn until(&self, slow: Duration) -> Option<Instant> {
        let line = Duration::from_millis(self.bytes.saturating_mul(1_000) / MIN_BYTES_PER_S);
        Some(self.since? + slow + line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_extends_with_bytes_transferred() {
        let (start, slow) = (Instant::now(), Duration::from_secs(60));
        let mut timer = TransferTimer::default();
        assert_eq!(timer.until(slow), None);
        timer.moved(1 << 20);
        timer.begin(start);
        assert_eq!(timer.until(slow), Some(start + slow));
        for second in 0..100 {
            timer.moved(1);
            timer.begin(start + Duration::from_secs(second));
        }
        let until = timer.until(slow).unwrap();
        assert!(until < start + slow + Duration::from_secs(1));
        timer.moved(8 << 20);
        let until = timer.until(slow).unwrap();
        assert!(until > start + Duration::from_secs(2_000));
        timer.end();
        assert_eq!(timer.until(slow), None);
    }
}
