//! A model of handoffs of small replicas: their concurrency and duration.
//!
//! The limits match the product's. The duration of a session is an assumption.

use std::collections::BTreeMap;
use std::sync::Arc;

use rkv_ring::cluster::Event;
use rkv_ring::{NodeName, Partition, Ring};

/// Time from the source's first request until it has recorded that the target is complete.
pub(crate) const SESSION_MS: u64 = 50;
/// Retry delay when the target is at its inbound limit.
pub(crate) const FULL_MS: u64 = 200;
/// The default of `transfers.limit`.
const LIMIT: usize = 2;
/// Maximum number of small replicas that a node sends concurrently. `rkv-vnode` allows 64 per unit
/// of the limit.
const MAX_CONCURRENT: usize = LIMIT * 64;

/// A transfer in progress.
pub(crate) struct Session {
    partition: Partition,
    attempt: u32,
    to: usize,
}

/// The outbound transfers of one node.
#[derive(Default, Clone)]
struct Source {
    /// Handoffs that have not started, with their attempt numbers.
    waiting: BTreeMap<Partition, u32>,
    /// The most recently started attempt in each partition.
    begun: BTreeMap<Partition, u32>,
    running: usize,
    comes_again: bool,
}

/// All sessions.
pub(crate) struct Transfers {
    sources: Vec<Source>,
    /// Number of inbound transfers on each node.
    incoming: Vec<usize>,
    /// The handoffs of the most recently adopted ring, by source.
    by_source: (Option<Arc<Ring>>, BTreeMap<NodeName, Vec<Partition>>),
    pub(crate) done: u64,
}

impl Transfers {
    pub(crate) fn new(nodes: usize) -> Transfers {
        Transfers {
            sources: vec![Source::default(); nodes],
            incoming: vec![0; nodes],
            by_source: (None, BTreeMap::new()),
            done: 0,
        }
    }

    /// Updates a node's waiting handoffs after it has adopted `ring`.
    pub(crate) fn adopted(&mut self, node: usize, name: &NodeName, ring: &Arc<Ring>) {
        let is_known = |known: &Arc<Ring>| Arc::ptr_eq(known, ring);
        if !self.by_source.0.as_ref().is_some_and(is_known) {
            let mut by_source: BTreeMap<NodeName, Vec<Partition>> = BTreeMap::new();
            for (partition, listed) in &ring.moves {
                let of_it = by_source.entry(listed.from.clone()).or_default();
                of_it.push(*partition);
            }
            self.by_source = (Some(ring.clone()), by_source);
        }
        let source = &mut self.sources[node];
        source.waiting.clear();
        for partition in self.by_source.1.get(name).into_iter().flatten() {
            let attempt = ring.moves[partition].attempt;
            if source.begun.get(partition) != Some(&attempt) {
                source.waiting.insert(*partition, attempt);
            }
        }
    }

    /// Records that a node's scheduled retry is running.
    pub(crate) fn on_retry(&mut self, node: usize) {
        self.sources[node].comes_again = false;
    }

    /// Starts the transfers that `node` may start. Also returns whether to schedule a retry.
    pub(crate) fn begin(
        &mut self,
        node: usize,
        ring: &Ring,
        number: impl Fn(&NodeName) -> usize,
    ) -> (Vec<Session>, bool) {
        let source = &mut self.sources[node];
        let mut begun = Vec::new();
        let mut full = 0;
        for (&partition, &attempt) in &source.waiting {
            if source.running >= MAX_CONCURRENT || full >= MAX_CONCURRENT {
                break;
            }
            let to = number(&ring.moves[&partition].to);
            if self.incoming[to] >= LIMIT {
                full += 1;
                continue;
            }
            self.incoming[to] += 1;
            source.running += 1;
            begun.push(Session {
                partition,
                attempt,
                to,
            });
        }
        for session in &begun {
            source.waiting.remove(&session.partition);
            source.begun.insert(session.partition, session.attempt);
        }
        let again = full > 0 && !source.comes_again;
        source.comes_again |= again;
        (begun, again)
    }

    /// Completes a session. Returns the event for the driver if the ring still lists this attempt.
    pub(crate) fn ended(&mut self, node: usize, ring: &Ring, session: Session) -> Option<Event> {
        self.incoming[session.to] -= 1;
        self.sources[node].running -= 1;
        let listed = ring.moves.get(&session.partition)?;
        if listed.attempt != session.attempt {
            return None;
        }
        self.done += 1;
        let incarnation_of = |node: &NodeName| ring.members[node].incarnation;
        Some(Event::MoveReady {
            partition: session.partition,
            attempt: session.attempt,
            from: listed.from.clone(),
            to: listed.to.clone(),
            incarnations: (incarnation_of(&listed.from), incarnation_of(&listed.to)),
        })
    }
}
