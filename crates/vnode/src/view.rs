//! This node's view of the ring and of its members' liveness.
//!
//! A view is an immutable snapshot, replaced when a ring is adopted or a member's liveness changes.
//! Requests read it without a lock.
//!
//! Another member is up, down or unknown. It is unknown after this node boots and when a ring first
//! lists it. An unknown member is not treated as down: it receives requests, which reveal its
//! state. But no decision relies on it being up.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use rkv_messages::message::{Message, RequestId, Role, ServiceId, VnodeId};
use rkv_messages::service::VnodeRequest;
use rkv_ring::preflist::{self, Preflist};
use rkv_ring::walk::Walk;
use rkv_ring::{
    DEFAULT_KEYSPACE, FlushWatermarks, Move, NodeName, Partition, Ring, RingId, Slot, Status,
};

#[doc(hidden)]
pub use crate::compat::view_names::*;

/// The key-value service.
const KEY_VALUE: ServiceId = ServiceId(1);

/// The services that a program runs: their names by ID.
pub type ServiceNames = BTreeMap<ServiceId, String>;

/// One node's view of the cluster.
pub struct View {
    me: NodeName,
    by_ring: Arc<ByRing>,
    /// Whether each other node is up. Nodes of unknown liveness are absent.
    liveness: BTreeMap<NodeName, bool>,
    /// The latest ring that each member is known to use.
    seen: BTreeMap<NodeName, RingId>,
    /// The services of each node that has announced them.
    offered: Arc<BTreeMap<NodeName, ServiceNames>>,
    /// The preference list of each partition, computed on first use.
    preflists: Box<[OnceLock<Arc<Preflist>>]>,
    /// The distinct owners of each partition, computed on first use.
    owners: Box<[OnceLock<Vec<NodeName>>]>,
    /// Whether all nodes have announced the same services, as they have outside of a deployment.
    is_uniform: OnceLock<bool>,
}

/// Data derived from the ring alone and cached because every request needs it.
struct ByRing {
    ring: Arc<Ring>,
    id: RingId,
    walk: Arc<Walk>,
    floors: FlushWatermarks,
    /// See [`View::floors_of`].
    service_floors: FlushWatermarks,
    /// Whether this node may own partitions and coordinate requests.
    serves: bool,
    /// Whether this node is an owner, per partition.
    owns: Box<[bool]>,
    /// Whether this node holds the first two positions, or the only one, of some replica set.
    holds_rows: bool,
}

/// Returns the watermarks with that of `default` under the number 0, if it has another number.
fn service_floors(ring: &Ring) -> Option<FlushWatermarks> {
    let number = Some(ring.keyspaces.default_number()).filter(|it| *it != DEFAULT_KEYSPACE)?;
    let mut table = ring.keyspaces.clone();
    table.0.insert(DEFAULT_KEYSPACE, table.0[&number].clone());
    Some(table.floors())
}

impl ByRing {
    fn new(me: &NodeName, ring: Arc<Ring>, walk: Arc<Walk>, floors: FlushWatermarks) -> ByRing {
        let member = ring.members.get(me);
        let is_mine = |row: &Vec<NodeName>| row.iter().take(2).all(|node| node == me);
        ByRing {
            service_floors: service_floors(&ring).unwrap_or_else(|| floors.clone()),
            holds_rows: ring.rows.iter().any(is_mine),
            id: ring.id(),
            serves: member.is_some_and(|m| matches!(m.status, Status::Valid | Status::Leaving)),
            owns: ring
                .partitions
                .partitions()
                .map(|partition| ring.owns(me, partition))
                .collect(),
            ring,
            walk,
            floors,
        }
    }
}

impl View {
    /// Creates the view of node `me`, with no knowledge of other nodes.
    pub fn new(me: NodeName, ring: Arc<Ring>) -> View {
        let walk = Arc::new(Walk::of(&ring));
        let floors = ring.keyspaces.floors();
        let by_ring = ByRing::new(&me, ring, walk, floors);
        let (liveness, seen, offered) = Default::default();
        View::assemble(me, by_ring.into(), liveness, seen, offered)
    }

