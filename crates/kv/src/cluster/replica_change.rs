//! Ends each stage of a change of n once the members' reports show that it is complete.
//!
//! The claimant does this. It keeps no state that matters, so a new claimant simply continues. See
//! `Changing n` in `quorum/ALGORITHM.md`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rkv_messages::message::Report;
use rkv_ring::cluster::AdminRequest;
use rkv_ring::{KeyspaceChange, NodeName, Ring, Status};
use rkv_vnode::View;

use super::audit::Caller;
use super::queries::ClusterQueries;
use super::ring_requests::RingRequests;

/// The interval between two requests for reports.
const POLL_INTERVAL_MS: u64 = 250;
/// Timeout for the members' reports.
const REPORT_TIMEOUT_MS: u64 = 2_000;

/// Polls the members while a change is in progress.
#[derive(Debug, Default)]
pub(crate) struct ReplicaChangeDriver {
    due_ms: AtomicU64,
}

impl ReplicaChangeDriver {
    /// Requests reports if a poll is due, and then the end of each stage that they show complete.
    pub(crate) fn tick(
        &self,
        now_ms: u64,
        view: &View,
        queries: &ClusterQueries,
        ring_requests: &Arc<RingRequests>,
    ) {
        if now_ms < self.due_ms.load(Ordering::Relaxed) {
            return;
        }
        self.due_ms
            .store(now_ms + POLL_INTERVAL_MS, Ordering::Relaxed);
        let ring = view.ring().clone();
        let is_changing = ring
            .keyspaces
            .all()
            .any(|(_, it)| it.replica_change.is_some());
        if !is_changing || ring.claimant != *view.me() {
            return;
        }
        let ring_requests = Arc::downgrade(ring_requests);
        let on_reports = move |reports: BTreeMap<NodeName, Report>| {
            let Some(ring_requests) = ring_requests.upgrade() else {
                return;
            };
            for change in completed_stages(&ring, &reports) {
                // After a failure, the next poll repeats the request if it is still needed.
                ring_requests.submit(Caller::Node, AdminRequest::Keyspace(change), Box::new(drop));
            }
        };
        queries.reports(REPORT_TIMEOUT_MS, Box::new(on_reports));
    }
}

/// Returns the requests that end the stages which are complete. Every member must have reported
/// under `ring`: one that is down may have the only copy of a write, or return with the old n.
fn completed_stages(ring: &Ring, reports: &BTreeMap<NodeName, Report>) -> Vec<KeyspaceChange> {
    let id = ring.id();
    let members = ring.members.iter();
    let members = members.filter(|(_, member)| member.status != Status::Joining);
    let current = members.map(|(node, _)| reports.get(node).filter(|it| it.ring == Some(id)));
    let Some(current) = current.collect::<Option<Vec<&Report>>>() else {
        return Vec::new();
    };
    let is_copied = current.iter().all(|report| report.is_backfilled);
    let complete = ring
        .keyspaces
        .all()
        .filter(|(_, it)| is_copied || !it.is_copying());
    let end = |(_, keyspace): (u32, &rkv_ring::keyspace::Keyspace)| {
        let (name, change) = (keyspace.name.clone(), keyspace.replica_change?);
        Some(KeyspaceChange::EndStage { name, change })
    };
    complete.filter_map(end).collect()
}

#[cfg(test)]
mod tests {
    use rkv_ring::keyspace::ChangeStage;

    use super::*;
    use crate::test_node::{Foundation, ring_of_three};

    #[test]
    fn copying_ends_only_when_every_member_has_finished_under_this_ring() {
        let mut ring = ring_of_three();
        let report = Foundation::new(&ring).node.host().report();
        // Only the claimant can begin a change, so decode one: stage, epoch, old n, r and w.
        let change = rmp_serde::to_vec(&(ChangeStage::Copying, ring.epoch, 1, 1, 1)).unwrap();
        let default = ring.keyspaces.0.get_mut(&0).unwrap();
        default.replica_change = Some(rmp_serde::from_slice(&change).unwrap());
        let completed = |members: &[&str], reported_ring, is_backfilled| {
            let mut report = report.clone();
            (report.ring, report.is_backfilled) = (reported_ring, is_backfilled);
            let reports = members.iter().map(|name| ((*name).into(), report.clone()));
            completed_stages(&ring, &reports.collect()).len()
        };
        let (all, current) = (["a", "b", "c"], Some(ring.id()));
        assert_eq!(completed(&all, current, true), 1);
        assert_eq!(completed(&all, current, false), 0);
        assert_eq!(completed(&all, None, true), 0);
        assert_eq!(completed(&all[..2], current, true), 0);
    }
}
