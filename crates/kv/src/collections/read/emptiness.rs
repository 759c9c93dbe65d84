//! Decides whether a pass that has found no live element proves that a collection is empty.
//!
//! A pass is not a snapshot: its pages, and the replies to one page, are read at different times.
//! An element may be added where the pass has been, and the last other one then removed where it
//! has not. Such a pass sees a removal that happened while it ran.
//!
//! **Invariant:** a pass proves emptiness only if it has seen the same recent removals as the pass
//! before it. All of those had then begun when it started, so no element was left at that time.

use bytes::Bytes;
use rkv_quorum::clock::{self, Timestamp};
use rkv_quorum::object::CollectionVersion;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The age, beyond a request's timeout, at which a removal has certainly completed. It is far above
/// any clock drift that lets a node write. Older removals are ignored, since they may be reaped.
const COMPLETED_AFTER_MS: u64 = 60_000;

/// Maximum number of passes. Names are hashed, so a pass over a collection that is never empty
/// misses all elements with a probability of at most 1/e.
const MAX_PASSES: u8 = 16;

/// The conclusion from a pass without a live element.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The collection was empty at some time during the read.
    Empty,
    /// An element was added during the read, so the key has existed. The reader wants no elements.
    Exists,
    /// Another pass is needed.
    Repeat,
    /// Elements were removed during every pass.
    Unconfirmed,
}

/// The passes of one read.
pub(super) struct EmptinessCheck {
    /// The start of each pass.
    pub(super) start: Bytes,
    needs_elements: bool,
    /// The HLC time from which a removal is recent.
    recent_from: u64,
    /// The sum of the hashes of the recent removals in this pass, and in the one before.
    removals: u64,
    earlier_removals: u64,
    /// The version in the metadata record of the first page.
    first_version: Option<CollectionVersion>,
    passes: u8,
}

impl EmptinessCheck {
    pub(super) fn new(
        start: Bytes,
        needs_elements: bool,
        wall_ms: u64,
        timeout_ms: u64,
    ) -> EmptinessCheck {
        let recent_ms = timeout_ms.saturating_add(COMPLETED_AFTER_MS);
        EmptinessCheck {
            start,
            needs_elements,
            recent_from: clock::at(wall_ms.saturating_sub(recent_ms)),
            removals: 0,
            earlier_removals: 0,
            first_version: None,
            passes: 0,
        }
    }

    /// Records a page without a live element: the version in its record, and the store keys and
    /// timestamps of the removals in all replies.
    pub(super) fn record_page<'a>(
        &mut self,
        version: Option<CollectionVersion>,
        removals: impl Iterator<Item = (&'a Bytes, Timestamp)>,
    ) {
        self.first_version = self.first_version.or(version);
        let mut recent = Vec::from_iter(removals.filter(|it| it.1.time >= self.recent_from));
        // Keep only the latest removal of each element, whichever replicas have replied.
        recent.sort_unstable_by(|one, other| other.cmp(one));
        recent.dedup_by_key(|(key, _)| *key);
        for (key, stamp) in recent {
            let hash = xxh3_64_with_seed(key, stamp.time ^ stamp.boot ^ u64::from(stamp.seq));
            self.removals = self.removals.wrapping_add(hash);
        }
    }

    /// Ends a pass, after which the metadata record has `version`.
    pub(super) fn end_pass(&mut self, version: CollectionVersion) -> Verdict {
        let removals = std::mem::take(&mut self.removals);
        let earlier_removals = std::mem::replace(&mut self.earlier_removals, removals);
        self.passes += 1;
        let has_grown = (self.first_version).is_some_and(|it| it.of == version.of && it < version);
        if removals == earlier_removals {
            Verdict::Empty
        } else if has_grown && !self.needs_elements && self.passes > 1 {
            Verdict::Exists
        } else if self.passes < MAX_PASSES {
            Verdict::Repeat
        } else {
            Verdict::Unconfirmed
        }
    }
}

#[cfg(test)]
mod tests {
    use rkv_quorum::object::Collection;

    use super::*;

    const NOW_MS: u64 = 1_000_000;

    /// Runs a pass whose record has the version `time`. It sees each removal on two replicas.
    fn pass(check: &mut EmptinessCheck, time: u64, removed_at_ms: &[u64]) -> Verdict {
        let keys = Vec::from_iter(removed_at_ms.iter().map(|it| Bytes::from(it.to_string())));
        let stamps = removed_at_ms
            .iter()
            .map(|it| Timestamp::last_of(clock::at(*it)));
        let removals = keys.iter().zip(stamps);
        let version = CollectionVersion::new(time, Collection::Set);
        check.record_page(Some(version), removals.clone().chain(removals));
        check.end_pass(version)
    }

    fn check(needs_elements: bool) -> EmptinessCheck {
        EmptinessCheck::new(Bytes::new(), needs_elements, NOW_MS, 5_000)
    }

    #[test]
    fn only_recent_removals_need_a_second_pass() {
        assert_eq!(pass(&mut check(false), 1, &[1, 2]), Verdict::Empty);
        let mut check = check(false);
        assert_eq!(pass(&mut check, 1, &[1, NOW_MS]), Verdict::Repeat);
        // The old removal was reaped in between.
        assert_eq!(pass(&mut check, 1, &[NOW_MS]), Verdict::Empty);
    }

    #[test]
    fn removal_by_a_lagging_clock_is_noticed() {
        let mut check = check(false);
        pass(&mut check, 1, &[NOW_MS]);
        assert_eq!(
            pass(&mut check, 1, &[NOW_MS, NOW_MS - 400]),
            Verdict::Repeat
        );
    }

    #[test]
    fn additions_prove_existence_but_yield_no_element() {
        let (mut any, mut all) = (check(false), check(true));
        for number in 1..=u64::from(MAX_PASSES) {
            let verdicts = [&mut any, &mut all].map(|it| pass(it, number, &[NOW_MS + number]));
            let expected = match number {
                1 => [Verdict::Repeat; 2],
                2..16 => [Verdict::Exists, Verdict::Repeat],
                _ => [Verdict::Exists, Verdict::Unconfirmed],
            };
            assert_eq!(verdicts, expected);
        }
    }
}
