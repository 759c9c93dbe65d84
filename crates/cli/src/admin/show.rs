//! The read-only commands that show the state of the cluster.

use std::time::Duration;

use rkv_api::documents::{CanStop, Members, PingRequest, Plan, Pong, Status, Transfers};

use super::join;
use super::status::{self, verdict};
use super::watch::Watch;
use crate::api::RESPONSE_TIMEOUT;
use crate::failure::Failure;
use crate::output::{Colour, cluster, plan, table};
use crate::{Global, Outcome};

/// Refresh interval of `transfers --watch`.
const WATCH: Duration = Duration::from_secs(1);

/// `rkv status [--exit-code]`.
pub(crate) fn status(global: &Global, exit_code: bool) -> Result<Outcome, Failure> {
    let (response, output) = (
        global.responsive_node()?.get("/v1/status", &[])?,
        global.output(),
    );
    let status = response.print(output, |status: &Status| {
        let alarm = |line: &str| output.paint(Colour::Red, line);
        status::status(status, &output.health(verdict::health(status)), alarm)
    })?;
    Ok(match verdict::health(&status) {
        _ if !exit_code => Outcome::Done,
        "ok" => Outcome::Done,
        "degraded" => Outcome::Failed,
        _ => Outcome::No,
    })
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
    let response = global.responsive_node()?.get("/v1/cluster/members", &[])?;
    response.print(global.output(), |members: &Members| {
        cluster::members(&members.members)
    })?;
    Ok(Outcome::Done)
}

/// `rkv cluster ring [--key KEY]`.
pub(crate) fn ring(global: &Global, key: Option<&str>) -> Result<Outcome, Failure> {
    let (node, output) = (global.responsive_node()?, global.output());
    match key {
        Some(key) => {
            let response = node.get("/v1/cluster/ring", &[("key", key)])?;
            response.print(output, table::key_location)?;
        }
        None => {
            let response = node.get("/v1/cluster/ring", &[])?;
            match output.is_verbose() {
                true => response.print(output, cluster::ring_by_partition)?,
                false => response.print(output, cluster::ring)?,
            };
        }
    }
    Ok(Outcome::Done)
}

/// `rkv cluster plan`. A joining node shows the plan of the cluster that it joins.
pub(crate) fn plan(global: &Global) -> Result<Outcome, Failure> {
    let (node, output) = (global.responsive_node()?, global.output());
    let response = node.get("/v1/cluster/plan", &[])?;
    let plan: Plan = response.read()?;
    if plan.plan.is_none() && join::show_pending(&node, output, &response)? {
        return Ok(Outcome::Done);
    }
    let keyspaces = response.read()?;
    output.result(&response.0, || {
        plan::render(&plan, &keyspaces) + &commit_hint(global, &plan)
    })?;
    Ok(Outcome::Done)
}

fn commit_hint(global: &Global, plan: &Plan) -> String {
    let command = |id| global.command(&format!("cluster commit --plan {id}"));
    let hint = plan
        .plan
        .as_ref()
        .map(|id| format!("Commit it with: {}\n", command(id)));
    hint.unwrap_or_default()
}

/// `rkv cluster status`.
pub(crate) fn cluster_status(global: &Global) -> Result<Outcome, Failure> {
    let response = global.responsive_node()?.get("/v1/cluster/status", &[])?;
    response.print(global.output(), cluster::settlement)?;
    Ok(Outcome::Done)
}

/// `rkv cluster transfers [--watch]`. Watching stops when no transfers remain.
pub(crate) fn transfers(global: &Global, watch: bool) -> Result<Outcome, Failure> {
    let (node, output) = (global.responsive_node()?, global.output());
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

/// `rkv cluster can-stop [NODE] [--allow-unavailable]`. Exits with 4 if the node cannot stop.
pub(crate) fn can_stop(
    global: &Global,
    node: Option<&str>,
    allow_unavailable: bool,
) -> Result<Outcome, Failure> {
    let query: Vec<(&str, &str)> = node.map(|node| ("node", node)).into_iter().collect();
    let response = global
        .responsive_node()?
        .get("/v1/cluster/can-stop", &query)?;
    // The override is applied here, because an older node rejects unknown parameters.
    let is_overridden = |verdict: &CanStop| allow_unavailable && verdict.unavoidable;
    let verdict = response.print(global.output(), |verdict: &CanStop| {
        crate::output::can_stop::verdict(verdict, is_overridden(verdict))
    })?;
    Ok(if verdict.can_stop || is_overridden(&verdict) {
        Outcome::Done
    } else {
        Outcome::No
    })
}
