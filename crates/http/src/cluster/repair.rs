//! Shows the anti-entropy status of replicas and starts repairs.
//!
//! Any node accepts these requests and forwards them to the members concerned. No exchange is
//! started for a replica that is being handed off, dropped or caught up, because that process
//! already updates it.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_kv::cluster::repair::{ByNode, RepairRequest, RepairStatus};
use rkv_messages::message::{RepairReport, ReplicaState};
use rkv_ring::{AdminError, NodeName, Partition};
use rkv_vnode::View;
use serde::{Deserialize, Serialize};

use super::unix_ms;
use crate::Http;
use crate::awaited::await_callback;
use crate::error::ApiError;
use crate::input::{Body, Params};

/// Selects replicas by partition, by member or both. Selects all by default.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Selection {
    partition: Option<u16>,
    node: Option<NodeName>,
}

/// The response to a repair request.
#[derive(Debug, PartialEq, Serialize)]
pub(crate) struct RepairStarted {
    ok: bool,
    /// The number of replicas that start an exchange with each of their live peers.
    begun: u32,
    /// `begun` per member.
    nodes: Vec<StartedOnNode>,
    /// Owners of selected replicas that did not reply.
    unreachable: Vec<NodeName>,
}

#[derive(Debug, PartialEq, Serialize)]
struct StartedOnNode {
    node: NodeName,
    begun: u32,
}

/// The anti-entropy status of the selected replicas.
#[derive(Debug, PartialEq, Serialize)]
pub(crate) struct Repairs {
    repairs: Vec<Repair>,
    /// Owners of selected replicas that did not reply.
    unreachable: Vec<NodeName>,
}

/// The anti-entropy status of one replica.
#[derive(Debug, PartialEq, Serialize)]
struct Repair {
    node: NodeName,
    partition: Partition,
    /// `idle`, `exchanging`, `waiting` for its peers, or the state of a replica that is being
    /// updated by other means.
    state: &'static str,
    /// The peer of the current or next exchange.
    with: Option<NodeName>,
    /// Unix time in milliseconds as of which the replica has completed an exchange with every other
    /// owner; null if it has not since its node started.
    last_full_exchange_ms: Option<u64>,
    /// The age of `last_full_exchange_ms` in seconds.
    last_full_exchange_s_ago: Option<u64>,
    /// The number of keys that exchanges have repaired since the node started.
    keys_repaired: u64,
    /// The number of slots that are known to differ from a peer's.
    divergence: u64,
    last_error: Option<String>,
}

/// `POST /v1/cluster/repair`
pub(crate) async fn begin(
    State(http): State<Arc<Http>>,
    Body(selection): Body<Selection>,
) -> Result<Json<RepairStarted>, ApiError> {
    let (view, replies) = query_members(&http, &selection, true).await?;
    Ok(Json(begun(&view, &selection, replies)))
}

/// `GET /v1/cluster/repair`, with optional `?partition=` and `?node=` filters.
pub(crate) async fn show(
    State(http): State<Arc<Http>>,
    Params(selection): Params<Selection>,
) -> Result<Json<Repairs>, ApiError> {
    let (view, replies) = query_members(&http, &selection, false).await?;
    Ok(Json(repairs(&view, &selection, replies, unix_ms())))
}

async fn query_members(
    http: &Http,
    selection: &Selection,
    begin: bool,
) -> Result<(Arc<View>, ByNode), ApiError> {
    let view = http.node_core.view();
    check(&view, selection)?;
    let request = RepairRequest {
        partition: selection.partition.map(Partition),
        node: selection.node.clone(),
        begin,
    };
    let replies = await_callback(|done| http.node_core.queries().repair(&request, done)).await?;
    Ok((view, replies))
}

/// Fails if the selected partition or member does not exist, or the member is unreachable or not an
/// owner.
fn check(view: &View, selection: &Selection) -> Result<(), ApiError> {
    let q = view.ring().partitions.get();
    if let Some(partition) = selection.partition.filter(|partition| *partition >= q) {
        let message = format!(
            "there is no partition {partition}: the range is 0 to {}",
            q - 1
        );
        return Err(ApiError::usage("bad_partition", message));
    }
    let Some(node) = &selection.node else {
        return Ok(());
    };
    if !view.ring().members.contains_key(node) {
        return Err(AdminError::NotMember { node: node.clone() }.into());
    }
    if node != view.me() && !view.is_up(node) {
        let message =
            format!("{node} cannot be reached: its replicas are repaired when it rejoins");
        return Err(ApiError::refused("not_reachable", message));
    }
    let owners = |partition: u16| view.owners(Partition(partition));
    match selection.partition {
        Some(partition) if !owners(partition).contains(node) => {
            let names: Vec<String> = owners(partition).iter().map(NodeName::to_string).collect();
            let names = names.join(", ");
            let message =
                format!("{node} has no replica of partition {partition}: its owners are {names}");
            Err(ApiError::refused("not_owner", message))
        }
        _ => Ok(()),
    }
}

