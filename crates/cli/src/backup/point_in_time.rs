//! Backs up all Raft keyspaces from one snapshot.
//!
//! An attempt replaces the backups of all its keyspaces or of none, so that a generation never mixes
//! two snapshots.

use std::collections::BTreeMap;

use super::manifest::KeyspaceBackup;
use super::new_generation::NewGeneration;
use super::take::{Written, write_keyspace};
use super::writer::{BackupWriter, CheckpointInterval};
use super::{BackupArgs, RateLimiter, now_ms, origin, user_state};
use crate::Global;
use crate::api::Node;
use crate::api::snapshot::{Retries, Source, has_snapshots};
use crate::failure::{Failure, Kind};

/// Returns the Raft keyspaces that the backup includes.
fn list(node: &Node, args: &BackupArgs) -> Result<Vec<(String, KeyspaceBackup)>, Failure> {
    let mut all = user_state::sources(&node.get_json("/v1/keyspaces")?);
    all.retain(|(name, it)| args.includes(name) && has_snapshots(&it.rule));
    Ok(all)
}

/// Backs up the Raft keyspaces, and returns the results by name. Returns none if the cluster has no
/// snapshots.
pub(super) fn backup(
    global: &Global,
    node: &Node,
    args: &BackupArgs,
    generation: &mut NewGeneration,
) -> Result<BTreeMap<String, Written>, Failure> {
    let mut retries = Retries::default();
    loop {
        match generation.atomically(|generation| attempt(global, node, args, generation)) {
            Ok(written) => return Ok(written),
            Err(failure) => retries.after(global, failure).map_err(with_remedy)?,
        }
    }
}

fn with_remedy(failure: Failure) -> Failure {
    if !failure.has_reason("snapshot_lost") {
        return failure;
    }
    let text = format!(
        "{}. The previous backup is unchanged; --no-snapshot reads the keys separately",
        failure.message
    );
    Failure::new(failure.kind, "snapshot_lost", text)
}

fn attempt(
    global: &Global,
    node: &Node,
    args: &BackupArgs,
    generation: &mut NewGeneration,
) -> Result<BTreeMap<String, Written>, Failure> {
    let (begun_ms, keyspaces) = (now_ms(), list(node, args)?);
    let names = Vec::from_iter(keyspaces.iter().map(|(name, _)| name.as_str()));
    let (mut source, mut all) = (Source::new(global, node, names.clone()), BTreeMap::new());
    if !source.open()? {
        return Ok(all);
    } else if list(node, args)?.iter().any(|it| !names.contains(&&*it.0)) {
        let text = "the snapshot was lost: a keyspace was created";
        return Err(Failure::new(Kind::Busy, "snapshot_lost", text));
    }
    let mut rate = RateLimiter::of(args.rate);
    for (name, stored) in &keyspaces {
        origin::check_progress(
            generation,
            name,
            &source.positions(name).unwrap_or_default(),
        )?;
        if let Some(existing) = generation.manifest.keyspaces.get_mut(name) {
            existing.begun = None;
        }
        let interval = CheckpointInterval::default();
        let mut writer = BackupWriter::begin(generation, name, stored.clone(), begun_ms, interval)?;
        writer.set_snapshot(source.positions(name));
        let written = write_keyspace(global, name, source.stream(name)?, writer, &mut rate)?;
        all.insert(name.clone(), written);
    }
    Ok(all)
}
