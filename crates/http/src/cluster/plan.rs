//! Describes the effect of committing the staged changes.
//!
//! - `estimates`: collects the reports for the following two, and adds their results
//! - `shard_moves`: the Raft replicas that move
//! - `disks`: each member's disk usage afterwards
//! - `rebuilds`: the lost replicas that are rebuilt
//! - `low_n`: the keyspaces with few replicas that lose keys
//! - `retained`: the entries of rolled-back services that would be left behind
//! - `commit`: refuses a plan that does not fit, or leaves such entries behind

mod commit;
mod disks;
mod estimates;
mod low_n;
mod rebuilds;
mod retained;
mod shard_moves;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_messages::message::TransferKind;
use rkv_messages::service::raft::NAME_PREFIX;
use rkv_ring::{Epoch, NodeName, Partition, PartitionCount, Plan};
use rkv_vnode::View;
use serde::Serialize;

pub(crate) use self::commit::{Overrides, check_plan, commit};
use self::estimates::Evidence;
pub(super) use self::rebuilds::rebuilds;
use super::change::documents;
use super::members::{Member, describe};
use crate::Http;
use crate::awaited::staged;
use crate::error::ApiError;
use crate::report::ClusterReport;
use rkv_api::documents::{Change, PlannedDisk};

/// The response of `rkv cluster plan`.
#[derive(Debug, Serialize)]
pub(crate) struct PlanDocument {
    /// The plan ID; null if nothing is staged.
    plan: Option<String>,
    epoch: Epoch,
    changes: Vec<Change>,
    /// The members after the commit, with their current and pending shares.
    members: Vec<Member>,
    transfers: Vec<PlannedTransfer>,
    /// Replicas that the commit loses, with the nodes that rebuild them from the other owners.
    refills: Vec<PlannedTransfer>,
    disks: Vec<PlannedDisk>,
    warnings: Vec<String>,
}

/// One planned transfer.
#[derive(Debug, Serialize)]
pub(crate) struct PlannedTransfer {
    kind: TransferKind,
    /// The name of the keyspace if it uses Raft; otherwise omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    keyspace: Option<String>,
    partition: Partition,
    from: NodeName,
    to: NodeName,
    /// The current number of keys at the source; 0 if it has not reported.
    keys: u64,
    bytes: u64,
    /// Whether the source has reported `keys`.
    keys_known: bool,
    /// The same for `bytes`.
    bytes_known: bool,
}

pub(super) fn document(cluster_report: &ClusterReport, plan: Option<Plan>) -> PlanDocument {
    let epoch = cluster_report.ring().epoch;
    let Some(plan) = plan else {
        return PlanDocument {
            plan: None,
            epoch,
            changes: Vec::new(),
            members: Vec::new(),
            transfers: Vec::new(),
            refills: Vec::new(),
            disks: Vec::new(),
            warnings: Vec::new(),
        };
    };
    let parts = split_factor(cluster_report.ring().partitions, &plan.changes);
    let partition_bytes = disks::partition_bytes(cluster_report);
    let planned = |kind: TransferKind, transfer: rkv_ring::Transfer| {
        let parent = Partition(transfer.partition.0 / parts);
        let totals = match kind {
            // The replica is lost, so estimate its size from another owner.
            TransferKind::Repair => cluster_report.others_totals(&transfer.from, parent),
            _ => cluster_report.serving_totals(&transfer.from, parent),
        };
        let is_known = totals.is_some();
        let totals = totals.unwrap_or_default();
        let bytes = partition_bytes.get(&parent).filter(|_| is_known);
        PlannedTransfer {
            keys_known: is_known,
            bytes_known: is_known,
            kind,
            keyspace: None,
            partition: transfer.partition,
            from: transfer.from,
            to: transfer.to,
            keys: totals.entries / u64::from(parts),
            bytes: bytes.map_or(0, |bytes| bytes / u64::from(parts)),
        }
    };
    let refills = rebuilds(cluster_report.ring(), &plan);
    let members: Vec<&NodeName> = plan.members.iter().map(|share| &share.name).collect();
    let retained_losses = retained::losses(cluster_report, &plan);
    let mut warnings = plan.warnings;
    warnings.extend(retained_losses);
    warnings.extend(low_n::losses(cluster_report.ring(), &plan.changes));
    warnings.extend(lacking(&cluster_report.view, &members));
    warnings.extend(cannot_leave(&cluster_report.view, &plan.changes, &members));
    let gone: BTreeSet<&NodeName> = plan.changes.iter().filter_map(|it| it.lost()).collect();
    warnings.extend(
        cluster_report
            .strong()
            .filter_map(|strong| strong.loses(&gone)),
    );
    warnings.extend(chosen_members_that_leave(cluster_report, &plan.changes));
    warnings.extend(unreachable_sources(
        cluster_report,
        &plan.changes,
        &plan.transfers,
    ));
    PlanDocument {
        plan: Some(plan.id),
        epoch,
        changes: documents(&plan.changes),
        members: describe(cluster_report, &plan.members, parts),
        transfers: plan
            .transfers
            .into_iter()
            .map(|transfer| planned(TransferKind::Ownership, transfer))
            .collect(),
        refills: refills
            .into_iter()
            .map(|refill| planned(TransferKind::Repair, refill))
            .collect(),
        disks: Vec::new(),
        warnings,
    }
}