    fn assemble(
        me: NodeName,
        by_ring: Arc<ByRing>,
        liveness: BTreeMap<NodeName, bool>,
        seen: BTreeMap<NodeName, RingId>,
        offered: Arc<BTreeMap<NodeName, ServiceNames>>,
    ) -> View {
        let partitions = by_ring.ring.partitions.partitions();
        View {
            me,
            preflists: partitions.map(|_| OnceLock::new()).collect(),
            owners: by_ring.ring.rows.iter().map(|_| OnceLock::new()).collect(),
            is_uniform: OnceLock::new(),
            by_ring,
            liveness,
            seen,
            offered,
        }
    }

    /// Returns this view with a newer ring.
    pub fn with_ring(&self, ring: Arc<Ring>) -> View {
        let before = &*self.by_ring;
        let walk = match before.walk.is_of(&ring) {
            true => before.walk.clone(),
            false => Arc::new(Walk::of(&ring)),
        };
        let mut floors = ring.keyspaces.floors();
        if floors == before.floors {
            floors = before.floors.clone();
        }
        let me = self.me.clone();
        let by_ring = ByRing::new(&me, ring, walk, floors);
        let (liveness, seen, offered) = (
            self.liveness.clone(),
            self.seen.clone(),
            self.offered.clone(),
        );
        View::assemble(me, by_ring.into(), liveness, seen, offered)
    }

    /// Returns this view with `node` marked as up or down.
    pub fn with_node(&self, node: &NodeName, up: bool) -> View {
        let mut liveness = self.liveness.clone();
        liveness.insert(node.clone(), up);
        self.with_peers(liveness, self.seen.clone())
    }

    /// Returns this view with `node` known to use the ring `id`.
    pub fn with_seen(&self, node: &NodeName, id: RingId) -> View {
        let mut seen = self.seen.clone();
        seen.insert(node.clone(), id);
        self.with_peers(self.liveness.clone(), seen)
    }

    /// Returns this view with the given liveness and ring knowledge.
    fn with_peers(
        &self,
        liveness: BTreeMap<NodeName, bool>,
        seen: BTreeMap<NodeName, RingId>,
    ) -> View {
        let (me, by_ring, offered) = (self.me.clone(), self.by_ring.clone(), self.offered.clone());
        View::assemble(me, by_ring, liveness, seen, offered)
    }

    /// Returns this view with the services that `node` has announced.
    pub fn with_offered(&self, node: &NodeName, services: ServiceNames) -> View {
        let mut offered = BTreeMap::clone(&self.offered);
        offered.insert(node.clone(), services);
        View {
            offered: offered.into(),
            ..self.with_peers(self.liveness.clone(), self.seen.clone())
        }
    }

    /// Returns the services of `node`, if known.
    pub fn offered(&self, node: &NodeName) -> Option<&ServiceNames> {
        self.offered.get(node)
    }

    /// Returns the ID of the service `name`, if any member runs it.
    pub fn service_named(&self, name: &str) -> Option<ServiceId> {
        let all = self.offered.values().flatten();
        let mut named = all.filter(|(_, service_name)| *service_name == name);
        named.next().map(|(service, _)| *service)
    }

    /// Returns whether `node` runs `service` under the same name as this node. A node that has not
    /// announced its services is assumed to run it.
    pub fn offers(&self, node: &NodeName, service: ServiceId) -> bool {
        let Some(offered) = self.offered.get(node) else {
            return true;
        };
        let local = self.offered.get(&self.me);
        let local = local.and_then(|local| local.get(&service));
        let theirs = offered.get(&service);
        theirs.is_some_and(|theirs| local.is_none_or(|local| local == theirs))
    }

    /// Returns whether `node` runs the service `name` under this number, or has not announced its
    /// services yet. Unlike [`offers`](View::offers), this does not depend on the local program.
    pub fn offers_named(&self, node: &NodeName, service: ServiceId, name: &str) -> bool {
        let offered = self.offered.get(node);
        offered.is_none_or(|offered| offered.get(&service).is_some_and(|theirs| theirs == name))
    }

    /// Returns the owners of the replica's partition that run its service.
    pub fn owners_of(&self, vnode_id: VnodeId) -> Vec<NodeName> {
        let mut owners = self.owners(vnode_id.partition);
        owners.retain(|node| self.offers(node, vnode_id.service));
        owners
    }

