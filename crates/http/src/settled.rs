//! Says whether the cluster has settled: one ring, no transfers, no hints.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rkv_kv::Engine;
use rkv_messages::trouble::Cause;
use rkv_ring::claimant::is_majority;
use rkv_ring::{Epoch, Member, NodeName, Status};
use rkv_vnode::View;
use serde::Serialize;

use super::Http;
use super::error::ApiError;
use super::survey::Survey;
use super::transfers::{Progress, transfers};

/// What `rkv cluster status` shows.
#[derive(Debug, Serialize)]
pub(crate) struct Settled {
    /// Every reachable member holds the same ring, no transfer is pending or active, no hint is held for a reachable
    /// member, whoever was told to leave is out of the ring, and strong keyspaces have their copies where the ring wants them.
    settled: bool,
    /// Every reachable member holds the same ring.
    ring_ready: bool,
    epoch: Epoch,
    ring_digest: String,
    transfers_pending: usize,
    transfers_active: usize,
    /// Keys for which somebody holds a hint, once for each holder.
    hints: u64,
    unreachable: Vec<NodeName>,
    /// Whether operators hold transfers.
    handoff_paused: bool,
    /// The members that the cluster waits for, each in a sentence that says why.
    waits_for: Vec<String>,
}

/// Why `settled` is not true yet, as far as single members are the reason.
fn waits_for(survey: &Survey) -> Vec<String> {
    let (ring, view) = (survey.ring(), &survey.view);
    let mut waits = Vec::new();
    for (node, report) in &survey.reports {
        let mut troubles = report.troubles.iter();
        let not_saved = troubles.find(|trouble| trouble.cause == Cause::RingNotSaved);
        match (not_saved, report.ring) {
            (Some(trouble), _) => waits.push(format!("{node}: {}", trouble.what)),
            (None, Some(id)) if id != view.id() => {
                let (theirs, ours) = (id.epoch, ring.epoch);
                waits.push(format!("{node} holds ring {theirs}, not {ours}"));
            }
            _ => {}
        }
    }
    let voters: BTreeSet<NodeName> = ring
        .electorate()
        .filter(|n| view.is_up(n))
        .cloned()
        .collect();
    let can_decide = is_majority(ring, &voters);
    let exiting = ring.members.iter();
    for (node, _) in exiting.filter(|(_, m)| m.status == Status::Exiting) {
        waits.push(match (view.is_up(node), can_decide) {
            (true, _) => format!("{node} has handed everything off and is about to leave the ring"),
            (false, true) => format!(
                "{node} owns nothing any more and does not answer: the others go on without it within a minute"
            ),
            (false, false) => format!(
                "{node} owns nothing any more, but its vote is missed, for no majority of the members answers: start it \
                 again; if that cannot be, see `rkv cluster recover`"
            ),
        });
    }
    if let Some(fewer) = ring.shrinks_to {
        let (now, then) = (ring.partitions.get(), fewer.get());
        waits.push(format!(
            "the {now} partitions become {then} when no transfer is left"
        ));
    }
    waits.extend(survey.strong().filter_map(|strong| strong.waits_for()));
    waits
}

pub(crate) fn document(survey: &Survey) -> Settled {
    let ring = survey.ring();
    let all = transfers(survey);
    let count = |state| {
        let counted = all.iter().filter(|t| !t.settled && t.state == state);
        counted.count()
    };
    let (transfers_pending, transfers_active) = (count(Progress::Waiting), count(Progress::Active));
    let mut hints = survey.reports.values().flat_map(|report| &report.hints);
    let ring_ready = survey.agrees();
    let members = ring.members.iter();
    let is_leaving = |m: &Member| matches!(m.status, Status::Leaving | Status::Exiting);
    Settled {
        settled: ring_ready
            && ring.next.is_empty()
            && ring.moves.is_empty()
            && ring.shrinks_to.is_none()
            && transfers_pending + transfers_active == 0
            && !ring.members.values().any(is_leaving)
            && !hints.any(|hint| survey.can_drain(hint))
            && survey.strong().all(|strong| strong.waits_for().is_none()),
        ring_ready,
        epoch: ring.epoch,
        ring_digest: ring.digest().to_string(),
        transfers_pending,
        transfers_active,
        hints: survey.hints(),
        // One that is joining is no member yet, and runs in its own cluster.
        unreachable: members
            .filter(|(name, m)| m.status != Status::Joining && survey.is_gone(name))
            .map(|(name, _)| name.clone())
            .collect(),
        handoff_paused: ring.handoff.paused,
        waits_for: waits_for(survey),
    }
}

/// What a node says that the cluster has let go: for it everything is over, and the others do not talk to it any more.
fn farewell(view: Arc<View>) -> Settled {
    Settled {
        settled: true,
        ring_ready: true,
        waits_for: Vec::new(),
        ..document(&Survey::new(view, BTreeMap::new()))
    }
}

