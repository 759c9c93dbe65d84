//! The commands that change the cluster.

use rkv_api::documents::{
    Bootstrapped, Cancellation, Change, Cleared, ClusterStatus, CommitRequest, Committed,
    HandoffRequest, LeaveRequest, MarkedDown, NodeRequest, PlacementRequest, RecoverRequest,
    Recovered, ReplaceRequest, ResizeRequest, Staged, WeightRequest, ZoneRequest,
};
use serde::Serialize;
use serde_json::json;

use crate::api::RESPONSE_TIMEOUT;
use crate::failure::Failure;
use crate::output::table;
use crate::{Global, Outcome};

/// Stages a change and prints the result, using `describe` to summarize the change.
fn stage(
    global: &Global,
    path: &str,
    request: &impl Serialize,
    describe: impl FnOnce(&Change) -> String,
) -> Result<Outcome, Failure> {
    let (node, output) = (global.node()?, global.output());
    let response = node.post(path, request, RESPONSE_TIMEOUT)?;
    response.print(output, |staged: &Staged| {
        format!("Success: staged {}\n", describe(&staged.staged))
    })?;
    output.inform(&format!(
        "review the plan: {}",
        global.command("cluster plan")
    ));
    Ok(Outcome::Done)
}

/// `rkv cluster leave [NODE]`.
pub(crate) fn leave(global: &Global, leaver: Option<String>) -> Result<Outcome, Failure> {
    let request = LeaveRequest { node: leaver };
    let outcome = stage(global, "/v1/cluster/leave", &request, |staged| {
        format!("leave request for {}", staged.node)
    })?;
    if let Some(node) = &request.node {
        warn_if_unreachable(global, node, &format!("cluster remove {node}"));
    }
    Ok(outcome)
}

/// Warns if `node`, which is to hand off its replicas, cannot. `alternative` does without it.
fn warn_if_unreachable(global: &Global, node: &str, alternative: &str) {
    // The change is staged already, so a failure here must not fail the command.
    let client = global.node();
    let status = client.and_then(|it| it.get_json::<ClusterStatus>("/v1/cluster/status"));
    if status.is_ok_and(|status| status.unreachable.iter().any(|name| name == node)) {
        global.output().warn(&format!(
            "{node} is unreachable, so its handoffs would wait until it returns; if it is lost, \
             run this instead: {}",
            global.command(alternative)
        ));
    }
}

/// `rkv cluster remove NODE`.
pub(crate) fn remove(global: &Global, node: String) -> Result<Outcome, Failure> {
    let request = NodeRequest { node };
    stage(global, "/v1/cluster/remove", &request, |staged| {
        format!(
            "remove request for {}; its replicas will be rebuilt",
            staged.node
        )
    })
}

/// `rkv cluster replace OLD NEW [--force]`.
pub(crate) fn replace(
    global: &Global,
    node: String,
    with: String,
    force: bool,
) -> Result<Outcome, Failure> {
    let describe = |staged: &Change| {
        let (old, new) = (&staged.node, staged.with.as_deref().unwrap_or("--"));
        if force {
            format!("forced replacement of {old} with {new}; the replicas of {old} will be rebuilt")
        } else {
            format!("replacement of {old} with {new}")
        }
    };
    let request = ReplaceRequest { node, with, force };
    let outcome = stage(global, "/v1/cluster/replace", &request, describe)?;
    if !force {
        let forced = format!("cluster replace {} {} --force", request.node, request.with);
        warn_if_unreachable(global, &request.node, &forced);
    }
    Ok(outcome)
}

/// `rkv cluster weight NODE W`.
pub(crate) fn weight(global: &Global, node: String, weight: f64) -> Result<Outcome, Failure> {
    let request = WeightRequest { node, weight };
    stage(global, "/v1/cluster/weight", &request, |staged| {
        format!("weight {weight} for {}", staged.node)
    })
}

/// `rkv cluster zone NODE ZONE`.
pub(crate) fn zone(
    global: &Global,
    node: String,
    zone: Option<String>,
) -> Result<Outcome, Failure> {
    let request = ZoneRequest { node, zone };
    stage(global, "/v1/cluster/zone", &request, |staged| {
        let zone = staged
            .zone
            .as_ref()
            .and_then(Option::as_deref)
            .unwrap_or("none");
        format!("zone {zone} for {}", staged.node)
    })
}

/// `rkv cluster placement RULE`.
pub(crate) fn placement(global: &Global, placement: String) -> Result<Outcome, Failure> {
    let request = PlacementRequest { placement };
    stage(global, "/v1/cluster/placement", &request, |_| {
        format!("placement {}", request.placement)
    })
}

/// `rkv cluster resize PARTITIONS`.
pub(crate) fn resize(global: &Global, partitions: u16) -> Result<Outcome, Failure> {
    let request = ResizeRequest { partitions };
    stage(global, "/v1/cluster/resize", &request, |_| {
        format!("a ring of {partitions} partitions")
    })
}

/// `rkv cluster down NODE`.
pub(crate) fn down(global: &Global, node: String) -> Result<Outcome, Failure> {
    let (client, output) = (global.node()?, global.output());
    let response = client.post("/v1/cluster/down", &NodeRequest { node }, RESPONSE_TIMEOUT)?;
    response.print(output, |marked: &MarkedDown| {
        format!("Success: {} marked as down\n", marked.down)
    })?;
    output.inform("the mark is cleared automatically when the node rejoins");
    Ok(Outcome::Done)
}

