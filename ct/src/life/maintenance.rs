//! The events that work on the data of an unchanged ring.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::Result;
use rkv_client::WriteOptions;
use serde_json::json;

use super::cluster::{Cluster, TOMBSTONE_GRACE, array, number};
use super::dataset::KeySet;
use super::event::{Action, Completion, Trial};
use super::workloads::FLUSHED_KEYSPACE;
use crate::admin;
use crate::pending_unless;

const FLUSHED_KEYS: usize = 200;
/// Nodes lengthen a short grace period to allow for clock drift.
const GRACE_MARGIN: Duration = Duration::from_secs(2);

/// Writes `count` keys that no earlier event has used.
fn write_new_keys(
    trial: &Trial<'_>,
    keyspace: &'static str,
    count: usize,
    options: &WriteOptions,
) -> Result<KeySet> {
    let dataset = &trial.workloads.dataset;
    let keys = KeySet::new(keyspace, &format!("event{}", trial.key_sets.len()), count);
    dataset.write(&keys, options)?;
    Ok(keys)
}

pub(super) fn prepare_flush(trial: &mut Trial<'_>) -> Result<Action> {
    let options = WriteOptions::default();
    let keys = write_new_keys(trial, FLUSHED_KEYSPACE, FLUSHED_KEYS, &options)?;
    Ok(Box::new(|trial| {
        let (cluster, dataset) = (&trial.cluster, &trial.workloads.dataset);
        let run = |command: &str| dataset.command(FLUSHED_KEYSPACE, vec![command.to_owned()]);
        // DBSIZE waits until the replicas have recounted their keys.
        let count_keys = || -> Result<u64> { Ok(run("DBSIZE")?.parse()?) };
        let began = Instant::now();
        cluster.wait(|| {
            // A flush without a reply may have been applied, and another would repeat its work.
            if count_keys()? > 0 {
                run("FLUSHDB")?;
            }
            let left = count_keys()?;
            pending_unless!(left == 0, "{left} keys are left after the flush");
            Ok(())
        })?;
        trial.key_sets.push(keys.deleted());
        Ok(Completion::since(began, format!("{FLUSHED_KEYS} keys")))
    }))
}

pub(super) fn prepare_repair(trial: &mut Trial<'_>) -> Result<Action> {
    // Routine anti-entropy would otherwise copy the keys before the event.
    trial.cluster.cli(&["cluster", "handoff", "pause"])?;
    let on_first_owner = WriteOptions::default().n(1).w(1);
    let keys = write_new_keys(trial, "default", trial.options.keys / 100, &on_first_owner)?;
    Ok(Box::new(|trial| {
        let cluster = &trial.cluster;
        let detail = format!("{} keys", keys.count);
        trial.key_sets.push(keys);
        let began = Instant::now();
        let began_ms = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as u64;
        cluster.cli(&["cluster", "handoff", "resume"])?;
        cluster.cli(&["cluster", "repair"])?;
        cluster.wait(|| expect_exchanges_since(cluster, began_ms))?;
        Ok(Completion::since(began, detail))
    }))
}

/// Fails unless each replica has completed an exchange with all other owners since `unix_ms`.
fn expect_exchanges_since(cluster: &Cluster, unix_ms: u64) -> Result<()> {
    let status = admin::http(cluster.contact(), "cluster/repair", None)?;
    let unreachable = &status["unreachable"];
    pending_unless!(*unreachable == json!([]), "no reply from {unreachable}");
    for replica in array(&status, "repairs")? {
        let exchanged_ms = replica["last_full_exchange_ms"].as_u64();
        pending_unless!(exchanged_ms >= Some(unix_ms), "not repaired: {replica}");
    }
    Ok(())
}

pub(super) fn prepare_reaping(trial: &mut Trial<'_>) -> Result<Action> {
    let count_tombstones = |cluster: &Cluster| cluster.sum_of_metric("rkv_tombstones");
    let before = count_tombstones(&trial.cluster)?;
    // A round of reaping covers the tombstones that were old when it began. The pause and its end
    // make the first round begin when all are, so that no second one is needed.
    trial.cluster.cli(&["cluster", "handoff", "pause"])?;
    let options = WriteOptions::default();
    let keys = write_new_keys(trial, "default", trial.options.keys / 10, &options)?;
    trial.workloads.dataset.delete(&keys)?;
    trial.key_sets.push(keys.deleted());
    let tombstones = count_tombstones(&trial.cluster)?;
    std::thread::sleep(TOMBSTONE_GRACE + GRACE_MARGIN);
    trial.cluster.cli(&["cluster", "handoff", "resume"])?;
    Ok(Box::new(move |trial| {
        let began = Instant::now();
        trial.cluster.wait(|| {
            let left = count_tombstones(&trial.cluster)?;
            pending_unless!(left <= before, "{left} tombstones are left");
            Ok(())
        })?;
        Ok(Completion::since(began, format!("{tombstones} tombstones")))
    }))
}

pub(super) fn scrub(trial: &mut Trial<'_>) -> Result<Completion> {
    let began = Instant::now();
    let result = trial.cluster.contact().cli(&["cluster", "scrub"])?;
    let read_mb = number(&result, "read_bytes")? / 1_000_000;
    Ok(Completion::since(began, format!("{read_mb} MB")))
}

pub(super) fn back_up(trial: &mut Trial<'_>) -> Result<Completion> {
    let directory = tempfile::tempdir()?;
    let location = directory.path().display().to_string();
    let began = Instant::now();
    trial.cluster.contact().cli(&["backup", &location])?;
    let written_mb = crate::usage::directory_bytes(directory.path()) / 1_000_000;
    Ok(Completion::since(began, format!("{written_mb} MB")))
}
