//! The commands of continuous backup. The nodes upload it, and the command line reads it.
//!
//! - [`check`]: `rkv backup --check`
//! - [`restore`]: `rkv restore --at`; `selection` chooses its keyspaces, and `transport` writes them
//! - `restore_quorum`: its steps for quorum keyspaces; `stale_writers` guards their replacement

pub(super) mod check;
pub(crate) mod restore;
mod restore_quorum;
mod selection;
mod stale_writers;
mod transport;

use std::time::{Duration, Instant};

use clap::ValueEnum;
use rkv_api::backup::BackupStatus;
use rkv_backup::history::MAX_AHEAD_MS;
use rkv_backup::status::UNVERIFIED;
use rkv_backup::{Store, catalog, time};
use rkv_config::backup::Location;
use rkv_ring::keyspace::DEFAULT_NAME;
use serde_json::json;
use tokio::runtime::Runtime;

use super::index::INDEX;
use crate::failure::Failure;
use crate::output::{Output, table, time_format};
use crate::{Global, Outcome};

/// Timeout of a request for which the node accesses the store and changes the ring.
const TIMEOUT: Duration = Duration::from_secs(90);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// The age of a keyspace's last segment from which `status` fails.
const MAX_AGE_MS: u64 = 60_000;

/// The value of `--continuous`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Action {
    Start,
    Stop,
    Status,
    Base,
}

/// A continuous backup, with the runtime for its requests.
pub(crate) struct ContinuousBackup {
    store: Store,
    runtime: Runtime,
}

impl ContinuousBackup {
    /// Returns `None` if the location has no continuous backup.
    pub(crate) fn open(location: &Location) -> Result<Option<ContinuousBackup>, Failure> {
        if matches!(location, Location::Directory(it) if !it.is_dir() || it.join(INDEX).exists()) {
            return Ok(None);
        }
        let (store, runtime) = (Store::open(location)?, super::bucket::runtime()?);
        let exists = runtime.block_on(catalog::is_continuous(&store))?;
        Ok(exists.then_some(ContinuousBackup { store, runtime }))
    }
}

/// `rkv backup --continuous ACTION`.
pub(super) fn control(global: &Global, action: Action) -> Result<Outcome, Failure> {
    let node = global.node()?;
    let response = match action {
        Action::Start => node.post("/v1/backup/start", &json!({}), TIMEOUT),
        Action::Stop => node.post("/v1/backup/stop", &json!({}), TIMEOUT),
        Action::Base => node.post("/v1/backup/base", &json!({}), TIMEOUT),
        Action::Status => node.get_within("/v1/backup", TIMEOUT),
    };
    let status = response?.print(global.output(), |status| describe(status, action))?;
    let is_recent = |to_ms| {
        status.now_ms.saturating_sub(to_ms) < MAX_AGE_MS && to_ms <= status.now_ms + MAX_AHEAD_MS
    };
    let is_current = status.enabled
        && status.problem.is_none()
        && status
            .keyspaces
            .iter()
            .all(|it| it.to_ms.is_some_and(is_recent) && it.problem.is_none());
    Ok(if is_current || action != Action::Status {
        Outcome::Done
    } else {
        Outcome::No
    })
}

fn describe(status: &BackupStatus, action: Action) -> String {
    if !status.enabled {
        return "continuous backup is stopped; uploaded objects are kept\n".to_owned();
    }
    let mut text = format!(
        "continuous backup to {} is enabled, with a retention of {}\n",
        status.url.as_deref().unwrap_or_default(),
        time_format::span(status.retention_s * 1_000)
    );
    if let Some(problem) = &status.problem {
        text += &format!("NOT RESTORABLE: {problem}\n");
    }
    for keyspace in &status.keyspaces {
        let mut state = match keyspace.from_ms.zip(keyspace.to_ms) {
            Some(range) if range.1 > status.now_ms + MAX_AHEAD_MS => {
                format!(
                    "{} (ahead of the clock: see `rkv status`)",
                    describe_range(range)
                )
            }
            Some(range) => {
                let age = time_format::span(status.now_ms.saturating_sub(range.1));
                format!("{} ({age} ago)", describe_range(range))
            }
            None if keyspace.problem.is_some() => "not restorable".to_owned(),
            None => "no complete base yet; `rkv status` shows its progress or error".to_owned(),
        };
        if let Some(problem) = &keyspace.problem {
            state = format!("{}: {problem}; {state}", verdict(problem));
        } else if let Some(base_ms) = keyspace.base_ms {
            let age = time_format::span(status.now_ms.saturating_sub(base_ms));
            state += &format!("; its base is {age} old");
        }
        if keyspace.unread_objects > 0 {
            let count = keyspace.unread_objects;
            state += &format!("; {count} objects are listed but unread, see --check");
        }
        text += &format!("{}: {state}\n", keyspace.name);
    }
    if action == Action::Base {
        text += "a new base of each keyspace has been requested\n";
    }
    if action != Action::Status {
        text += "`rkv backup --continuous status` shows when the keyspaces can be restored\n";
    }
    text += &describe_omitted(&status.omitted);
    if status.omitted.iter().any(|it| it == DEFAULT_NAME) {
        text += "to add the quorum keyspaces, upgrade all members and repeat \
                 `rkv backup --continuous start`\n";
    }
    text
}

fn verdict(problem: &str) -> &'static str {
    match problem.starts_with(UNVERIFIED) {
        true => "NOT VERIFIED, try again",
        false => "DAMAGED until a new base is complete",
    }
}

fn describe_range((from_ms, to_ms): (u64, u64)) -> String {
    format!(
        "restorable from {} to {}",
        time::format(from_ms),
        time::format(to_ms)
    )
}

fn describe_omitted(names: &[String]) -> String {
    if names.is_empty() {
        return String::new();
    }
    // The catalogs of earlier releases list no services.
    format!(
        "not covered: {}, nor any state machine or service; they need `rkv backup DIR`\n",
        names.join(", ")
    )
}

/// Returns a callback that adds up bytes, and periodically prints their sum.
fn progress(output: Output, label: String, total_bytes: Option<u64>) -> impl FnMut(u64) {
    let (mut sum, mut printed_at) = (0, Instant::now());
    let total = total_bytes.map_or(String::new(), |it| format!(" of {}", table::bytes(it)));
    move |bytes| {
        sum += bytes;
        if printed_at.elapsed() >= PROGRESS_INTERVAL {
            printed_at = Instant::now();
            output.inform(&format!("{label}: {}{total}", table::bytes(sum)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_comparison_is_not_damage() {
        let timeout = format!("{UNVERIFIED}: no reply in time");
        for (problem, expected) in [
            (timeout.as_str(), "strong: NOT VERIFIED"),
            ("a segment is missing", "strong: DAMAGED"),
        ] {
            let status = json!({
                "enabled": true, "retention_s": 60, "now_ms": 3, "omitted": [],
                "keyspaces": [{"name": "strong", "from_ms": 1, "to_ms": 2, "problem": problem}],
            });
            let text = describe(&serde_json::from_value(status).unwrap(), Action::Status);
            assert!(text.contains(expected), "{text}");
        }
    }
}
