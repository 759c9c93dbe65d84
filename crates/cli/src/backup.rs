//! The commands `rkv backup` and `rkv restore`.
//!
//! Both use the HTTP API of one node, which reads and writes with the quorums of each keyspace. A
//! backup of a keyspace is a stack of layers: one full layer, then one incremental layer per later
//! backup. All layers are sorted in the same key order, so both writing and restoring are streaming
//! merges.
//!
//! - [`directory`]: the on-disk format and the manifest; [`bucket`] keeps them on S3
//! - [`generations`]: the earlier backups of a location; [`shared_files`] encodes their layers, and
//!   [`generation_list`] shows and selects them
//! - [`writer`]: writes a new layer
//! - [`layers`]: reads all layers as one
//! - [`digest`]: the count and the digest of the keys; [`contents`] verifies them
//! - [`origin`]: the checks before a backup replaces another; [`ring_history`] detects a rollback
//! - [`restorable`]: the checks before a restore; [`server_state`]: its effect on users and settings
//! - [`evictions`]: the check after a restore
//! - [`staging`]: replaces a keyspace atomically
//! - [`point_in_time`]: Raft keyspaces from one snapshot
//! - [`user_state`]: machines and services
//! - [`offline`]: writes a backup without a node
//! - [`omitted`]: the data that a backup does not include
//! - [`continuous`]: continuous backups, which have another format

mod bucket;
mod contents;
pub(crate) mod continuous;
mod digest;
mod directory;
mod evictions;
mod generation_list;
mod generations;
mod layers;
pub(crate) mod offline;
mod omitted;
mod origin;
mod point_in_time;
mod restorable;
mod ring_history;
mod server_state;
mod shared_files;
mod staging;
mod user_state;
mod writer;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::num::NonZeroU16;
use std::time::{Duration, Instant};

use clap::Args;
use rkv_api::databases::Databases;
use rkv_api::documents::{Keyspace, KeyspaceRequest, Keyspaces, Members};
use rkv_api::live_import::ImportPosition;
use rkv_backup::time;
use rkv_config::backup::Location;
use rkv_records::RequiredLimits;
use rkv_resp::acl::FUNCTIONS_KEYSPACE;
use rkv_ring::keyspace::{Eviction, STRONG_NAME, USERS_NAME};
use serde_json::{Value, json};

use crate::api::export_stream::{ExportItem, ExportStream};
use crate::api::retry::retry;
use crate::api::snapshot::is_too_old;
use crate::api::{Node, RESPONSE_TIMEOUT, libraries};
use crate::failure::{Failure, Kind};
use crate::import::held_lines::HeldLines;
use crate::import::sender::{ImportTotals, Sender};
use crate::output::progress::Progress;
use crate::output::{table, time_format};
use crate::{Global, Outcome, now_ms};
use continuous::ContinuousBackup;
use continuous::restore::RestoreOptions;
use directory::{BackupDir, KeyspaceBackup};
use evictions::EvictionCounters;
use generation_list::GenerationList;
use layers::{KeyOrder, Layers};
use omitted::Omission;
use server_state::{ServerState, StateChange};
use user_state::is_user_state;
use writer::{BackupWriter, CheckpointInterval};

/// How far `--at` may be ahead of the local clock.
const MAX_CLOCK_SKEW_MS: u64 = 5_000;

