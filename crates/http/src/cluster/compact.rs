//! Starts the compaction of one member's store, and reports each member's last compaction.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_api::documents::NodeRequest;
use rkv_api::maintenance::{Compaction, CompactionStarted, CompactionState, Compactions};
use rkv_ring::{AdminError, NodeName};

use crate::Http;
use crate::error::ApiError;
use crate::input::Body;
use crate::report::ClusterReport;

/// `GET /v1/cluster/compact`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> Result<Json<Compactions>, ApiError> {
    let nodes = compactions(&ClusterReport::take(&http).await?);
    Ok(Json(Compactions { nodes }))
}

/// `POST /v1/cluster/compact`
pub(crate) async fn start(
    State(http): State<Arc<Http>>,
    Body(NodeRequest { node }): Body<NodeRequest>,
) -> Result<Json<CompactionStarted>, ApiError> {
    let number = next_number(&compactions(&ClusterReport::take(&http).await?), &node)?;
    let Some(compactor) = &http.parts.compactor else {
        return Err(ApiError::unknown_path());
    };
    compactor.request(&node.as_str().into(), number);
    Ok(Json(CompactionStarted {
        ok: true,
        node,
        number,
    }))
}

fn compactions(cluster_report: &ClusterReport) -> Vec<Compaction> {
    let member_status = |node: &NodeName| {
        let store = cluster_report.reports.get(node).map(|it| it.store.as_ref());
        let last = store.flatten().map(|store| store.compaction.clone());
        let last = last.unwrap_or_default();
        let state = match store {
            None => CompactionState::Unreachable,
            Some(None) => CompactionState::TooOld,
            _ if last.is_running => CompactionState::Running,
            _ if last.error.is_some() => CompactionState::Failed,
            _ if last.bytes.is_some() => CompactionState::Done,
            _ => CompactionState::Idle,
        };
        Compaction {
            node: node.to_string(),
            state,
            number: last.number,
            before_bytes: last.bytes.map(|(before, _)| before),
            after_bytes: last.bytes.map(|(_, after)| after),
            error: last.error,
        }
    };
    cluster_report.joined_members().map(member_status).collect()
}

/// Returns the number under which `node` will report the requested compaction, which may be one
/// that is already running. Fails if it cannot compact now.
fn next_number(all: &[Compaction], node: &str) -> Result<u64, ApiError> {
    let name = NodeName::from(node);
    let Some(last) = all.iter().find(|it| it.node == node) else {
        return Err(AdminError::NotMember { node: name }.into());
    };
    let running = all.iter().find(|it| it.state == CompactionState::Running);
    match (last.state, running) {
        (CompactionState::Unreachable, _) => Err(AdminError::NotReachable { node: name }.into()),
        (CompactionState::TooOld, _) => Err(AdminError::TooOld { node: name }.into()),
        (CompactionState::Running, _) => Ok(last.number),
        (_, Some(other)) => Err(ApiError::busy(
            "compacting",
            format!(
                "{} is compacting its store, and only one member does so at a time; try again later",
                other.node
            ),
        )),
        (_, None) => Ok(last.number + 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::fixture::*;

    #[test]
    fn one_reachable_member_compacts_at_a_time() {
        let report = healthy_report(cluster(4), &["node4"]);
        let report = with_report(report, "node1", |it| it.store = Some(Default::default()));
        let all = compactions(&report);
        assert_eq!(next_number(&all, "node1"), Ok(1));
        let node = NodeName::from;
        for (name, error) in [
            (
                "node3",
                AdminError::TooOld {
                    node: node("node3"),
                },
            ),
            (
                "node4",
                AdminError::NotReachable {
                    node: node("node4"),
                },
            ),
            (
                "node9",
                AdminError::NotMember {
                    node: node("node9"),
                },
            ),
        ] {
            assert_eq!(next_number(&all, name), Err(error.into()));
        }
        let all = compactions(&with_report(report, "node2", |it| {
            let last = &mut it.store.get_or_insert_default().compaction;
            (last.number, last.is_running) = (3, true);
        }));
        assert_eq!(next_number(&all, "node2"), Ok(3));
        assert!(next_number(&all, "node1").is_err());
    }
}
