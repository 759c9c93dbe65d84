//! Takes a snapshot backup, and applies its retention.

use std::collections::BTreeMap;

use rkv_api::documents::Keyspaces;
use rkv_config::backup::Location;
use serde_json::json;

use super::directory::BackupDir;
use super::generation_list::{self, GenerationList};
use super::manifest::KeyspaceBackup;
use super::writer::{BackupWriter, CheckpointInterval};
use super::{
    BackupArgs, RateLimiter, cluster_id, no_such_keyspace, omitted, origin, point_in_time, report,
    user_state,
};
use crate::api::Node;
use crate::api::export_stream::{ExportItem, ExportStream};
use crate::failure::Failure;
use crate::output::progress::Progress;
use crate::output::{table, time_format};
use crate::{Global, Outcome, now_ms};

/// `rkv backup --prune`.
pub(super) fn prune(
    global: &Global,
    args: &BackupArgs,
    location: &Location,
) -> Result<Outcome, Failure> {
    // Opening a mistyped location for writing would create it.
    BackupDir::read_from(location)?;
    let mut dir = BackupDir::write_to(location)?;
    let deleted = dir.prune(args.keep)?;
    let generations = GenerationList::of(&dir.manifest);
    let document = json!({"generations": generations.to_json(), "deleted_generations": deleted});
    let text = describe_deleted(&deleted) + &generations.describe();
    report(global, location, (document, text), &[])
}

fn describe_deleted(generations: &[u64]) -> String {
    String::from_iter(
        generations
            .iter()
            .map(|number| format!("deleted generation {number}\n")),
    )
}

/// `rkv backup DIR`.
pub(super) fn take_backup(
    global: &Global,
    args: &BackupArgs,
    location: &Location,
) -> Result<Outcome, Failure> {
    let node = global.node()?;
    let listing = node.get("/v1/keyspaces", &[])?;
    let all: Keyspaces = listing.read()?;
    let omitted = match args.keyspace {
        Some(_) => Vec::new(),
        None => omitted::find(&all),
    };
    let mut keyspaces = user_state::sources(&all);
    keyspaces.retain(|(name, _)| args.includes(name));
    if let Some(name) = args.keyspace.as_ref().filter(|_| keyspaces.is_empty()) {
        return Err(no_such_keyspace(name, "that could be backed up"));
    }
    let (cluster, mut dir) = (cluster_id(&node)?, BackupDir::write_to(location)?);
    dir.ring = listing.read()?;
    let mut previous = dir.manifest.keyspaces.clone();
    previous.retain(|name, it| args.includes(name) && !it.layers.is_empty() && !args.replace);
    for (name, stored) in &previous {
        origin::check_cluster(&dir, stored, &cluster)?;
        origin::check_ring(&dir, name, stored)?;
    }
    dir.cluster = Some(cluster);
    // Data files without a manifest would count as damage.
    dir.save()?;
    dir.manifest.begin_generation(args.keyspace.clone());
    let is_recreated = |(name, new): &(String, KeyspaceBackup)| {
        previous.get(name).is_some_and(|old| old.rule != new.rule)
    };
    let discards_layers = args.replace || keyspaces.iter().any(is_recreated);
    previous.retain(|_, it| it.cluster().is_none());
    let write = |dir: &mut BackupDir| {
        if args.replace {
            dir.manifest
                .keyspaces
                .retain(|name, _| !args.includes(name));
        }
        if args.keyspace.is_none() {
            dir.manifest.omitted.clone_from(&omitted);
        }
        let done = backup_keyspaces(global, &node, args, dir, keyspaces)?;
        for (name, stored) in &previous {
            origin::check_keys(dir, (name, stored), now_ms())?;
        }
        Ok(done)
    };
    // The saved manifest lists the previous backup until the new one is complete and accepted.
    let result = match discards_layers || !previous.is_empty() {
        true => dir.atomically(write),
        false => write(&mut dir),
    };
    if result.is_err() && dir.manifest.cancel_generation() {
        // If this fails too, the generation stays unfinished, as after a kill.
        let _ = dir.save();
    }
    let done = result?;
    dir.manifest.finish_generation();
    let deleted = dir.prune(args.keep)?;
    for warning in generation_list::shrinkage_warnings(&dir.manifest) {
        global.output().warn(&warning);
    }
    let (mut results, mut text) = (Vec::new(), String::new());
    for (name, (keys, written, taken_at_ms)) in done {
        let stored = dir.manifest.keyspaces.get(&name);
        let is_point_in_time = stored.is_some_and(KeyspaceBackup::is_point_in_time);
        text.push_str(&format!(
            "{name}: {keys} keys as of {} UTC, {} written{}\n",
            time_format::timestamp(taken_at_ms),
            table::bytes(written),
            if is_point_in_time {
                ", from a snapshot"
            } else {
                ""
            }
        ));
        results.push(json!({"name": name, "keys": keys, "taken_at_ms": taken_at_ms, "written_bytes": written, "point_in_time": is_point_in_time}));
    }
    let number = dir.manifest.generation.number;
    text += &format!("completed generation {number}\n");
    text += &describe_deleted(&deleted);
    let document =
        json!({"keyspaces": results, "generation": number, "deleted_generations": deleted});
    report(global, location, (document, text), &omitted)
}