/// The arguments of `rkv backup`.
#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// Backup directory or s3://BUCKET/PREFIX: empty, new, or containing an earlier backup
    #[arg(required_unless_present = "continuous")]
    dir: Option<OsString>,
    /// Control the continuous backup to the nodes' backup.url
    #[arg(long, value_name = "ACTION", ignore_case = true, conflicts_with_all = ["dir", "keyspace", "rate", "no_snapshot", "replace", "check"])]
    continuous: Option<continuous::Action>,
    /// Back up only this keyspace [default: all]
    #[arg(long, value_name = "K")]
    keyspace: Option<String>,
    /// Maximum bytes per second, such as 500K or 20M
    #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
    rate: Option<u64>,
    /// Read the keys of Raft keyspaces separately: resumable, but not one point in time
    #[arg(long)]
    no_snapshot: bool,
    /// Take a full backup even if DIR has that of another cluster, or of a later state
    #[arg(long)]
    replace: bool,
    /// Only verify the checksums of an existing backup, without contacting a node
    #[arg(long, conflicts_with_all = ["rate", "no_snapshot", "replace"])]
    check: bool,
    /// Verify only this generation [default: all]
    #[arg(long, value_name = "N", requires = "check", conflicts_with_all = ["continuous", "rate", "no_snapshot", "replace", "keep", "prune"])]
    generation: Option<u64>,
    /// Number of generations that DIR keeps from now on [default: as before, initially 7]
    #[arg(long, value_name = "N", conflicts_with_all = ["continuous", "check"])]
    keep: Option<NonZeroU16>,
    /// Only delete the generations beyond --keep, without contacting a node
    #[arg(long, requires = "keep", conflicts_with_all = ["continuous", "keyspace", "rate", "no_snapshot", "replace", "check"])]
    prune: bool,
}

impl BackupArgs {
    fn includes(&self, keyspace: &str) -> bool {
        self.keyspace.as_ref().is_none_or(|it| it == keyspace)
    }
}

/// The arguments of `rkv restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Backup directory or s3://BUCKET/PREFIX
    #[arg(required_unless_present = "abandon")]
    dir: Option<OsString>,
    /// Only list the generations of a snapshot backup, without contacting a node
    #[arg(long, conflicts_with_all = ["generation", "at", "replace", "abandon", "keyspace", "skip", "name", "overwrite", "rate"])]
    list: bool,
    /// Generation of a snapshot backup [default: the newest]
    #[arg(long, value_name = "N", conflicts_with_all = ["at", "abandon"])]
    generation: Option<u64>,
    /// Time in a continuous backup, such as 2026-12-27T09:30:00Z or "10m ago" [default: the latest]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    /// Delete the current keys of the keyspaces that a continuous backup restores
    #[arg(long)]
    replace: bool,
    /// End the interrupted restore of a continuous backup, deleting its partial data in keyspace K
    #[arg(long, value_name = "K", conflicts_with_all = ["dir", "at", "replace", "keyspace", "name", "overwrite", "rate"])]
    abandon: Option<String>,
    /// Restore only this keyspace [default: all]
    #[arg(long, value_name = "K")]
    keyspace: Option<String>,
    /// Leave out this keyspace; may be repeated
    #[arg(long, value_name = "K", conflicts_with_all = ["keyspace", "abandon"])]
    skip: Vec<String>,
    /// Restore into the keyspace NAME, creating it if necessary
    #[arg(long = "as", value_name = "NAME")]
    name: Option<String>,
    /// Allow restoring into non-empty keyspaces: keys in the backup are replaced, others are kept
    #[arg(long)]
    overwrite: bool,
    /// Succeed even if keys are evicted, or if other nodes may acknowledge writes that are then lost
    #[arg(long)]
    accept_data_loss: bool,
    /// Maximum bytes per second, such as 500K or 20M
    #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
    rate: Option<u64>,
}

/// Parses `500K`, `20M` or `1G`, optionally followed by `B` or `iB`. A bare number is bytes.
fn parse_rate(text: &str) -> Result<u64, String> {
    let upper = text.trim().to_ascii_uppercase();
    let digits = upper.trim_end_matches(|c: char| !c.is_ascii_digit());
    let shift = match &upper[digits.len()..] {
        "" | "B" => 0,
        "K" | "KB" | "KIB" => 10,
        "M" | "MB" | "MIB" => 20,
        "G" | "GB" | "GIB" => 30,
        _ => 64,
    };
    let number = digits
        .parse::<u64>()
        .ok()
        .filter(|it| (1..1 << 32).contains(it));
    let rate = number.filter(|_| shift < 64).map(|number| number << shift);
    rate.ok_or_else(|| format!("expected a rate such as 500K, 20M or 1G, not {text:?}"))
}

/// Limits the average transfer rate by sleeping.
struct RateLimiter {
    bytes_per_s: Option<u64>,
    begun: Instant,
    spent: u64,
}

