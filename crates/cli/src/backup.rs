//! The commands `rkv backup` and `rkv restore`.
//!
//! Both use the HTTP API of one node, which reads and writes with the quorums of each keyspace. A
//! backup of a keyspace is a stack of layers: one full layer, then one incremental layer per later
//! backup. All layers are sorted in the same key order, so both writing and restoring are streaming
//! merges.
//!
//! - [`args`]: the flags; [`rate_limiter`] enforces `--rate`
//! - [`take`], [`check`] and [`mod@restore`]: the three commands on a snapshot backup
//! - [`manifest`]: the table of contents of one generation; [`data_file`]: the files that it lists
//! - [`generations`]: all manifests of a location, with its [`index`]; [`legacy`] reads the earlier
//!   formats, [`generation_list`] shows the generations, and [`verifier`] finds the damaged ones
//! - [`storage`]: the files of a directory or a [`bucket`]; [`lease`] locks a bucket
//! - [`locked_location`]: saves manifests and deletes files; [`retention`] selects the generations
//! - [`new_generation`]: the generation that is being written, and its checkpoints
//! - [`writer`]: writes a new layer
//! - [`layers`]: reads all layers as one
//! - [`digest`]: the count and the digest of the keys; [`contents`] verifies them
//! - [`origin`]: the checks before a backup replaces another; [`ring_history`] detects a rollback
//! - [`restorable`]: the checks before a restore; [`server_state`]: its effect on users and settings
//! - [`target_keyspace`]: creates the keyspace of a restore, or verifies that it is empty
//! - [`database_mapping`]: makes database numbers select the restored keyspaces
//! - [`evictions`]: the check after a restore
//! - [`staging`]: replaces a keyspace atomically
//! - [`point_in_time`]: Raft keyspaces from one snapshot
//! - [`user_state`]: machines and services
//! - [`offline`]: writes a backup without a node
//! - [`omitted`]: the data that a backup does not include
//! - [`continuous`]: continuous backups, which have another format

mod args;
mod bucket;
mod check;
mod contents;
pub(crate) mod continuous;
mod data_file;
mod database_mapping;
mod digest;
mod evictions;
mod fuzz;
mod generation_list;
mod generations;
mod index;
mod layers;
mod lease;
mod legacy;
mod locked_location;
mod manifest;
mod new_generation;
pub(crate) mod offline;
mod omitted;
mod origin;
mod point_in_time;
mod raft_services;
mod rate_limiter;
mod restorable;
mod restore;
mod retention;
mod ring_history;
mod server_state;
mod staging;
mod storage;
mod take;
mod target_keyspace;
#[cfg(test)]
mod tests;
mod user_state;
mod verifier;
mod writer;

use std::ffi::OsString;

use rkv_api::documents::Members;
use rkv_backup::time;
use rkv_config::backup::Location;
use serde_json::{Value, json};

use crate::api::Node;
use crate::api::retry::retry;
use crate::failure::{Failure, Kind};
use crate::{Global, Outcome, now_ms};
pub(crate) use args::{BackupArgs, RestoreArgs};
use continuous::ContinuousBackup;
use continuous::restore::RestoreOptions;
pub use fuzz::fuzz_manifest;
use generations::Generations;
use omitted::Omission;
use rate_limiter::RateLimiter;
use storage::Storage;
use target_keyspace::{ensure_not_importing, restore_properties};

/// How far `--at` may be ahead of the local clock.
const MAX_CLOCK_SKEW_MS: u64 = 5_000;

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
        (None, false) if args.prune => with_generations(global, &location, |storage, _| {
            take::prune(global, args, &location, storage)
        }),
        (None, false) => take::take_backup(global, args, &location),
        (None, true) => with_generations(global, &location, |storage, generations| {
            check::check(global, args, &location, storage, generations)
        }),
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

/// `rkv restore DIR`.
pub(crate) fn restore(global: &Global, args: &RestoreArgs) -> Result<Outcome, Failure> {
    if let Some(keyspace) = &args.abandon {
        return continuous::restore::abandon(global, keyspace);
    }
    let at_ms = args.at.as_deref().map(parse_time).transpose()?;
    let location = parse_location(args.dir.as_ref())?;
    let Some(backup) = ContinuousBackup::open(&location)? else {
        if args.at.is_some() || args.replace {
            let text = format!(
                "{location} has no continuous backup, which --at and --replace need; a snapshot \
                 backup takes --generation and --overwrite"
            );
            return Err(Failure::new(Kind::Refused, "no_backup", text));
        }
        return with_generations(global, &location, |storage, generations| match args.list {
            true => check::list(global, &location, storage, generations),
            false => restore::restore_layers(global, args, &location, storage, generations),
        });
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

/// Runs a command on an existing snapshot backup.
fn with_generations(
    global: &Global,
    location: &Location,
    command: impl FnOnce(&Storage, &Generations) -> Result<Outcome, Failure>,
) -> Result<Outcome, Failure> {
    let storage = Storage::open(location)?;
    let generations = Generations::read(&storage)?;
    if let Some(damage) = check::index_damage(&generations) {
        global.output().warn(&damage.message);
    }
    command(&storage, &generations).map_err(with_remedy)
}

/// Adds the next commands to a failure that reports a damaged generation.
fn with_remedy(failure: Failure) -> Failure {
    if !failure.has_reason("damaged") {
        return failure;
    }
    let text = format!(
        "{failure}. `rkv restore DIR --list` shows the intact generations, and \
         `rkv backup DIR --replace` adds one that depends on no older file"
    );
    Failure::new(failure.kind, "damaged", text)
}

fn cluster_id(node: &Node) -> Result<String, Failure> {
    Ok(retry(|| node.get_json::<Members>("/v1/cluster/members"))?.cluster)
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
