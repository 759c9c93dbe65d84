//! The document on what a commit would do.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_messages::message::TransferKind;
use rkv_ring::{Epoch, NodeName, Partition, PartitionCount, Plan};
use rkv_vnode::View;
use serde::Serialize;

use super::Http;
use super::awaited::staged;
use super::change::shown;
use super::error::ApiError;
use super::members::{Member, member};
use super::survey::Survey;
use rkv_api::documents::Change;

/// What `rkv cluster plan` shows.
#[derive(Debug, Serialize)]
pub(crate) struct PlanShown {
    /// Its id; null when nothing is staged.
    plan: Option<String>,
    epoch: Epoch,
    changes: Vec<Change>,
    /// As the commit leaves them; `ring_percent` is what they have now.
    members: Vec<Member>,
    transfers: Vec<Planned>,
    /// Copies that are lost with the commit, by who is to fill them again from the other owners.
    refills: Vec<Planned>,
    warnings: Vec<String>,
}

/// One copy that would be made.
#[derive(Debug, Serialize)]
pub(crate) struct Planned {
    kind: TransferKind,
    /// The strong keyspace that it is a copy of; left out of all others.
    #[serde(skip_serializing_if = "Option::is_none")]
    keyspace: Option<String>,
    partition: Partition,
    from: NodeName,
    to: NodeName,
    /// What the source holds now; 0 when it has not reported.
    keys: u64,
    bytes: u64,
}

fn document(survey: &Survey, plan: Option<Plan>) -> PlanShown {
    let epoch = survey.ring().epoch;
    let Some(plan) = plan else {
        return PlanShown {
            plan: None,
            epoch,
            changes: Vec::new(),
            members: Vec::new(),
            transfers: Vec::new(),
            refills: Vec::new(),
            warnings: Vec::new(),
        };
    };
    // The partitions that are to be, and how many of them are made of each that there is.
    let (partitions, parts) = split(survey.ring().partitions, &plan.changes);
    let planned = |kind: TransferKind, transfer: rkv_ring::Transfer| {
        let whole = Partition(transfer.partition.0 / parts);
        let held = match kind {
            // The copy is lost: it is filled from another.
            TransferKind::Repair => survey.others_totals(&transfer.from, whole),
            _ => survey.serving_totals(&transfer.from, whole),
        };
        let held = held.unwrap_or_default();
        Planned {
            kind,
            keyspace: None,
            partition: transfer.partition,
            from: transfer.from,
            to: transfer.to,
            keys: held.entries / u64::from(parts),
            bytes: held.bytes / u64::from(parts),
        }
    };
    let members: Vec<&NodeName> = plan.members.iter().map(|share| &share.name).collect();
    let mut warnings = plan.warnings;
    warnings.extend(lacking(&survey.view, &members));
    warnings.extend(cannot_leave(&survey.view, &plan.changes, &members));
    let gone: BTreeSet<&NodeName> = plan.changes.iter().filter_map(|it| it.lost()).collect();
    warnings.extend(survey.strong().filter_map(|strong| strong.loses(&gone)));
    // Their copies go with those of their home.
    let strong = survey.strong().flat_map(|strong| {
        let transfers = plan.transfers.iter();
        let home = partitions.partition_of(strong.home_slot);
        let at_home = transfers.filter(move |it| it.partition == home);
        at_home.map(move |transfer| Planned {
            kind: TransferKind::Ownership,
            keyspace: Some(strong.name.to_owned()),
            partition: home,
            from: transfer.from.clone(),
            to: transfer.to.clone(),
            keys: strong.leader.map_or(0, |(_, report, _)| report.keys),
            bytes: 0,
        })
    });
    let strong: Vec<Planned> = strong.collect();
    let shares = plan.members.into_iter();
    PlanShown {
        plan: Some(plan.id),
        epoch,
        changes: shown(&plan.changes),
        members: shares.filter_map(|share| member(survey, share)).collect(),
        transfers: plan
            .transfers
            .into_iter()
            .map(|transfer| planned(TransferKind::Ownership, transfer))
            .chain(strong)
            .collect(),
        refills: plan
            .refills
            .into_iter()
            .map(|refill| planned(TransferKind::Repair, refill))
            .collect(),
        warnings,
    }
}

/// The number of partitions that a commit of `changes` makes, and into how many it splits each of `now`.
fn split(now: PartitionCount, changes: &[rkv_ring::Change]) -> (PartitionCount, u16) {
    let more = changes.iter().find_map(|change| match change {
        rkv_ring::Change::Resize { partitions } => {
            Some((*partitions, now.splits_into(*partitions)?))
        }
        _ => None,
    });
    more.unwrap_or((now, 1))
}