/// `rkv cluster cancel`.
pub(crate) fn cancel(global: &Global) -> Result<Outcome, Failure> {
    let (node, output) = (global.node()?, global.output());
    let response = node.post("/v1/cluster/cancel", &json!({}), RESPONSE_TIMEOUT)?;
    let cancellation = response.print(output, |it: &Cancellation| match it.result.cancelled {
        0 => "There were no handoffs to cancel; rebuilds and hints continue\n".to_owned(),
        1 => "Cancelled 1 transfer; its replica stays on its current node\n".to_owned(),
        count => {
            format!("Cancelled {count} transfers; their replicas stay on their current nodes\n")
        }
    })?;
    if !cancellation.resume.is_empty() {
        let staging = cancellation.resume.iter().map(String::as_str);
        let commands = staging
            .chain(["cluster commit"])
            .map(|it| global.command(it));
        let commands = Vec::from_iter(commands).join(" && ");
        output.inform(&format!("to resume the change: {commands}"));
    }
    Ok(Outcome::Done)
}

/// `rkv cluster recover [--without NODE...] --accept-data-loss`.
pub(crate) fn recover(
    global: &Global,
    without: Vec<String>,
    accept_data_loss: bool,
) -> Result<Outcome, Failure> {
    let (node, output) = (global.node()?, global.output());
    let request = RecoverRequest {
        without,
        accept_data_loss,
    };
    let response = node.post("/v1/cluster/recover", &request, RESPONSE_TIMEOUT)?;
    response.print(output, |recovered: &Recovered| {
        match recovered.without.is_empty() {
            true => "Success: Raft keyspaces continue from their surviving replicas\n".to_owned(),
            false => format!(
                "Success: the cluster continues without {}, epoch {}\n",
                recovered.without.join(", "),
                recovered.epoch
            ),
        }
    })?;
    let command = global.command("cluster wait");
    output.inform(&format!("wait for the replicas to be rebuilt: {command}"));
    Ok(Outcome::Done)
}

/// `rkv cluster commit [--plan ID] [--ignore-disk-space] [--accept-data-loss]`.
pub(crate) fn commit(
    global: &Global,
    plan: Option<String>,
    ignore_disk_space: bool,
    accept_data_loss: bool,
) -> Result<Outcome, Failure> {
    let (node, output) = (global.node()?, global.output());
    let path = match (ignore_disk_space, accept_data_loss) {
        (false, false) => "/v1/cluster/commit",
        (true, false) => "/v1/cluster/commit?ignore_disk_space=true",
        (false, true) => "/v1/cluster/commit?accept_data_loss=true",
        (true, true) => "/v1/cluster/commit?ignore_disk_space=true&accept_data_loss=true",
    };
    let response = node.post(path, &CommitRequest { plan }, RESPONSE_TIMEOUT)?;
    response.print(output, |committed: &Committed| {
        format!(
            "Cluster changes committed: plan {}, epoch {}\n",
            committed.plan, committed.epoch
        )
    })?;
    let command = global.command("cluster wait");
    output.inform(&format!("wait for the transfers to complete: {command}"));
    Ok(Outcome::Done)
}

/// `rkv cluster handoff [pause|resume|limit N]`. Without a subcommand, shows the current settings.
pub(crate) fn handoff(global: &Global, change: Option<HandoffRequest>) -> Result<Outcome, Failure> {
    let (node, output) = (global.node()?, global.output());
    let response = match change {
        Some(change) => node.post("/v1/cluster/handoff", &change, RESPONSE_TIMEOUT)?,
        None => node.get("/v1/cluster/handoff", &[])?,
    };
    response.print(output, table::handoff)?;
    Ok(Outcome::Done)
}

/// `rkv cluster bootstrap`.
pub(crate) fn bootstrap(global: &Global) -> Result<Outcome, Failure> {
    let (node, output) = (global.node()?, global.output());
    let response = node.post("/v1/cluster/bootstrap", &json!({}), RESPONSE_TIMEOUT)?;
    response.print(output, |bootstrapped: &Bootstrapped| {
        match bootstrapped.changed {
            true => "Success: the node serves as a new cluster\n".to_owned(),
            false => "The node already serves requests\n".to_owned(),
        }
    })?;
    Ok(Outcome::Done)
}

/// `rkv cluster clear`.
pub(crate) fn clear(global: &Global) -> Result<Outcome, Failure> {
    let (node, output) = (global.node()?, global.output());
    let response = node.post("/v1/cluster/clear", &json!({}), RESPONSE_TIMEOUT)?;
    response.print(output, |cleared: &Cleared| match cleared.cleared.len() {
        0 => "There were no staged changes\n".to_owned(),
        count => format!("Cleared staged cluster changes: {count}\n"),
    })?;
    Ok(Outcome::Done)
}

/// The maximum number of concurrent transfers. `None` defers to each node's configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Limit(pub(crate) Option<u64>);

/// Parses `N` or `default`.
pub(crate) fn limit(text: &str) -> Result<Limit, String> {
    if text == "default" {
        return Ok(Limit(None));
    }
    let max = rkv_ring::MAX_TRANSFERS;
    let limit = text
        .parse()
        .ok()
        .filter(|limit| (1..=u64::from(max)).contains(limit));
    let Some(limit) = limit else {
        return Err(format!(
            "expected 1 to {max} or `default`; to stop all transfers, run rkv cluster handoff pause"
        ));
    };
    Ok(Limit(Some(limit)))
}
