//! Saves what is needed to diagnose a failed chaos run, which its seed may not reproduce.

use std::fs;
use std::path::PathBuf;

use anyhow::Result;

use super::fleet::Fleet;
use super::stats::Stats;

/// The commands whose output is saved for each running node.
const COMMANDS: [&[&str]; 3] = [
    &["status"],
    &["keyspace", "show", "strong"],
    &["raft", "status", "strong"],
];

/// Writes the run's events, and each node's log and view of the cluster, to a new temporary
/// directory. Returns its path.
pub fn save(fleet: &Fleet, stats: &Stats) -> Result<PathBuf> {
    let directory = tempfile::Builder::new()
        .prefix("rkv-chaos-")
        .tempdir()?
        .keep();
    fs::write(
        directory.join("events.txt"),
        format!("{}{stats}\n", stats.events()),
    )?;
    for member in fleet.all_nodes() {
        let mut node = member.node.lock();
        let path = directory.join(&member.name);
        fs::copy(node.log(), path.with_extension("log"))?;
        if node.ended().is_none() && node.is_running() {
            let outputs = COMMANDS.map(|args| match node.cli_raw(args) {
                Ok((_, document)) => format!("{args:?} {document:#}\n"),
                Err(error) => format!("{args:?} {error:#}\n"),
            });
            fs::write(path.with_extension("txt"), outputs.concat())?;
        }
    }
    Ok(directory)
}
