//! Judges the health of each partition, and composes the document of `rkv status`.
//!
//! It counts places, as requests do: a node that holds two places of a row and is down leaves both empty.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_messages::trouble::Cause;
use rkv_quorum::policy::majority;
use rkv_ring::{Epoch, NodeName, Partition};
use serde::Serialize;

use super::Http;
use super::busiest::Busy;
use super::error::ApiError;
use super::members::{Member, members};
use super::strong::Shards;
use super::survey::Survey;
use super::transfers::{Transfer, transfers};
use super::troubles::{Told, troubles};

/// A partition's health, and the cluster's: that of its worst partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Health {
    /// All its N places are served, also for writes, and nobody holds hints for them.
    Ok,
    /// Most of them are.
    Degraded,
    /// Not even that.
    NoQuorum,
}

/// Partitions by health.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub(crate) struct Partitions {
    ok: usize,
    degraded: usize,
    no_quorum: usize,
}

/// The cluster's: that of its worst partition or strong keyspace, and not well while something is wrong with a member.
pub(crate) fn health(partitions: &Partitions, troubles: &[Told]) -> Health {
    match partitions {
        Partitions { no_quorum: 1.., .. } => Health::NoQuorum,
        _ if troubles.iter().any(|told| told.is(Cause::NoLeader)) => Health::NoQuorum,
        Partitions { degraded: 1.., .. } => Health::Degraded,
        _ if !troubles.is_empty() => Health::Degraded,
        _ => Health::Ok,
    }
}

/// Counts the partitions by health.
pub(crate) fn partitions(survey: &Survey) -> Partitions {
    let hinted = survey.hinted();
    let mut partitions = Partitions::default();
    for partition in survey.ring().partitions.partitions() {
        match of_one(survey, partition, hinted.contains(&partition)) {
            Health::Ok => partitions.ok += 1,
            Health::Degraded => partitions.degraded += 1,
            Health::NoQuorum => partitions.no_quorum += 1,
        }
    }
    partitions
}

fn of_one(survey: &Survey, partition: Partition, hinted: bool) -> Health {
    let row = survey.ring().row(partition);
    let served = row.iter().filter(|node| survey.is_storing(node, partition));
    let served = served.count();
    if served == row.len() && !hinted {
        Health::Ok
    } else if served >= usize::from(majority(survey.ring().replicas)) {
        Health::Degraded
    } else {
        Health::NoQuorum
    }
}

/// What `rkv status` shows.
#[derive(Debug, Serialize)]
pub(crate) struct Overview {
    health: Health,
    /// What is wrong, and with whom: the worst first.
    troubles: Vec<Told>,
    /// Unix time of this document, in milliseconds.
    now_ms: u64,
    node: NodeName,
    /// The cluster's name.
    cluster: String,
    epoch: Epoch,
    claimant: NodeName,
    /// Keys for which somebody holds a hint, once for each holder.
    hints: u64,
    /// Traces of what was deleted or has ended, once for each copy.
    traces: u64,
    /// What those that are older than `delete.grace_s` wait for, if it is more than their turn.
    reaping_waits_for: BTreeSet<String>,
    /// Whether operators hold transfers.
    handoff_paused: bool,
    /// What a program must be able to read to be a member: one that reads less cannot come back.
    ring_version: u16,
    partitions: Partitions,
    /// Of strong keyspaces, and of machines.
    shards: Shards,
    members: Vec<Member>,
    transfers: Vec<Transfer>,
    /// The partitions that are asked the most.
    busiest: Vec<Busy>,
    /// The member of another cluster that this node has asked to let it join; a person commits it there.
    joining: Option<String>,
    /// Whether this node rejects data requests because it has no data and is not a member yet.
    awaits_join: bool,
    /// What members tell of their storage: folders set aside, damaged values.
    warnings: Vec<String>,
}

fn overview(survey: &Survey) -> Overview {
    let ring = survey.ring();
    let (partitions, troubles) = (partitions(survey), troubles(survey));
    let (traces, reaping_waits_for) = survey.traces();
    Overview {
        traces,
        reaping_waits_for,
        health: health(&partitions, &troubles),
        troubles,
        now_ms: survey.wall_ms,
        node: survey.view.me().clone(),
        cluster: ring.cluster_name.clone(),
        epoch: ring.epoch,
        claimant: ring.claimant.clone(),
        hints: survey.hints(),
        handoff_paused: ring.handoff.paused,
        ring_version: ring.version(),
        partitions,
        shards: survey.shards(),
        joining: None,
        awaits_join: false,
        members: members(survey),
        transfers: transfers(survey),
        busiest: Vec::new(),
        warnings: survey
            .reports
            .iter()
            .flat_map(|(node, report)| {
                let told = report.warnings.iter();
                told.map(move |warning| format!("{node}: {warning}"))
            })
            .collect(),
    }
}