    /// Like [`View::owners_of`], for a service that this node runs. It rarely allocates.
    pub(crate) fn owners_of_local(&self, vnode_id: VnodeId) -> Cow<'_, [NodeName]> {
        let is_uniform = || {
            self.offered
                .values()
                .all(|names| Some(names) == self.offered(&self.me))
        };
        let owners = &self.owners[vnode_id.partition.index()];
        match self.is_uniform.get_or_init(is_uniform) {
            true => Cow::Borrowed(owners.get_or_init(|| self.owners(vnode_id.partition))),
            false => Cow::Owned(self.owners_of(vnode_id)),
        }
    }

    /// Like [`View::owners_of`], for the first `n` positions of the replica set. `None` means all.
    pub fn first_owners_of(&self, vnode_id: VnodeId, n: Option<u8>) -> Vec<NodeName> {
        let row = self.ring().row(vnode_id.partition);
        let first = &row[..n.map_or(row.len(), |n| row.len().min(n.into()))];
        let mut owners = self.owners_of(vnode_id);
        owners.retain(|node| first.contains(node));
        owners
    }

    /// Returns [`View::owners_of`] without this node.
    pub fn others_of(&self, vnode_id: VnodeId) -> Vec<NodeName> {
        let mut owners = self.owners_of(vnode_id);
        owners.retain(|node| *node != self.me);
        owners
    }

    /// Returns this node's name.
    pub fn me(&self) -> &NodeName {
        &self.me
    }

    /// Returns the ring used for routing.
    pub fn ring(&self) -> &Arc<Ring> {
        &self.by_ring.ring
    }

    /// Returns the partition count that replica IDs refer to, or 0 if the ring was never resized.
    /// Messages about replicas are accepted only if they carry the same value.
    pub fn numbered(&self) -> u16 {
        let ring = self.ring();
        match ring.resized {
            true => ring.partitions.get(),
            false => 0,
        }
    }

    /// Returns the flush watermarks of all keyspaces.
    pub fn floors(&self) -> &FlushWatermarks {
        &self.by_ring.floors
    }

    /// Returns the flush watermarks that apply to a service's entries.
    ///
    /// **Invariant:** the number 0 never counts as dropped for a custom service, whose entries stay
    /// under it when `default` is replaced.
    pub(crate) fn floors_of(&self, service: ServiceId) -> &FlushWatermarks {
        match service {
            KEY_VALUE => self.floors(),
            _ => &self.by_ring.service_floors,
        }
    }

    /// Returns the number under which a service stores the entries of the keyspace `default`.
    pub(crate) fn default_of(&self, service: ServiceId) -> u32 {
        match service {
            KEY_VALUE => self.ring().keyspaces.default_number(),
            _ => DEFAULT_KEYSPACE,
        }
    }

    /// Returns the ring's ID, which fences requests.
    pub fn id(&self) -> RingId {
        self.by_ring.id
    }

    /// Returns whether this node may hold all of the first `n` positions of some replica set.
    pub fn may_be_alone(&self, n: u8) -> bool {
        n == 1 || self.by_ring.holds_rows
    }

    /// Returns whether this node is a member that may own partitions and coordinate requests.
    pub fn serves(&self) -> bool {
        self.by_ring.serves
    }

    /// Returns whether `node` is up, or `None` if that is not known yet.
    pub fn known(&self, node: &NodeName) -> Option<bool> {
        match *node == self.me {
            true => Some(true),
            false => self.liveness.get(node).copied(),
        }
    }

    /// Returns whether `node` is known to be up.
    pub fn is_up(&self, node: &NodeName) -> bool {
        self.known(node) == Some(true)
    }

    /// Returns whether `node` is suspected to be down. A node of unknown liveness is not.
    #[doc(hidden)]
    pub fn is_down(&self, node: &NodeName) -> bool {
        self.known(node) == Some(false)
    }

    /// Returns the other members whose liveness is unknown.
    pub fn untried(&self) -> impl Iterator<Item = &NodeName> {
        self.peers()
            .filter(|node| !self.liveness.contains_key(*node))
    }

    /// Returns whether a majority of the members that hold data is known to be up, counting this
    /// node.
    pub fn hears_majority(&self) -> bool {
        let members = self.by_ring.ring.members.iter();
        let holds_data = |status| matches!(status, Status::Valid | Status::Leaving);
        let holders = members.filter(|(_, member)| holds_data(member.status));
        let (up, others): (Vec<_>, Vec<_>) = holders.partition(|(name, _)| self.is_up(name));
        up.len() > others.len()
    }

    /// Returns the latest ring that `node` is known to use.
    pub fn seen(&self, node: &NodeName) -> Option<RingId> {
        if *node == self.me {
            Some(self.by_ring.id)
        } else {
            self.seen.get(node).copied()
        }
    }

    /// Returns the other members that are known to be up.
    pub fn peers_up(&self) -> impl Iterator<Item = &NodeName> {
        self.peers().filter(|node| self.is_up(node))
    }

    /// Returns the other members, except joining ones.
    pub fn peers(&self) -> impl Iterator<Item = &NodeName> {
        let members = self.by_ring.ring.members.iter();
        members
            .filter(|(name, m)| m.status != Status::Joining && **name != self.me)
            .map(|(name, _)| name)
    }

    /// Returns whether every reachable member uses this ring or a newer one.
    pub fn all_reachable_agree(&self) -> bool {
        self.peers_up().all(|node| {
            self.seen(node)
                .is_some_and(|seen| seen == self.by_ring.id || seen.supersedes(&self.by_ring.id))
        })
    }

    /// Returns whether this node is an owner of `partition`.
    pub fn owns(&self, partition: Partition) -> bool {
        self.by_ring.owns[partition.index()]
    }

    /// Returns the distinct owners of `partition` in replica set order.
    pub fn owners(&self, partition: Partition) -> Vec<NodeName> {
        let mut owners: Vec<NodeName> = Vec::with_capacity(usize::from(self.by_ring.ring.replicas));
        for node in self.by_ring.ring.row(partition) {
            if !owners.contains(node) {
                owners.push(node.clone());
            }
        }
        owners
    }

    /// Returns the current preference list of `partition`.
    pub fn preflist(&self, partition: Partition) -> &Arc<Preflist> {
        self.preflists[partition.index()].get_or_init(|| {
            Arc::new(preflist::preflist(
                &self.by_ring.ring,
                &self.by_ring.walk,
                partition,
                |node| !self.is_down(node),
            ))
        })
    }

    /// Returns the message that carries `request` to another owner of `vnode_id` under this ring.
    pub(crate) fn vnode_request(
        &self,
        vnode_id: VnodeId,
        id: RequestId,
        request: &VnodeRequest,
        timeout_ms: u64,
    ) -> Message {
        let (command, body) = request.to_command();
        Message::Command {
            id,
            service: vnode_id.service,
            slot: Slot(*self.ring().partitions.slots(vnode_id.partition).start()),
            ring: self.id(),
            role: Role::Owner,
            within_ms: u32::try_from(timeout_ms).unwrap_or(u32::MAX),
            command,
            body,
        }
    }

    /// Returns the name of a service that this node runs.
    pub(crate) fn local_name(&self, service: ServiceId) -> &str {
        let name = self.offered(&self.me).and_then(|names| names.get(&service));
        name.map_or("", String::as_str)
    }

    /// Returns whether an operator has paused a service that this node runs.
    pub(crate) fn is_paused(&self, service: ServiceId) -> bool {
        let paused = &self.ring().paused_services;
        !paused.is_empty() && paused.contains(self.local_name(service))
    }

    /// Returns whether this node is the source of `handoff` and the target runs `service`.
    pub(crate) fn hands_off(&self, handoff: &Move, service: ServiceId) -> bool {
        handoff.from == self.me && self.offers(&handoff.to, service)
    }
}

#[cfg(test)]
mod tests {
    use rkv_ring::{ClusterId, Member, PartitionCount};

    use super::*;

    #[test]
    fn newly_joined_member_becomes_a_fallback() {
        let q = PartitionCount::new(8).unwrap();
        let me = Member::for_test(1, Status::Valid);
        let mut ring = Ring::found(ClusterId(1), "test", q, 3, "a".into(), me);
        let alone = View::new("a".into(), Arc::new(ring.clone()));
        ring.members
            .insert("b".into(), Member::for_test(2, Status::Joining));
        let joining = alone.with_ring(Arc::new(ring.clone()));
        ring.members
            .insert("b".into(), Member::for_test(2, Status::Valid));
        let joined = joining.with_ring(Arc::new(ring));
        let fallbacks = |view: &View| view.preflist(Partition(0)).fallbacks.clone();
        assert!(fallbacks(&alone).is_empty() && fallbacks(&joining).is_empty());
        assert_eq!(fallbacks(&joined), ["b".into()]);
    }
}
