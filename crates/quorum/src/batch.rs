//! Counts the replies to the puts and gets of a batch.
//!
//! An operation can be part of a batch if all its owners are up. It stays there while they
//! acknowledge its write, or return identical objects, since there is nothing to hint, merge or
//! repair. Any other event needs a [`Put`] or a [`Get`], to which the replies so far are replayed.
//!
//! **Invariant:** [`Votes`] sends the same requests, and returns the same result after the same
//! reply, as the state machine would.

use std::sync::Arc;

use bytes::Bytes;
use rkv_ring::{NodeName, Preflist};
use smallvec::SmallVec;

use crate::clock::{Clock, Timestamp};
use crate::get::{self, Get};
use crate::object::{Object, Version};
use crate::outcome::{FINISHED, GetOutcome, PutOutcome, ReplicaResult, ReplicaStatus, Replicas};
use crate::policy::{GetPolicy, PutPolicy};
use crate::put::{self, Put};
use crate::tally::Role;
use crate::tracker::ReplicaRequestId;

/// The largest n of an operation in a batch.
const MAX_POSITIONS: usize = 8;

/// The owners of all keys of a batch. Operations refer to them by index.
pub type Nodes = SmallVec<[NodeName; 4]>;

/// A successful reply.
#[derive(Debug, Clone, Copy)]
pub enum Vote<'a> {
    /// The write is stored.
    Stored,
    /// The replica has this encoded object.
    Found(&'a Bytes),
    /// The replica stores nothing for the key.
    NotFound,
}

/// The effect of a [`Vote`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Counted {
    /// It was counted without deciding the operation, or was not awaited.
    Nothing,
    /// It completed the quorum.
    Quorum,
    /// It was not counted, and the operation must leave the batch.
    Unusual,
}

/// A distinct owner of a key.
#[derive(Debug, Clone, Copy, Default)]
struct Owner {
    /// Its index in [`Nodes`].
    node: u16,
    /// The positions that it holds, as a bit set.
    positions: u8,
    /// The rank of its reply in order of arrival, from 1. It is 0 until then.
    arrival: u8,
}

/// The owners that one operation of a batch contacts, and their replies.
#[derive(Debug, Clone)]
pub struct Votes {
    preflist: Arc<Preflist>,
    /// The first `contacted` are valid. Their request IDs are 1, 2, 3, ...
    owners: [Owner; MAX_POSITIONS],
    contacted: u8,
    replies: u8,
    /// The positions whose owners have replied, as a bit set.
    replied: u8,
    needed_positions: u8,
    needed_nodes: u8,
    is_put: bool,
    notfound_ok: bool,
    timeout_ms: u64,
    /// How long the other owners are deferred, if there are any.
    hedge_ms: Option<u64>,
    /// The valid encoded object that all replies so far contained; see also `later_record`.
    object: Option<Bytes>,
}

impl Votes {
    /// Tracks a put, and adds its owners to `nodes`. `None` if it cannot be part of a batch.
    pub fn of_put(policy: &PutPolicy, list: &Arc<Preflist>, nodes: &mut Nodes) -> Option<Votes> {
        let mut votes = Votes::new(policy.n, policy.timeout_ms, list, nodes)?;
        votes.is_put = true;
        votes.needed_positions = policy.w.max(policy.pw);
        votes.needed_nodes = policy.w.min(votes.contacted);
        Some(votes)
    }

    /// Like [`Votes::of_put`], for a get.
    pub fn of_get(policy: &GetPolicy, list: &Arc<Preflist>, nodes: &mut Nodes) -> Option<Votes> {
        let mut votes = Votes::new(policy.n, policy.timeout_ms, list, nodes)?;
        votes.notfound_ok = policy.notfound_ok;
        votes.needed_positions = policy.r.max(policy.pr);
        Some(votes)
    }

