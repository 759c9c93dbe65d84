//! Detects pauses of this process, after which queued messages carry old clock readings.

/// The shortest gap between ticks that counts. [`Drift`](rkv_quorum::Drift) tolerates shorter delays.
const MIN_PAUSE_MS: u64 = 4_000;
/// The time allowed for receiving the queued messages, and for their transit before the pause.
const MARGIN_MS: u64 = 1_000;

/// The monotonic times of the last tick and the last pause.
#[derive(Debug, Default)]
pub(super) struct PauseDetector {
    last_tick_ms: Option<u64>,
    /// The ticks before and after the pause.
    last_pause_ms: Option<(u64, u64)>,
}

impl PauseDetector {
    pub(super) fn tick(&mut self, now_ms: u64) {
        self.last_pause_ms = self.pause(now_ms);
        self.last_tick_ms = Some(now_ms);
    }

    /// Returns whether a pause that has just ended can have delayed a message by `lag_ms`.
    pub(super) fn explains(&self, lag_ms: u64, now_ms: u64) -> bool {
        self.pause(now_ms).is_some_and(|(start_ms, end_ms)| {
            now_ms <= end_ms + MARGIN_MS && start_ms + lag_ms <= now_ms + MARGIN_MS
        })
    }

    /// Returns the latest pause, even if no tick has followed it yet.
    fn pause(&self, now_ms: u64) -> Option<(u64, u64)> {
        let start_ms = self.last_tick_ms.filter(|it| now_ms >= it + MIN_PAUSE_MS);
        start_ms.map(|it| (it, now_ms)).or(self.last_pause_ms)
    }
}
