//! Replica tracking for the fast path: the owners that are contacted, and which have replied.

use std::sync::Arc;

use rkv_ring::{NodeName, Preflist};
use smallvec::SmallVec;

use crate::outcome::{ReplicaResult, ReplicaStatus, Replicas};
use crate::tally::{Role, Tally};
use crate::tracker::{PendingRequests, ReplicaRequestId, select_owners};

/// A replica set in which every owner is up.
#[derive(Debug, Clone)]
pub(crate) struct FastTracker {
    preflist: Arc<Preflist>,
    /// For each participating position, the ID of the request to its node (1, 2, 3, ...), or 0 if
    /// the node is deferred.
    asks: SmallVec<[u8; 8]>,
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
        if timeout_ms == 0 || !places.iter().all(|place| place.up) {
            return None;
        }
        let mut asks: SmallVec<[u8; 8]> = SmallVec::new();
        let mut nodes = 0;
        for place in places {
            let mut known = places[..asks.len()].iter();
            let known = known.position(|earlier| earlier.node == place.node);
            asks.push(known.map_or(nodes + 1, |at| asks[at]));
            nodes += u8::from(known.is_none());
        }
        Some(FastTracker {
            preflist: preflist.clone(),
            asks,
            nodes,
            answered: SmallVec::new(),
            tally: Tally::default(),
        })
    }

    /// Keeps only as many nodes as are required to reach `needed`. See [`crate::Get::spare`].
    pub(crate) fn spare(&mut self, needed: &Tally, first: &NodeName, turn: usize) {
        let owners: SmallVec<[(&NodeName, usize); 3]> = (1..=self.nodes)
            .filter_map(|ask| self.asked(ReplicaRequestId(u32::from(ask))))
            .collect();
        let chosen = select_owners(&owners, needed, first, turn, |_| false);
        drop(owners);
        self.nodes = 0;
        let numbers = chosen.into_iter().map(|is_chosen| {
            self.nodes += u8::from(is_chosen);
            if is_chosen { self.nodes } else { 0 }
        });
        let numbers: SmallVec<[u8; 8]> = numbers.collect();
        for ask in &mut self.asks {
            *ask = numbers[usize::from(*ask) - 1];
        }
    }

    /// Returns whether any owner is deferred.
    pub(crate) fn is_sparing(&self) -> bool {
        self.asks.contains(&0)
    }

    /// Returns the requests to send, in order.
    pub(crate) fn asks(&self) -> impl Iterator<Item = (&NodeName, ReplicaRequestId)> {
        let mut last = 0;
        let places = self.preflist.places.iter().zip(&self.asks);
        places.filter_map(move |(place, ask)| {
            let is_first = *ask > last;
            last = last.max(*ask);
            is_first.then_some((&place.node, ReplicaRequestId(u32::from(*ask))))
        })
    }

    pub(crate) fn preflist(&self) -> &Preflist {
        &self.preflist
    }

    /// Returns the number of nodes contacted.
    pub(crate) fn nodes(&self) -> usize {
        usize::from(self.nodes)
    }

    /// Returns the destination of `ask` and the number of positions that it holds.
    fn asked(&self, ask: ReplicaRequestId) -> Option<(&NodeName, usize)> {
        let places = self.preflist.places.iter().zip(&self.asks);
        let mut asked = places.filter(|(_, it)| **it != 0 && u32::from(**it) == ask.0);
        let (first, _) = asked.next()?;
        Some((&first.node, 1 + asked.count()))
    }

    /// Returns the requests that are awaiting a reply.
    pub(crate) fn awaited(&self) -> PendingRequests<'_> {
        let is_open = |ask: &ReplicaRequestId| !self.answered.contains(&(ask.0 as u8));
        self.asks().filter(|(_, ask)| is_open(ask)).collect()
    }

    /// Counts a reply. Returns `false`, and ignores the reply, if it was not awaited.
    pub(crate) fn count(&mut self, node: &NodeName, ask: ReplicaRequestId) -> bool {
        match self.asked(ask) {
            Some((asked, places)) if asked == node && !self.answered.contains(&(ask.0 as u8)) => {
                self.answered.push(ask.0 as u8);
                self.tally.count(Role::Owner, places);
                true
            }
            _ => false,
        }
    }

    /// Returns the completed requests, in order of completion.
    pub(crate) fn answered(&self) -> impl Iterator<Item = (NodeName, ReplicaRequestId)> {
        let asks = self
            .answered
            .iter()
            .map(|ask| ReplicaRequestId(u32::from(*ask)));
        asks.filter_map(|ask| Some((self.asked(ask)?.0.clone(), ask)))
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
        let places = self.preflist.places.iter().zip(&self.asks);
        let answered = places.filter(|(_, ask)| self.answered.contains(ask));
        let results = answered.map(|(place, _)| ReplicaResult {
            node: place.node.clone(),
            partition: self.preflist.partition,
            replica: place.replica,
            role: Role::Owner,
            result: word.clone(),
        });
        results.collect()
    }
}
