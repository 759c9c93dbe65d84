//! Completes a plan with the estimates that need further reports: Raft transfers and disks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rkv_messages::message::Report;
use rkv_ring::{NodeName, Plan, RingId};
use rkv_vnode::View;
use tokio::time::Instant;

use super::shard_moves::ShardMoves;
use super::{PlanDocument, disks, document, split_factor};
use crate::Http;
use crate::awaited::await_callback;
use crate::error::ApiError;
use crate::report::ClusterReport;

/// Timeout for the reports of the nodes whose join is staged.
const JOINER_TIMEOUT_MS: u64 = 1_000;
/// How long a plan waits for this node to receive the staged changes, and for the shards' sizes.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The reports from which a plan's effect is estimated.
pub(super) struct Evidence {
    pub(super) cluster_report: ClusterReport,
    /// The reports of the nodes whose join is staged.
    joiners: BTreeMap<NodeName, Report>,
    /// `None` if this node's ring does not have the plan's changes.
    shard_moves: Option<ShardMoves>,
}

impl Evidence {
    /// Collects the reports. Leaders measure their shards once changes are staged, so it may wait.
    pub(super) async fn collect(http: &Http, plan: Option<&Plan>) -> Result<Evidence, ApiError> {
        let deadline = Instant::now() + MEASURE_TIMEOUT;
        let mut after = None;
        loop {
            let cluster_report = ClusterReport::take(http).await?;
            let has_shards = cluster_report.strong().next().is_some();
            let shard_moves = match plan.filter(|_| has_shards) {
                Some(plan) => {
                    let is_current = |(id, _): &(RingId, View)| *id == cluster_report.view.id();
                    after = match after.filter(is_current) {
                        None => view_after(&cluster_report.view, plan).await,
                        current => current,
                    };
                    let after = after.as_ref();
                    after.map(|(_, view)| ShardMoves::new(&cluster_report, view))
                }
                None => Some(ShardMoves::default()),
            };
            let is_complete = shard_moves.as_ref().is_some_and(|it| !it.awaits_sizes);
            if is_complete || Instant::now() >= deadline {
                let queries = http.node_core.queries();
                let query = |done| queries.joiners_reports(JOINER_TIMEOUT_MS, done);
                let mut joiners = await_callback(query).await?;
                joiners.retain(|node, _| !cluster_report.reports.contains_key(node));
                return Ok(Evidence {
                    cluster_report,
                    joiners,
                    shard_moves,
                });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Describes `plan`, including its Raft transfers and the members' disks.
    pub(super) fn into_document(self, plan: Option<Plan>) -> PlanDocument {
        let cluster_report = &self.cluster_report;
        let mut document = document(cluster_report, plan.clone());
        let Some(plan) = plan else {
            return document;
        };
        let shard_moves = self.shard_moves.unwrap_or_else(|| ShardMoves {
            warnings: vec![format!(
                "the transfers of Raft keyspaces are not listed, because {} has not received the \
                 staged changes: ask another member",
                cluster_report.view.me()
            )],
            ..ShardMoves::default()
        });
        document.transfers.extend(shard_moves.transfers);
        document.warnings.extend(shard_moves.warnings);
        let mut growth = shard_moves.growth;
        let parts = split_factor(cluster_report.ring().partitions, &plan.changes);
        growth.add_vnodes(cluster_report, &plan, parts);
        let reports = cluster_report.reports.iter().chain(&self.joiners);
        document.disks = disks::after_commit(&plan, &growth, reports);
        document.warnings.extend(disks::overflows(&document.disks));
        document
    }
}

/// Returns the ID of the ring of `view`, and the view after `plan` is committed to that ring.
/// `None` if the ring has other staged changes.
async fn view_after(view: &Arc<View>, plan: &Plan) -> Option<(RingId, View)> {
    let (view, id) = (view.clone(), plan.id.clone());
    // The claim of a large ring takes long.
    let commit = tokio::task::spawn_blocking(move || {
        let ring = rkv_ring::plan::commit(view.ring(), Some(&id), 0).ok()?;
        Some((view.id(), view.with_ring(Arc::new(ring))))
    });
    commit.await.ok()?
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::availability::tests::{with_leader, with_shard};
    use crate::report::fixture::*;

    fn evidence(cluster_report: ClusterReport) -> Evidence {
        let committed = rkv_ring::plan::commit(cluster_report.ring(), None, 0).ok();
        let after = committed.map(|ring| cluster_report.view.with_ring(Arc::new(ring)));
        Evidence {
            shard_moves: after.map(|after| ShardMoves::new(&cluster_report, &after)),
            cluster_report,
            joiners: BTreeMap::new(),
        }
    }

    /// Returns the plan in which node2 joins node1, which has 16 kB of vnodes and a shard of 40 MB.
    fn plan_of_join(joiner_disk: Option<(u64, u64)>) -> PlanDocument {
        let ring = joining(with_shard(bootstrapped(), &[]), &[2]);
        let plan = rkv_ring::plan::plan(&ring);
        let report = with_leader(healthy_report(ring, &[]), &["node1"], |led| {
            led.bytes = Some(40_000_000);
        });
        let report = with_report(report, "node2", |report| {
            report.vitals.get_or_insert_default().disk = joiner_disk;
        });
        evidence(report).into_document(plan)
    }

    #[test]
    fn plan_counts_the_bytes_of_raft_replicas() {
        let plan = plan_of_join(None);
        let shards = Vec::from_iter(plan.transfers.iter().filter(|it| it.keyspace.is_some()));
        assert_eq!(shards.len(), 1);
        assert_eq!((shards[0].bytes, shards[0].bytes_known), (40_000_000, true));
        assert!(
            plan.disks.is_empty(),
            "a disk of unknown size is not listed"
        );
    }

    #[test]
    fn plan_shows_whether_the_new_replicas_fit() {
        let roomy = plan_of_join(Some((50_000_000, 64_000_000)));
        let disk = &roomy.disks[0];
        assert_eq!((disk.used_after_bytes, disk.fits), (54_016_000, true));
        // The data would fit only into the reserve.
        let tight = plan_of_join(Some((42_000_000, 64_000_000)));
        assert!(!tight.disks[0].fits);
        let warning = "the disk of node2 is too small: it would hold 63 MB, and rejects writes \
                       above 60 MB";
        assert_eq!(tight.warnings.last().unwrap(), warning);
    }

    #[test]
    fn plan_warns_when_a_shard_falls_below_its_min_majority() {
        let ring = with_shard(cluster(3), &[("min_majority", "3")]);
        let ring = rkv_ring::plan::stage_leave(&ring, &"node3".into()).unwrap();
        let plan = rkv_ring::plan::plan(&ring);
        let warnings = evidence(healthy_report(ring, &[]))
            .into_document(plan)
            .warnings;
        assert!(
            warnings
                .concat()
                .contains("writes to keyspace strong will fail")
        );
    }
}