impl RateLimiter {
    fn of(bytes_per_s: Option<u64>) -> RateLimiter {
        let (begun, spent) = (Instant::now(), 0);
        RateLimiter {
            bytes_per_s,
            begun,
            spent,
        }
    }

    fn spend(&mut self, bytes: usize) {
        self.spent += bytes as u64;
        if let Some(rate) = self.bytes_per_s {
            let due = Duration::from_secs_f64(self.spent as f64 / rate as f64);
            let early = due.saturating_sub(self.begun.elapsed());
            // Avoid sleeping after every line.
            if early > Duration::from_millis(10) {
                std::thread::sleep(early);
            }
        }
    }
}

fn no_such_keyspace(name: &str, among: &str) -> Failure {
    Failure::new(
        Kind::Usage,
        "no_such_keyspace",
        format!("there is no keyspace {name:?} {among}"),
    )
}

/// Parses the argument DIR. An error of clap would quote it, including a password in a URL.
fn parse_location(dir: Option<&OsString>) -> Result<Location, Failure> {
    let location = Location::parse(dir.cloned().unwrap_or_default());
    location.map_err(|problem| Failure::usage(format!("DIR {problem}")))
}

/// Parses `--at`.
fn parse_time(text: &str) -> Result<u64, Failure> {
    let now_ms = now_ms();
    match time::parse(text, now_ms).map_err(Failure::usage)? {
        at_ms if at_ms > now_ms + MAX_CLOCK_SKEW_MS => {
            let (at, now) = (time::format(at_ms), time::format(now_ms));
            Err(Failure::usage(format!(
                "the time {at} is in the future; it is now {now}"
            )))
        }
        at_ms => Ok(at_ms),
    }
}

/// `rkv backup`.
pub(crate) fn backup(global: &Global, args: &BackupArgs) -> Result<Outcome, Failure> {
    if let Some(action) = args.continuous {
        return continuous::control(global, action);
    }
    let location = parse_location(args.dir.as_ref())?;
    match (ContinuousBackup::open(&location)?, args.check) {
        (None, false) if args.prune => prune(global, args, &location),
        (None, false) => take_backup(global, args, &location),
        (None, true) => check(global, args, &location),
        (Some(_), true) if args.generation.is_some() => Err(no_generations(&location)),
        (Some(backup), true) => {
            continuous::check::run(global.output(), &backup, args.keyspace.as_deref())
        }
        (Some(_), false) => {
            let text = format!("{location} contains a continuous backup: specify another location");
            Err(Failure::new(Kind::Refused, "no_backup", text))
        }
    }
}

fn no_generations(location: &Location) -> Failure {
    Failure::usage(format!(
        "{location} contains a continuous backup, which has no generations: `rkv backup --check` \
         lists its times, and --at selects one"
    ))
}