    fn new(n: u8, timeout_ms: u64, preflist: &Arc<Preflist>, nodes: &mut Nodes) -> Option<Votes> {
        let places = preflist.places.get(..usize::from(n))?;
        if timeout_ms == 0 || places.len() > MAX_POSITIONS || !places.iter().all(|it| it.up) {
            return None;
        }
        let (mut owners, mut count) = ([Owner::default(); MAX_POSITIONS], 0);
        for (position, replica_position) in places.iter().enumerate() {
            let node = nodes.iter().position(|it| *it == replica_position.node);
            let node = node.unwrap_or_else(|| {
                nodes.push(replica_position.node.clone());
                nodes.len() - 1
            });
            let node = u16::try_from(node).ok()?;
            let owner_index = owners[..count].iter().position(|it| it.node == node);
            let owner = &mut owners[owner_index.unwrap_or(count)];
            owner.node = node;
            owner.positions |= 1 << position;
            count += usize::from(owner_index.is_none());
        }
        Some(Votes {
            preflist: preflist.clone(),
            owners,
            contacted: count as u8,
            replies: 0,
            replied: 0,
            needed_positions: n,
            needed_nodes: 1,
            is_put: false,
            notfound_ok: false,
            timeout_ms,
            hedge_ms: None,
            object: None,
        })
    }

    /// Like [`Get::prefer`]. `order` has the index and the hedge delay of every node, best first.
    /// Has no effect on a put. Call it at most once, before sending the requests.
    pub fn prefer(&mut self, order: &[(usize, u64)]) {
        if self.is_put {
            return;
        }
        let (mut chosen, mut delay_ms) = (0_u8, 0);
        for &(node, hedge_ms) in order {
            if let Some(owner) = self.owners().iter().find(|it| usize::from(it.node) == node) {
                chosen |= owner.positions;
                delay_ms = hedge_ms.max(delay_ms);
                if chosen.count_ones() >= self.needed_positions.into() {
                    break;
                }
            }
        }
        let count = std::mem::take(&mut self.contacted);
        for owner in self.owners.into_iter().take(count.into()) {
            if owner.positions & chosen == 0 {
                self.hedge_ms = Some(delay_ms.min(self.timeout_ms / 2));
            } else {
                self.owners[usize::from(self.contacted)] = owner;
                self.contacted += 1;
            }
        }
    }

    fn owners(&self) -> &[Owner] {
        &self.owners[..usize::from(self.contacted)]
    }

    /// Returns the preference list by which the operation was routed.
    pub fn preflist(&self) -> &Arc<Preflist> {
        &self.preflist
    }

    /// Returns the node and the ID of each request without a reply. Initially, these are the
    /// requests to send.
    pub fn awaited(&self) -> impl Iterator<Item = (usize, ReplicaRequestId)> {
        let all = self.owners().iter().zip(1..);
        all.filter(|(owner, _)| owner.arrival == 0)
            .map(|(owner, id)| (owner.node.into(), ReplicaRequestId(id)))
    }

    /// Like [`Votes::awaited`], with the names of the nodes.
    #[doc(hidden)]
    pub fn awaited_nodes(&self) -> impl Iterator<Item = (NodeName, ReplicaRequestId)> {
        let all = self.owners().iter().zip(1..);
        all.filter(|(owner, _)| owner.arrival == 0)
            .map(|(owner, id)| (self.name(owner).clone(), ReplicaRequestId(id)))
    }

    /// Returns how long after its start an incomplete operation must leave the batch, to hedge or
    /// to time out.
    pub fn patience_ms(&self) -> u64 {
        let hedge_ms = self.hedge_ms.filter(|_| !self.has_quorum());
        hedge_ms.unwrap_or(self.timeout_ms)
    }

    /// Counts the reply of `node` to the request `id`.
    pub fn count(&mut self, node: usize, id: ReplicaRequestId, vote: Vote<'_>) -> Counted {
        let at = (id.0 as usize).wrapping_sub(1);
        let is_awaited = |it: &Owner| usize::from(it.node) == node && it.arrival == 0;
        if !self.owners().get(at).is_some_and(is_awaited) {
            return Counted::Nothing;
        }
        match vote {
            Vote::Stored if self.is_put => {}
            Vote::NotFound if self.notfound_ok && self.object.is_none() => {}
            Vote::Found(object) if self.object.as_ref() == Some(object) => {}
            Vote::Found(it) if !self.is_put && self.replies == 0 && Version::peek(it).is_ok() => {
                self.object = Some(it.clone());
            }
            Vote::Found(record) => match self.later_record(record) {
                Some(later) => self.object = Some(later),
                None => return Counted::Unusual,
            },
            _ => return Counted::Unusual,
        }
        let had_quorum = self.has_quorum();
        self.replies += 1;
        self.owners[at].arrival = self.replies;
        self.replied |= self.owners[at].positions;
        match self.has_quorum() && !had_quorum {
            true => Counted::Quorum,
            false => Counted::Nothing,
        }
    }

