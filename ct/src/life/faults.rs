//! The events that interrupt nodes. Each lasts until the cluster has recovered.

use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::json;

use super::event::{Completion, Trial};
use crate::pending_unless;

pub(super) fn restart_each(trial: &mut Trial<'_>) -> Result<Completion> {
    let cluster = &mut trial.cluster;
    let began = Instant::now();
    let count = cluster.members().len();
    for index in 0..count {
        let name = cluster.members()[index].name.clone();
        cluster.wait(|| {
            let verdict = cluster.get(&format!("cluster/can-stop?node={name}"))?;
            pending_unless!(verdict["can_stop"] == true, "cannot stop {name}: {verdict}");
            Ok(())
        })?;
        let node = cluster.member_mut(index);
        let status = node.stop()?;
        ensure!(status.success(), "{name} exited with {status}");
        node.start()?;
        cluster.await_ready(&cluster.members()[index])?;
    }
    cluster.await_recovery()?;
    Ok(Completion::since(began, format!("{count} nodes")))
}

pub(super) fn kill(trial: &mut Trial<'_>) -> Result<Completion> {
    let began = Instant::now();
    let node = trial.cluster.member_mut(1);
    let name = node.name.clone();
    node.kill()?;
    std::thread::sleep(trial.options.outage);
    node.start()?;
    trial.cluster.await_recovery()?;
    Ok(Completion::since(began, name))
}

pub(super) fn hang(trial: &mut Trial<'_>) -> Result<Completion> {
    let began = Instant::now();
    let node = &trial.cluster.members()[1];
    node.pause()?;
    std::thread::sleep(trial.options.outage);
    node.resume()?;
    trial.cluster.await_recovery()?;
    Ok(Completion::since(began, &node.name))
}

pub(super) fn cut_link(trial: &mut Trial<'_>) -> Result<Completion> {
    let began = Instant::now();
    let members = trial.cluster.members();
    let (node, peer) = (&members[1], &members[2].name);
    node.set_faults(&json!({"drop": [peer]}))?;
    std::thread::sleep(trial.options.outage);
    node.set_faults(&json!({}))?;
    trial.cluster.await_recovery()?;
    Ok(Completion::since(
        began,
        format!("{} from {peer}", node.name),
    ))
}

/// Cuts the power of all nodes, which discards their unsynced writes, and starts them after the
/// outage.
pub(super) fn fail_power(trial: &mut Trial<'_>) -> Result<Completion> {
    let cluster = &mut trial.cluster;
    // Two nodes without disks would lose acknowledged writes by design.
    let victims = match trial.options.backend.as_str() {
        "memory" => 1..2,
        _ => 0..cluster.members().len(),
    };
    let began = Instant::now();
    let discarded = cluster.cut_power(victims.clone())?;
    std::thread::sleep(trial.options.outage);
    for index in victims.clone() {
        cluster.member_mut(index).start()?;
    }
    let nodes_returned = Some(Instant::now());
    cluster.await_recovery()?;
    let details = format!("{} nodes lost {discarded} unsynced bytes", victims.len());
    Ok(Completion {
        nodes_returned,
        ..Completion::since(began, details)
    })
}
