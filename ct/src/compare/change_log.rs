//! Case 29: the CPU time that the change log adds to a write, on one node in standalone mode.
//!
//! Each measurement spans several retention periods and uploads, so it includes their trimming.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::on_disk::{Row, System};
use super::table::Line;
use super::{RunSize, in_turns, lines, servers};
use crate::processes::{Node, Processes, eventually};

const ROWS: [&str; 2] = ["SET, 50 clients", "SET, pipeline 16"];
const RETENTION: &str = "change_retention_s=2";

pub(super) fn against_no_log(case: u8, size: RunSize) -> Result<Vec<Line>> {
    let directory = tempfile::tempdir()?;
    let url = directory.path().display().to_string();
    let nodes = servers::standalone(1, &[("RKV_BACKUP__URL", &url)])?;
    let backup = measure(case, "continuous backup", nodes, size, |node| {
        node.cli(&["backup", "--continuous", "start"]).map(drop)
    })?;
    drop(directory);
    let nodes = servers::standalone(1, &[])?;
    let retention = measure(case, RETENTION, nodes, size, |node| {
        let document = node.cli(&["get", "any"])?;
        let keyspace = document["keyspace"].as_str().context("no keyspace")?;
        node.cli(&["keyspace", "set", keyspace, RETENTION])
            .map(drop)
    })?;
    Ok([backup, retention].concat())
}

/// Compares `nodes`, on which `enable` starts the log, with a new node that has none.
fn measure(
    case: u8,
    label: &str,
    nodes: Processes,
    size: RunSize,
    enable: impl Fn(&Node) -> Result<()>,
) -> Result<Vec<Line>> {
    let (node, baseline) = (&nodes.nodes[0], servers::standalone(1, &[])?);
    let systems = [System::standalone(&nodes)?, System::standalone(&baseline)?];
    systems.iter().try_for_each(System::fill)?;
    enable(node)?;
    eventually("the keyspace has a change log", || {
        (node.document("status")).is_ok_and(|it| it["change_logs"][0]["bytes"].is_u64())
    })?;
    let duration = Duration::from_secs(size.of(20, 2) as u64);
    let mut all = Vec::new();
    for name in ROWS {
        let row = Row::named(name)?;
        let cpu_us = |system: &System<'_>| {
            // The warm-up fills the log, so that it is trimmed from the start of the measurement.
            system.measure(&row, duration / 4)?;
            let [_, cpu_us] = system.measure(&row, duration)?;
            // A backup that fails or drops changes would appear cheap.
            let status = node.document("status")?;
            let logs = status["change_logs"].as_array().into_iter().flatten();
            let error = logs
                .map(|it| &it["consumers"][0]["error"])
                .find(|it| !it.is_null());
            let alarms = status["troubles"].to_string();
            ensure!(
                error.is_none() && !alarms.contains("changes_dropped"),
                "{error:?} {alarms}"
            );
            Ok([cpu_us])
        };
        let pairs = in_turns(size.rounds, || cpu_us(&systems[0]), || cpu_us(&systems[1]))?;
        let name = format!("{name}, {label} (goal 1.1)");
        all.extend(lines(case, [(&name, "no change log", "µs")], &pairs));
    }
    Ok(all)
}
