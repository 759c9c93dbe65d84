//! Keeps a key that a client has seen expire from returning with a longer TTL.
//!
//! Two rules cooperate. An extension is acknowledged only if its quorum has stored it before the
//! old expiry time. A read reports a key as expired only if it has begun after the expiry time, and
//! so sees every such extension.

use rkv_quorum::object::Version;

/// The time that a step of a write may take beyond its round trips, such as for a sync.
const STEP_MARGIN_MS: u64 = 50;
/// Limit on the margin, so that one slow read does not cost a key the rest of a long TTL.
const MAX_MARGIN_MS: u64 = 1_000;
/// How long before the expiry time an extension must be stored. Clocks are read in milliseconds.
const ROUNDING_MS: u64 = 2;

/// The time that is left for a change of a key's expiry time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimeLeft {
    /// The change does not extend a TTL.
    Unlimited,
    /// It must be stored before this Unix time in milliseconds.
    Until(u64),
    /// It might arrive too late. The caller must let the key expire at this Unix time in
    /// milliseconds, and then start again.
    TooLittle(u64),
}

/// The change of an expiry time. Times are in Unix milliseconds, and `None` means no TTL.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Replacement {
    pub(crate) old_ms: Option<u64>,
    pub(crate) new_ms: Option<u64>,
    /// The number of writes up to and including that of the expiry.
    pub(crate) steps: u64,
    /// The duration of the read that has found `old_ms`.
    pub(crate) read_ms: u64,
}

impl Replacement {
    pub(crate) fn time_left(self, wall_ms: u64) -> TimeLeft {
        let is_extended = |old_ms: &u64| self.new_ms.is_none_or(|new_ms| new_ms > *old_ms);
        let Some(old_ms) = self.old_ms.filter(is_extended) else {
            return TimeLeft::Unlimited;
        };
        // A replica that lacks the value, or has a newer timestamp, takes a second round trip.
        let margin_ms = self.steps * (STEP_MARGIN_MS + 2 * self.read_ms);
        match wall_ms + margin_ms.min(MAX_MARGIN_MS) < old_ms {
            true => TimeLeft::Until(old_ms - ROUNDING_MS),
            false => TimeLeft::TooLittle(old_ms),
        }
    }
}

/// Returns whether the key with the record `version` has expired during a read that has taken
/// `read_ms`. The read may then have missed an extension, and must be repeated.
#[inline]
pub(crate) fn has_expired_during(
    version: &Version,
    read_ms: u64,
    wall_ms: impl FnOnce() -> u64,
) -> bool {
    let age_ms = |at_ms| wall_ms().checked_sub(at_ms);
    read_ms > 0 && (version.ends_ms().and_then(age_ms)).is_some_and(|age_ms| age_ms < read_ms)
}

#[cfg(test)]
mod tests {
    use rkv_quorum::clock::Timestamp;

    use super::*;

    #[test]
    fn only_an_extension_needs_a_margin() {
        for (old_ms, new_ms, read_ms, expected) in [
            (None, Some(5), 0, TimeLeft::Unlimited),
            (Some(10), Some(10), 0, TimeLeft::Unlimited),
            (Some(10), Some(11), 0, TimeLeft::TooLittle(10)),
            (Some(50), None, 0, TimeLeft::TooLittle(50)),
            (Some(51), None, 0, TimeLeft::Until(49)),
            (Some(200), None, 80, TimeLeft::TooLittle(200)),
            (Some(1_001), None, 3_000, TimeLeft::Until(999)),
        ] {
            let replacement = Replacement {
                old_ms,
                new_ms,
                steps: 1,
                read_ms,
            };
            assert_eq!(replacement.time_left(0), expected, "{replacement:?}");
        }
    }

    #[test]
    fn only_a_read_that_spans_the_expiry_time_is_repeated() {
        let version = Version::of_value(Timestamp::default(), Some(100));
        let is_repeated = |wall_ms| has_expired_during(&version, 10, || wall_ms);
        assert_eq!(
            [99, 100, 109, 110].map(is_repeated),
            [false, true, true, false]
        );
    }
}
