//! Exponential backoff, counted in skipped attempts instead of time.

/// Maximum exponent of the backoff.
const MAX_DOUBLINGS: u32 = 8;

/// Decides whether to wait for more work to batch, and waits less often while that does not pay.
#[derive(Debug, Default)]
pub struct Backoff {
    /// Number of consecutive failed attempts, up to [`MAX_DOUBLINGS`].
    failures: u32,
    /// Number of attempts still to skip.
    skips_left: u32,
}

impl Backoff {
    /// Returns whether the next attempt should be skipped.
    pub fn rests(&self) -> bool {
        self.skips_left > 0
    }

    /// Records a skipped attempt.
    pub fn skip(&mut self) {
        self.skips_left = self.skips_left.saturating_sub(1);
    }

    /// Records an attempt and whether it failed.
    pub fn tried(&mut self, failed: bool) {
        self.failures = match failed {
            true => (self.failures + 1).min(MAX_DOUBLINGS),
            false => 0,
        };
        // A single failure may be chance, so it causes no skips.
        self.skips_left = (1_u32 << self.failures).saturating_sub(2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skips_grow_with_failures_and_reset_on_success() {
        let mut backoff = Backoff::default();
        let mut pauses = |failed| {
            backoff.tried(failed);
            let mut pauses = 0;
            while backoff.rests() {
                backoff.skip();
                pauses += 1;
            }
            pauses
        };
        assert_eq!([(); 4].map(|()| pauses(true)), [0, 2, 6, 14]);
        assert_eq!([(); 9].map(|()| pauses(true))[8], 254);
        assert_eq!(pauses(false), 0);
    }
}