/// Backs up `keyspaces`, and removes those from the backup that have been dropped.
fn backup_keyspaces(
    global: &Global,
    node: &Node,
    args: &BackupArgs,
    dir: &mut BackupDir,
    keyspaces: Vec<(String, KeyspaceBackup)>,
) -> Result<Vec<(String, Written)>, Failure> {
    let mut from_snapshot = match args.no_snapshot {
        true => BTreeMap::new(),
        false => point_in_time::backup(global, node, args, dir)?,
    };
    let (mut rate, mut done) = (RateLimiter::of(args.rate), Vec::new());
    for keyspace in keyspaces {
        let name = keyspace.0.clone();
        if let Some(written) = from_snapshot.remove(&name) {
            done.push((name, written));
        } else {
            let written = backup_keyspace(global, node, dir, keyspace, &mut rate)?;
            done.push((name, written));
        }
    }
    // The snapshot may include keyspaces that were created after the listing.
    done.extend(from_snapshot);
    if args.keyspace.is_none() {
        // Dropped keyspaces are removed last, so that a failed backup loses nothing.
        dir.atomically(|dir| {
            let exists = |name: &String| done.iter().any(|(it, _)| it == name);
            dir.manifest.keyspaces.retain(|name, _| exists(name));
            Ok(())
        })?;
    }
    Ok(done)
}

/// The number of keys in the backup of a keyspace, the bytes written and the start time. The backup
/// contains every write acknowledged before that time.
pub(super) type Written = (u64, u64, u64);

/// Backs up one keyspace by reading its keys separately.
fn backup_keyspace(
    global: &Global,
    node: &Node,
    dir: &mut BackupDir,
    (name, stored): (String, KeyspaceBackup),
    rate: &mut RateLimiter,
) -> Result<Written, Failure> {
    let begun_ms = now_ms();
    let writer = BackupWriter::begin(dir, &name, stored, begun_ms, CheckpointInterval::default())?;
    if writer.taken_at_ms() != begun_ms {
        let since = time_format::timestamp(writer.taken_at_ms());
        global.output().inform(&format!(
            "{name}: resuming the backup started on {since} UTC"
        ));
    }
    let mut keys = ExportStream::from(node, &name, writer.next());
    write_keyspace(global, &name, &mut keys, writer, rate)
}

/// Passes the export of a keyspace to `writer`, and completes the layer.
pub(super) fn write_keyspace(
    global: &Global,
    name: &str,
    keys: &mut ExportStream<'_>,
    mut writer: BackupWriter<'_>,
    rate: &mut RateLimiter,
) -> Result<Written, Failure> {
    let (mut progress, mut bytes) = (Progress::of(global, format!("backed up {name}")), 0);
    loop {
        match keys.next_item()? {
            ExportItem::Record(line) => {
                writer.line(line)?;
                rate.spend(line.len());
                bytes += line.len() as u64;
                progress.at(writer.keys, bytes);
            }
            ExportItem::Retry => writer.rewind()?,
            ExportItem::Next(next) => {
                writer.mark(next)?;
                if next.is_none() {
                    break;
                }
            }
        }
    }
    let (keys, written) = (writer.keys, writer.written);
    Ok((keys, written, writer.end()?))
}
