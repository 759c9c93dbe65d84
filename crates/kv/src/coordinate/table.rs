//! The in-flight requests: batches, and requests with a state machine of their own.

use std::collections::BTreeMap;

use rkv_quorum::batch::{Nodes, Votes};
use rkv_ring::NodeName;

use super::in_flight::InFlight;
use super::operation::Operation;
use super::translate::{member_number, split_number};
use super::{MAX_REQUESTS, Now, SHARDS};

/// An operation in a batch.
pub(super) struct Member {
    pub(super) operation: Operation,
    pub(super) votes: Votes,
}

/// Operations that started together.
pub(super) struct Batch {
    pub(super) began: Now,
    pub(super) nodes: Nodes,
    /// `None` for those that have finished or left.
    pub(super) members: Vec<Option<Member>>,
    remaining: usize,
}

impl Batch {
    pub(super) fn new(began: Now, nodes: Nodes, members: Vec<Option<Member>>) -> Batch {
        Batch {
            began,
            nodes,
            remaining: members.len(),
            members,
        }
    }

    pub(super) fn index_of(&self, node: &NodeName) -> Option<usize> {
        self.nodes.iter().position(|it| it == node)
    }
}

/// One shard of the in-flight requests, by request number.
#[derive(Default)]
pub(super) struct Table {
    requests: BTreeMap<u64, Box<InFlight>>,
    batches: BTreeMap<u64, Batch>,
    /// The number of operations in `batches`.
    members: usize,
    bytes: usize,
}

impl Table {
    pub(super) fn has_room(&self) -> bool {
        self.requests.len() + self.members < MAX_REQUESTS / SHARDS
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn insert(&mut self, number: u64, request: Box<InFlight>) {
        self.bytes += request.bytes;
        self.requests.insert(number, request);
    }

    pub(super) fn get_mut(&mut self, number: u64) -> Option<&mut InFlight> {
        self.requests.get_mut(&number).map(Box::as_mut)
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<Box<InFlight>> {
        let removed = self.requests.remove(&number)?;
        self.bytes -= removed.bytes;
        Some(removed)
    }

    pub(super) fn insert_batch(&mut self, number: u64, batch: Batch) {
        let members = batch.members.iter().flatten();
        self.bytes += members.map(|it| it.operation.bytes).sum::<usize>();
        self.members += batch.remaining;
        self.batches.insert(number, batch);
    }

    pub(super) fn batch_mut(&mut self, number: u64) -> Option<&mut Batch> {
        self.batches.get_mut(&number)
    }

    /// Removes the request `number` from its batch, and returns it with its start time.
    #[inline]
    pub(super) fn remove_member(&mut self, number: u64) -> Option<(Member, Now)> {
        let (number, index) = split_number(number);
        let batch = self.batches.get_mut(&number)?;
        let (member, began) = (batch.members.get_mut(index)?.take()?, batch.began);
        batch.remaining -= 1;
        if batch.remaining == 0 {
            self.batches.remove(&number);
        }
        self.members -= 1;
        self.bytes -= member.operation.bytes;
        Some((member, began))
    }

    /// Iterates over the operations in batches with their request numbers, oldest first.
    pub(super) fn members(&self) -> impl Iterator<Item = (u64, &Batch, &Votes)> {
        self.batches.iter().flat_map(|(number, batch)| {
            let all = batch.members.iter().enumerate();
            all.filter_map(move |(index, member)| {
                Some((
                    member_number(*number, index),
                    batch,
                    &member.as_ref()?.votes,
                ))
            })
        })
    }

    /// Iterates over the requests that have a state machine.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, &InFlight)> {
        self.requests.iter().map(|(number, it)| (*number, &**it))
    }
}