/// Returns the number of partitions into which `changes` split each one.
fn split_factor(now: PartitionCount, changes: &[rkv_ring::Change]) -> u16 {
    let more = changes.iter().find_map(|change| match change {
        rkv_ring::Change::Resize { partitions } => now.splits_into(*partitions),
        _ => None,
    });
    more.unwrap_or(1)
}

/// Returns one warning for each member whose program lacks a service that others run.
fn lacking(view: &View, members: &[&NodeName]) -> Vec<String> {
    let announced = members.iter().filter_map(|node| {
        let names = view.offered(node)?.values();
        Some((*node, names.map(String::as_str).collect::<BTreeSet<_>>()))
    });
    let announced: Vec<_> = announced.collect();
    let all: BTreeSet<&str> = announced
        .iter()
        .flat_map(|(_, names)| names)
        .copied()
        .collect();
    let lacking = announced.iter().filter_map(|(node, names)| {
        // The names of state machines already have a prefix.
        let named = |name: &&str| match *name {
            machine if machine.starts_with(&rkv_server::led("")) => machine.to_owned(),
            service => format!("service {}", service.trim_start_matches(NAME_PREFIX)),
        };
        let lacking: Vec<String> = all.difference(names).map(named).collect();
        (!lacking.is_empty()).then(|| {
            let lacking = lacking.join(", ");
            format!("the program of {node} lacks the {lacking}: it gets no replicas of it")
        })
    });
    lacking.collect()
}

/// Returns a warning for each departing node that is a chosen member of a keyspace.
fn chosen_members_that_leave(report: &ClusterReport, changes: &[rkv_ring::Change]) -> Vec<String> {
    use rkv_ring::Change::{Leave, Replace};
    let departing = changes.iter().filter_map(|change| match change {
        Leave { node } | Replace { node, .. } => Some(node),
        rkv_ring::Change::Rejoin { .. } => None,
        other => other.lost(),
    });
    let mut warnings = Vec::new();
    for node in departing {
        let keyspaces = report.ring().keyspaces.all();
        for (_, keyspace) in keyspaces.filter(|(_, it)| it.members.contains(node)) {
            let name = &keyspace.name;
            warnings.push(format!(
                "{node} is a chosen member of {name}, so the ring will select a substitute: to \
                 select it yourself, run `rkv raft set-members {name}`"
            ));
        }
    }
    warnings
}

