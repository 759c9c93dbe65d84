//! Combines the members' reports of change logs.

use rkv_messages::change_report::ChangeLogReport;
use rkv_server::logged_keyspaces;

use super::ClusterReport;

/// Returns a report for each keyspace that has a log. It has an error if no member reports one.
pub(crate) fn all(cluster_report: &ClusterReport) -> Vec<ChangeLogReport> {
    let stores = cluster_report.reports.values().flat_map(|it| &it.store);
    let reports = stores.flat_map(|it| &it.change_logs);
    let report = |(name, retention_s): (&str, u64)| {
        // A deposed leader may still report the keyspace.
        let matching = reports.clone().filter(|it| it.keyspace == name);
        let best = matching.min_by_key(|it| it.error.is_some()).cloned();
        best.unwrap_or_else(|| ChangeLogReport {
            keyspace: name.to_owned(),
            retention_s,
            error: Some("no leader has reported yet".to_owned()),
            ..ChangeLogReport::default()
        })
    };
    logged_keyspaces(cluster_report.ring())
        .map(report)
        .collect()
}
