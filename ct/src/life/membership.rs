//! The events that change the ring, and the deletion of replicas that follows them.

use std::time::Instant;

use anyhow::{Context, Result};
use rkv_client::WriteOptions;

use super::cluster::{Cluster, array, number};
use super::dataset::KeySet;
use super::event::{Completion, Trial};
use crate::admin;
use crate::pending_unless;

/// Enough keys that every member owns one.
const PROBE_KEYS: usize = 256;

pub(super) fn join(trial: &mut Trial<'_>) -> Result<Completion> {
    trial.cluster.stage_join()?;
    commit(&trial.cluster)
}

pub(super) fn replace(trial: &mut Trial<'_>) -> Result<Completion> {
    let cluster = &mut trial.cluster;
    let new = cluster.stage_join()?;
    let old = cluster.remove_second();
    cluster.cli(&["cluster", "replace", &old, &new])?;
    commit(cluster)
}

pub(super) fn leave(trial: &mut Trial<'_>) -> Result<Completion> {
    let cluster = &mut trial.cluster;
    let leaver = cluster.remove_second();
    cluster.cli(&["cluster", "leave", &leaver])?;
    commit(cluster)
}

pub(super) fn resize(trial: &mut Trial<'_>) -> Result<Completion> {
    let cluster = &trial.cluster;
    let partitions = 2 * number(&cluster.get("cluster/ring")?, "partitions")?;
    cluster.cli(&["cluster", "resize", &partitions.to_string()])?;
    let mut completion = commit(cluster)?;
    completion.detail = format!("to {partitions} partitions; {}", completion.detail);
    Ok(completion)
}

/// Commits the staged plan. The duration is that from the commit until the cluster has settled.
fn commit(cluster: &Cluster) -> Result<Completion> {
    let plan = cluster.get("cluster/plan")?;
    let id = plan["plan"].as_str().context("no change is staged")?;
    let transfers = array(&plan, "transfers")?;
    let keys = transfers.iter().filter_map(|it| it["keys"].as_u64());
    let keys: u64 = keys.sum();
    let began = Instant::now();
    // A commit that timed out may have taken effect, so it is repeated only if the plan remains.
    let mut is_first_attempt = true;
    cluster.wait(|| {
        let is_staged = std::mem::take(&mut is_first_attempt)
            || !admin::http(cluster.contact(), "cluster/plan", None)?["plan"].is_null();
        if is_staged {
            cluster
                .contact()
                .cli(&["cluster", "commit", "--plan", id])?;
        }
        Ok(())
    })?;
    cluster.await_settled()?;
    let detail = format!("{} transfers of {keys} keys", transfers.len());
    Ok(Completion::since(began, detail))
}

/// Waits until no member has a replica that it does not own.
pub(super) fn await_deletion(trial: &mut Trial<'_>) -> Result<Completion> {
    let cluster = &trial.cluster;
    let count_draining = || cluster.sum_of_metric("rkv_copies{state=\"draining\"}");
    let began = Instant::now();
    let replicas = cluster.wait(count_draining)?;
    cluster.wait(|| {
        let left = count_draining()?;
        pending_unless!(left == 0, "{left} old replicas are left");
        Ok(())
    })?;
    // A node stops listing a replica before its store has deleted it. Later writes wait for that.
    let on_all_owners = WriteOptions::default()
        .w(cluster.replicas)
        .pw(cluster.replicas);
    let dataset = &trial.workloads.dataset;
    let probes = KeySet::new("default", "probe", PROBE_KEYS);
    cluster.wait(|| dataset.write(&probes, &on_all_owners))?;
    Ok(Completion::since(began, format!("{replicas} replicas")))
}
