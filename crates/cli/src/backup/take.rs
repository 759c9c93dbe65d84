//! Takes a snapshot backup, and applies its retention.

use std::collections::BTreeMap;
use std::time::Duration;

use rkv_api::backup::BackupResult;
use rkv_api::documents::Keyspaces;
use rkv_config::backup::Location;
use serde_json::json;

use super::generation_list::{self, GenerationList};
use super::generations::Generations;
use super::locked_location::LockedLocation;
use super::manifest::KeyspaceBackup;
use super::new_generation::NewGeneration;
use super::ring_history::RingState;
use super::storage::Storage;
use super::writer::{BackupWriter, CheckpointInterval};
use super::{
    BackupArgs, RateLimiter, check, cluster_id, no_such_keyspace, omitted, origin, point_in_time,
    report, user_state, with_remedy,
};
use crate::api::Node;
use crate::api::export_stream::{ExportItem, ExportStream};
use crate::failure::{Failure, Kind};
use crate::output::progress::Progress;
use crate::output::{table, time_format};
use crate::{Global, Outcome, now_ms};

/// Timeout of the request that reports the result of a backup.
const RESULT_TIMEOUT: Duration = Duration::from_secs(10);

/// `rkv backup --prune`.
pub(super) fn prune(
    global: &Global,
    args: &BackupArgs,
    location: &Location,
    storage: &Storage,
) -> Result<Outcome, Failure> {
    let mut locked = LockedLocation::open(storage)?;
    let mut verifier = check::verifier(global, storage);
    let deleted = locked.prune(args.keep, &mut verifier)?;
    let list = GenerationList::of(&locked.generations).verified_by(&verifier);
    warn_of_damage(global, &list);
    let document = json!({"generations": list.to_json(), "deleted_generations": deleted});
    let text = describe_deleted(&deleted) + &list.describe();
    report(global, location, (document, text), &[])
}

fn warn_of_damage(global: &Global, list: &GenerationList<'_>) {
    for (number, damage) in list.damage() {
        let text = format!("generation {number} does not count towards --keep: {damage}");
        global.output().warn(&text);
    }
}

fn describe_deleted(generations: &[u64]) -> String {
    String::from_iter(
        generations
            .iter()
            .map(|number| format!("deleted generation {number}\n")),
    )
}

/// `rkv backup DIR`. Reports the result to the node, which has it as a metric.
pub(super) fn take_backup(
    global: &Global,
    args: &BackupArgs,
    location: &Location,
) -> Result<Outcome, Failure> {
    let node = global.node()?;
    let outcome = add_generation(global, &node, args, location);
    let is_attempt = |failure: &Failure| {
        !matches!(failure.kind, Kind::Usage | Kind::Unreachable) && !failure.has_reason("in_use")
    };
    if outcome.as_ref().err().is_none_or(is_attempt) {
        let result = BackupResult {
            ok: outcome.is_ok(),
        };
        // Nodes of older releases lack the route.
        if let Err(failure) = node.post("/v1/backup/result", &result, RESULT_TIMEOUT)
            && result.ok
            && !failure.has_reason("unknown_path")
        {
            let text = format!("failed to record the backup in the node's metrics: {failure}");
            global.output().warn(&text);
        }
    }
    outcome
}

