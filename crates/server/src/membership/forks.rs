//! Isolates the peers whose ring is on another [branch](rkv_ring::ring::ancestry) of the
//! history.
//!
//! A node announces its branch in the first message of every connection, and to one peer per
//! second. A member on a conflicting branch counts as down, and an operator chooses the branch to
//! keep.
//!
//! **Invariant:** after a conflicting announcement, only a peer's messages about the ring are
//! accepted. In all others, the number of a keyspace or a group may mean something else.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::{Mutex, RwLock};
use rkv_kv::NodeCore;
use rkv_messages::alarm::AlarmKind;
use rkv_messages::message::Message;
use rkv_ring::cluster::{Body, ClusterMessage, Identity};
use rkv_ring::ring::ancestry::Branch;
use rkv_ring::ring::outranks;
use rkv_ring::{Epoch, Incarnation, NodeName, Ring};
use rkv_wire::handshake::PeerInfo;

use crate::env::liveness::Liveness;

const ANNOUNCE_INTERVAL_MS: u64 = 1_000;

/// This node's branch, and the peers that conflict with it.
pub(crate) struct ForkGuard {
    me: Identity,
    branch: Mutex<Branch>,
    /// The incarnation and the lineage of each conflicting peer.
    forked: RwLock<BTreeMap<NodeName, (Incarnation, u64)>>,
    review: Mutex<Review>,
}

/// The results of the previous review.
#[derive(Default)]
struct Review {
    /// The number of the interval in which the branch was last announced.
    round: u64,
    /// The members that count as down.
    members: BTreeSet<NodeName>,
}

impl ForkGuard {
    pub(crate) fn new(me: Identity, ring: &Ring) -> ForkGuard {
        ForkGuard {
            me,
            branch: Mutex::new(Branch::of(ring, ring.digest())),
            forked: RwLock::default(),
            review: Mutex::default(),
        }
    }

    pub(crate) fn adopt(&self, ring: &Ring) {
        *self.branch.lock() = Branch::of(ring, ring.digest());
    }

    /// Returns the announcement. To an older release it is a pull that no ring can satisfy.
    pub(crate) fn announcement(&self) -> Message {
        let branch = self.branch.lock().clone();
        Message::Cluster(Box::new(ClusterMessage {
            incarnation: self.me.incarnation,
            boot: self.me.boot,
            peer: self.me.addresses.peer.clone(),
            body: Body::PullRing {
                cluster: branch.id.cluster,
                lineage: u64::MAX,
                have: Epoch(u64::MAX),
            },
            branch: Some(Box::new(branch)),
        }))
    }

    /// Records the branch of a verified peer. Returns whether it conflicts with this node's.
    pub(crate) fn observe(&self, peer: &PeerInfo, branch: &Branch) -> bool {
        let conflicts = self.branch.lock().conflicts_with(branch);
        let mut forked = self.forked.write();
        match conflicts {
            true => forked.insert(peer.name.clone(), (peer.incarnation, branch.id.lineage)),
            false => forked.remove(&peer.name),
        };
        conflicts
    }

    pub(crate) fn isolates(&self, peer: &PeerInfo) -> bool {
        let forked = self.forked.read();
        (forked.get(&peer.name)).is_some_and(|(incarnation, _)| *incarnation == peer.incarnation)
    }

    /// Updates the alarm, the liveness of members and whether this node serves. Returns the peers
    /// that are due an announcement.
    pub(crate) fn review(&self, node_core: &NodeCore, liveness: &Liveness) -> Vec<NodeName> {
        let view = node_core.view();
        let ring = view.ring();
        let mut forked = self.forked.read().clone();
        forked.retain(|node, (incarnation, _)| match ring.members.get(node) {
            Some(member) => member.incarnation == *incarnation,
            None => !liveness.is_down(node),
        });
        let members = forked.keys().filter(|it| ring.members.contains_key(*it));
        let members: BTreeSet<NodeName> = members.cloned().collect();
        let this_side = || 1 + view.peers().filter(|it| !members.contains(*it)).count();
        let must_yield = !members.is_empty()
            && (members.len() > this_side()
                || (forked.values()).any(|(_, lineage)| outranks(*lineage, ring.lineage)));
        node_core.join_gate().set_forked(must_yield);
        // A copy from before the node had peers lists none of them, but also rejects requests.
        let rejects_requests = node_core.join_gate().awaits_join();
        report(node_core, forked.keys(), rejects_requests);

        let mut review = self.review.lock();
        for node in members.symmetric_difference(&review.members) {
            liveness.set_forked(node, members.contains(node), |up| {
                node_core.suspect(node, up)
            });
        }
        review.members = members;
        let round = node_core.now_ms() / ANNOUNCE_INTERVAL_MS;
        if std::mem::replace(&mut review.round, round) == round {
            return Vec::new();
        }
        let peers = view.peers().chain(ring.removed.iter().map(|it| &it.node));
        let peers: Vec<&NodeName> = peers.filter(|it| liveness.is_heard(it)).collect();
        let turn = (self.me.incarnation.0 as usize).wrapping_add(round as usize);
        let next = turn.checked_rem(peers.len()).map(|at| peers[at].clone());
        let forked = forked.into_keys().filter(|it| liveness.is_heard(it));
        forked.chain(next).collect()
    }
}

fn report<'a>(node_core: &NodeCore, forked: impl Iterator<Item = &'a NodeName>, must_yield: bool) {
    let (host, me) = (node_core.host(), node_core.me());
    let others = Vec::from_iter(forked.map(NodeName::as_str)).join(", ");
    if others.is_empty() {
        host.alarms().clear(AlarmKind::RingForked);
        return;
    }
    let (consequence, obsolete) = match must_yield {
        true => ("rejects requests", me.as_str()),
        false => ("exchanges no data with that side", others.as_str()),
    };
    let problem = format!(
        "the ring has forked from that of {others} after a rollback or a forced recovery, so this \
         node {consequence}"
    );
    let remedy = format!(
        "keep one side; to give up that of {obsolete}: stop its nodes, save their keys with `rkv \
         salvage`, and join them again with empty data directories"
    );
    if host
        .alarms()
        .raise(AlarmKind::RingForked, problem.clone(), &remedy)
    {
        tracing::warn!("{problem}; {remedy}");
    }
}
