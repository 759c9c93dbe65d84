//! Recovers a sole copy as the manual describes: `rkv salvage`, then `rkv restore` into a new node.

use std::collections::BTreeSet;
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
    /// The suspect and lost keys, each after its keyspace. The report has only the first of them.
    listed_keys: BTreeSet<(String, String)>,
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
        let lines = std::fs::read_to_string(directory.path().join("backup/salvage-keys.jsonl"))?;
        let listed_keys = lines.lines().map(|line| {
            let line: Value = serde_json::from_str(line)?;
            let field = |name| line[name].as_str().unwrap_or_default().to_owned();
            Ok((field("keyspace"), field("key")))
        });
        Ok(Salvage {
            report,
            listed_keys: listed_keys.collect::<Result<_>>()?,
            directory,
        })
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
        let listed_key = (keyspace.to_owned(), key.to_owned());
        self.listed_keys.contains(&listed_key)
            || is_absent && elements(&report["missing_slots"]).any(has_slot)
    }
}

fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