/// `GET /v1/status`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> Result<Json<Overview>, ApiError> {
    let survey = Survey::take(&http).await?;
    let overview = overview(&survey);
    Ok(Json(Overview {
        busiest: http.busiest.look(&survey, http.engine.now_ms()),
        joining: http.engine.asked(),
        awaits_join: http.engine.awaits_join(),
        ..overview
    }))
}

#[cfg(test)]
mod tests {
    use rkv_messages::message::{CopyState, HintReport};

    use super::super::survey::fixture::*;
    use super::*;

    fn counts(survey: &Survey) -> (Health, [usize; 3]) {
        let p = partitions(survey);
        (
            health(&p, &troubles(survey)),
            [p.ok, p.degraded, p.no_quorum],
        )
    }

    /// Lost without it: a cluster that cannot answer would be called healthy, or a whole one ill.
    #[test]
    fn health_is_that_of_the_worst_partition() {
        assert_eq!(counts(&survey(founded(), &[])), (Health::Ok, [16, 0, 0]));
        let three = |down: &[&str]| survey(cluster(3), down);
        assert_eq!(counts(&three(&[])), (Health::Ok, [16, 0, 0]));
        let one_down = (Health::Degraded, [0, 16, 0]);
        assert_eq!(counts(&three(&["node2"])), one_down);
        let two_down = (Health::NoQuorum, [0, 0, 16]);
        assert_eq!(counts(&three(&["node2", "node3"])), two_down);

        let catching_up = reporting(three(&[]), "node3", |report| {
            report.copies[4].state = CopyState::CatchingUp;
        });
        assert_eq!(counts(&catching_up), (Health::Degraded, [15, 1, 0]));
        let hinted = reporting(three(&[]), "node3", |report| {
            report.hints.push(HintReport {
                copy: copy(5),
                keys: 2,
                waiting_for: vec![],
            });
        });
        assert_eq!(counts(&hinted), (Health::Degraded, [15, 1, 0]));
        let silent = Survey::new(three(&[]).view, Default::default());
        assert_eq!(counts(&silent).0, Health::NoQuorum);
    }

    /// Lost without it: a cluster is well by its own account while a disk is full, and the next one that fills up stops all
    /// writes.
    #[test]
    fn a_node_in_trouble_counts() {
        let ill = |cause| troubled(survey(cluster(3), &[]), "node3", cause);
        for cause in Cause::ALL {
            let (health, [ok, degraded, _]) = counts(&ill(cause));
            let expected = match cause {
                Cause::NoLeader => Health::NoQuorum,
                _ => Health::Degraded,
            };
            assert_eq!(health, expected, "{cause:?}");
            let refuses = cause.refuses_writes();
            assert_eq!((ok, degraded), if refuses { (0, 16) } else { (16, 0) });
        }
        let two = troubled(ill(Cause::DiskFull), "node2", Cause::DiskFailing);
        assert_eq!(counts(&two), (Health::NoQuorum, [0, 0, 16]));
        let shown = json(&overview(&two));
        assert_eq!(shown["troubles"][0]["node"], "node2");
        assert_eq!(shown["troubles"][1]["cause"], "disk_full");
    }

    /// Lost without it: scripts that read the promised fields find others.
    #[test]
    fn the_overview_reads_as_promised() {
        let shown = json(&overview(&survey(cluster(3), &["node2"])));
        assert_eq!(shown["health"], "degraded");
        let partitions = serde_json::json!({"ok": 0, "degraded": 16, "no_quorum": 0});
        assert_eq!(shown["partitions"], partitions);
        let shards = serde_json::json!({"all": 0, "without_leader": 0, "changing": 0});
        assert_eq!(shown["shards"], shards);
        assert_eq!(shown["members"].as_array().unwrap().len(), 3);
        assert_eq!(shown["transfers"], serde_json::json!([]));
        assert_eq!(json(&Health::NoQuorum), "no-quorum");
    }
}
