//! The owners that a request asks on the fast path, and which of them have answered.

use std::sync::Arc;

use rkv_ring::{NodeName, Preflist};
use smallvec::SmallVec;

use crate::outcome::{ReplicaResult, Replicas, ResultWord};
use crate::roster::{Ask, Awaited, chosen};
use crate::tally::{Role, Tally};

/// A row of which every owner is up.
#[derive(Debug, Clone)]
pub(crate) struct Row {
    preflist: Arc<Preflist>,
    /// Of each place that takes part: the number of the ask that its node is sent, which are 1, 2, 3, ..., or 0 if it is
    /// spared.
    asks: SmallVec<[u8; 8]>,
    /// How many nodes are asked.
    nodes: u8,
    /// The asks that were answered, in that order.
    answered: SmallVec<[u8; 8]>,
    /// What those answers count for.
    tally: Tally,
}

impl Row {
    /// The first `n` places, if there are so many, all of them are up, and there is time to ask them.
    pub(crate) fn of(preflist: &Arc<Preflist>, n: u8, timeout_ms: u64) -> Option<Row> {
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
        Some(Row {
            preflist: preflist.clone(),
            asks,
            nodes,
            answered: SmallVec::new(),
            tally: Tally::default(),
        })
    }

    /// Keeps only as many nodes as can make `needed`: see [`crate::Get::spare`].
    pub(crate) fn spare(&mut self, needed: &Tally, first: &NodeName, turn: usize) {
        let owners: SmallVec<[(&NodeName, usize); 3]> = (1..=self.nodes)
            .filter_map(|ask| self.asked(Ask(u32::from(ask))))
            .collect();
        let chosen = chosen(&owners, needed, first, turn, |_| false);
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

    /// Whether an owner is not asked.
    pub(crate) fn is_sparing(&self) -> bool {
        self.asks.contains(&0)
    }

    /// Who is asked, in this order.
    pub(crate) fn asks(&self) -> impl Iterator<Item = (&NodeName, Ask)> {
        let mut last = 0;
        let places = self.preflist.places.iter().zip(&self.asks);
        places.filter_map(move |(place, ask)| {
            let is_first = *ask > last;
            last = last.max(*ask);
            is_first.then_some((&place.node, Ask(u32::from(*ask))))
        })
    }

    pub(crate) fn preflist(&self) -> &Preflist {
        &self.preflist
    }

    /// How many nodes are asked.
    pub(crate) fn nodes(&self) -> usize {
        usize::from(self.nodes)
    }

    /// Who is sent this ask, and in how many places.
    fn asked(&self, ask: Ask) -> Option<(&NodeName, usize)> {
        let places = self.preflist.places.iter().zip(&self.asks);
        let mut asked = places.filter(|(_, it)| **it != 0 && u32::from(**it) == ask.0);
        let (first, _) = asked.next()?;
        Some((&first.node, 1 + asked.count()))
    }

    /// The asks that have no answer yet.
    pub(crate) fn awaited(&self) -> Awaited<'_> {
        let is_open = |ask: &Ask| !self.answered.contains(&(ask.0 as u8));
        self.asks().filter(|(_, ask)| is_open(ask)).collect()
    }

    /// Counts an answer. False: it was not awaited, and counts for nothing.
    pub(crate) fn count(&mut self, node: &NodeName, ask: Ask) -> bool {
        match self.asked(ask) {
            Some((asked, places)) if asked == node && !self.answered.contains(&(ask.0 as u8)) => {
                self.answered.push(ask.0 as u8);
                self.tally.count(Role::Owner, places);
                true
            }
            _ => false,
        }
    }

    /// Who has answered, in that order.
    pub(crate) fn answered(&self) -> impl Iterator<Item = (NodeName, Ask)> {
        let asks = self.answered.iter().map(|ask| Ask(u32::from(*ask)));
        asks.filter_map(|ask| Some((self.asked(ask)?.0.clone(), ask)))
    }

    /// What the answers count for.
    pub(crate) fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Whether every ask has its answer.
    pub(crate) fn is_complete(&self) -> bool {
        self.answered.len() == self.nodes()
    }

    /// The result of each place whose node has answered, when all have answered the same.
    pub(crate) fn results(&self, word: &ResultWord) -> Replicas {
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
