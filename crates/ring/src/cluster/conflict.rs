//! Detects that another cluster lists this node as a member.
//!
//! A member that restarts on an empty data directory is a new cluster of one, at an address to
//! which the clients of its former cluster still connect. The former members keep gossiping with
//! that address, so the node hears of them and pulls their ring. If that ring lists it, it persists
//! the ring, and so remembers the conflict while those members are down.
//!
//! The clients reconnect sooner than the members do. A node therefore *listens* for a short time
//! after its start, and its driver keeps it from serving meanwhile unless it has data. The members
//! may also be down, so the cluster of a new data directory stays *provisional* until it has peers
//! or an operator confirms it.
//!
//! The same holds for a copy of the directory from before the node had peers. If the node has
//! bootstrapped the cluster, the "other cluster" is a later state of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::message::{Body, GossipState};
use super::{Cluster, Effect, Target};
use crate::member::{NodeName, Status};
use crate::ring::{ClusterId, Epoch, Ring, RingId};

/// Minimum interval between pulls of other clusters' rings.
const PULL_INTERVAL_MS: u64 = 1_000;

/// The entries in another cluster's ring that count as a conflict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ConflictScope {
    /// None: the rings of other clusters are not examined.
    #[default]
    Off,
    /// A member with this node's name and peer address. While this node is a cluster of one, the
    /// address suffices: the host that replaces a member's may have another name.
    SameAddress,
    /// Also a member with this node's name at another address, while this node is a cluster of
    /// one. Suits a node with seeds, which is meant to be part of their cluster.
    AnyAddress,
}

/// Another cluster that lists this node as a member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    /// Its members that are not known to have been recreated.
    pub members: Vec<NodeName>,
    /// Whether this node must reject requests. A cluster of several nodes keeps serving unless the
    /// other can still have a majority, so that a forgotten node cannot stop its successor.
    pub rejects_requests: bool,
}

/// This node's knowledge of the nodes outside its cluster.
#[derive(Debug, Default)]
pub(super) struct Outsiders {
    /// The gossiped state of each.
    states: BTreeMap<NodeName, GossipState>,
    /// The latest ring of each other cluster that has been examined.
    examined: BTreeMap<ClusterId, RingId>,
    /// When a ring was last pulled, and the number of pulls.
    pulled: Option<(u64, usize)>,
    /// The earliest time at which this node stops listening. `None` if it is not listening.
    listens_until_ms: Option<u64>,
}

impl Outsiders {
    /// Returns whether gossip has reported a cluster of several nodes whose ring is still unknown.
    fn has_unexamined_cluster(&self) -> bool {
        let mut states = self.states.values();
        states.any(|state| state.is_asked && !self.examined.contains_key(&state.cluster))
    }
}

impl Cluster {
    /// Starts to listen for a cluster that lists this node, which should contact it by `until_ms`.
    #[doc(hidden)]
    pub fn listen_until(&mut self, until_ms: u64) {
        self.outsiders.listens_until_ms = Some(until_ms);
        self.review_listening(0);
    }

    /// Returns whether it is too early to rule out a [conflict](Cluster::conflict).
    #[doc(hidden)]
    pub fn is_listening(&self) -> bool {
        self.outsiders.listens_until_ms.is_some()
    }

    /// Returns whether this node has created its cluster at its first start, and has had neither a
    /// peer nor an operator's confirmation since. It may then be a member that has lost its disk.
    #[doc(hidden)]
    pub fn is_provisional(&self) -> bool {
        self.stored.is_provisional
    }

    /// Stops listening once this node has peers or a conflict, or else once the time has passed and
    /// the ring of each cluster that made contact has been examined.
    pub(super) fn review_listening(&mut self, now: u64) {
        let Some(until_ms) = self.outsiders.listens_until_ms else {
            return;
        };
        let is_decided = !self.stored.ring.has_sole_member() || self.stored.listed_in.is_some();
        if is_decided || now >= until_ms && !self.outsiders.has_unexamined_cluster() {
            self.outsiders.listens_until_ms = None;
        }
    }

    /// Returns the conflict with another cluster, if any.
    pub fn conflict(&self) -> Option<Conflict> {
        let other = self.stored.listed_in.as_ref()?;
        let members = self.remaining_members(other);
        let rejects_requests =
            self.stored.ring.has_sole_member() || 2 * members.len() > other.electorate().count();
        let is_up = |node: &NodeName| self.learner.heard.contains(node);
        (rejects_requests || members.iter().any(is_up)).then_some(Conflict {
            members,
            rejects_requests,
        })
    }

    /// Confirms this node's cluster and forgets the conflict at an operator's request, unless a
    /// member of the other cluster is up. The conflict is detected again if one returns. Also stops
    /// listening.
    pub(super) fn dismiss_conflict(&mut self, effects: &mut Vec<Effect>) {
        self.outsiders.listens_until_ms = None;
        let other = self.stored.listed_in.iter();
        let mut members = other.flat_map(|other| self.remaining_members(other));
        if members.any(|node| self.learner.heard.contains(&node)) {
            return;
        }
        self.forget_conflict(effects);
        if std::mem::take(&mut self.stored.is_provisional) {
            self.persist(effects);
        }
    }

    fn forget_conflict(&mut self, effects: &mut Vec<Effect>) {
        if let Some(other) = self.stored.listed_in.take() {
            self.outsiders.examined.remove(&other.cluster);
            self.persist(effects);
        }
    }

