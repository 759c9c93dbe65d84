//! Retries requests that fail for a transient reason.

use std::time::{Duration, Instant};

use crate::failure::{Failure, Kind};

/// Retries stop once a request has made no progress for this long.
pub(crate) const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Returns whether retrying the request may succeed.
pub(crate) fn is_transient(failure: &Failure) -> bool {
    match failure.kind {
        Kind::Unreachable | Kind::Timeout | Kind::Busy | Kind::QuorumNotMet | Kind::NoReplicas => {
            true
        }
        // `not_listed`: the owners cannot list their keys right now. `clock_drift`: an overloaded
        // node's clock can briefly appear to be off.
        Kind::Refused => ["not_listed", "clock_drift", "keyspace_replaced"]
            .iter()
            .any(|reason| {
                failure
                    .document()
                    .contains(&format!(r#""reason":"{reason}""#))
            }),
        _ => false,
    }
}

/// Repeats an idempotent request while it fails transiently, for at most [`RETRY_TIMEOUT`].
pub(crate) fn retry<T>(mut request: impl FnMut() -> Result<T, Failure>) -> Result<T, Failure> {
    let started = Instant::now();
    loop {
        match request() {
            Err(failure) if is_transient(&failure) && started.elapsed() < RETRY_TIMEOUT => {
                std::thread::sleep(RETRY_DELAY);
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_transient_failures_are_retried() {
        for (kind, reason, passes) in [
            ("refused", "clock_drift", true),
            ("refused", "not_listed", true),
            ("refused", "keyspace_replaced", true),
            ("refused", "has_keys", false),
            ("busy", "draining", true),
            ("timeout", "timeout", true),
            ("usage", "bad_line", false),
        ] {
            let text =
                format!(r#"{{"error":{{"kind":"{kind}","reason":"{reason}","message":""}}}}"#);
            let failure = Failure::from_document(&text).unwrap();
            assert_eq!(is_transient(&failure), passes, "{reason}");
        }
    }
}
