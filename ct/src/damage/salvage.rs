//! Recovers a sole copy as the manual describes: `rkv salvage`, then `rkv restore` into a new node.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use rkv_ring::Slot;
use serde_json::Value;
use tempfile::TempDir;

use super::files;
use crate::processes::{Node, PROCESS_TIMEOUT, binary, output_within};

/// The result of a salvage.
pub struct Salvage {
    /// The JSON output of the command.
    pub report: Value,
    directory: TempDir,
}

impl Salvage {
    /// Salvages the data directory `data`. Fails if that changes any of its files.
    pub fn run(data: &Path) -> Result<Salvage> {
        let (directory, before) = (tempfile::tempdir()?, files::fingerprint(data)?);
        let mut command = Command::new(binary());
        command.args(["--json", "salvage"]).arg(data);
        command.arg("--to").arg(directory.path().join("backup"));
        let output = output_within(&mut command, PROCESS_TIMEOUT)?;
        let report: Value = serde_json::from_slice(&output.stdout).context("no report")?;
        ensure!(report["error"].is_null(), "the salvage failed: {report}");
        let is_unchanged = files::fingerprint(data)? == before;
        ensure!(is_unchanged, "the salvage changed the data directory");
        Ok(Salvage { report, directory })
    }

    /// Starts the stopped `node` on an empty data directory, and restores the salvaged keys.
    pub fn restore(&self, node: &mut Node) -> Result<()> {
        node.wipe()?;
        node.start()?;
        let backup = self.directory.path().join("backup");
        node.cli(&["restore", &backup.to_string_lossy()]).map(drop)
    }

    /// Returns whether the report lists a key as suspect or lost. If the key `is_absent` after the
    /// restore, a range of missing slots counts too.
    pub(super) fn lists(&self, keyspace: &str, key: &str, is_absent: bool) -> bool {
        let mut reports = elements(&self.report["keyspaces"]);
        let Some(report) = reports.find(|it| it["name"] == keyspace) else {
            return false;
        };
        let slot = Some(u64::from(Slot::of(key.as_bytes()).0));
        let has_slot = |range: &Value| (range[0].as_u64()..=range[1].as_u64()).contains(&slot);
        let mut keys = elements(&report["suspect_keys"]).chain(elements(&report["lost_keys"]));
        keys.any(|it| it["key"] == key)
            || is_absent && elements(&report["missing_slots"]).any(has_slot)
    }
}

fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
