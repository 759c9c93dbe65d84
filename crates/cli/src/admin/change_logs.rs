//! The rows of `rkv status` about change logs and their consumers.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use rkv_messages::change_report::{ChangeLogReport, ConsumerReport};

use crate::output::table::bytes;
use crate::output::time_format::span;

/// Maximum number of keyspaces that get a row: those with a problem, then the largest logs.
const MAX_KEYSPACES: usize = 3;

/// Returns the title and text of a row for each log, and for each consumer at its worst keyspace.
pub(super) fn status_rows(logs: &[ChangeLogReport]) -> Vec<(&'static str, String)> {
    let mut sorted = Vec::from_iter(logs);
    // A standby may report a lag without keeping a log.
    sorted.retain(|it| it.bytes.is_some() || it.error.is_some());
    sorted.sort_by_key(|it| {
        Reverse((
            it.error.is_some(),
            it.is_truncated,
            it.bytes,
            it.retention_s,
        ))
    });
    let first = sorted.iter().take(MAX_KEYSPACES);
    let mut rows = Vec::from_iter(first.map(|log| ("Change log", log_row(log))));
    if let more @ 1.. = sorted.len().saturating_sub(MAX_KEYSPACES) {
        let text = format!("and {more} more: rkv --json status lists all");
        rows.push(("Change log", text));
    }
    let all = logs
        .iter()
        .flat_map(|log| log.consumers.iter().map(move |it| (log, it)));
    let mut all = Vec::from_iter(all);
    all.sort_by_key(|(_, it)| {
        (
            it.has_gap,
            it.error.is_some(),
            it.activity.is_some(),
            it.lag_ms,
        )
    });
    let mut worst = BTreeMap::new();
    for (log, consumer) in all {
        worst.insert(&consumer.name, consumer_row(&log.keyspace, consumer));
    }
    rows.extend(worst.into_values().map(|text| ("Lag", text)));
    rows
}

fn log_row(log: &ChangeLogReport) -> String {
    let parts = [
        log.bytes.map(bytes),
        log.retained_ms.map(|ms| format!("covers {}", span(ms))),
        (log.retention_s > 0).then(|| format!("retention {} s", log.retention_s)),
        log.export_lag_ms
            .map(|ms| format!("export lag {}", span(ms))),
        log.horizon_lag_ms
            .map(|ms| format!("keeps {} of tombstones for the other site", span(ms))),
        (log.is_truncated).then(|| "cut short by its size limit".to_owned()),
        log.error.as_ref().map(|it| format!("state unknown: {it}")),
    ];
    format!("{}: {}", log.keyspace, join(parts))
}

fn consumer_row(keyspace: &str, consumer: &ConsumerReport) -> String {
    let lag = span(consumer.lag_ms);
    let text = match consumer.name.as_str() {
        "standby" => format!("this cluster is {lag} behind the other"),
        name if name.starts_with("standby:") => {
            format!("the other cluster is {lag} behind this one")
        }
        name => format!("{name} is {lag} behind"),
    };
    join([
        Some(format!("{text} in {keyspace}")),
        consumer.has_gap.then(|| "has a gap".to_owned()),
        consumer.activity.clone(),
        consumer.error.as_ref().map(|it| format!("failing: {it}")),
    ])
}

fn join(parts: impl IntoIterator<Item = Option<String>>) -> String {
    Vec::from_iter(parts.into_iter().flatten()).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consumer_is_shown_at_its_worst_keyspace() {
        let log = |keyspace: &str, lag_ms| ChangeLogReport {
            keyspace: keyspace.to_owned(),
            error: Some("no leader".to_owned()),
            consumers: vec![ConsumerReport {
                name: "backup".to_owned(),
                lag_ms,
                ..ConsumerReport::default()
            }],
            ..ChangeLogReport::default()
        };
        let rows = status_rows(&[log("a", 90_000), log("b", 2_000)]);
        assert_eq!(rows[0].1, "a: state unknown: no leader");
        assert_eq!(rows[2..], [("Lag", "backup is 90 s behind in a".into())]);
        for (name, expected) in [
            ("standby", "this cluster is 90 s behind the other in a"),
            (
                "standby:1",
                "the other cluster is 90 s behind this one in a",
            ),
        ] {
            let mut log = log("a", 90_000);
            log.consumers[0].name = name.to_owned();
            assert_eq!(status_rows(&[log])[1].1, expected);
        }
    }
}
