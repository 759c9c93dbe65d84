//! The operator of runs with services, which makes one planned change after another. A change may
//! begin while the handoffs of the previous one are still running.

use rand::RngExt;
use rand::seq::IndexedRandom;
use rkv_ring::cluster::AdminRequest;
use rkv_ring::{PartitionCount, Ring, Status};

use super::ServiceEvent;
use crate::ServiceScenario;
use crate::world::{SimEvent, World};

const REQUEST_INTERVAL_MS: u64 = 200;
/// During handoffs, one in this many of the operator's steps begins the next change.
const OVERLAP_ONE_IN: u32 = 8;
const PARTITION_COUNTS: [u16; 2] = [8, 16];

/// A change of the ring.
#[derive(Debug, Clone)]
pub(super) enum Change {
    Join(Vec<usize>),
    Leave(usize),
    Resize(PartitionCount),
}

impl World {
    /// Chooses the initial members. The other nodes count as having left until they join.
    pub(super) fn plan_first_joins(&mut self) {
        let fewest = self.min_members().max(self.nodes.len().saturating_sub(2));
        let members = self.rng.random_range(fewest..=self.nodes.len());
        for node in &mut self.nodes[members..] {
            node.left = true;
        }
        self.services.change = Some(Change::Join((1..members).collect()));
    }

    /// Returns the smallest size of the cluster. Below three nodes, one power cut can lose data.
    fn min_members(&self) -> usize {
        if self.options.services == Some(ServiceScenario::Planned) {
            1
        } else {
            3
        }
    }

    /// Stages or commits the current change, or begins the next one.
    pub(super) fn advance_planned_change(&mut self) {
        self.push(
            REQUEST_INTERVAL_MS,
            SimEvent::Service(ServiceEvent::Operator),
        );
        let ring = self.newest_member_ring();
        let Some(&contact) = self.serving_members().choose(&mut self.rng) else {
            return;
        };
        let Some(change) = self.services.change.clone() else {
            return self.begin_planned_change(&ring);
        };
        let mut requests = self.staging_requests(&change, &ring, contact);
        if requests.is_empty() {
            self.services.change = None;
        } else if (self.now() / REQUEST_INTERVAL_MS).is_multiple_of(2) {
            requests = vec![(contact, self.commit())];
        }
        for (node, request) in requests {
            if self.is_reachable(node) {
                self.log(|| format!("{} receives {request:?}", self.nodes[node].name));
                self.with(node, |node_core| node_core.admin(request, Box::new(|_| ())));
            }
        }
    }

    /// Returns the requests that stage `change`, each with its node. Empty once `ring` shows it.
    fn staging_requests(
        &self,
        change: &Change,
        ring: &Ring,
        contact: usize,
    ) -> Vec<(usize, AdminRequest)> {
        match *change {
            Change::Join(ref nodes) => {
                let peer = self.identity(contact).addresses.peer;
                let joiners = nodes
                    .iter()
                    .filter(|node| !self.is_full_member(ring, **node));
                joiners
                    .map(|node| (*node, AdminRequest::Join { peer: peer.clone() }))
                    .collect()
            }
            Change::Leave(node) if self.is_full_member(ring, node) => {
                let node = self.nodes[node].name.clone();
                vec![(contact, AdminRequest::Leave { node })]
            }
            Change::Resize(partitions) if ring.partitions != partitions => {
                vec![(contact, AdminRequest::Resize { partitions })]
            }
            Change::Leave(_) | Change::Resize(_) => Vec::new(),
        }
    }

    fn is_full_member(&self, ring: &Ring, node: usize) -> bool {
        let member = ring.members.get(&self.nodes[node].name);
        member.is_some_and(|member| member.status == Status::Valid)
    }

    fn begin_planned_change(&mut self, ring: &Ring) {
        if self.options.services == Some(ServiceScenario::CutLink) {
            return self.cut_one_link(ring);
        }
        let awaits_handoffs = !ring.moves.is_empty() && !self.rng.random_ratio(1, OVERLAP_ONE_IN);
        if self.healed || awaits_handoffs || self.services.restart.is_some() || !self.all_run() {
            return;
        }
        let members =
            Vec::from_iter((0..self.nodes.len()).filter(|node| self.is_full_member(ring, *node)));
        let member = members[self.rng.random_range(0..members.len())];
        let spare = self.nodes.iter().position(|node| node.boot == 0);
        let change = match (self.rng.random_range(0..7), spare) {
            (0 | 1, Some(node)) => {
                // A node can join only with the cluster's number of partitions.
                self.options.partitions = ring.partitions.get();
                self.nodes[node].left = false;
                self.start(node);
                self.count("late join");
                Change::Join(vec![node])
            }
            (2, _) if members.len() > self.min_members() => Change::Leave(member),
            (3 | 4, _) => {
                let count =
                    PARTITION_COUNTS[usize::from(ring.partitions.get() == PARTITION_COUNTS[0])];
                Change::Resize(PartitionCount::new(count).expect("a power of two"))
            }
            _ => return self.begin_restart(member),
        };
        self.services.change = Some(change);
    }
}
