//! Retry delays for failed transfers.

/// The delay after the first failure. It doubles with each further failure, up to 32 times this.
const INITIAL_DELAY_MS: u64 = 100;
/// The number of "not ready" replies after which an error is reported. Right after a commit, the
/// peer may not have the new ring yet.
const REJECTIONS_BEFORE_ERROR: u32 = 3;

/// The retry delay for a target that is at its transfer limit.
const AT_LIMIT_DELAY_MS: u64 = 200;

/// The last error of a transfer and the time of its next attempt.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    not_before_ms: u64,
    tries: u32,
    rejections: u32,
    last_error: Option<String>,
    /// The peer's reason for not being ready. Cleared when it accepts.
    not_ready: Option<String>,
    /// The peer's message that it is at its transfer limit.
    full: Option<String>,
}

impl Backoff {
    /// Delays the next attempt without recording an error.
    pub(crate) fn pause(&mut self, now_ms: u64) {
        let wait = INITIAL_DELAY_MS << self.tries.min(5);
        self.tries += 1;
        self.not_before_ms = now_ms + wait;
    }

    pub(crate) fn failed(&mut self, now_ms: u64, reason: String) {
        self.pause(now_ms);
        self.last_error = Some(reason);
    }

    /// Records that the peer is not ready. This counts as an error only if it persists.
    pub(crate) fn put_off(&mut self, now_ms: u64, reason: String) {
        self.pause(now_ms);
        self.rejections += 1;
        self.not_ready = Some(reason);
        self.full = None;
    }

    /// Records that the peer is at its transfer limit. This is no error and is retried soon.
    pub(crate) fn peer_at_limit(&mut self, now_ms: u64, reason: String) {
        self.began();
        self.not_before_ms = now_ms + AT_LIMIT_DELAY_MS;
        self.full = Some(reason);
    }

    /// Records that the peer is ready.
    pub(crate) fn began(&mut self) {
        self.rejections = 0;
        self.not_ready = None;
        self.full = None;
    }

    pub(crate) fn is_over(&self, now_ms: u64) -> bool {
        now_ms >= self.not_before_ms
    }

    /// Schedules the next attempt within `wait_ms`, after a change that may let it succeed.
    pub(crate) fn shorten(&mut self, now_ms: u64, wait_ms: u64) {
        self.not_before_ms = self.not_before_ms.min(now_ms + wait_ms);
    }

    /// Allows an immediate attempt and resets the delay.
    pub(crate) fn reset(&mut self) {
        self.not_before_ms = 0;
        self.tries = 0;
    }

    /// Resets the delay after the transfer made progress.
    pub(crate) fn moved(&mut self) {
        self.tries = 0;
    }

    /// Returns whether the peer's last reply was "not ready".
    pub(crate) fn is_refused(&self) -> bool {
        self.not_ready.is_some()
    }

    /// Returns the peer's message if the transfer is waiting for the peer's transfer limit.
    pub(crate) fn full(&self) -> Option<&String> {
        self.full.as_ref()
    }

    /// Returns the error to show to the operator.
    pub(crate) fn trouble(&self) -> Option<&String> {
        let persists = self.rejections >= REJECTIONS_BEFORE_ERROR;
        let refused = self.not_ready.as_ref().filter(|_| persists);
        refused.or(self.last_error.as_ref())
    }
}
