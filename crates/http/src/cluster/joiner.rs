//! What a node shows of the cluster that it is joining.
//!
//! Until the commit, the node is a cluster of its own. It has the other cluster's latest ring, but
//! no reports from its members.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_ring::{NodeName, Ring};
use rkv_vnode::View;
use serde::Serialize;

use super::plan::{self, PlanDocument};
use crate::Http;
use crate::error::ApiError;
use crate::report::ClusterReport;

/// The response of `GET /v1/cluster/join`.
#[derive(Debug, Serialize)]
pub(crate) struct PendingJoin {
    /// A member of the other cluster, on which an operator can commit.
    member: NodeName,
    /// That member's HTTP address.
    http: String,
    plan: PlanDocument,
}

/// Returns the name and the HTTP address of a member of `target` that is known to be running.
pub(super) fn contact(target: &Ring) -> Option<(&NodeName, &str)> {
    let member = target.members.get(&target.claimant)?;
    Some((&target.claimant, &member.addresses.http))
}

fn document(me: &NodeName, target: Arc<Ring>) -> Option<PendingJoin> {
    let (member, http) = contact(&target)?;
    // This node does not know which members are down, and must not report all of them.
    let mut view = View::new(me.clone(), target.clone());
    for node in target.members.keys() {
        view = view.with_node(node, true);
    }
    let cluster_report = ClusterReport::new(Arc::new(view), BTreeMap::new());
    Some(PendingJoin {
        member: member.clone(),
        http: http.to_owned(),
        plan: plan::document(&cluster_report, rkv_ring::plan::plan(&target)),
    })
}

/// `GET /v1/cluster/join`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> Result<Json<PendingJoin>, ApiError> {
    let target = http.node_core.join_gate().target_ring();
    let document = target.and_then(|target| document(http.node_core.me(), target));
    let not_joining = || ApiError::refused("not_joining", "this node has no staged join");
    document.map(Json).ok_or_else(not_joining)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::fixture::*;

    #[test]
    fn joiner_shows_the_plan_of_the_other_cluster() {
        let target = joining(cluster(3), &[4]);
        let id = rkv_ring::plan::plan(&target).unwrap().id;
        let shown = json(&document(&"node4".into(), Arc::new(target)));
        assert_eq!(shown["member"], "node1");
        assert_eq!(shown["http"], "127.0.0.1:8198");
        assert_eq!(shown["plan"]["plan"], id);
        assert_eq!(shown["plan"]["changes"][0]["node"], "node4");
        assert_eq!(shown["plan"]["transfers"][0]["keys_known"], false);
    }
}
