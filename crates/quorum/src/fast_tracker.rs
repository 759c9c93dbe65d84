//! Replica tracking for the fast path: the owners that are contacted, and which have replied.

use std::sync::Arc;

use rkv_ring::{NodeName, Preflist};
use smallvec::SmallVec;

use crate::outcome::{ReplicaResult, ReplicaStatus, Replicas};
use crate::tally::{Role, Tally};
use crate::tracker::{PendingRequests, ReplicaRequestId, Selection};

/// A replica set in which every owner is up.
#[derive(Debug, Clone)]
pub(crate) struct FastTracker {
    preflist: Arc<Preflist>,
    /// For each participating position, the ID of the request to its node (1, 2, 3, ...), or 0 if
    /// the node is deferred.
    request_ids: SmallVec<[u8; 8]>,
    /// Number of nodes contacted.
    nodes: u8,
    /// The IDs of the completed requests, in order of completion.
    answered: SmallVec<[u8; 8]>,
    /// The quorum counts of those replies.
    tally: Tally,
}

impl FastTracker {
    /// Tracks the first `n` positions. Returns `None` if there are fewer, if any owner is down, or
    /// if the timeout is zero.
    pub(crate) fn of(preflist: &Arc<Preflist>, n: u8, timeout_ms: u64) -> Option<FastTracker> {
        let places = preflist.places.get(..usize::from(n))?;
        if timeout_ms == 0 || !places.iter().all(|position| position.up) {
            return None;
        }
        let mut request_ids: SmallVec<[u8; 8]> = SmallVec::new();
        let mut nodes = 0;
        for position in places {
            let mut earlier_positions = places[..request_ids.len()].iter();
            let first = earlier_positions.position(|earlier| earlier.node == position.node);
            request_ids.push(first.map_or(nodes + 1, |at| request_ids[at]));
            nodes += u8::from(first.is_none());
        }
        Some(FastTracker {
            preflist: preflist.clone(),
            request_ids,
            nodes,
            answered: SmallVec::new(),
            tally: Tally::default(),
        })
    }

    /// Defers the owners that `select` omits.
    pub(crate) fn restrict(&mut self, select: impl FnOnce(&[(&NodeName, usize)]) -> Selection) {
        let owners: SmallVec<[(&NodeName, usize); 3]> = (1..=self.nodes)
            .filter_map(|request_id| self.recipient_of(ReplicaRequestId(u32::from(request_id))))
            .collect();
        let chosen = select(&owners);
        drop(owners);
        self.nodes = 0;
        let numbers = chosen.into_iter().map(|is_chosen| {
            self.nodes += u8::from(is_chosen);
            if is_chosen { self.nodes } else { 0 }
        });
        let numbers: SmallVec<[u8; 8]> = numbers.collect();
        for request_id in &mut self.request_ids {
            *request_id = numbers[usize::from(*request_id) - 1];
        }
    }

    /// Returns whether any owner is deferred.
    pub(crate) fn is_sparing(&self) -> bool {
        self.request_ids.contains(&0)
    }

    /// Returns the requests to send, in order.
    pub(crate) fn request_ids(&self) -> impl Iterator<Item = (&NodeName, ReplicaRequestId)> {
        let mut last = 0;
        let places = self.preflist.places.iter().zip(&self.request_ids);
        places.filter_map(move |(position, request_id)| {
            let is_first = *request_id > last;
            last = last.max(*request_id);
            is_first.then_some((&position.node, ReplicaRequestId(u32::from(*request_id))))
        })
    }

    pub(crate) fn preflist(&self) -> &Preflist {
        &self.preflist
    }

    /// Returns the number of nodes contacted.
    pub(crate) fn nodes(&self) -> usize {
        usize::from(self.nodes)
    }

    /// Returns the destination of `request_id` and the number of positions that it holds.
    fn recipient_of(&self, request_id: ReplicaRequestId) -> Option<(&NodeName, usize)> {
        let places = self.preflist.places.iter().zip(&self.request_ids);
        let mut positions = places.filter(|(_, it)| **it != 0 && u32::from(**it) == request_id.0);
        let (first, _) = positions.next()?;
        Some((&first.node, 1 + positions.count()))
    }

    /// Returns the requests that are awaiting a reply.
    pub(crate) fn awaited(&self) -> PendingRequests<'_> {
        let is_open =
            |request_id: &ReplicaRequestId| !self.answered.contains(&(request_id.0 as u8));
        self.request_ids()
            .filter(|(_, request_id)| is_open(request_id))
            .collect()
    }

    /// Counts a reply. Returns `false`, and ignores the reply, if it was not awaited.
    pub(crate) fn count(&mut self, node: &NodeName, request_id: ReplicaRequestId) -> bool {
        match self.recipient_of(request_id) {
            Some((recipient, places))
                if recipient == node && !self.answered.contains(&(request_id.0 as u8)) =>
            {
                self.answered.push(request_id.0 as u8);
                self.tally.count(Role::Owner, places);
                true
            }
            _ => false,
        }
    }

    /// Returns the completed requests, in order of completion.
    pub(crate) fn answered(&self) -> impl Iterator<Item = (NodeName, ReplicaRequestId)> {
        let request_ids = self
            .answered
            .iter()
            .map(|request_id| ReplicaRequestId(u32::from(*request_id)));
        request_ids
            .filter_map(|request_id| Some((self.recipient_of(request_id)?.0.clone(), request_id)))
    }

    /// Returns the quorum counts of the replies so far.
    pub(crate) fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Returns whether every request has received its reply.
    pub(crate) fn is_complete(&self) -> bool {
        self.answered.len() == self.nodes()
    }

    /// Returns `word` as the result of each position whose node has replied.
    pub(crate) fn results(&self, word: &ReplicaStatus) -> Replicas {
        let places = self.preflist.places.iter().zip(&self.request_ids);
        let answered = places.filter(|(_, request_id)| self.answered.contains(request_id));
        let results = answered.map(|(position, _)| ReplicaResult {
            node: position.node.clone(),
            partition: self.preflist.partition,
            replica: position.replica,
            role: Role::Owner,
            result: word.clone(),
        });
        results.collect()
    }
}
