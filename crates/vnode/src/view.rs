//! This node's view of the ring and of who is up.
//!
//! A snapshot, replaced as a whole when a ring is adopted or a suspicion changes; requests read it without a lock.
//!
//! Of another member this node knows that it is up, that it is gone, or nothing yet: after a start, or when a ring lists it for
//! the first time. A member that was not tried is not taken for dead. Requests are sent to it, and that shows how it is; but
//! nothing counts on it.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use rkv_messages::message::{CopyId, ServiceId};
use rkv_ring::preflist::{self, Preflist};
use rkv_ring::walk::Walk;
use rkv_ring::{Floors, NodeName, Partition, Ring, RingId, Status};

/// The services of a program: their names by number.
pub type Offered = BTreeMap<ServiceId, String>;

/// One node's view of the cluster.
pub struct View {
    me: NodeName,
    by_ring: Arc<ByRing>,
    /// Which other nodes are up and which are gone, as far as that is known.
    known: BTreeMap<NodeName, bool>,
    /// The latest ring that each member is known to route by.
    seen: BTreeMap<NodeName, RingId>,
    /// The services of each node's program, as far as they are known.
    offered: Arc<BTreeMap<NodeName, Offered>>,
    /// The preference list of each partition, made when first asked for.
    preflists: Box<[OnceLock<Arc<Preflist>>]>,
}

/// What follows from the ring alone, and is asked for with each request.
struct ByRing {
    ring: Arc<Ring>,
    id: RingId,
    walk: Arc<Walk>,
    floors: Floors,
    /// Whether this node is a member that may own and coordinate.
    serves: bool,
    /// By partition, whether this node stands in its row.
    owns: Box<[bool]>,
    /// Whether the first two places of some row are this node, or its only one.
    holds_rows: bool,
}