    /// Returns the later of `record` and the earlier replies' object, if both are metadata records
    /// that show the same elements.
    fn later_record(&self, record: &Bytes) -> Option<Bytes> {
        let earlier = self.object.as_ref()?;
        let (one, other) = (Version::peek(earlier).ok()?, Version::peek(record).ok()?);
        let later = match other.collection() > one.collection() {
            true => record,
            false => earlier,
        };
        one.shows_same_elements(&other).then(|| later.clone())
    }

    /// Returns whether the operation has succeeded.
    pub fn has_quorum(&self) -> bool {
        self.replied.count_ones() >= self.needed_positions.into()
            && self.replies >= self.needed_nodes
    }

    /// Returns whether every request has its reply.
    pub fn is_complete(&self) -> bool {
        self.replies == self.contacted
    }

    /// Returns the result of a put that has its quorum.
    pub fn put_outcome(&self, stamp: Timestamp) -> PutOutcome {
        PutOutcome {
            reason: FINISHED,
            stamp,
            replicas: self.results(&ReplicaStatus::Ok),
        }
    }

    /// Returns the result of a get that has its quorum.
    pub fn get_outcome(mut self) -> GetOutcome {
        let object = self.object.take().map(decode);
        let status = match &object {
            Some(object) if object.version().is_value_or_collection() => ReplicaStatus::Ok,
            _ => ReplicaStatus::NotFound,
        };
        GetOutcome {
            reason: FINISHED,
            object,
            replicas: self.results(&status),
        }
    }

    fn results(&self, status: &ReplicaStatus) -> Replicas {
        let mut results = Replicas::new();
        for (replica_position, position) in self.preflist.places.iter().zip(0..MAX_POSITIONS) {
            if self.replied & (1 << position) != 0 {
                results.push(ReplicaResult {
                    node: replica_position.node.clone(),
                    partition: self.preflist.partition,
                    replica: replica_position.replica,
                    role: Role::Owner,
                    result: status.clone(),
                });
            }
        }
        results
    }

    /// Brings a new put to this state. Its effects have been performed already, and are discarded.
    pub fn replay_put(&self, put: &mut Put, begun_ms: u64, clock: &Clock) {
        let mut discarded = put::Effects::new();
        put.step(begun_ms, put::Event::Begin, clock, &mut discarded);
        for (node, ask) in self.arrivals() {
            let answer = put::Answer::Stored;
            let event = put::Event::Answer { node, ask, answer };
            put.step(begun_ms, event, clock, &mut discarded);
        }
    }

    /// Like [`Votes::replay_put`], for a get.
    pub fn replay_get(&self, get: &mut Get, begun_ms: u64) {
        if let Some(hedge_ms) = self.hedge_ms {
            let is_queried = |node: &NodeName| self.owners().iter().any(|it| self.name(it) == node);
            get.defer_others(is_queried, hedge_ms);
        }
        let mut discarded = get::Effects::new();
        get.step(begun_ms, get::Event::Begin, &mut discarded);
        for (node, ask) in self.arrivals() {
            let object = self.object.clone().map(decode);
            let answer = object.map_or(get::Answer::NotFound, get::Answer::Found);
            let event = get::Event::Answer { node, ask, answer };
            get.step(begun_ms, event, &mut discarded);
        }
    }

    fn name(&self, owner: &Owner) -> &NodeName {
        &self.preflist.places[owner.positions.trailing_zeros() as usize].node
    }

    /// Returns the completed requests, in order of completion.
    fn arrivals(&self) -> impl Iterator<Item = (NodeName, ReplicaRequestId)> {
        (1..=self.replies).filter_map(|arrival| {
            let mut all = self.owners().iter().zip(1..);
            let (owner, id) = all.find(|(owner, _)| owner.arrival == arrival)?;
            Some((self.name(owner).clone(), ReplicaRequestId(id)))
        })
    }
}

fn decode(object: Bytes) -> Object {
    Object::decode(object).expect("the object was validated when it was counted")
}

#[cfg(test)]
mod tests;
