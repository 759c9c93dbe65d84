//! Verifies a snapshot backup without a node.

use rkv_config::backup::Location;
use rkv_records::RequiredLimits;
use serde_json::json;

use super::directory::BackupDir;
use super::generation_list::GenerationList;
use super::manifest::KeyspaceBackup;
use super::{BackupArgs, contents, report, restorable};
use crate::failure::Failure;
use crate::output::progress::Progress;
use crate::output::{table, time_format};
use crate::{Global, Outcome};

/// Returns one keyspace of the generation that is being read, or all of them.
pub(super) fn selected_keyspaces(
    dir: &BackupDir,
    keyspace: Option<&String>,
) -> Vec<(String, KeyspaceBackup)> {
    let mut keyspaces = Vec::from_iter(dir.manifest.keyspaces.clone());
    keyspaces.retain(|(name, _)| keyspace.is_none_or(|only| only == name));
    keyspaces
}

/// Verifies the files of a keyspace and their contents. Returns their total size in bytes, and the
/// limits that a restore needs.
pub(super) fn verify(
    global: &Global,
    dir: &BackupDir,
    name: &str,
) -> Result<(u64, RequiredLimits), Failure> {
    let (mut progress, mut read) = (Progress::of(global, format!("checked {name}")), 0);
    dir.verify(name, &mut |bytes| {
        read += bytes;
        progress.at(0, read);
    })?;
    let mut required = RequiredLimits::default();
    if let Some(stored) = dir.manifest.keyspaces.get(name) {
        let mut check = |line: &[u8]| restorable::check_line((name, stored), line, &mut required);
        contents::verify(dir, (name, stored), &mut check)?;
    }
    Ok((read, required))
}

/// `rkv backup --check`.
pub(super) fn check(
    global: &Global,
    args: &BackupArgs,
    location: &Location,
) -> Result<Outcome, Failure> {
    let dir = BackupDir::read_from(location)?;
    let generations = GenerationList::of(&dir.manifest);
    let generation = generations.select(args.generation, args.keyspace.as_ref())?;
    let dir = dir.at(generation);
    let (mut text, mut results) = (generations.describe(), Vec::new());
    for (name, stored) in selected_keyspaces(&dir, args.keyspace.as_ref()) {
        let (bytes, required) = verify(global, &dir, &name)?;
        let taken_at_ms = stored.taken_at_ms();
        let since = time_format::timestamp(taken_at_ms.unwrap_or(0));
        text.push_str(&format!(
            "{name}: {} as of {since} UTC, checksums ok\n",
            table::bytes(bytes)
        ));
        results.push(json!({"name": name, "taken_at_ms": taken_at_ms, "bytes": bytes, "point_in_time": stored.is_point_in_time(), "required_key_bytes": required.key_bytes, "required_value_bytes": required.value_bytes}));
    }
    let omitted = dir.omitted(args.keyspace.as_ref());
    if args.generation.is_none() {
        generations.verify_other_files(&dir, generation, args.keyspace.as_ref())?;
    }
    let document = json!({
        "keyspaces": results,
        "generation": generation.header.number,
        "generations": generations.to_json(),
    });
    report(global, location, (document, text), omitted)
}
