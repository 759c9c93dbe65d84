//! The command `rkv import --rdb`, which reads the file twice. Nothing is written until the first
//! pass has verified the checksum and found a place for every key.
//!
//! - [`file`]: opens the file, and describes its errors
//! - [`mod@check`]: the first pass, which produces a [`Plan`]
//! - [`needs`]: decides whether a keyspace can store a value
//! - [`mod@load`]: the second pass

mod check;
mod file;
mod load;
mod needs;

use std::path::Path;

use serde_json::json;

use crate::failure::Failure;
use crate::output::progress::Progress;
use crate::{Global, Outcome};

pub(crate) use check::{Options, Plan, check, examine};
pub(crate) use file::RdbFile;
pub(crate) use load::{Loaded, for_each_record, load};

/// `rkv import --rdb FILE`. With `is_dry_run`, stops after the first pass.
pub(super) fn import(
    global: &Global,
    path: &Path,
    options: &Options,
    is_dry_run: bool,
) -> Result<Outcome, Failure> {
    let node = global.node()?;
    let file = RdbFile::open(path).map_err(Failure::nothing_written)?;
    let plan = check(global, &node, &file, options)?;
    let mut loaded = Loaded::default();
    if !is_dry_run {
        let mut progress = Progress::of(global, "imported".to_owned());
        let mut report = |loaded: Loaded| progress.at(loaded.keys, loaded.bytes);
        loaded = load(&node, &file, &plan, &mut report)?;
    }
    loaded.expired += plan.expired;
    let keys: u64 = plan.databases.values().map(|it| it.keys).sum();
    let databases = plan.databases.iter().map(|(number, target)| {
        json!({"database": number, "keyspace": target.keyspace, "keys": target.keys})
    });
    let document = json!({
        "ok": true, "written": !is_dry_run, "keys": keys, "ended": loaded.expired,
        "evicted": loaded.evicted,
        "databases": Vec::from_iter(databases), "libraries": plan.libraries.len(),
        "skipped": plan.problems.count, "unsupported": plan.problems.first,
    });
    let text = || summary(&plan, keys, loaded, is_dry_run);
    global.output().result(&document.to_string(), text)?;
    Ok(Outcome::Done)
}

fn summary(plan: &Plan, keys: u64, loaded: Loaded, is_dry_run: bool) -> String {
    let mut text = String::new();
    for (number, target) in &plan.databases {
        let (keys, name) = (target.keys, &target.keyspace);
        text += &format!("database {number}: {keys} keys into keyspace {name}\n");
    }
    let (import, skip) = match is_dry_run {
        true => ("would import", "; would skip"),
        false => ("imported", "; skipped"),
    };
    text += &format!("{import} {keys} keys");
    for (before, count, after) in [
        (" and", plan.libraries.len() as u64, "function libraries"),
        (skip, loaded.expired, "expired"),
        (
            skip,
            loaded.evicted,
            "evicted or deleted while being written",
        ),
        (skip, plan.problems.count, "unsupported"),
    ] {
        text.extend((count > 0).then(|| format!("{before} {count} {after}")));
    }
    text + if is_dry_run {
        "; nothing was written\n"
    } else {
        "\n"
    }
}
