//! The moves of copies with little in them: how many run at once, and how long one takes.
//!
//! The limits are the program's. How long a session takes is assumed.

use std::collections::BTreeMap;
use std::sync::Arc;

use rkv_ring::cluster::Event;
use rkv_ring::{NodeName, Partition, Ring};

/// From when a source asks its target until it has written down that the target has everything.
pub(crate) const SESSION_MS: u64 = 50;
/// How soon a target is asked again that takes others in.
pub(crate) const FULL_MS: u64 = 200;
/// `transfers.limit` as it is by default.
const LIMIT: usize = 2;
/// How many copies with little in them a node sends at once: `SMALL_AT_ONCE` of `rkv-vnode` for each of these.
const AT_ONCE: usize = LIMIT * 64;

/// A session under way.
pub(crate) struct Session {
    partition: Partition,
    attempt: u32,
    to: usize,
}

/// What a node has to send.
#[derive(Default, Clone)]
struct Source {
    /// Moves that did not begin, and the attempt of each.
    waiting: BTreeMap<Partition, u32>,
    /// The attempt that began last in each partition.
    begun: BTreeMap<Partition, u32>,
    running: usize,
    comes_again: bool,
}

/// All sessions.
pub(crate) struct Transfers {
    sources: Vec<Source>,
    /// How many copies each node takes in.
    incoming: Vec<usize>,
    /// The moves of the ring that was adopted last, by source.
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

    /// A node has another ring.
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

    /// A node looks again, as it was to.
    pub(crate) fn looks_again(&mut self, node: usize) {
        self.sources[node].comes_again = false;
    }

    /// Begins what may begin at `node`; whether it should look again soon.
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
            if source.running >= AT_ONCE || full >= AT_ONCE {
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

    /// A session has ended: what the keeper is told if the ring still lists it.
    pub(crate) fn ended(&mut self, node: usize, ring: &Ring, session: Session) -> Option<Event> {
        self.incoming[session.to] -= 1;
        self.sources[node].running -= 1;
        let listed = ring.moves.get(&session.partition)?;
        if listed.attempt != session.attempt {
            return None;
        }
        self.done += 1;
        let life = |node: &NodeName| ring.members[node].incarnation;
        Some(Event::MoveReady {
            partition: session.partition,
            attempt: session.attempt,
            from: listed.from.clone(),
            to: listed.to.clone(),
            incarnations: (life(&listed.from), life(&listed.to)),
        })
    }
}