impl ByRing {
    fn new(me: &NodeName, ring: Arc<Ring>, walk: Arc<Walk>, floors: Floors) -> ByRing {
        let member = ring.members.get(me);
        let is_mine = |row: &Vec<NodeName>| row.iter().take(2).all(|node| node == me);
        ByRing {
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
    /// The view of `me` when nothing is known of anybody else.
    pub fn new(me: NodeName, ring: Arc<Ring>) -> View {
        let walk = Arc::new(Walk::of(&ring));
        let floors = ring.keyspaces.floors();
        let by_ring = ByRing::new(&me, ring, walk, floors);
        let (known, seen, offered) = Default::default();
        View::assemble(me, by_ring.into(), known, seen, offered)
    }

    fn assemble(
        me: NodeName,
        by_ring: Arc<ByRing>,
        known: BTreeMap<NodeName, bool>,
        seen: BTreeMap<NodeName, RingId>,
        offered: Arc<BTreeMap<NodeName, Offered>>,
    ) -> View {
        let partitions = by_ring.ring.partitions.partitions();
        View {
            me,
            preflists: partitions.map(|_| OnceLock::new()).collect(),
            by_ring,
            known,
            seen,
            offered,
        }
    }

    /// The same by a later ring.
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
        let (known, seen, offered) = (self.known.clone(), self.seen.clone(), self.offered.clone());
        View::assemble(me, by_ring.into(), known, seen, offered)
    }

    /// The same after `node` came up or is suspected.
    pub fn with_node(&self, node: &NodeName, up: bool) -> View {
        let mut known = self.known.clone();
        known.insert(node.clone(), up);
        self.as_before(known, self.seen.clone())
    }

    /// The same after `node` was heard to route by `ring`.
    pub fn with_seen(&self, node: &NodeName, id: RingId) -> View {
        let mut seen = self.seen.clone();
        seen.insert(node.clone(), id);
        self.as_before(self.known.clone(), seen)
    }

    /// The same ring, others up or seen.
    fn as_before(&self, known: BTreeMap<NodeName, bool>, seen: BTreeMap<NodeName, RingId>) -> View {
        let (me, by_ring, offered) = (self.me.clone(), self.by_ring.clone(), self.offered.clone());
        View::assemble(me, by_ring, known, seen, offered)
    }

    /// The same after it was heard which services `node` has.
    pub fn with_offered(&self, node: &NodeName, services: Offered) -> View {
        let mut offered = BTreeMap::clone(&self.offered);
        offered.insert(node.clone(), services);
        View {
            offered: offered.into(),
            ..self.as_before(self.known.clone(), self.seen.clone())
        }
    }

    /// The services of `node`, if they are known.
    pub fn offered(&self, node: &NodeName) -> Option<&Offered> {
        self.offered.get(node)
    }

    /// The number of a service that some member has.
    pub fn service_named(&self, name: &str) -> Option<ServiceId> {
        let all = self.offered.values().flatten();
        let mut named = all.filter(|(_, of)| *of == name);
        named.next().map(|(service, _)| *service)
    }

    /// Whether the program of `node` has this service, under the name that it has here. Who has not said so yet may have it.
    pub fn offers(&self, node: &NodeName, service: ServiceId) -> bool {
        let Some(offered) = self.offered.get(node) else {
            return true;
        };
        let own = self.offered.get(&self.me);
        let own = own.and_then(|own| own.get(&service));
        let theirs = offered.get(&service);
        theirs.is_some_and(|theirs| own.is_none_or(|own| own == theirs))
    }

    /// Returns whether `node` runs the service `name` under this number, or has not announced its
    /// services yet. Unlike [`offers`](View::offers), this does not depend on the local program.
    pub fn offers_named(&self, node: &NodeName, service: ServiceId, name: &str) -> bool {
        let offered = self.offered.get(node);
        offered.is_none_or(|offered| offered.get(&service).is_some_and(|theirs| theirs == name))
    }

    /// The owners of a copy: those of its partition whose programs have the service.
    pub fn owners_of(&self, copy: CopyId) -> Vec<NodeName> {
        let mut owners = self.owners(copy.partition);
        owners.retain(|node| self.offers(node, copy.service));
        owners
    }

    /// Its owners other than this node.
    pub fn others_of(&self, copy: CopyId) -> Vec<NodeName> {
        let mut owners = self.owners_of(copy);
        owners.retain(|node| *node != self.me);
        owners
    }

    /// This node.
    pub fn me(&self) -> &NodeName {
        &self.me
    }

    /// The ring that it routes by.
    pub fn ring(&self) -> &Arc<Ring> {
        &self.by_ring.ring
    }

    /// How many partitions copies are numbered by; 0: by as many as ever. What others say of copies is heeded only if they go by the
    /// same number.
    pub fn numbered(&self) -> u16 {
        let ring = self.ring();
        match ring.resized {
            true => ring.partitions.get(),
            false => 0,
        }
    }

    /// The keyspaces' floors.
    pub fn floors(&self) -> &Floors {
        &self.by_ring.floors
    }

    /// What fences its requests.
    pub fn id(&self) -> RingId {
        self.by_ring.id
    }

    /// Whether some rows' first `n` places may be this node alone.
    pub fn may_be_alone(&self, n: u8) -> bool {
        n == 1 || self.by_ring.holds_rows
    }

    /// Whether this node is a member that may own and coordinate.
    pub fn serves(&self) -> bool {
        self.by_ring.serves
    }

    /// Whether `node` is up; `None` if that is not known yet.
    pub fn known(&self, node: &NodeName) -> Option<bool> {
        match *node == self.me {
            true => Some(true),
            false => self.known.get(node).copied(),
        }
    }

    /// Whether `node` is known to be up.
    pub fn is_up(&self, node: &NodeName) -> bool {
        self.known(node) == Some(true)
    }

    /// Other members of which it is not known yet whether they are up.
    pub fn untried(&self) -> impl Iterator<Item = &NodeName> {
        self.peers().filter(|node| !self.known.contains_key(*node))
    }

    /// Whether more than half of the members that hold data are known to be up, this node among them.
    pub fn hears_majority(&self) -> bool {
        let members = self.by_ring.ring.members.iter();
        let holds_data = |status| matches!(status, Status::Valid | Status::Leaving);
        let holders = members.filter(|(_, member)| holds_data(member.status));
        let (up, others): (Vec<_>, Vec<_>) = holders.partition(|(name, _)| self.is_up(name));
        up.len() > others.len()
    }

    /// The latest ring that `node` is known to route by.
    pub fn seen(&self, node: &NodeName) -> Option<RingId> {
        if *node == self.me {
            Some(self.by_ring.id)
        } else {
            self.seen.get(node).copied()
        }
    }

    /// Other members that are known to be up.
    pub fn peers_up(&self) -> impl Iterator<Item = &NodeName> {
        self.peers().filter(|node| self.is_up(node))
    }

    /// Other members, joining ones excepted.
    pub fn peers(&self) -> impl Iterator<Item = &NodeName> {
        let members = self.by_ring.ring.members.iter();
        members
            .filter(|(name, m)| m.status != Status::Joining && **name != self.me)
            .map(|(name, _)| name)
    }

    /// Whether every reachable member routes by this ring or a later one.
    pub fn all_reachable_agree(&self) -> bool {
        self.peers_up().all(|node| {
            self.seen(node)
                .is_some_and(|seen| seen == self.by_ring.id || seen.supersedes(&self.by_ring.id))
        })
    }

    /// Whether this node stands in the row of `partition`.
    pub fn owns(&self, partition: Partition) -> bool {
        self.by_ring.owns[partition.index()]
    }

    /// The owners of `partition`, each once, in the row's order.
    pub fn owners(&self, partition: Partition) -> Vec<NodeName> {
        let mut owners: Vec<NodeName> = Vec::with_capacity(usize::from(self.by_ring.ring.replicas));
        for node in self.by_ring.ring.row(partition) {
            if !owners.contains(node) {
                owners.push(node.clone());
            }
        }
        owners
    }

    /// Who answers for `partition` now.
    pub fn preflist(&self, partition: Partition) -> &Arc<Preflist> {
        self.preflists[partition.index()].get_or_init(|| {
            Arc::new(preflist::preflist(
                &self.by_ring.ring,
                &self.by_ring.walk,
                partition,
                |node| self.known(node) != Some(false),
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use rkv_ring::{Addresses, ClusterId, Incarnation, Member, PartitionCount};

    use super::*;

    fn member(life: u128, status: Status) -> Member {
        Member {
            incarnation: Incarnation(life),
            status,
            addresses: Addresses::default(),
            zone: None,
            weight: 1.0,
        }
    }

    /// Lost without it: a node that has seen others join knows no fallback until it is restarted, and writes fail that they would
    /// keep.
    #[test]
    fn who_has_joined_stands_in_for_others() {
        let q = PartitionCount::new(8).unwrap();
        let me = member(1, Status::Valid);
        let mut ring = Ring::found(ClusterId(1), "test", q, 3, "a".into(), me);
        let alone = View::new("a".into(), Arc::new(ring.clone()));
        ring.members.insert("b".into(), member(2, Status::Joining));
        let joining = alone.with_ring(Arc::new(ring.clone()));
        ring.members.insert("b".into(), member(2, Status::Valid));
        let joined = joining.with_ring(Arc::new(ring));
        let fallbacks = |view: &View| view.preflist(Partition(0)).fallbacks.clone();
        assert!(fallbacks(&alone).is_empty() && fallbacks(&joining).is_empty());
        assert_eq!(fallbacks(&joined), ["b".into()]);
    }
}
