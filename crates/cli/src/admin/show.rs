//! The read-only commands that show the state of the cluster.

use std::time::{Duration, Instant};

use rkv_api::documents::{ClusterStatus, Members, PingRequest, Pong, Status, Transfers};
use serde_json::json;

use super::status;
use super::watch::Watch;
use crate::api::{Node, RESPONSE_TIMEOUT};
use crate::failure::{Failure, Kind};
use crate::output::{Colour, Output, table};
use crate::{Global, Outcome};

/// Poll interval of `cluster wait`.
const POLL: Duration = Duration::from_millis(100);

/// How long `cluster wait` waits for unreachable members, which may have just been restarted.
const RESTART_GRACE: Duration = Duration::from_secs(2);

/// Minimum timeout of a request of `cluster wait`: the node itself waits a second for members.
const MIN_POLL_TIMEOUT: Duration = Duration::from_secs(5);

/// Refresh interval of `transfers --watch`.
const WATCH: Duration = Duration::from_secs(1);

/// `rkv status`.
pub(crate) fn status(global: &Global) -> Result<Outcome, Failure> {
    let (response, output) = (global.node()?.get("/v1/status", &[])?, global.output());
    response.print(output, |status: &Status| {
        let alarm = |line: &str| output.paint(Colour::Red, line);
        status::status(status, &output.health(&status.health), alarm)
    })?;
    Ok(Outcome::Done)
}

/// `rkv ping [VALUE]`.
pub(crate) fn ping(global: &Global, value: i64) -> Result<Outcome, Failure> {
    let response = global
        .node()?
        .query("/v1/ping", &PingRequest { value }, RESPONSE_TIMEOUT)?;
    response.print(global.output(), |pong: &Pong| {
        format!(
            "pong {} {} partition {}\n",
            pong.pong, pong.node, pong.partition
        )
    })?;
    Ok(Outcome::Done)
}

/// `rkv cluster members`.
pub(crate) fn members(global: &Global) -> Result<Outcome, Failure> {
    let response = global.node()?.get("/v1/cluster/members", &[])?;
    response.print(global.output(), |members: &Members| {
        table::membership(&members.members)
    })?;
    Ok(Outcome::Done)
}

/// `rkv cluster ring [--key KEY]`.
pub(crate) fn ring(global: &Global, key: Option<&str>) -> Result<Outcome, Failure> {
    let (node, output) = (global.node()?, global.output());
    match key {
        Some(key) => {
            let response = node.get("/v1/cluster/ring", &[("key", key)])?;
            response.print(output, table::key_location)?;
        }
        None => {
            let response = node.get("/v1/cluster/ring", &[])?;
            response.print(output, table::ring)?;
        }
    }
    Ok(Outcome::Done)
}

/// `rkv cluster plan`.
pub(crate) fn plan(global: &Global) -> Result<Outcome, Failure> {
    let response = global.node()?.get("/v1/cluster/plan", &[])?;
    response.print(global.output(), table::plan)?;
    Ok(Outcome::Done)
}

/// `rkv cluster status`.
pub(crate) fn cluster_status(global: &Global) -> Result<Outcome, Failure> {
    let response = global.node()?.get("/v1/cluster/status", &[])?;
    response.print(global.output(), table::cluster_status)?;
    Ok(Outcome::Done)
}

/// `rkv cluster transfers [--watch]`. Watching stops when no transfers remain.
pub(crate) fn transfers(global: &Global, watch: bool) -> Result<Outcome, Failure> {
    let (node, output) = (global.node()?, global.output());
    let mut blocks = Watch::default();
    loop {
        let response = node.get("/v1/cluster/transfers", &[])?;
        let list = response.print(output, |list: &Transfers| match watch {
            true => blocks.draw(&list.transfers, &output),
            false => table::transfers(&list.transfers),
        })?;
        if !watch || list.transfers.is_empty() {
            return Ok(Outcome::Done);
        }
        std::thread::sleep(WATCH);
    }
}

/// `rkv cluster can-stop [NODE]`. Exits with 4 if the node cannot stop.
pub(crate) fn can_stop(global: &Global, node: Option<&str>) -> Result<Outcome, Failure> {
    let query: Vec<(&str, &str)> = node.map(|node| ("node", node)).into_iter().collect();
    let response = global.node()?.get("/v1/cluster/can-stop", &query)?;
    let verdict = response.print(global.output(), table::can_stop)?;
    Ok(if verdict.can_stop {
        Outcome::Done
    } else {
        Outcome::No
    })
}

/// `rkv cluster wait [--timeout T]`.
pub(crate) fn wait(global: &Global, timeout: Duration) -> Result<Outcome, Failure> {
    let (node, output) = (global.node()?, global.output());
    let began = Instant::now();
    let (status, document) = loop {
        let (status, document) = settled_since(&node, (began, timeout), &output)?;
        if status.unreachable.is_empty() || began.elapsed() + POLL >= timeout.min(RESTART_GRACE) {
            break (status, document);
        }
        std::thread::sleep(POLL);
    };
    output.result(&document, || match status.unreachable.join(", ") {
        names if names.is_empty() => format!("settled at epoch {}\n", status.epoch),
        names => format!("settled at epoch {}; unreachable: {names}\n", status.epoch),
    })?;
    Ok(Outcome::Done)
}

/// Polls `node` until its cluster is settled, and returns the status both parsed and as JSON.
///
/// Fails immediately if the first request fails. A node that becomes unreachable later is retried
/// until `timeout`.
pub(crate) fn settled(
    node: &Node,
    timeout: Duration,
    output: &Output,
) -> Result<(ClusterStatus, String), Failure> {
    settled_since(node, (Instant::now(), timeout), output)
}

fn settled_since(
    node: &Node,
    (began, timeout): (Instant, Duration),
    output: &Output,
) -> Result<(ClusterStatus, String), Failure> {
    let until = began + timeout;
    let mut last_status: Option<ClusterStatus> = None;
    let mut last_message = String::new();
    loop {
        let left = until.saturating_duration_since(Instant::now());
        let poll_timeout = left.clamp(MIN_POLL_TIMEOUT, RESPONSE_TIMEOUT);
        match node.get_within("/v1/cluster/status", poll_timeout) {
            Ok(response) => {
                let status: ClusterStatus = response.read()?;
                if status.settled {
                    return Ok((status, response.0));
                }
                let waits = table::unsettled(&status);
                if waits != last_message {
                    output.inform(&waits);
                    last_message = waits;
                }
                last_status = Some(status);
            }
            Err(failure)
                if last_status.is_some()
                    && matches!(failure.kind, Kind::Unreachable | Kind::Timeout) =>
            {
                last_message = failure.message;
            }
            Err(failure) => return Err(failure),
        }
        if Instant::now() >= until {
            let message = format!("not settled within {timeout:?}: {last_message}");
            return Err(Failure::with(
                Kind::Timeout,
                "not_settled",
                message,
                json!({"status": last_status}),
            ));
        }
        std::thread::sleep(POLL);
    }
}