/// Returns the owners of selected replicas that did not reply.
fn unreachable(view: &View, selection: &Selection, replies: &ByNode) -> Vec<NodeName> {
    let owns = |node: &NodeName| match selection.partition {
        Some(partition) => view.ring().owns(node, Partition(partition)),
        None => view
            .ring()
            .partitions
            .partitions()
            .any(|p| view.ring().owns(node, p)),
    };
    let is_selected = |node: &&NodeName| {
        selection
            .node
            .as_ref()
            .is_none_or(|selected| selected == *node)
    };
    let members = view.ring().members.keys();
    members
        .filter(is_selected)
        .filter(|node| !replies.contains_key(*node) && owns(node))
        .cloned()
        .collect()
}

fn begun(view: &View, selection: &Selection, replies: ByNode) -> RepairStarted {
    let unreachable = unreachable(view, selection, &replies);
    let at = |(node, replies): (NodeName, RepairStatus)| StartedOnNode {
        node,
        begun: replies.begun,
    };
    let nodes: Vec<StartedOnNode> = replies.into_iter().map(at).collect();
    RepairStarted {
        ok: true,
        begun: nodes.iter().map(|at| at.begun).sum(),
        nodes,
        unreachable,
    }
}

fn repairs(view: &View, selection: &Selection, replies: ByNode, now_ms: u64) -> Repairs {
    let unreachable = unreachable(view, selection, &replies);
    let mut repairs: Vec<Repair> = replies
        .into_iter()
        .flat_map(|(node, replies)| {
            let of_replica = move |replica| repair(node.clone(), replica, now_ms);
            replies.copies.into_iter().map(of_replica)
        })
        .collect();
    repairs.sort_by(|a, b| (a.partition, &a.node).cmp(&(b.partition, &b.node)));
    Repairs {
        repairs,
        unreachable,
    }
}

fn repair(node: NodeName, report: RepairReport, now_ms: u64) -> Repair {
    let waits_for = report.asked_for.first().cloned();
    let state = match report.state {
        ReplicaState::CatchingUp => "catching_up",
        ReplicaState::Forwarding => "forwarding",
        ReplicaState::Receiving => "receiving",
        ReplicaState::Draining => "draining",
        _ if report.with.is_some() => "exchanging",
        _ if waits_for.is_some() => "waiting",
        _ => "idle",
    };
    Repair {
        node,
        partition: report.copy.partition,
        state,
        with: report.with.or(waits_for),
        last_full_exchange_ms: report.exchanged_ms,
        last_full_exchange_s_ago: report
            .exchanged_ms
            .map(|ended_ms| now_ms.saturating_sub(ended_ms) / 1_000),
        keys_repaired: report.repaired,
        divergence: report.divergence,
        last_error: report.last_error,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::report::fixture::{cluster, copy, healthy_report, json};

    fn selection(partition: Option<u16>, node: Option<&str>) -> Selection {
        Selection {
            partition,
            node: node.map(NodeName::from),
        }
    }

    fn replies() -> ByNode {
        let report = RepairReport {
            copy: copy(3),
            state: ReplicaState::Serving,
            exchanged_ms: Some(1_000),
            repaired: 7,
            divergence: 2,
            with: Some("node2".into()),
            asked_for: vec!["node3".into()],
            last_error: None,
        };
        let replies = RepairStatus {
            begun: 1,
            copies: vec![report],
        };
        ByNode::from([("node1".into(), replies)])
    }

    #[test]
    fn responses_match_the_documented_json_and_list_unreachable_owners() {
        let cluster_report = healthy_report(cluster(3), &["node3"]);
        let of_three = selection(Some(3), None);
        assert_eq!(
            json(&repairs(&cluster_report.view, &of_three, replies(), 61_500)),
            json!({"repairs": [{
                "node": "node1", "partition": 3, "state": "exchanging", "with": "node2",
                "last_full_exchange_ms": 1000, "last_full_exchange_s_ago": 60, "keys_repaired": 7, "divergence": 2,
                "last_error": null,
            }], "unreachable": ["node2", "node3"]})
        );
        assert_eq!(
            json(&begun(
                &cluster_report.view,
                &selection(None, Some("node1")),
                replies()
            )),
            json!({"ok": true, "begun": 1, "nodes": [{"node": "node1", "begun": 1}], "unreachable": []})
        );
    }

    #[test]
    fn invalid_replica_selection_is_rejected() {
        let cluster_report = healthy_report(cluster(4), &["node4"]);
        let view = &cluster_report.view;
        let non_owner = view.ring().members.keys();
        let non_owner = non_owner
            .into_iter()
            .find(|node| !view.ring().owns(node, Partition(3)));
        let non_owner = non_owner.expect("three of four own a partition").clone();
        let usage = check(view, &selection(Some(16), None)).unwrap_err();
        assert_eq!(
            usage,
            ApiError::usage(
                "bad_partition",
                "there is no partition 16: the range is 0 to 15"
            )
        );
        assert!(check(view, &selection(Some(15), None)).is_ok());
        assert!(check(view, &selection(None, Some("node9"))).is_err());
        assert!(
            check(view, &selection(None, Some("node4"))).is_err(),
            "node4 is down"
        );
        assert!(check(view, &selection(Some(3), Some(non_owner.as_str()))).is_err());
        assert!(check(view, &selection(None, Some("node2"))).is_ok());
    }
}