/// Returns a warning for each unreachable member that is to hand off replicas.
fn unreachable_sources(
    report: &ClusterReport,
    changes: &[rkv_ring::Change],
    transfers: &[rkv_ring::Transfer],
) -> Vec<String> {
    let sources = transfers.iter().map(|transfer| &transfer.from);
    let mut alternatives: BTreeMap<&NodeName, String> = sources
        .map(|node| (node, format!("remove {node}")))
        .collect();
    for change in changes {
        match change {
            rkv_ring::Change::Leave { node } => alternatives.insert(node, format!("remove {node}")),
            rkv_ring::Change::Replace { node, with } => {
                alternatives.insert(node, format!("replace {node} {with} --force"))
            }
            _ => None,
        };
    }
    alternatives.retain(|node, _| report.is_unreachable(node));
    let warnings = alternatives.into_iter().map(|(node, alternative)| {
        format!(
            "{node} is unreachable, so its handoffs would wait until it returns; if it is lost, \
             run this before the commit: rkv cluster {alternative}"
        )
    });
    warnings.collect()
}

/// Returns a warning for each leaving member that runs a service which no remaining member can take
/// over.
fn cannot_leave(view: &View, changes: &[rkv_ring::Change], members: &[&NodeName]) -> Vec<String> {
    let leaving = changes.iter().filter_map(|change| match change {
        rkv_ring::Change::Leave { node } => Some(node),
        _ => None,
    });
    let leaving: BTreeSet<&NodeName> = leaving.collect();
    let staying = members.iter().filter(|node| !leaving.contains(*node));
    let offered: Option<Vec<_>> = staying.map(|node| view.offered(node)).collect();
    let Some(offered) = offered else {
        // A member has not advertised its services yet.
        return Vec::new();
    };
    let others: BTreeSet<&String> = offered.iter().flat_map(|it| it.values()).collect();
    let kept = leaving.iter().filter_map(|node| {
        let offered = view.offered(node)?.values();
        let alone: Vec<&str> = offered
            .filter(|name| !others.contains(name))
            .map(String::as_str)
            .collect();
        (!alone.is_empty()).then(|| {
            format!(
                "{node} cannot leave until its states of {} are deleted or handed off, and no \
                 remaining member's program can take them: start one of them with such a program",
                alone.join(", ")
            )
        })
    });
    kept.collect()
}

/// `GET /v1/cluster/plan`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> Result<Json<PlanDocument>, ApiError> {
    let plan = staged(&http.node_core).await?;
    let evidence = Evidence::collect(&http, plan.as_ref()).await?;
    Ok(Json(evidence.into_document(plan)))
}

#[cfg(test)]
mod tests {
    use rkv_messages::message::ServiceId;
    use serde_json::json;

    use super::*;
    use crate::report::fixture::*;

    #[test]
    fn plan_of_a_join_warns_about_an_unreachable_source() {
        let warnings = |down: &[&str]| {
            let ring = joining(cluster(3), &[4]);
            let plan = rkv_ring::plan::plan(&ring);
            document(&healthy_report(ring, down), plan).warnings
        };
        assert_eq!(warnings(&[]), Vec::<String>::new());
        let warnings = warnings(&["node3"]);
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(warnings[0].starts_with("node3 is unreachable"));
    }

    #[test]
    fn plan_warns_about_members_that_lack_a_service() {
        let node = |number: u32| identity(number).name;
        let view = View::new(node(1), Arc::new(joining(bootstrapped(), &[2, 3])));
        let offered = |names: &[&str]| {
            let names = names.iter().map(|name| (*name).to_owned());
            (0..).map(ServiceId).zip(names).collect()
        };
        let (all, few) = (
            offered(&["kv", "limiter", "machine store"]),
            offered(&["kv"]),
        );
        let view = view.with_offered(&node(1), all).with_offered(&node(2), few);
        let warnings = lacking(&view, &[&node(1), &node(2), &node(3)]);
        assert_eq!(
            warnings.len(),
            1,
            "the services of node3 are unknown: {warnings:?}"
        );
        assert!(warnings[0].contains("node2 lacks the service limiter, machine store"));
    }

    #[test]
    fn plan_warns_that_an_unreachable_member_cannot_hand_off() {
        let (node, with) = (NodeName::from("node3"), NodeName::from("node4"));
        let leave = rkv_ring::Change::Leave { node: node.clone() };
        let warnings = |down, change: &rkv_ring::Change| {
            let report = healthy_report(cluster(3), down);
            unreachable_sources(&report, std::slice::from_ref(change), &[]).concat()
        };
        assert_eq!(warnings(&["node2"], &leave), "");
        assert!(warnings(&["node3"], &leave).ends_with("rkv cluster remove node3"));
        let warning = warnings(&["node3"], &rkv_ring::Change::Replace { node, with });
        assert!(warning.ends_with("rkv cluster replace node3 node4 --force"));
    }

