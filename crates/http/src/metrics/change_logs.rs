//! Metrics of the change logs of the keyspaces whose first shard this node leads.

use rkv_messages::change_report::ChangeLogReport;
use rkv_messages::message::Report;

use super::text::Text;

/// A name, a help text, and the value for one keyspace. An unknown value has no sample.
type Gauge = (
    &'static str,
    &'static str,
    fn(&ChangeLogReport) -> Option<f64>,
);

const GAUGES: [Gauge; 8] = [
    (
        "rkv_change_log_bytes",
        "Size of a keyspace's change log, counting one replica of each shard.",
        |log| log.bytes.map(|bytes| bytes as f64),
    ),
    (
        "rkv_change_log_retention_seconds",
        "The keyspace's change_retention_s.",
        |log| Some(log.retention_s as f64),
    ),
    (
        "rkv_change_log_retained_seconds",
        "Age of the oldest position from which the change log can be read.",
        |log| log.retained_ms.map(seconds),
    ),
    (
        "rkv_change_log_gaps",
        "Backups and standbys whose unread changes were dropped at limits.change_log_bytes.",
        |log| Some(log.consumers.iter().filter(|it| it.has_gap).count() as f64),
    ),
    (
        "rkv_backup_lag_seconds",
        "Age of the oldest change that the continuous backup lacks, or of its current failure.",
        |log| lag(log, true),
    ),
    (
        "rkv_standby_lag_seconds",
        "Age of the oldest change that a standby has not applied.",
        |log| lag(log, false),
    ),
    (
        "rkv_export_lag_seconds",
        "Age of the oldest write that the change log of a quorum keyspace may lack.",
        |log| log.export_lag_ms.map(seconds),
    ),
    (
        "rkv_tombstone_horizon_seconds",
        "Age of the oldest tombstones of a quorum keyspace that the other site may need.",
        |log| log.horizon_lag_ms.map(seconds),
    ),
];

pub(super) fn write(report: &Report, text: &mut Text) {
    for (name, help, value) in GAUGES {
        text.gauge_family(name, help);
        for log in report.store.iter().flat_map(|it| &it.change_logs) {
            if let Some(value) = value(log) {
                text.sample(&[("keyspace", &log.keyspace)], value);
            }
        }
    }
}

fn lag(log: &ChangeLogReport, is_backup: bool) -> Option<f64> {
    let consumers = log
        .consumers
        .iter()
        .filter(|it| it.is_backup() == is_backup);
    consumers.map(|it| it.lag_ms).max().map(seconds)
}

fn seconds(ms: u64) -> f64 {
    ms as f64 / 1_000.0
}
