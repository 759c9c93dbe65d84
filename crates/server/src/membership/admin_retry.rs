//! Repeats an operator's request while the ring rejects it because a node does not answer.
//!
//! A node that stalls for longer than the failure detection time fails a join or a commit. The ring
//! reports [`AdminError::NotReachable`] only for a change that it has not put to the vote, so the
//! request is safe to repeat. No other error is repeated: after [`AdminError::NoMajority`] or
//! without a reply, the change may have been applied.

use std::time::Duration;

use rkv_ring::AdminError;
use tokio::time::{Instant, sleep};

/// Time after which a request is no longer repeated. Together with the timeout of the last attempt,
/// it stays below the 30 s for which the command line waits.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Calls `attempt` until no unreachable node prevents it or 10 s have passed, and returns its last
/// result. `E` is the failure to get a reply.
pub async fn retry_while_unreachable<T, E, F>(attempt: impl FnMut() -> F) -> F::Output
where
    F: Future<Output = Result<Result<T, AdminError>, E>>,
{
    retry_until(Instant::now() + RETRY_TIMEOUT, attempt).await
}

async fn retry_until<T, E, F>(deadline: Instant, mut attempt: impl FnMut() -> F) -> F::Output
where
    F: Future<Output = Result<Result<T, AdminError>, E>>,
{
    loop {
        match attempt().await {
            Ok(Err(error)) if may_clear(&error) && Instant::now() < deadline => {}
            result => return result,
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Returns whether `error` names an unreachable node, as opposed to an address, which has a colon.
/// An address has either refused the connection, or ignored a join's own retries for seconds.
fn may_clear(error: &AdminError) -> bool {
    matches!(error, AdminError::NotReachable { node } if !node.as_str().contains(':'))
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    type Reply = Result<Result<(), AdminError>, &'static str>;

    fn not_reachable(node: &str) -> Reply {
        Ok(Err(AdminError::NotReachable { node: node.into() }))
    }

    #[tokio::test]
    async fn request_is_repeated_only_while_a_node_is_unreachable() {
        for last in [
            Ok(Ok(())),
            Ok(Err(AdminError::NoMajority)),
            Err("no reply"),
            not_reachable("127.0.0.1:1"),
        ] {
            let mut replies = [not_reachable("node2"), last.clone()].into_iter();
            let attempt = || ready(replies.next().expect("a final reply was repeated"));
            assert_eq!(retry_while_unreachable(attempt).await, last);
        }
    }

    #[tokio::test]
    async fn dead_node_is_reported_at_the_deadline() {
        let deadline = Instant::now() + 2 * RETRY_DELAY;
        let result = retry_until(deadline, || ready(not_reachable("node2"))).await;
        assert_eq!(result, not_reachable("node2"));
        assert!(Instant::now() >= deadline);
    }
}