/// `rkv backup --prune`.
fn prune(global: &Global, args: &BackupArgs, location: &Location) -> Result<Outcome, Failure> {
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

fn take_backup(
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

fn cluster_id(node: &Node) -> Result<String, Failure> {
    Ok(retry(|| node.get_json::<Members>("/v1/cluster/members"))?.cluster)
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

/// Prints the result of a backup, check or restore: the keyspaces as JSON or text, then the
/// omissions.
fn report(
    global: &Global,
    location: &Location,
    (mut document, text): (Value, String),
    omitted: &[Omission],
) -> Result<Outcome, Failure> {
    document["ok"] = true.into();
    document["folder"] = location.to_string().into();
    document["omitted"] = json!(omitted);
    let text = || text + &omitted::describe(omitted);
    global.output().result(&document.to_string(), text)?;
    Ok(Outcome::Done)
}

/// The number of keys in the backup of a keyspace, the bytes written and the start time. The backup
/// contains every write acknowledged before that time.
type Written = (u64, u64, u64);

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
fn write_keyspace(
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

/// Returns one keyspace of the generation that is being read, or all of them.
fn selected_keyspaces(dir: &BackupDir, keyspace: Option<&String>) -> Vec<(String, KeyspaceBackup)> {
    let mut keyspaces = Vec::from_iter(dir.manifest.keyspaces.clone());
    keyspaces.retain(|(name, _)| keyspace.is_none_or(|only| only == name));
    keyspaces
}

/// Verifies the files of a keyspace and their contents. Returns their total size in bytes, and the
/// limits that a restore needs.
fn verify(global: &Global, dir: &BackupDir, name: &str) -> Result<(u64, RequiredLimits), Failure> {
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

fn check(global: &Global, args: &BackupArgs, location: &Location) -> Result<Outcome, Failure> {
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

/// `rkv restore DIR`.
pub(crate) fn restore(global: &Global, args: &RestoreArgs) -> Result<Outcome, Failure> {
    if let Some(keyspace) = &args.abandon {
        return continuous::restore::abandon(global, keyspace);
    }
    let at_ms = args.at.as_deref().map(parse_time).transpose()?;
    let location = parse_location(args.dir.as_ref())?;
    let Some(backup) = ContinuousBackup::open(&location)? else {
        return match args.list {
            true => list_generations(global, &location),
            false => restore_layers(global, args, &location),
        };
    };
    if args.list || args.generation.is_some() {
        return Err(no_generations(&location));
    }
    if args.overwrite {
        let text = "a continuous backup cannot be merged with existing keys: use --replace or --as";
        return Err(Failure::usage(text));
    }
    let options = RestoreOptions {
        at_ms,
        keyspace: args.keyspace.as_deref(),
        skipped: &args.skip,
        new_name: args.name.as_deref(),
        replace: args.replace,
        accepts_loss: args.accept_data_loss,
        bytes_per_s: args.rate,
    };
    continuous::restore::run(global.output(), &global.node()?, &backup, options)?
        .print(global.output())
}

/// `rkv restore --list`.
fn list_generations(global: &Global, location: &Location) -> Result<Outcome, Failure> {
    let generations = GenerationList::of(&BackupDir::read_from(location)?.manifest);
    let document = json!({"generations": generations.to_json()});
    report(global, location, (document, generations.describe()), &[])
}

fn restore_layers(
    global: &Global,
    args: &RestoreArgs,
    location: &Location,
) -> Result<Outcome, Failure> {
    if args.at.is_some() || args.replace {
        let text = format!(
            "{location} has no continuous backup, which --at and --replace need; a snapshot backup \
             takes --generation and --overwrite"
        );
        return Err(Failure::new(Kind::Refused, "no_backup", text));
    }
    let node = global.node()?;
    let dir = BackupDir::read_from(location)?;
    let generations = GenerationList::of(&dir.manifest);
    let generation = generations.select(args.generation, args.keyspace.as_ref())?;
    let number = generation.header.number;
    if !dir.manifest.earlier.is_empty() {
        let list = generations.describe();
        global.output().inform(&format!(
            "{list}restoring generation {number}; --generation selects another"
        ));
    }
    let dir = dir.at(generation);
    let mut keyspaces = selected_keyspaces(&dir, args.keyspace.as_ref());
    if let Some(name) = args
        .skip
        .iter()
        .find(|it| !dir.manifest.keyspaces.contains_key(*it))
    {
        return Err(no_such_keyspace(name, "in this backup"));
    }
    keyspaces.retain(|(name, _)| !args.skip.contains(name));
    if args.name.is_some() && keyspaces.len() > 1 {
        let names: Vec<&str> = keyspaces.iter().map(|(name, _)| name.as_str()).collect();
        let text = format!(
            "the backup contains several keyspaces: select one with --keyspace ({})",
            names.join(", ")
        );
        return Err(Failure::usage(text));
    }
    // Verifying a large backup takes a long time.
    node.check_reachable()?;
    // A node that does not report its limits still enforces them.
    let limits = node.get_json::<Databases>("/v1/databases").ok();
    for (name, _) in &keyspaces {
        let (_, required) = verify(global, &dir, name)?;
        if let Some(limits) = &limits {
            restorable::check_node(name, required, limits)?;
        }
    }
    let to = |name: &String| args.name.clone().unwrap_or_else(|| name.clone());
    let catalog: Keyspaces = node.get_json("/v1/keyspaces")?;
    let mut kept = Vec::new();
    if let Some(index) = keyspaces.iter().position(|(name, _)| name == USERS_NAME)
        && args.keyspace.is_none()
        && args.name.is_none()
    {
        let has_users = catalog.keyspaces.iter().any(|it| it.name == USERS_NAME)
            && !ExportStream::from(&node, USERS_NAME, 0).has_no_key()?;
        let is_same_cluster = keyspaces[index].1.cluster() == Some(cluster_id(&node)?.as_str());
        if server_state::keeps_users(has_users, is_same_cluster) {
            kept.push(keyspaces.remove(index).0);
        }
    }
    for (name, _) in &keyspaces {
        ensure_not_importing(&node, &catalog, &to(name))?;
    }
    // Nothing is created before all user state has passed its checks.
    for (name, stored) in keyspaces.iter().filter(|(_, it)| is_user_state(it)) {
        let to = to(name);
        user_state::check(&node, &catalog, &dir, (&to, stored))?;
        if catalog.exports(&to) && !args.overwrite {
            ensure_empty(&node, &to)?;
        }
    }
    for (name, stored) in keyspaces.iter().filter(|(_, it)| !is_user_state(it)) {
        prepare(&node, &to(name), stored, args.overwrite)?;
    }
    for (name, stored) in &keyspaces {
        user_state::register(&node, &catalog, (&to(name), stored))?;
    }
    let (mut rate, mut results, mut text) = (RateLimiter::of(args.rate), Vec::new(), String::new());
    let mut changes = Vec::new();
    let mut scheduled = Vec::new();
    let evictions = EvictionCounters::read(&node)?;
    for (name, stored) in &keyspaces {
        let (to, taken_at_ms) = (to(name), stored.taken_at_ms().unwrap_or(0));
        let before = (to == FUNCTIONS_KEYSPACE)
            .then(|| ServerState::read(&node))
            .transpose()?;
        let (mut sent, held) = restore_keyspace(global, &node, &dir, stored, &to, &mut rate)?;
        sent.keys += held.count;
        scheduled.push((to.clone(), held));
        if let Some(before) = before {
            changes.extend(ServerState::read(&node)?.changes_since(&before));
        }
        changes.extend(restore_properties(&node, &to, &stored.properties)?);
        if sent.keys > 0 && catalog.keyspaces.iter().all(|it| it.name != to) {
            user_state::restore_policy(&node, &to, stored)?;
        }
        text.push_str(&format!(
            "{to}: {} keys as of {} UTC{}\n",
            sent.keys,
            time_format::timestamp(taken_at_ms),
            sent.losses()
        ));
        results.push(
            json!({"name": to, "keys": sent.keys, "ended": sent.expired, "evicted": sent.evicted, "taken_at_ms": taken_at_ms}),
        );
    }
    // A message may be addressed to any service.
    for (to, held) in scheduled.into_iter().filter(|(_, held)| held.count > 0) {
        let mut sender = Sender::to(&node, &to);
        held.release(&mut sender)?;
        sender.finish()?;
    }
    let restored = Vec::from_iter(keyspaces.iter().map(|(name, _)| to(name)));
    evictions.check(global.output(), &node, &restored, args.accept_data_loss)?;
    let omitted = dir.omitted(args.keyspace.as_ref());
    text += &server_state::describe(&changes);
    if !kept.is_empty() {
        text += &server_state::describe_kept_users("--overwrite");
    }
    let document = json!({
        "keyspaces": results,
        "kept": kept,
        "server_state": changes,
        "generation": number,
        "generations": generations.to_json(),
    });
    report(global, location, (document, text), omitted)
}

/// Creates the keyspace if it does not exist. Fails if it contains keys, unless `overwrite` is set.
fn prepare(
    node: &Node,
    name: &str,
    stored: &KeyspaceBackup,
    overwrite: bool,
) -> Result<(), Failure> {
    let all: Keyspaces = node.get_json("/v1/keyspaces")?;
    let exists = all.keyspaces.iter().any(|it| it.name == name);
    // The keyspace `strong` is created implicitly by its first request.
    if !exists && name != STRONG_NAME {
        let mut properties = stored.properties.clone();
        properties.insert("rule".to_owned(), stored.rule.clone());
        let request = KeyspaceRequest {
            name: name.to_owned(),
            properties,
        };
        node.post("/v1/keyspaces/create", &request, RESPONSE_TIMEOUT)?;
        return Ok(());
    }
    match overwrite {
        true => Ok(()),
        // Loaded scripts and parameters, which clients set when they connect, are no obstacle.
        false if name == FUNCTIONS_KEYSPACE && libraries::fetch(node)?.is_empty() => Ok(()),
        false => ensure_empty(node, name),
    }
}

/// Fails if a live migration is writing the keyspace, which would reject the restore midway.
fn ensure_not_importing(node: &Node, catalog: &Keyspaces, name: &str) -> Result<(), Failure> {
    let is_target = |it: &Keyspace| it.name == name && it.rule == "strong";
    if !catalog.keyspaces.iter().any(is_target) {
        return Ok(());
    }
    let position = match retry(|| node.get("/v1/import/position", &[("keyspace", name)])) {
        Err(failure) if is_too_old(&failure) => return Ok(()),
        response => response?.read::<ImportPosition>()?.position,
    };
    if position.is_empty() {
        return Ok(());
    }
    let text = format!(
        "keyspace {name} is being imported from another server: run `rkv import --cut-over` or \
         `rkv import --abandon` first"
    );
    Err(Failure::new(Kind::Refused, "importing", text).nothing_written())
}

fn ensure_empty(node: &Node, name: &str) -> Result<(), Failure> {
    if ExportStream::from(node, name, 0).has_no_key()? {
        return Ok(());
    }
    let text = format!(
        "keyspace {name} is not empty: use --overwrite to replace the keys that are in \
         the backup and keep the others"
    );
    Err(Failure::new(Kind::Refused, "has_keys", text))
}

/// Applies `quorum=strict` and the memory limit to a keyspace that existed before the restore and
/// lacks them, as a built-in one does. Its applications would otherwise silently lose them.
fn restore_properties(
    node: &Node,
    name: &str,
    stored: &BTreeMap<String, String>,
) -> Result<Vec<StateChange>, Failure> {
    let all: Keyspaces = node.get_json("/v1/keyspaces")?;
    let Some(existing) = all.keyspaces.iter().find(|it| it.name == name) else {
        return Ok(Vec::new());
    };
    let names: &[&str] = match existing.rule == "strong" {
        true => &Eviction::PROPERTIES,
        false => &["quorum"],
    };
    let mut properties = stored.clone();
    properties
        .retain(|it, _| names.contains(&it.as_str()) && !existing.properties.contains_key(it));
    let changes = Vec::from_iter(
        properties
            .keys()
            .map(|it| StateChange::of_property(name, it)),
    );
    if !properties.is_empty() {
        let name = name.to_owned();
        let request = KeyspaceRequest { name, properties };
        node.post("/v1/keyspaces/set", &request, RESPONSE_TIMEOUT)?;
    }
    Ok(changes)
}

/// Writes the keys of a keyspace, except for timers and messages, which it returns.
fn restore_keyspace(
    global: &Global,
    node: &Node,
    dir: &BackupDir,
    stored: &KeyspaceBackup,
    to: &str,
    rate: &mut RateLimiter,
) -> Result<(ImportTotals, HeldLines), Failure> {
    let mut progress = Progress::of(global, format!("restored {to}"));
    let mut layers = Layers::open(dir, &stored.layers, 0, KeyOrder::of(&stored.rule))?;
    let mut sender = Sender::to(node, to);
    sender.held = (stored.rule == directory::SERVICE_RULE).then(HeldLines::default);
    while layers.next_sort_key().is_some() {
        layers.take(&mut |line| {
            rate.spend(line.len());
            sender.push(None, line)
        })?;
        progress.at(sender.sent().keys, sender.sent().bytes);
    }
    let held = sender.held.take().unwrap_or_default();
    Ok((sender.finish()?, held))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_suffixes_are_parsed() {
        for (text, rate) in [
            ("500k", 512_000),
            ("20M", 20 << 20),
            ("1GiB", 1 << 30),
            ("7", 7),
        ] {
            assert_eq!(parse_rate(text), Ok(rate));
        }
        for wrong in ["", "M", "0", "20X", "-1", "1.5M"] {
            assert!(parse_rate(wrong).is_err(), "{wrong}");
        }
    }
}
