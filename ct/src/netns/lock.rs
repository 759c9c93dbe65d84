//! Checks a lock with a TTL: holders exclude each other, and no lease expires early.

use super::history::{Anomaly, Op, require};

/// The TTL of the lock.
pub const TTL_MS: u64 = 1_000;
/// Allowance for the millisecond resolution of the wall clock and the log's clock.
const TOLERANCE_MS: u64 = 5;

/// A successful `SET lock token NX PX ttl` and what its client did afterwards.
#[derive(Debug, Clone)]
pub struct Lease {
    /// The acquisition and its token.
    pub acquire: Op<u64>,
    /// The release, if one was sent, and whether the lock still held the token.
    pub release: Option<Op<bool>>,
}

impl Lease {
    /// Returns the earliest time at which the lease may expire.
    fn expiry_us(&self) -> u64 {
        self.acquire.start_us + (TTL_MS - TOLERANCE_MS) * 1_000
    }

    /// Returns whether this lease can have ended before `next` was granted.
    fn can_precede(&self, next: &Lease) -> bool {
        let released_us = self.release.as_ref().map_or(u64::MAX, |it| it.start_us);
        self.expiry_us().min(released_us) <= next.acquire.end_us
    }
}

/// Returns the first anomaly among the leases of one lock.
pub fn check(leases: &[Lease]) -> Result<(), Anomaly> {
    for (at, lease) in leases.iter().enumerate() {
        let missing = lease.release.as_ref().filter(|it| it.is_ok() && !it.value);
        let is_early = missing.is_some_and(|release| release.end_us < lease.expiry_us());
        require!(!is_early, "early expiry", "{lease:?}");
        for other in &leases[..at] {
            let is_exclusive = lease.can_precede(other) || other.can_precede(lease);
            require!(is_exclusive, "two holders", "{other:?} and {lease:?}");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::netns::history::{Outcome, op};

    fn lease(ms: Range<u64>, release: Option<Op<bool>>) -> Lease {
        let acquire = op(ms, Outcome::Ok, 0);
        Lease { acquire, release }
    }

    fn kind(leases: &[Lease]) -> Option<&'static str> {
        check(leases).err().map(|anomaly| anomaly.kind)
    }

    #[test]
    fn accepts_handover_by_release_and_by_expiry() {
        let leases = [
            lease(0..1, Some(op(50..60, Outcome::Ok, true))),
            lease(45..55, Some(op(70..80, Outcome::Unknown, false))),
            lease(90..91, Some(op(1_080..1_095, Outcome::Ok, false))),
            lease(1_085..1_092, None),
        ];
        assert_eq!(check(&leases), Ok(()));
    }

    #[test]
    fn accepts_a_reply_that_arrives_after_its_lease_expired() {
        assert_eq!(
            kind(&[lease(0..3_000, None), lease(1_500..1_501, None)]),
            None
        );
    }

    #[test]
    fn catches_a_second_holder_before_the_release() {
        let first = lease(0..1, Some(op(50..60, Outcome::Ok, true)));
        assert_eq!(kind(&[first, lease(20..30, None)]), Some("two holders"));
    }

    #[test]
    fn catches_a_second_holder_before_the_expiry() {
        assert_eq!(
            kind(&[lease(930..940, None), lease(0..1, None)]),
            Some("two holders")
        );
    }

    #[test]
    fn catches_a_lease_that_vanishes_before_its_expiry() {
        let release = op(900..910, Outcome::Ok, false);
        assert_eq!(kind(&[lease(0..1, Some(release))]), Some("early expiry"));
    }
}
