//! What a leader knows about whether the client of a blocking command is still connected.
//!
//! A node can die before it cancels its requests, so the absence of a cancellation proves nothing.
//! The leader consumes an element only on recent evidence: the request's first attempt, or a claim
//! with which the coordinator has answered a wake-up.
//!
//! ```text
//! coordinator                      leader
//!   |------- Ask: BLPOP q 0 -------->| q is empty
//!   |                                | RPUSH q job
//!   |<------------ Wake -------------| q is reserved
//!   |------------- Claim ----------->| pop, and log it
//!   |<-------- Answer: job ----------|
//! ```

/// How long evidence is valid, measured on the leader from the arrival of the first attempt or the
/// sending of the wake-up. It exceeds every round trip with which a coordinator works.
const VALID_MS: u64 = 2_000;

/// The evidence for one request. The token of a wake-up is the time at which it was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    /// None is needed: the request does not block, only reads, or comes from an older release.
    Assumed,
    /// There is no recent evidence.
    Unknown,
    /// A wake-up has been sent.
    Woken { token: u64 },
    /// The coordinator has left a wake-up unanswered, and the request is skipped until it is heard
    /// from. `token` is that of the request's own wake-up, if it had one.
    Unresponsive { token: Option<u64> },
    /// The client was connected at this time or later.
    Confirmed { since_ms: u64 },
}

impl Presence {
    /// Returns the state of a consuming request that has just arrived. A later attempt proves
    /// nothing: it may be a poll that has waited in a stalled connection.
    pub(crate) fn on_arrival(now: u64, attempt: u64) -> Presence {
        match attempt {
            1 => Presence::Confirmed { since_ms: now },
            _ => Presence::Unknown,
        }
    }

    /// Returns whether the request may consume an element.
    pub(crate) fn permits_pop(self) -> bool {
        matches!(self, Presence::Assumed | Presence::Confirmed { .. })
    }

    pub(crate) fn is_unresponsive(self) -> bool {
        matches!(self, Presence::Unresponsive { .. })
    }

    /// Discards evidence that is too old. Call it before an evaluation and not after one, which may
    /// itself take longer than evidence is valid.
    pub(crate) fn expire(&mut self, now: u64) {
        if matches!(*self, Presence::Confirmed { since_ms } if now > since_ms + VALID_MS) {
            *self = Presence::Unknown;
        }
    }

    /// Discards the evidence and any pending wake-up, so that they do not cover a later element.
    pub(crate) fn revoke(&mut self) {
        match self {
            Presence::Woken { .. } | Presence::Confirmed { .. } => *self = Presence::Unknown,
            Presence::Assumed | Presence::Unknown | Presence::Unresponsive { .. } => {}
        }
    }

    /// Returns the token of a wake-up to send; `None` if none is needed.
    pub(crate) fn wake(&mut self, now: u64) -> Option<u64> {
        (*self == Presence::Unknown).then(|| {
            *self = Presence::Woken { token: now };
            now
        })
    }

    /// Records that the coordinator has left a wake-up unanswered, for this request or another.
    pub(crate) fn suspect(&mut self) {
        match *self {
            Presence::Unknown => *self = Presence::Unresponsive { token: None },
            Presence::Woken { token } => *self = Presence::Unresponsive { token: Some(token) },
            Presence::Assumed | Presence::Unresponsive { .. } | Presence::Confirmed { .. } => {}
        }
    }

    /// Records a poll, or a claim with its token. Returns whether the state has changed.
    pub(crate) fn hear(&mut self, claim: Option<u64>) -> bool {
        *self = match *self {
            Presence::Woken { token } | Presence::Unresponsive { token: Some(token) }
                if claim == Some(token) =>
            {
                Presence::Confirmed { since_ms: token }
            }
            Presence::Unresponsive { .. } => Presence::Unknown,
            _ => return false,
        };
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn woken_at(now: u64) -> Presence {
        let mut presence = Presence::on_arrival(0, 2);
        assert_eq!(presence.wake(now), Some(now));
        presence
    }

    #[test]
    fn only_the_claim_of_the_pending_wake_up_confirms() {
        let mut presence = woken_at(10);
        assert_eq!(presence.wake(11), None);
        assert!(!presence.hear(None) && !presence.hear(Some(9)));
        assert!(!presence.permits_pop());
        assert!(presence.hear(Some(10)) && presence.permits_pop());

        let mut revoked = woken_at(10);
        revoked.revoke();
        assert!(!revoked.hear(Some(10)) && !revoked.permits_pop());
    }

    #[test]
    fn late_claim_counts_from_its_wake_up() {
        let mut presence = woken_at(10);
        presence.suspect();
        assert!(presence.hear(Some(10)));
        presence.expire(10 + VALID_MS);
        assert!(presence.permits_pop());
        presence.expire(11 + VALID_MS);
        assert!(!presence.permits_pop());
    }

    #[test]
    fn request_of_an_older_release_is_never_woken_or_skipped() {
        let mut presence = Presence::Assumed;
        presence.revoke();
        presence.suspect();
        presence.expire(u64::MAX);
        assert_eq!(presence.wake(0), None);
        assert!(presence.permits_pop());
    }
}