    #[test]
    fn plan_warns_when_the_only_host_of_a_service_leaves() {
        let node = |number: u32| identity(number).name;
        let view = View::new(node(1), Arc::new(cluster(3)));
        let offered = |names: &[&str]| {
            let names = names.iter().map(|name| (*name).to_owned());
            (0..).map(ServiceId).zip(names).collect()
        };
        let view = view
            .with_offered(&node(1), offered(&["kv", "limiter"]))
            .with_offered(&node(2), offered(&["kv"]));
        let leaves = [rkv_ring::Change::Leave { node: node(1) }];
        let (one, two, three) = (node(1), node(2), node(3));
        let warnings = |members: &[&NodeName]| cannot_leave(&view, &leaves, members);
        assert_eq!(
            warnings(&[&two, &three]),
            [""; 0],
            "the services of node3 are unknown"
        );
        let messages = warnings(&[&one, &two]);
        assert!(
            messages.len() == 1 && messages[0].contains("states of limiter"),
            "{messages:?}"
        );
    }

    #[test]
    fn plan_matches_the_documented_json() {
        let ring = joining(bootstrapped(), &[2, 3]);
        let plan = rkv_ring::plan::plan(&ring);
        let id = plan.as_ref().unwrap().id.clone();
        let plan_json = json(&document(&healthy_report(ring, &[]), plan));
        assert_eq!(plan_json["plan"], json!(id));
        let changes =
            json!([{"action": "join", "node": "node2"}, {"action": "join", "node": "node3"}]);
        assert_eq!(plan_json["changes"], changes);
        assert_eq!(plan_json["members"][0]["ring_percent"], 100.0);
        assert_eq!(plan_json["members"][0]["pending_percent"], 37.5);
        assert_eq!(plan_json["members"][1]["status"], "valid");
        assert_eq!(plan_json["members"][1]["pending_vnodes"], 16);
        assert_eq!(plan_json["members"][0]["vnodes_percent"], 100.0);
        assert_eq!(plan_json["members"][0]["pending_vnodes_percent"], 33.3);
        assert_eq!(plan_json["transfers"].as_array().unwrap().len(), 32);
        let first = &plan_json["transfers"][0];
        assert_eq!(first["kind"], "ownership");
        assert_eq!(first["from"], "node1");
        assert_eq!(
            (&first["keys"], &first["bytes"]),
            (&json!(10), &json!(1000))
        );
        assert_eq!(plan_json["warnings"], json!([]));
    }

    fn plan_of(staged: rkv_ring::Ring) -> serde_json::Value {
        let plan = rkv_ring::plan::plan(&staged);
        json(&document(&healthy_report(staged, &[]), plan))
    }

    #[test]
    fn shares_add_up_in_the_plan_of_a_resize() {
        for count in [8, 64] {
            let count = PartitionCount::new(count).unwrap();
            let plan = plan_of(rkv_ring::plan::stage_resize(&cluster(3), count).unwrap());
            for member in plan["members"].as_array().unwrap() {
                assert_eq!(member["vnodes_percent"], 33.3, "{count:?}");
            }
        }
    }

    #[test]
    fn forced_removal_lists_only_the_rebuilds_that_move_data() {
        for (members, rebuilds) in [(4, 12), (3, 0)] {
            let staged = rkv_ring::plan::stage_remove(&cluster(members), &"node3".into());
            let plan = plan_of(staged.unwrap());
            assert_eq!(plan["refills"].as_array().unwrap().len(), rebuilds);
        }
    }

    #[test]
    fn plan_id_is_null_when_nothing_is_staged() {
        let plan_json = json(&document(&healthy_report(bootstrapped(), &[]), None));
        assert_eq!(plan_json["plan"], json!(null));
        assert_eq!(
            (&plan_json["members"], &plan_json["transfers"]),
            (&json!([]), &json!([]))
        );
    }
}
