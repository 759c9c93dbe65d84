//! The command `rkv cluster wait`.
//!
//! `progress` decides whether the cluster is still advancing, and describes what is left.

mod progress;

use std::time::{Duration, Instant};

use rkv_api::documents::{ClusterStatus, Transfer, Transfers};
use serde_json::json;

use self::progress::ProgressTracker;
use crate::api::{Node, RESPONSE_TIMEOUT};
use crate::failure::{Failure, Kind};
use crate::output::Output;
use crate::{Global, Outcome};

/// Poll interval at the start of a wait. It grows to [`MAX_POLL_INTERVAL`] in a long one, because
/// each poll collects a report from every member.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Minimum interval between progress messages.
const MESSAGE_INTERVAL: Duration = Duration::from_secs(5);

/// Time without progress after which a wait without `--timeout` fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// How long `--allow-unreachable` waits for unreachable members, which may have just been restarted.
const RESTART_GRACE: Duration = Duration::from_secs(2);

/// Minimum timeout of a request: the node itself waits a second for members.
const MIN_POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// When a wait fails.
#[derive(Debug, Clone, Copy)]
enum Limit {
    /// This long after its start.
    Total(Duration),
    /// This long after the last progress.
    Stall(Duration),
}

/// The members on which the cluster must settle.
#[derive(Debug, Clone, Copy)]
enum Members {
    All,
    Reachable,
}

impl Members {
    fn have_settled(self, status: &ClusterStatus) -> bool {
        match self {
            Members::All => status.is_settled_on_all_members(),
            Members::Reachable => status.settled,
        }
    }
}

/// `rkv cluster wait [--timeout T] [--allow-unreachable]`.
pub(crate) fn wait(
    global: &Global,
    timeout: Option<Duration>,
    allow_unreachable: bool,
) -> Result<Outcome, Failure> {
    let node = match timeout {
        Some(_) => global.node()?,
        None => global.responsive_node()?,
    };
    let output = global.output();
    let members = match allow_unreachable {
        true => Members::Reachable,
        false => Members::All,
    };
    let limit = timeout.map_or(Limit::Stall(STALL_TIMEOUT), Limit::Total);
    let grace = timeout.map_or(RESTART_GRACE, |timeout| timeout.min(RESTART_GRACE));
    let began = Instant::now();
    let (status, document) = loop {
        let (status, document) = poll_until_settled(&node, members, began, limit, &output)?;
        if status.unreachable.is_empty() || began.elapsed() + MIN_POLL_INTERVAL >= grace {
            break (status, document);
        }
        std::thread::sleep(MIN_POLL_INTERVAL);
    };
    output.result(&document, || match status.unreachable.join(", ") {
        names if names.is_empty() => format!("settled at epoch {}\n", status.epoch),
        names => format!("settled at epoch {}; unreachable: {names}\n", status.epoch),
    })?;
    if status.staged > 0 {
        let command = global.command("cluster plan");
        output.inform(&format!(
            "the staged changes are not committed yet: {command}"
        ));
    }
    Ok(Outcome::Done)
}

/// Polls `node` until the reachable members of its cluster have settled.
///
/// Fails immediately if the first request fails. A node that becomes unreachable later is retried
/// until `timeout`.
pub(crate) fn settled(
    node: &Node,
    timeout: Duration,
    output: &Output,
) -> Result<ClusterStatus, Failure> {
    let limit = Limit::Total(timeout);
    let result = poll_until_settled(node, Members::Reachable, Instant::now(), limit, output);
    result.map(|(status, _)| status)
}

/// Like [`settled`], but waits for as long as the cluster makes progress.
pub(super) fn while_progressing(node: &Node, output: &Output) -> Result<(), Failure> {
    let limit = Limit::Stall(STALL_TIMEOUT);
    poll_until_settled(node, Members::Reachable, Instant::now(), limit, output).map(drop)
}

