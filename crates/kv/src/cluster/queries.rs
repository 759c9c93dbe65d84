//! Sends a query to every reachable member, and collects the replies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rkv_messages::message::{Message, Report, RequestId};
use rkv_ring::{NodeName, Status};
use rkv_storage::stall_factor;

use super::gather::{Gatherer, Suffices};
use super::repair::{ByNode, RepairRequest, RepairStatus};
use crate::coordinate::{Coordinator, ReadKind};
use crate::environment::Done;
use crate::local_node::LocalNode;

/// Timeout for the members' anti-entropy status.
const REPAIR_TIMEOUT_MS: u64 = 2_000;

component! {
    /// The queries that await replies from other members.
    pub struct ClusterQueries {
        node: Arc<LocalNode>,
        coordinator: Arc<Coordinator>,
    }
    state {
        reports: Gatherer<Report>,
        repairs: Gatherer<RepairStatus>,
    }
}

impl ClusterQueries {
    /// Requests a report from every reachable member. Calls `done` when all have replied or the
    /// timeout expires.
    pub fn reports(&self, timeout_ms: u64, done: Done<BTreeMap<NodeName, Report>>) {
        self.gather_reports(self.peers_up(), timeout_ms, None, done);
    }

    /// Like [`ClusterQueries::reports`], but queries the nodes whose join is staged. Their reports
    /// describe the clusters that they still belong to.
    #[doc(hidden)]
    pub fn joiners_reports(&self, timeout_ms: u64, done: Done<BTreeMap<NodeName, Report>>) {
        let view = self.node.view();
        let members = view.ring().members.iter();
        let joiners = members.filter(|(node, member)| {
            member.status == Status::Joining && *node != view.me() && !view.is_down(node)
        });
        let joiners = joiners.map(|(node, _)| node.clone()).collect();
        self.gather_reports(joiners, timeout_ms, None, done);
    }

    fn peers_up(&self) -> BTreeSet<NodeName> {
        self.node.view().peers_up().cloned().collect()
    }

    /// Like [`ClusterQueries::reports`], but does not wait for distant, slow or overdue members if
    /// the reports of the others satisfy `are_enough`.
    pub(crate) fn prompt_reports(
        &self,
        timeout_ms: u64,
        are_enough: impl Fn(&BTreeMap<NodeName, Report>) -> bool + Send + 'static,
        done: Done<BTreeMap<NodeName, Report>>,
    ) {
        let (coordinator, began_ms) = (self.coordinator.clone(), self.node.now_ms());
        let suffices: Suffices<Report> = Box::new(move |reports, missing| {
            let (order, now_ms) = (coordinator.order().load(), coordinator.now().ms());
            let is_late = |node| {
                order.is_lagging(node, now_ms)
                    || now_ms >= began_ms + order.hedge_ms(ReadKind::Range, node, now_ms)
            };
            missing.iter().all(is_late) && are_enough(reports)
        });
        self.gather_reports(self.peers_up(), timeout_ms, Some(suffices), done);
    }

    fn gather_reports(
        &self,
        peers: BTreeSet<NodeName>,
        timeout_ms: u64,
        suffices: Option<Suffices<Report>>,
        done: Done<BTreeMap<NodeName, Report>>,
    ) {
        let local = BTreeMap::from([(self.node.me().clone(), self.node.host().report())]);
        let id = self.coordinator.fresh_id();
        let until_ms = self.node.now_ms() + stall_factor::scale_ms(timeout_ms);
        self.reports
            .wait(id, peers.clone(), until_ms, local, suffices, done);
        for peer in peers {
            self.node.env().send(&peer, Message::AskReport { id });
        }
    }

    /// Sends `request` to the reachable members that it selects, and calls `done` with the replies
    /// that arrive in time.
    pub fn repair(&self, request: &RepairRequest, done: Done<ByNode>) {
        let (view, me) = (self.node.view(), self.node.me());
        let mut local = ByNode::new();
        if request.selects(me) {
            local.insert(me.clone(), request.execute(self.node.host()));
        }
        let peers = view.peers_up().filter(|peer| request.selects(peer));
        let peers: BTreeSet<NodeName> = peers.cloned().collect();
        let id = self.coordinator.fresh_id();
        let until_ms = self.node.now_ms() + stall_factor::scale_ms(REPAIR_TIMEOUT_MS);
        self.repairs
            .wait(id, peers.clone(), until_ms, local, None, done);
        for peer in peers {
            let message = Message::AskRepair {
                id,
                ring: view.id(),
                partition: request.partition,
                begin: request.begin,
            };
            self.node.env().send(&peer, message);
        }
    }

    /// Handles a member's reply to [`ClusterQueries::reports`].
    pub(crate) fn report_received(&self, from: &NodeName, id: RequestId, report: Report) {
        self.reports.record_reply(from, id, report);
    }

    /// Handles a member's reply to [`ClusterQueries::repair`].
    pub(crate) fn repair_received(&self, from: &NodeName, id: RequestId, status: RepairStatus) {
        self.repairs.record_reply(from, id, status);
    }

    /// Stops waiting for a suspected member.
    pub(crate) fn suspect(&self, peer: &NodeName) {
        self.reports.suspect(peer);
        self.repairs.suspect(peer);
    }

    /// Completes the queries that have timed out.
    pub(crate) fn expire(&self, now_ms: u64) {
        self.reports.expire(now_ms);
        self.repairs.expire(now_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_node::{Foundation, callback, ring_of_three};

    #[test]
    fn reports_are_requested_from_live_members_only() {
        let base = Foundation::new(&ring_of_three());
        base.node.host().set_liveness(&"b".into(), true);
        base.node.host().set_liveness(&"c".into(), false);
        let queries = ClusterQueries::new(&base.node, &base.coordinator);
        let (done, reports) = callback();
        queries.reports(1_000, done);
        while let Some((_, to, message)) = base.network.take(|_| true) {
            if let Message::AskReport { id } = message {
                queries.report_received(&to, id, base.node.host().report());
            }
        }
        let members: Vec<NodeName> = reports.try_recv().unwrap().into_keys().collect();
        assert_eq!(members, ["a".into(), "b".into()]);
    }
}
