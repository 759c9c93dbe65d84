//! Switches the cluster to data format 2, and reports the progress of the migration.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_api::maintenance::{FormatStatus, Upgraded};
use rkv_ring::cluster::AdminRequest;
use rkv_ring::{NodeName, Ring};

use crate::Http;
use crate::awaited::change;
use crate::error::ApiError;
use crate::report::ClusterReport;

fn is_pending(ring: &Ring) -> bool {
    !ring.timestamp_order || ring.change_log.awaits_upgrade()
}

/// `POST /v1/cluster/upgrade`
pub(crate) async fn upgrade(State(http): State<Arc<Http>>) -> Result<Json<Upgraded>, ApiError> {
    if http.node_core.join_gate().awaits_join() || http.node_core.join_gate().contact().is_some() {
        let message = "this node has not joined its cluster yet; send the request to a member";
        return Err(ApiError::refused("awaits_join", message));
    }
    let view = http.node_core.view();
    let changed = is_pending(view.ring());
    let epoch = match changed {
        true => change(&http.node_core, AdminRequest::Upgrade).await?,
        false => view.ring().epoch,
    };
    Ok(Json(Upgraded {
        ok: true,
        format: 2,
        changed,
        epoch: epoch.0,
    }))
}

/// Returns the cluster's format and the migration work that its members report.
pub(crate) fn format_status(cluster_report: &ClusterReport) -> FormatStatus {
    let reports = &cluster_report.reports;
    let progress = |node: &NodeName| {
        let percent = reports[node].store.as_ref()?.migrated_percent?;
        Some((node.to_string(), percent))
    };
    let groups = reports.values().flat_map(|report| &report.groups);
    let indexing = groups.filter_map(|group| group.led.as_ref()?.indexed_percent);
    let (shards, sum) = indexing.fold((0, 0), |(shards, sum), percent| {
        (shards + 1, sum + u64::from(percent))
    });
    let is_upgraded = cluster_report.ring().format_2;
    FormatStatus {
        version: if is_upgraded { 2 } else { 1 },
        upgrade_pending: is_pending(cluster_report.ring()),
        migrating: reports.keys().filter_map(progress).collect(),
        indexing_shards: shards,
        indexed_percent: sum.checked_div(shards).map(|percent| percent as u8),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::fixture::*;

    #[test]
    fn status_shows_a_pending_upgrade_and_then_the_migration() {
        let before = format_status(&healthy_report(cluster(3), &[]));
        assert_eq!((before.version, before.upgrade_pending), (1, true));
        let ring = cluster(3).with_current_features();
        let migrating = with_report(healthy_report(ring, &[]), "node2", |report| {
            report.store.get_or_insert_default().migrated_percent = Some(40);
        });
        let expected = serde_json::json!({
            "version": 2, "upgrade_pending": false, "migrating": {"node2": 40},
            "indexing_shards": 0, "indexed_percent": null,
        });
        assert_eq!(json(&format_status(&migrating)), expected);
    }
}