fn add_generation(
    global: &Global,
    node: &Node,
    args: &BackupArgs,
    location: &Location,
) -> Result<Outcome, Failure> {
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
    let (cluster, ring): (String, RingState) = (cluster_id(node)?, listing.read()?);
    let storage = Storage::open(location)?;
    let check_origin = |generations: &Generations| {
        origin::check(&storage, generations, args, (&cluster, &ring)).map_err(with_remedy)
    };
    // A refused command must not take the lock, and another backup may end before this one has it.
    check_origin(&Generations::read_or_empty(&storage)?)?;
    let locked = LockedLocation::open(&storage)?;
    check_origin(&locked.generations)?;

    let mut generation = NewGeneration::begin(locked, args.keyspace.clone())?;
    generation.manifest.database_0 = ring.database_mapping();
    (generation.cluster, generation.ring) = (Some(cluster), ring);
    generation.manifest.keep = args.keep.or(generation.manifest.keep);
    if args.keyspace.is_none() {
        generation.manifest.omitted.clone_from(&omitted);
    }
    let done = match write_generation(global, node, args, &mut generation, keyspaces) {
        Ok(done) => done,
        Err(failure) => {
            // If this fails too, the next backup deletes the files, as after a kill.
            let _ = generation.location.clean_up();
            return Err(with_remedy(failure));
        }
    };
    let deleted = apply_retention(global, args, &mut generation).map_err(with_remedy)?;
    let (mut results, mut text) = (Vec::new(), String::new());
    for (name, (keys, written, taken_at_ms)) in done {
        let stored = generation.manifest.keyspaces.get(&name);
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
    let number = generation.manifest.generation.number;
    text += &format!("completed generation {number}\n");
    text += &describe_deleted(&deleted);
    let document =
        json!({"keyspaces": results, "generation": number, "deleted_generations": deleted});
    report(global, location, (document, text), &omitted)
}

/// Backs up `keyspaces`, and completes the generation.
fn write_generation(
    global: &Global,
    node: &Node,
    args: &BackupArgs,
    generation: &mut NewGeneration,
    keyspaces: Vec<(String, KeyspaceBackup)>,
) -> Result<Vec<(String, Written)>, Failure> {
    let mut previous = generation.manifest.keyspaces.clone();
    previous.retain(|name, it| args.includes(name) && !it.layers.is_empty() && !args.replace);
    let is_recreated = |(name, new): &(String, KeyspaceBackup)| {
        previous.get(name).is_some_and(|old| old.rule != new.rule)
    };
    let discards_layers = args.replace || keyspaces.iter().any(is_recreated);
    previous.retain(|_, it| it.cluster().is_none());
    let write = |generation: &mut NewGeneration| {
        if args.replace {
            let stored = &mut generation.manifest.keyspaces;
            stored.retain(|name, _| !args.includes(name));
        }
        let done = backup_keyspaces(global, node, args, generation, keyspaces)?;
        for (name, stored) in &previous {
            origin::check_keys(generation, (name, stored), now_ms())?;
        }
        Ok(done)
    };
    // The next backup would build on a checkpoint, and no longer check against the previous layers.
    let done = match discards_layers || !previous.is_empty() {
        true => generation.atomically(write),
        false => write(generation),
    }?;
    generation.complete(now_ms())?;
    Ok(done)
}

/// Returns the numbers of the deleted generations. Fails if the new one turns out to be damaged.
fn apply_retention(
    global: &Global,
    args: &BackupArgs,
    generation: &mut NewGeneration,
) -> Result<Vec<u64>, Failure> {
    let location = &mut generation.location;
    let mut verifier = check::verifier(global, &location.storage);
    let deleted = location.prune(args.keep, &mut verifier)?;
    for warning in generation_list::shrinkage_warnings(&location.generations) {
        global.output().warn(&warning);
    }
    let list = GenerationList::of(&location.generations).verified_by(&verifier);
    let number = generation.manifest.generation.number;
    if let Some(damage) = list.damage().get(&number) {
        return Err(damage.about(&format!("the new generation {number} is not intact"), None));
    }
    warn_of_damage(global, &list);
    Ok(deleted)
}

/// Backs up `keyspaces`, and removes those from the backup that have been dropped.
fn backup_keyspaces(
    global: &Global,
    node: &Node,
    args: &BackupArgs,
    generation: &mut NewGeneration,
    keyspaces: Vec<(String, KeyspaceBackup)>,
) -> Result<Vec<(String, Written)>, Failure> {
    let mut from_snapshot = match args.no_snapshot {
        true => BTreeMap::new(),
        false => point_in_time::backup(global, node, args, generation)?,
    };
    let (mut rate, mut done) = (RateLimiter::of(args.rate), Vec::new());
    for keyspace in keyspaces {
        let name = keyspace.0.clone();
        if let Some(written) = from_snapshot.remove(&name) {
            done.push((name, written));
        } else {
            let written = backup_keyspace(global, node, generation, keyspace, &mut rate)?;
            done.push((name, written));
        }
    }
    // The snapshot may include keyspaces that were created after the listing.
    done.extend(from_snapshot);
    if args.keyspace.is_none() {
        // Dropped keyspaces are removed last, so that a failed backup loses nothing.
        let exists = |name: &String| done.iter().any(|(it, _)| it == name);
        generation.manifest.keyspaces.retain(|name, _| exists(name));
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
    generation: &mut NewGeneration,
    (name, stored): (String, KeyspaceBackup),
    rate: &mut RateLimiter,
) -> Result<Written, Failure> {
    let begun_ms = now_ms();
    let writer = BackupWriter::begin(
        generation,
        &name,
        stored,
        begun_ms,
        CheckpointInterval::default(),
    )?;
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
