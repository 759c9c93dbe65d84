//! Metrics of the snapshot backups that were taken through this node.

use super::text::Text;
use crate::bulk::last_backup::BackupTimes;

pub(super) fn write(times: BackupTimes, text: &mut Text) {
    text.gauge(
        "rkv_backup_completed_timestamp_seconds",
        "Unix time at which `rkv backup` through this node last succeeded, or 0.",
        times.completed_at_ms as f64 / 1_000.0,
    );
    text.gauge(
        "rkv_backup_failed_timestamp_seconds",
        "Unix time at which `rkv backup` through this node last failed, or 0.",
        times.failed_at_ms as f64 / 1_000.0,
    );
}