    /// Returns the members of `other` that may still belong to it.
    fn remaining_members(&self, other: &Ring) -> Vec<NodeName> {
        let remaining = other.members.iter().filter(|(name, member)| {
            let state = self.outsiders.states.get(*name);
            member.status != Status::Joining
                && !self.is_full_member(name)
                && state.is_none_or(|state| state.incarnation == member.incarnation)
        });
        remaining.map(|(name, _)| name.clone()).collect()
    }

    fn is_full_member(&self, node: &NodeName) -> bool {
        let member = self.stored.ring.members.get(node);
        member.is_some_and(|member| member.status != Status::Joining)
    }

    /// Returns whether `node` is in another cluster, or in a later ring of the cluster in which this
    /// node seems to be alone. Only a rollback causes the latter: a sole member chooses every ring.
    fn has_other_ring(&self, node: &NodeName, state: &GossipState) -> bool {
        let ring = &self.stored.ring;
        state.cluster != ring.cluster
            || (state.lineage, state.epoch) > (ring.lineage, ring.epoch)
                && ring.has_sole_member()
                && !ring.members.contains_key(node)
    }

    /// Returns whether this node is alone, and cannot learn `other` in the ordinary way.
    fn predates(&self, other: &Ring) -> bool {
        let ring = &self.stored.ring;
        ring.has_sole_member()
            && match other.cluster == ring.cluster {
                true => other.id().supersedes(&ring.id()),
                false => self.joining().is_none_or(|it| it.cluster != other.cluster),
            }
    }

    /// Records the gossiped state of `node`.
    pub(super) fn observe_outsider(
        &mut self,
        node: &NodeName,
        state: GossipState,
        effects: &mut Vec<Effect>,
    ) {
        if self.config.conflict_scope == ConflictScope::Off {
            return;
        }
        if self.has_other_ring(node, &state) {
            self.outsiders.states.insert(node.clone(), state);
        } else {
            self.outsiders.states.remove(node);
        }
        let other = self.stored.listed_in.as_ref();
        if other.is_some_and(|other| self.remaining_members(other).is_empty()) {
            self.forget_conflict(effects);
        }
    }

    /// Pulls the rings of other clusters that have changed since they were examined.
    pub(super) fn drive_conflict_check(&mut self, now: u64, effects: &mut Vec<Effect>) {
        let (at, count) = self.outsiders.pulled.unwrap_or((0, 0));
        let is_early = self.outsiders.pulled.is_some() && now < at + PULL_INTERVAL_MS;
        if is_early || self.outsiders.states.is_empty() {
            return;
        }
        let outsiders = &mut self.outsiders;
        let clusters: BTreeSet<ClusterId> =
            outsiders.states.values().map(|it| it.cluster).collect();
        outsiders.examined.retain(|id, _| clusters.contains(id));
        // The join protocol pulls the ring of the cluster being joined.
        let joined = self.stored.joining.as_ref().map(|joining| joining.cluster);
        let sources = self.outsiders.states.iter().filter(|(node, state)| {
            let examined = self.outsiders.examined.get(&state.cluster);
            state.is_asked
                && self.has_other_ring(node, state)
                && Some(state.cluster) != joined
                && self.learner.heard.contains(*node)
                && examined.is_none_or(|id| (id.lineage, id.epoch) < (state.lineage, state.epoch))
        });
        let sources: Vec<_> = sources
            .map(|(node, it)| (node.clone(), it.cluster))
            .collect();
        if sources.is_empty() {
            return;
        }
        self.outsiders.pulled = Some((now, count + 1));
        let (node, cluster) = sources[self.turn(count) % sources.len()].clone();
        let body = Body::PullRing {
            cluster,
            lineage: 0,
            have: Epoch(0),
        };
        self.send(Target::Node(node), body, effects);
    }

    /// Checks whether a chosen ring of another cluster lists this node.
    pub(super) fn examine_other_ring(&mut self, other: &Arc<Ring>, effects: &mut Vec<Effect>) {
        let (id, scope) = (other.id(), self.config.conflict_scope);
        let predates = self.predates(other);
        if id.cluster == self.stored.ring.cluster && !predates {
            return;
        }
        let examined = self.outsiders.examined.get(&id.cluster);
        if scope == ConflictScope::Off || examined.is_some_and(|previous| !id.supersedes(previous))
        {
            return;
        }
        self.outsiders.examined.insert(id.cluster, id);
        let is_alone = self.stored.ring.has_sole_member();
        let is_any_address = scope == ConflictScope::AnyAddress && is_alone;
        let is_listed = other.members.iter().any(|(name, member)| {
            let has_address = member.addresses.peer == self.me.addresses.peer;
            let is_match = match *name == self.me.name {
                true => has_address || is_any_address,
                false => has_address && is_alone,
            };
            is_match
                && member.status != Status::Joining
                && (predates || member.incarnation != self.me.incarnation)
        });
        let previous = self.stored.listed_in.as_ref();
        if previous.is_some_and(|previous| {
            previous.cluster == id.cluster && !id.supersedes(&previous.id())
        }) {
            return;
        }
        if is_listed && !self.remaining_members(other).is_empty() {
            self.stored.listed_in = Some(other.clone());
            self.persist(effects);
        } else if previous.is_some_and(|previous| previous.cluster == id.cluster) {
            self.forget_conflict(effects);
        }
    }
}