/// Returns the status of the settled cluster, both parsed and as JSON.
fn poll_until_settled(
    node: &Node,
    members: Members,
    began: Instant,
    limit: Limit,
    output: &Output,
) -> Result<(ClusterStatus, String), Failure> {
    let time_left = |tracker: &ProgressTracker| match limit {
        Limit::Total(timeout) => timeout.saturating_sub(began.elapsed()),
        Limit::Stall(timeout) => timeout.saturating_sub(tracker.stalled_for(began.elapsed())),
    };
    let mut tracker = ProgressTracker::default();
    let mut last_status: Option<ClusterStatus> = None;
    let mut message;
    let mut printed: Option<(Instant, String)> = None;
    loop {
        let poll_timeout = time_left(&tracker).clamp(MIN_POLL_TIMEOUT, RESPONSE_TIMEOUT);
        match node.get_within("/v1/cluster/status", poll_timeout) {
            Ok(response) => {
                let status: ClusterStatus = response.read()?;
                if members.have_settled(&status) {
                    return Ok((status, response.0));
                }
                let transfers = unsettled_transfers(node, &status, poll_timeout);
                tracker.observe(began.elapsed(), &status, &transfers);
                message = tracker.describe(began.elapsed(), &status, &transfers);
                last_status = Some(status);
            }
            Err(failure)
                if last_status.is_some()
                    && matches!(failure.kind, Kind::Unreachable | Kind::Timeout) =>
            {
                message = failure.message;
            }
            Err(failure) => return Err(failure),
        }
        let remaining = time_left(&tracker);
        if remaining.is_zero() {
            return Err(not_settled(limit, &message, last_status.as_ref()));
        }
        let is_due =
            |(at, text): &(Instant, String)| at.elapsed() >= MESSAGE_INTERVAL && *text != message;
        if printed.as_ref().is_none_or(is_due) {
            output.inform(&format!("waiting: {message}"));
            printed = Some((Instant::now(), message));
        }
        let interval = (began.elapsed() / 50).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
        std::thread::sleep(interval.min(remaining));
    }
}

/// Returns the transfers that keep the cluster from settling. They only add detail to `status`, so
/// a failed request yields none.
fn unsettled_transfers(node: &Node, status: &ClusterStatus, timeout: Duration) -> Vec<Transfer> {
    if status.transfers_pending + status.transfers_active == 0 {
        return Vec::new();
    }
    let response = node.get_within("/v1/cluster/transfers", timeout);
    let list = response.and_then(|response| response.read::<Transfers>());
    let mut transfers = list.map(|list| list.transfers).unwrap_or_default();
    transfers.retain(|transfer| !transfer.settled);
    transfers
}

fn not_settled(limit: Limit, remaining_work: &str, status: Option<&ClusterStatus>) -> Failure {
    let message = match limit {
        _ if status.is_some_and(|status| status.settled) => format!(
            "not settled: {remaining_work}. Start the missing members, or pass \
             --allow-unreachable to wait only for the others"
        ),
        Limit::Total(timeout) => format!(
            "not settled within {timeout:?}: {remaining_work}. The cluster carries on; without \
             --timeout, this command waits as long as there is progress"
        ),
        Limit::Stall(timeout) => format!(
            "not settled, and no progress for {timeout:?}: {remaining_work}. For the cause, see \
             `rkv status` and `rkv cluster transfers`"
        ),
    };
    let fields = json!({"status": status});
    Failure::with(Kind::Timeout, "not_settled", message, fields)
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::*;

    /// Starts a node that answers one poll for each list of unreachable members. The other members
    /// have settled.
    fn node_that_misses(polls: &'static [&'static [&'static str]]) -> Node {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let node = Node::plain(&format!("http://{}", listener.local_addr().unwrap()), None);
        std::thread::spawn(move || {
            for unreachable in polls {
                let (mut stream, _) = listener.accept().unwrap();
                let mut lines = BufReader::new(&stream).lines();
                while !lines.next().unwrap().unwrap().is_empty() {}
                let status = json!({
                    "settled": true, "ring_ready": true, "epoch": 1, "ring_digest": "", "hints": 7,
                    "transfers_pending": 0, "transfers_active": 0, "unreachable": unreachable,
                });
                let body = status.to_string();
                let headers = format!("connection: close\r\ncontent-length: {}", body.len());
                write!(stream, "HTTP/1.1 200 OK\r\n{headers}\r\n\r\n{body}").unwrap();
            }
        });
        node
    }

    /// Waits, and returns the members that are unreachable in the end.
    fn wait_for(members: Members, node: &Node, timeout: Duration) -> Result<Vec<String>, Failure> {
        let (limit, output) = (Limit::Total(timeout), Output::new(false, true, false));
        let result = poll_until_settled(node, members, Instant::now(), limit, &output);
        result.map(|(status, _)| status.unreachable)
    }

    #[test]
    fn wait_lasts_until_an_unreachable_member_returns() {
        let node = node_that_misses(&[&["node3"], &[]]);
        let unreachable = wait_for(Members::All, &node, STALL_TIMEOUT).unwrap();
        assert!(unreachable.is_empty(), "{unreachable:?}");
    }

    #[test]
    fn wait_fails_without_a_member_unless_that_is_allowed() {
        let node = node_that_misses(&[&["node3"], &["node3"]]);
        let failure = wait_for(Members::All, &node, Duration::ZERO).unwrap_err();
        assert!(matches!(failure.kind, Kind::Timeout));
        assert_eq!(
            failure.message,
            "not settled: 7 hints to deliver; unreachable: node3. Start the missing members, or \
             pass --allow-unreachable to wait only for the others"
        );
        let unreachable = wait_for(Members::Reachable, &node, Duration::ZERO).unwrap();
        assert_eq!(unreachable, ["node3"]);
    }
}
