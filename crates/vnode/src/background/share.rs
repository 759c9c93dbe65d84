//! The part of one thread's time that slices may use, and the pauses that enforce it.
//!
//! Most of a page's cost arises outside its slice: in encoding, writing and compaction. The share
//! therefore follows the delays that requests would see, and not the cost of the slices.

/// The default of `background.min_share`, in percent.
pub const DEFAULT_MIN_SHARE: u8 = 5;
const FULL_SHARE: u64 = 100;
/// The floor while the store is full, so that garbage is freed faster than writes create it.
const FULL_STORE_SHARE: u64 = 50;

/// The interval at which the share changes.
const WINDOW_US: u64 = 100_000;
/// The share falls by a quarter if over a tenth of a window's delays are longer than this.
const MAX_DELAY_US: u64 = 8_000;
/// Otherwise it rises by this many points.
const RISE: u64 = 5;

/// The time that slices can save up. It covers the resolution of the timer that ends a pause.
const MAX_CREDIT_US: i64 = 2_000;
/// The most that slices can owe. A longer slice was probably preempted.
const MAX_DEBT_US: i64 = 4_000;

/// The delays that were observed since `began_us`.
#[derive(Debug, Default)]
struct Window {
    began_us: u64,
    delays: u32,
    long_delays: u32,
    has_request: bool,
}

/// The share, and the time that slices have left under it.
#[derive(Debug)]
pub(crate) struct Share {
    percent: u64,
    /// `background.min_share`.
    pub(crate) min_percent: u8,
    pub(crate) is_store_full: bool,
    window: Window,
    /// Negative values are a debt.
    credit_us: i64,
    credited_at_us: u64,
}

impl Default for Share {
    fn default() -> Share {
        Share {
            percent: FULL_SHARE,
            min_percent: DEFAULT_MIN_SHARE,
            is_store_full: false,
            window: Window::default(),
            credit_us: 0,
            credited_at_us: 0,
        }
    }
}

impl Share {
    /// Returns the current share.
    pub(crate) fn percent(&self) -> u64 {
        let floor = match self.is_store_full {
            true => FULL_STORE_SHARE,
            false => 1,
        };
        self.percent
            .max(self.min_percent.into())
            .clamp(floor, FULL_SHARE)
    }

    pub(super) fn record_request(&mut self) {
        self.window.has_request = true;
    }

    /// Records how long a request would have waited, for its thread or for the writer.
    pub(super) fn observe(&mut self, delay_us: u64) {
        self.window.delays += 1;
        self.window.long_delays += u32::from(delay_us > MAX_DELAY_US);
    }

    /// Charges the duration of a slice.
    pub(super) fn charge(&mut self, cost_us: u64) {
        let cost_us = i64::try_from(cost_us).unwrap_or(i64::MAX);
        self.credit_us = self.credit_us.saturating_sub(cost_us).max(-MAX_DEBT_US);
    }

    /// Returns the time until the next slice may run.
    pub(super) fn pause_us(&mut self, now_us: u64) -> u64 {
        self.end_window(now_us);
        let (percent, passed_us) = (self.percent(), now_us.saturating_sub(self.credited_at_us));
        self.credited_at_us += passed_us;
        let earned_us = i64::try_from(passed_us.saturating_mul(percent) / FULL_SHARE);
        let credit_us = self.credit_us.saturating_add(earned_us.unwrap_or(i64::MAX));
        self.credit_us = match percent {
            FULL_SHARE => 0,
            _ => credit_us.min(MAX_CREDIT_US),
        };
        (self.credit_us.min(0).unsigned_abs() * FULL_SHARE).div_ceil(percent)
    }

    /// Adjusts the share if the window is over.
    fn end_window(&mut self, now_us: u64) {
        let windows = now_us.saturating_sub(self.window.began_us) / WINDOW_US;
        if windows == 0 {
            return;
        }
        let next = Window {
            began_us: now_us,
            ..Window::default()
        };
        let window = std::mem::replace(&mut self.window, next);
        self.percent = if !window.has_request {
            FULL_SHARE
        } else if window.long_delays * 10 > window.delays {
            self.percent() * 3 / 4
        } else {
            (self.percent() + RISE * windows).min(FULL_SHARE)
        };
    }
}