/// Returns the reasons to wait that the members' reports do not show.
fn pending_joins(engine: &Engine) -> Vec<String> {
    let newcomers = engine.awaited_newcomers().into_iter();
    let mut waits: Vec<String> = newcomers
        .map(|node| format!("{node} was admitted and has not reported its replicas yet"))
        .collect();
    if engine.awaits_join() || engine.asked().is_some() {
        waits.push(format!("the join of {} is not committed yet", engine.me()));
    }
    waits
}

async fn status(http: &Http) -> Result<Settled, ApiError> {
    // A join can complete or begin during the survey, so check on both sides of it.
    let mut joins = BTreeSet::from_iter(pending_joins(&http.engine));
    let mut status = document(&Survey::take(http).await?);
    joins.extend(pending_joins(&http.engine));
    status.settled &= joins.is_empty();
    status.waits_for.extend(joins);
    Ok(status)
}

/// `GET /v1/cluster/status`
pub(crate) async fn show(State(http): State<Arc<Http>>) -> Result<Json<Settled>, ApiError> {
    tokio::select! {
        biased;
        () = http.state.let_go() => Ok(Json(farewell(http.engine.view()))),
        status = status(&http) => Ok(Json(status?)),
    }
}

#[cfg(test)]
mod tests {
    use rkv_messages::message::{HintReport, Report, TransferKind, TransferReport};
    use serde_json::json;

    use super::super::survey::fixture::*;
    use super::*;

    /// Lost without it: scripts that read the promised fields find others.
    #[test]
    fn a_settled_cluster_reads_as_promised() {
        let ring = cluster(3);
        let digest = ring.digest().to_string();
        assert_eq!(
            json(&document(&survey(ring, &["node3"]))),
            json!({
                "settled": true, "ring_ready": true, "epoch": 1, "ring_digest": digest,
                "transfers_pending": 0, "transfers_active": 0, "hints": 0, "unreachable": ["node3"],
                "handoff_paused": false, "waits_for": [],
            })
        );
    }

    /// Lost without it: `wait` returns while a member that leaves still votes; who then stops it takes a vote from the cluster.
    #[test]
    fn a_member_that_leaves_is_waited_for_until_it_is_out() {
        for status in [Status::Leaving, Status::Exiting] {
            let mut ring = cluster(3);
            let node3 = ring.members.get_mut(&NodeName::from("node3")).unwrap();
            node3.status = status;
            assert!(!document(&survey(ring.clone(), &[])).settled, "{status:?}");
            let lost = document(&survey(ring, &["node3"]));
            assert!(!lost.settled, "{status:?}");
            let names_it = lost.waits_for.iter().any(|why| why.contains("node3"));
            assert_eq!(names_it, status == Status::Exiting);
        }
        let mut ring = cluster(3);
        ring.members.remove(&NodeName::from("node3"));
        let view = survey(ring, &[]).view;
        assert!(farewell(view).settled);
    }

    /// Lost without it: `wait` would return while copies move or a ring is still on its way.
    #[test]
    fn what_is_under_way_unsettles() {
        let node2 = |edit: fn(&mut Report)| {
            let document = document(&reporting(survey(cluster(3), &["node3"]), "node2", edit));
            (
                document.settled,
                document.transfers_pending,
                document.transfers_active,
                document.hints,
            )
        };
        let hinted = || transfer(TransferKind::Hinted, 1, "node2", "node3");
        assert_eq!(node2(|_| ()), (true, 0, 0, 0));
        for (edit, expected) in [
            (
                (|report| report.digest = "another".to_owned()) as fn(&mut Report),
                (false, 0, 0, 0),
            ),
            (
                |report| {
                    let repair = transfer(TransferKind::Repair, 1, "node1", "node2");
                    report.transfers.push(repair);
                },
                (false, 1, 0, 0),
            ),
            (
                |report| {
                    report.transfers.push(TransferReport {
                        active: true,
                        ..transfer(TransferKind::Repair, 1, "node1", "node2")
                    });
                },
                (false, 0, 1, 0),
            ),
            (
                |report| {
                    // An old copy in its grace.
                    report.transfers.push(TransferReport {
                        settled: true,
                        ..transfer(TransferKind::Ownership, 1, "node2", "node1")
                    });
                },
                (true, 0, 0, 0),
            ),
        ] {
            assert_eq!(node2(edit), expected);
        }
        let hint = |waiting_for: &[&str]| {
            let names = waiting_for.iter().map(|name| NodeName::from(*name));
            let waiting_for = names.collect();
            let survey = reporting(survey(cluster(3), &["node3"]), "node2", |report| {
                report.transfers.push(hinted());
                report.hints.push(HintReport {
                    copy: copy(1),
                    keys: 7,
                    waiting_for,
                });
            });
            let document = document(&survey);
            (document.settled, document.transfers_pending, document.hints)
        };
        assert_eq!(hint(&[]), (false, 1, 7));
        // node2 does not know yet that node1 is up again.
        assert_eq!(hint(&["node1"]), (false, 1, 7));
        assert_eq!(hint(&["node3"]), (true, 0, 7));
        assert!(!document(&survey(committed(), &[])).settled);
        let silent = Survey::new(survey(cluster(3), &[]).view, Default::default());
        assert!(!document(&silent).ring_ready);
    }
}
