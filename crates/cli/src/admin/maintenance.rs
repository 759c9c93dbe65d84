//! The commands `rkv cluster upgrade` and `rkv cluster compact`.

use std::time::{Duration, Instant};

use rkv_api::documents::NodeRequest;
use rkv_api::maintenance::{
    Compaction, CompactionStarted, CompactionState, Compactions, FormatStatus, Upgraded,
};
use serde_json::json;

use crate::api::{Node, RESPONSE_TIMEOUT};
use crate::failure::{Failure, Kind};
use crate::output::table::bytes;
use crate::{Global, Outcome};

const COMPACT_PATH: &str = "/v1/cluster/compact";
/// Interval between checks whether a compaction has finished.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a member may fail to report the requested compaction.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);

/// `rkv cluster upgrade`.
pub(crate) fn upgrade(global: &Global) -> Result<Outcome, Failure> {
    let (node, output) = (global.node()?, global.output());
    let response = node.post("/v1/cluster/upgrade", &json!({}), RESPONSE_TIMEOUT)?;
    let upgraded = response.print(output, |upgraded: &Upgraded| {
        let format = upgraded.format;
        match upgraded.changed {
            true => format!(
                "Success: the cluster is upgraded, and uses data format {format}\n\
                 Its nodes can no longer be downgraded to an earlier release\n"
            ),
            false => format!(
                "The cluster already uses data format {format}, and all features of the release \
                 that the contacted node runs\n"
            ),
        }
    })?;
    if upgraded.changed {
        output.inform("follow the migration: rkv status");
    }
    Ok(Outcome::Done)
}

/// Returns the lines of `rkv status` about the data format; none once the migration is complete.
pub(crate) fn format_rows(format: &FormatStatus) -> Vec<String> {
    let mut rows = Vec::new();
    let version = format.version;
    if format.upgrade_pending {
        let purpose = match version {
            1 => "",
            _ => " for the features of this version",
        };
        rows.push(format!(
            "{version}; upgrade pending{purpose}: rkv cluster upgrade"
        ));
    }
    if let Some(slowest) = format.migrating.values().min() {
        let count = format.migrating.len();
        let nodes = if count == 1 { "node" } else { "nodes" };
        rows.push(format!(
            "{version}; migrating {count} {nodes}, at least {slowest}% done"
        ));
    }
    if let Some(percent) = format.indexed_percent {
        let count = format.indexing_shards;
        let shards = if count == 1 { "shard" } else { "shards" };
        rows.push(format!(
            "{version}; indexing the TTLs of {count} {shards}, {percent}% done"
        ));
    }
    rows
}

/// `rkv cluster compact [NODE]`. Stops at the first member that fails.
pub(crate) fn compact(global: &Global, only: Option<String>) -> Result<Outcome, Failure> {
    let (node, output) = (global.node()?, global.output());
    let names = match only {
        Some(name) => vec![name],
        None => {
            let all: Compactions = node.get_json(COMPACT_PATH)?;
            all.nodes.into_iter().map(|it| it.node).collect()
        }
    };
    let mut done = Vec::new();
    for name in names {
        output.inform(&format!("compacting {name}"));
        done.push(compact_member(&node, name)?);
    }
    let freed_bytes: u64 = done.iter().map(freed).sum();
    let document = json!({"ok": true, "nodes": done, "freed_bytes": freed_bytes});
    output.result(&document.to_string(), || {
        let line = |it: &Compaction| {
            let [before, after] = [it.before_bytes, it.after_bytes].map(|it| it.unwrap_or(0));
            format!("{}: {} -> {}\n", it.node, bytes(before), bytes(after))
        };
        let lines: String = done.iter().map(line).collect();
        format!("{lines}Freed {}\n", bytes(freed_bytes))
    })?;
    Ok(Outcome::Done)
}

fn freed(compaction: &Compaction) -> u64 {
    let sizes = compaction.before_bytes.zip(compaction.after_bytes);
    sizes.map_or(0, |(before, after)| before.saturating_sub(after))
}

/// Starts the compaction of one member and waits for as long as the member reports it as running.
fn compact_member(node: &Node, name: String) -> Result<Compaction, Failure> {
    let request = NodeRequest { node: name };
    let started: CompactionStarted = node
        .post(COMPACT_PATH, &request, RESPONSE_TIMEOUT)?
        .read()?;
    let name = started.node;
    let mut reported_at = Instant::now();
    while reported_at.elapsed() < REPORT_TIMEOUT {
        let all: Compactions = node.get_json(COMPACT_PATH)?;
        let is_requested = |it: &Compaction| it.node == name && it.number >= started.number;
        if let Some(compaction) = all.nodes.into_iter().find(is_requested) {
            if let Some(error) = &compaction.error {
                let message = format!("failed to compact the store of {name}: {error}");
                return Err(Failure::new(Kind::Internal, "compaction_failed", message));
            } else if compaction.state == CompactionState::Done {
                return Ok(compaction);
            }
            reported_at = Instant::now();
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    let message = format!(
        "{name} does not report its compaction and may have restarted; check `rkv status`, then \
         run the command again"
    );
    Err(Failure::new(Kind::Timeout, "timeout", message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_mentions_the_format_until_the_migration_is_complete() {
        let pending = FormatStatus {
            version: 1,
            upgrade_pending: true,
            ..FormatStatus::default()
        };
        assert_eq!(
            format_rows(&pending),
            ["1; upgrade pending: rkv cluster upgrade"]
        );
        let complete = FormatStatus {
            version: 2,
            ..FormatStatus::default()
        };
        assert!(format_rows(&complete).is_empty());
        let migrating = FormatStatus {
            migrating: [("a".to_owned(), 70), ("b".to_owned(), 40)].into(),
            indexing_shards: 1,
            indexed_percent: Some(5),
            ..complete
        };
        let expected = [
            "2; migrating 2 nodes, at least 40% done",
            "2; indexing the TTLs of 1 shard, 5% done",
        ];
        assert_eq!(format_rows(&migrating), expected);
    }
}
