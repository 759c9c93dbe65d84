//! Decides whether a write overlaps a fault.
//!
//! It does if, while it was in flight, a fault affected its coordinator or an owner of its key in
//! the coordinator's ring. Faults of other nodes do not count. Neither do lost, delayed or
//! duplicated messages, which occur all the time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rkv_ring::{NodeName, Partition, Slot, Status};
use rkv_vnode::actor::Step;

use super::World;
use super::boot::MAX_DRIFT_MS;

const DOWN: &str = "a node down";
const PAUSED: &str = "a node paused";
/// A link between two participants is cut in at least one direction.
const CUT: &str = "a link cut";
/// A clock exceeds the maximum drift.
const CLOCK: &str = "a clock off";
/// One participant suspects another that is alive.
const SUSPECTED: &str = "a false suspicion";
/// An owner has lost or missed writes and does not vote.
const CATCHING_UP: &str = "an owner catching up";
/// A participant is marked down, or is about to be removed or replaced.
const FORCED: &str = "a member forced out";
/// The partition's handoff is interrupted: its source has lost the session, or its target is down
/// or paused.
const BROKEN_MOVE: &str = "an interrupted handoff";
/// No fault was present when the write began, but one began before it completed.
const BEGAN_LATER: &str = "a fault that began meanwhile";

/// The names of all faults that a write can overlap.
pub const OVERLAPPING_FAULTS: [&str; 9] = [
    DOWN,
    PAUSED,
    CUT,
    CLOCK,
    SUSPECTED,
    CATCHING_UP,
    FORCED,
    BROKEN_MOVE,
    BEGAN_LATER,
];

/// The number of faults that have affected each node.
#[derive(Debug, Clone, Default)]
pub(super) struct FaultCounts(Arc<Vec<AtomicU64>>);

impl FaultCounts {
    pub(super) fn of(nodes: usize) -> FaultCounts {
        FaultCounts(Arc::new((0..nodes).map(|_| AtomicU64::new(0)).collect()))
    }

    /// Records a fault of `node`.
    pub(super) fn record(&self, node: usize) {
        self.0[node].fetch_add(1, Ordering::Relaxed);
    }

    fn sum(&self, nodes: &[usize]) -> u64 {
        let count = |node: &usize| self.0[*node].load(Ordering::Relaxed);
        nodes.iter().map(count).sum()
    }
}

/// The faults at the start of a write, kept until it completes.
pub(super) struct FaultOverlap {
    fault_counts: FaultCounts,
    participants: Vec<usize>,
    before: u64,
    faults: Vec<&'static str>,
}

impl FaultOverlap {
    /// Returns the faults that the write has overlapped so far.
    pub(super) fn faults(mut self) -> Vec<&'static str> {
        if self.faults.is_empty() && self.fault_counts.sum(&self.participants) != self.before {
            self.faults.push(BEGAN_LATER);
        }
        self.faults
    }
}

impl World {
    /// Starts tracking the faults of a write of `key` that `node` coordinates.
    pub(super) fn fault_overlap(&self, node: usize, key: &str) -> FaultOverlap {
        let (partition, participants) = self.participants(node, key);
        FaultOverlap {
            fault_counts: self.fault_counts.clone(),
            before: self.fault_counts.sum(&participants),
            faults: self.faults(node, partition, &participants),
            participants,
        }
    }

    /// Returns the key's partition and the participants: the coordinator and the owners, each once.
    fn participants(&self, node: usize, key: &str) -> (Partition, Vec<usize>) {
        let running = self.nodes[node].running.as_ref();
        let view = running.expect("the coordinator is running").engine.view();
        let ring = view.ring();
        let partition = ring.partition_of(Slot::of(key.as_bytes()));
        let row = ring.row(partition);
        let takes_part = |at: &usize| *at == node || row.contains(&self.nodes[*at].name);
        let participants = (0..self.nodes.len()).filter(takes_part).collect();
        (partition, participants)
    }

    fn faults(&self, by: usize, partition: Partition, participants: &[usize]) -> Vec<&'static str> {
        let any = |is: &dyn Fn(usize) -> bool| participants.iter().any(|at| is(*at));
        let both = |pair: &(usize, usize)| {
            participants.contains(&pair.0) && participants.contains(&pair.1)
        };
        let false_suspicions = self.false_suspicions.iter().filter(|(pair, _)| both(pair));
        let found = [
            (any(&|at| self.nodes[at].running.is_none()), DOWN),
            (any(&|at| self.paused.contains_key(&at)), PAUSED),
            (self.links.cuts().any(both), CUT),
            (any(&|at| self.is_clock_off(at)), CLOCK),
            (
                false_suspicions
                    .into_iter()
                    .any(|(_, until)| *until > self.now()),
                SUSPECTED,
            ),
            (any(&|at| self.lacks(at, partition)), CATCHING_UP),
            (any(&|at| self.is_forced(by, at)), FORCED),
            (self.is_move_broken(by, partition), BROKEN_MOVE),
        ];
        let found = found.into_iter().filter(|(is_wrong, _)| *is_wrong);
        found.map(|(_, what)| what).collect()
    }

    fn is_clock_off(&self, at: usize) -> bool {
        let offset_ms = self.nodes[at].wall_offset_ms.load(Ordering::Relaxed);
        offset_ms.unsigned_abs() > MAX_DRIFT_MS
    }

    fn lacks(&self, at: usize, partition: Partition) -> bool {
        self.steps(at, partition).contains(&Step::CatchingUp)
    }

    fn is_forced(&self, by: usize, at: usize) -> bool {
        let running = self.nodes[by].running.as_ref();
        let view = running.expect("the coordinator is running").engine.view();
        let member = view.ring().members.get(&self.nodes[at].name);
        member.is_some_and(|member| member.status == Status::Down) || self.is_victim(at)
    }

    /// Returns whether the partition's handoff in the coordinator's ring is interrupted.
    fn is_move_broken(&self, by: usize, partition: Partition) -> bool {
        let running = self.nodes[by].running.as_ref();
        let view = running.expect("the coordinator is running").engine.view();
        let Some(listed) = view.ring().moves.get(&partition) else {
            return false;
        };
        let named = |name: &NodeName| self.nodes.iter().position(|node| node.name == *name);
        let (Some(from), Some(to)) = (named(&listed.from), named(&listed.to)) else {
            return false;
        };
        let is_there =
            |at: usize| self.nodes[at].running.is_some() && !self.paused.contains_key(&at);
        !is_there(to) || self.steps(from, partition).contains(&Step::ForwardingAlone)
    }
}