/// Members whose programs lack services that others have, a line each.
fn lacking(view: &View, members: &[&NodeName]) -> Vec<String> {
    let known = members.iter().filter_map(|node| {
        let names = view.offered(node)?.values();
        Some((*node, names.map(String::as_str).collect::<BTreeSet<_>>()))
    });
    let known: Vec<_> = known.collect();
    let all: BTreeSet<&str> = known.iter().flat_map(|(_, names)| names).copied().collect();
    let lacking = known.iter().filter_map(|(node, names)| {
        // Machines are named as such.
        let named = |name: &&str| match *name {
            machine if machine.starts_with(&rkv_server::led("")) => machine.to_owned(),
            service => format!("service {service}"),
        };
        let lacking: Vec<String> = all.difference(names).map(named).collect();
        (!lacking.is_empty()).then(|| {
            let lacking = lacking.join(", ");
            format!("the program of {node} lacks the {lacking}: it gets no copies of it")
        })
    });
    lacking.collect()
}

/// What keeps members that are to leave: nobody else has a program that could take their states over.
fn cannot_leave(view: &View, changes: &[rkv_ring::Change], members: &[&NodeName]) -> Vec<String> {
    let leaving = changes.iter().filter_map(|change| match change {
        rkv_ring::Change::Leave { node } => Some(node),
        _ => None,
    });
    let leaving: BTreeSet<&NodeName> = leaving.collect();
    let staying = members.iter().filter(|node| !leaving.contains(*node));
    let offered: Option<Vec<_>> = staying.map(|node| view.offered(node)).collect();
    let Some(offered) = offered else {
        // Somebody has not said yet what its program has.
        return Vec::new();
    };
    let others: BTreeSet<&String> = offered.iter().flat_map(|it| it.values()).collect();
    let kept = leaving.iter().filter_map(|node| {
        let own = view.offered(node)?.values();
        let alone: Vec<&str> = own.filter(|name| !others.contains(name)).map(String::as_str).collect();
        (!alone.is_empty()).then(|| {
            format!(
                "{node} leaves only when its states of {} are gone or taken over, and no program of the members that stay has that: \
                 start one of them with such a program",
                alone.join(", ")
            )
        })
    });
    kept.collect()
}

/// `GET /v1/cluster/plan`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> Result<Json<PlanShown>, ApiError> {
    let plan = staged(&http.engine).await?;
    let survey = Survey::take(&http).await?;
    Ok(Json(document(&survey, plan)))
}

#[cfg(test)]
mod tests {
    use rkv_messages::message::ServiceId;
    use serde_json::json;

    use super::super::survey::fixture::*;
    use super::*;

    /// Lost without it: a member holds no copies of a service, and nobody was told before.
    #[test]
    fn who_lacks_a_service_is_named() {
        let node = |number: u32| identity(number).name;
        let view = View::new(node(1), Arc::new(joining(founded(), &[2, 3])));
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
        assert_eq!(warnings.len(), 1, "of node3 nothing is known: {warnings:?}");
        assert!(warnings[0].contains("node2 lacks the service limiter, machine store"));
    }

    /// Lost without it: a node never leaves, and nobody knows why.
    #[test]
    fn who_alone_has_a_service_is_told_what_to_do() {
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
            "of node3 nothing is known"
        );
        let told = warnings(&[&one, &two]);
        assert!(
            told.len() == 1 && told[0].contains("states of limiter"),
            "{told:?}"
        );
    }

    /// Lost without it: scripts that read the promised fields find others, and a plan hides what it moves.
    #[test]
    fn a_plan_reads_as_promised() {
        let ring = joining(founded(), &[2, 3]);
        let plan = rkv_ring::plan::plan(&ring);
        let id = plan.as_ref().unwrap().id.clone();
        let shown = json(&document(&survey(ring, &[]), plan));
        assert_eq!(shown["plan"], json!(id));
        let changes =
            json!([{"action": "join", "node": "node2"}, {"action": "join", "node": "node3"}]);
        assert_eq!(shown["changes"], changes);
        assert_eq!(shown["members"][0]["ring_percent"], 100.0);
        assert_eq!(shown["members"][0]["pending_percent"], 37.5);
        assert_eq!(shown["members"][1]["status"], "valid");
        assert_eq!(shown["members"][1]["pending_vnodes"], 16);
        assert_eq!(shown["transfers"].as_array().unwrap().len(), 32);
        let first = &shown["transfers"][0];
        assert_eq!(first["kind"], "ownership");
        assert_eq!(first["from"], "node1");
        assert_eq!(
            (&first["keys"], &first["bytes"]),
            (&json!(10), &json!(1000))
        );
        assert_eq!(shown["warnings"], json!([]));
    }

    /// Lost without it: with nothing staged a script could not tell from an empty plan.
    #[test]
    fn nothing_staged_is_null() {
        let shown = json(&document(&survey(founded(), &[]), None));
        assert_eq!(shown["plan"], json!(null));
        assert_eq!(
            (&shown["members"], &shown["transfers"]),
            (&json!([]), &json!([]))
        );
    }
}
