//! Says whether a node can be stopped without taking a quorum away.
//!
//! It counts distinct nodes, not places: a node that holds two places of a row has one copy. A copy that catches up counts
//! as absent, and so do a member that does not report, one whose disk or clock fails what a quorum needs, and one behind a
//! cut link.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_messages::trouble::Cause;
use rkv_ring::{NodeName, Partition, Refusal};
use serde::{Deserialize, Serialize};

use super::Http;
use super::error::ApiError;
use super::input::Params;
use super::survey::Survey;
use super::troubles::troubles;

/// What `rkv cluster can-stop` shows.
#[derive(Debug, Serialize)]
pub(crate) struct CanStop {
    can_stop: bool,
    node: NodeName,
    /// Those without a majority of their owners if the node stops.
    partitions: Vec<Partition>,
    /// Strong keyspaces that would have no majority.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    keyspaces: Vec<String>,
    /// Why not; null when it may.
    reason: Option<String>,
}

pub(crate) fn document(survey: &Survey, node: NodeName) -> CanStop {
    let all = survey.ring().partitions;
    let loses = |partition: &Partition| {
        let owners = survey.view.owners(*partition);
        let is_left = |owner: &&NodeName| **owner != node && counts(survey, owner, *partition);
        let left: Vec<&NodeName> = owners.iter().filter(is_left).collect();
        let reached = |from: &&NodeName| left.iter().filter(|to| survey.reaches(from, to)).count();
        left.iter().map(reached).max().unwrap_or(0) <= owners.len() / 2
    };
    let partitions: Vec<Partition> = all.partitions().filter(loses).collect();
    let strong = survey.strong().filter(|strong| strong.needs(&node));
    let mut keyspaces: Vec<String> = strong.map(|strong| strong.name.to_owned()).collect();
    keyspaces.dedup();
    let lacking = (!keyspaces.is_empty()).then(|| {
        format!(
            "without {node} no majority of the replicas of keyspace {} is up and caught up",
            keyspaces.join(", ")
        )
    });
    let reason = (!partitions.is_empty()).then(|| {
        let troubles = troubles(survey).into_iter();
        let others = troubles.filter(|told| told.node != node);
        let others: Vec<String> = others.map(|told| format!("; {told}")).collect();
        format!(
            "without {node} {} of {} partitions have no majority of their owners up and caught up{}",
            partitions.len(),
            all.get(),
            others.concat()
        )
    });
    CanStop {
        can_stop: partitions.is_empty() && keyspaces.is_empty(),
        node,
        partitions,
        keyspaces,
        reason: reason.or(lacking),
    }
}

/// Whether a quorum can count on the copy that `owner` has.
fn counts(survey: &Survey, owner: &NodeName, partition: Partition) -> bool {
    // Two that disagree about the time both refuse to stamp writes, and a quorum with a slow disk waits for it.
    let spoils = |cause| matches!(cause, Cause::ClockOff | Cause::DiskSlow);
    survey.is_storing(owner, partition) && !survey.troubles_of(owner).any(|t| spoils(t.cause))
}

/// About whom; this node unless said.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Which {
    node: Option<NodeName>,
}

/// `GET /v1/cluster/can-stop`, with `?node=` of another one
pub(crate) async fn show(
    State(http): State<Arc<Http>>,
    Params(which): Params<Which>,
) -> Result<Json<CanStop>, ApiError> {
    let node = which.node.unwrap_or_else(|| http.engine.me().clone());
    let survey = Survey::take(&http).await?;
    if !survey.ring().members.contains_key(&node) {
        return Err(Refusal::NotMember { node }.into());
    }
    Ok(Json(document(&survey, node)))
}

#[cfg(test)]
mod tests {
    use rkv_messages::message::CopyState;
    use serde_json::json;

    use super::super::survey::fixture::*;
    use super::*;

    /// Lost without it: a rolling restart would stop the node that holds a partition's quorum together.
    #[test]
    fn a_node_may_stop_when_the_others_are_enough() {
        let lost = |survey: &Survey, node: &str| document(survey, node.into()).partitions.len();
        assert_eq!(lost(&survey(founded(), &[]), "node1"), 16);
        assert_eq!(lost(&survey(cluster(2), &[]), "node2"), 16);
        let three = || survey(cluster(3), &[]);
        assert_eq!(lost(&three(), "node2"), 0);
        assert_eq!(lost(&survey(cluster(3), &["node3"]), "node2"), 16);
        assert_eq!(lost(&survey(cluster(3), &["node3"]), "node3"), 0);

        let catching_up = reporting(three(), "node3", |report| {
            report.copies[3].state = CopyState::CatchingUp;
        });
        let shown = json(&document(&catching_up, "node2".into()));
        let reason =
            "without node2 1 of 16 partitions have no majority of their owners up and caught up";
        assert_eq!(
            shown,
            json!({"can_stop": false, "node": "node2", "partitions": [3], "reason": reason})
        );
        assert_eq!(lost(&catching_up, "node3"), 0);
    }

    /// Lost without it: the answer is yes, the node is stopped, and all writes fail for want of the one whose disk is full.
    #[test]
    fn a_node_in_trouble_holds_no_quorum_together() {
        let lost = |survey: &Survey, node: &str| document(survey, node.into()).partitions.len();
        for (cause, partitions) in [
            (Cause::DiskFull, 16),
            (Cause::DiskFailing, 16),
            (Cause::DiskSlow, 16),
            (Cause::MemoryFull, 16),
            (Cause::ClockOff, 16),
            (Cause::RingNotSaved, 0),
        ] {
            let ill = troubled(survey(cluster(3), &[]), "node3", cause);
            assert_eq!(lost(&ill, "node2"), partitions, "{cause:?}");
            assert_eq!(lost(&ill, "node3"), 0, "{cause:?}");
        }
        let full = troubled(survey(cluster(3), &[]), "node3", Cause::DiskFull);
        let reason = document(&full, "node2".into()).reason.unwrap();
        assert!(reason.ends_with("; node3: it has disk_full"), "{reason}");

        let parted = cut(survey(cluster(3), &[]), "node1", "node3");
        assert_eq!(lost(&parted, "node2"), 16);
        assert_eq!(lost(&parted, "node3"), 0);
    }
}
