//! The errors after which a fault harness may repeat a request. Any other error fails at once.

use std::fmt;
use std::io::ErrorKind;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, bail, ensure};

use crate::admin::AdminError;
use crate::processes::{DEFAULT_TIMEOUT, Reply};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The codes of Redis errors for a command that was not executed because a node is unavailable.
pub(crate) const NOT_APPLIED: [&str; 3] = ["CLUSTERDOWN", "TRYAGAIN", "LOADING"];

/// The error of an attempt whose awaited condition does not hold yet.
#[derive(Debug)]
pub struct Pending(pub String);

impl fmt::Display for Pending {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for Pending {}

/// Like `ensure!`, but fails with [`Pending`], so that [`retry`] repeats the attempt.
#[macro_export]
macro_rules! pending_unless {
    ($condition:expr, $($message:tt)+) => {
        anyhow::ensure!($condition, $crate::transient::Pending(format!($($message)+)))
    };
}

/// Fails if `reply` is an error: with [`Pending`] if an idempotent command may be sent again.
pub fn check_reply(reply: Reply) -> Result<Reply> {
    let Reply::Error(text) = reply else {
        return Ok(reply);
    };
    let code = text.split(' ').next().unwrap_or_default();
    if NOT_APPLIED.contains(&code) || matches!(code, "UNKNOWN" | "BUSY" | "NOREPLICAS") {
        bail!(Pending(text));
    }
    bail!(text)
}

/// Returns whether a connection was refused or closed, as by a node that restarts.
pub(crate) fn is_disconnect(error: &Error) -> bool {
    use ErrorKind::{
        BrokenPipe, ConnectionAborted, ConnectionRefused, ConnectionReset, UnexpectedEof,
    };
    let cause = match error.downcast_ref() {
        Some(ureq::Error::ConnectionFailed) => return true,
        Some(ureq::Error::Io(cause)) => Some(cause),
        _ => error.downcast_ref(),
    };
    matches!(
        cause.map(std::io::Error::kind),
        Some(BrokenPipe | ConnectionAborted | ConnectionRefused | ConnectionReset | UnexpectedEof)
    )
}

/// Returns whether `error` is [`Pending`], or ends with an election or a node's start or exit.
pub(crate) fn is_transient(error: &Error) -> bool {
    error.is::<Pending>()
        || is_disconnect(error)
        || matches!(
            AdminError::codes(error),
            ["unreachable" | "timeout" | "busy", _]
                | [
                    _,
                    "no_leader" | "no_majority" | "draining" | "stopping" | "counting"
                ]
        )
}

/// Like [`is_transient`], for a harness that has made a node unreachable. Without such a fault,
/// `not_reachable` is a failure, because the command line waits for a brief suspicion to end.
pub(crate) fn is_transient_under_faults(error: &Error) -> bool {
    is_transient(error)
        || matches!(
            AdminError::codes(error),
            ["no_replicas" | "quorum_not_met", _] | [_, "not_reachable"]
        )
}

/// Returns whether a step of a membership change met the effect of an earlier attempt, or a node
/// whose ring or failure detector is behind.
pub(crate) fn is_membership_race(error: &Error) -> bool {
    matches!(
        AdminError::codes(error)[1],
        "already_leaving"
            | "duplicate_name"
            | "joining"
            | "not_member"
            | "not_single_node"
            | "nothing_planned"
            | "plan_changed"
    )
}

/// Repeats `attempt` while its error is transient, for up to [`DEFAULT_TIMEOUT`].
pub fn retry<T>(attempt: impl FnMut() -> Result<T>) -> Result<T> {
    retry_if(DEFAULT_TIMEOUT, POLL_INTERVAL, is_transient, attempt)
}

/// Repeats `request` while it is not served. Fails if its first result is not `expected`.
pub fn expect_once_served(
    expected: &str,
    mut request: impl FnMut() -> Result<Reply>,
) -> Result<()> {
    let reply = retry(|| check_reply(request()?))?;
    ensure!(
        reply.text() == expected,
        "expected {expected}, got {reply:?}"
    );
    Ok(())
}

/// Repeats `attempt` while `may_repeat` accepts its error. Returns the last error after `timeout`.
pub(crate) fn retry_if<T>(
    timeout: Duration,
    interval: Duration,
    may_repeat: impl Fn(&Error) -> bool,
    mut attempt: impl FnMut() -> Result<T>,
) -> Result<T> {
    let started_at = Instant::now();
    loop {
        let result = attempt();
        if !result.as_ref().is_err_and(&may_repeat) {
            return result;
        }
        if started_at.elapsed() >= timeout {
            return result.context("timed out");
        }
        std::thread::sleep(interval);
    }
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;
    use serde_json::json;

    use super::*;

    fn admin(kind: &str, reason: &str) -> Error {
        AdminError(json!({"kind": kind, "reason": reason})).into()
    }

    fn is_repeated(error: Error) -> bool {
        let mut first = Some(error.context("a request"));
        retry(|| first.take().map_or(Ok(()), Err)).is_ok()
    }

    #[test]
    fn only_named_errors_are_repeated() {
        let reply = |text: &str| check_reply(Reply::Error(text.into())).unwrap_err();
        let io = |kind| Error::from(std::io::Error::from(kind));
        assert!(is_repeated(reply("LOADING starting")));
        assert!(is_repeated(admin("refused", "no_leader")));
        assert!(is_repeated(io(ErrorKind::ConnectionRefused)));
        assert!(!is_repeated(reply("ERR corrupt block")));
        assert!(!is_repeated(admin("internal", "internal")));
        assert!(!is_repeated(io(ErrorKind::InvalidData)));
        assert!(!is_repeated(anyhow!("wrong value")));
    }

    #[test]
    fn unreachable_member_is_transient_only_under_faults() {
        let error = admin("refused", "not_reachable");
        assert!(is_transient_under_faults(&error));
        assert!(!is_repeated(error));
    }
}
