//! Reports the repairs and recoveries that end normally although they may have lost writes.
//!
//! A write of a quorum keyspace is lost if all replicas that stored it lose it before a repair. The
//! rebuild of each then completes from the others. Nodes therefore announce their damaged slots in
//! their hellos, and compare them.
//!
//! **Invariant:** a node announces a lost range before the range becomes readable again. A peer
//! whose rebuild needs that range is thus still rebuilding when the announcement is sent.

use std::collections::BTreeSet;

use rkv_messages::groups::{Repairs, StoreSlots};
use rkv_ring::NodeName;
use rkv_storage::{Loss, LossExtent};

use super::Groups;
use crate::event::ListedGroup;

/// Maximum number of damaged ranges in a hello. More are merged into one.
const MAX_RANGES: usize = 256;

/// Acknowledged writes that may be lost.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum LossReport {
    /// This node and a peer lacked entries of the same slots at the same time. That matters only
    /// for the vnodes that both own.
    SharedDamage {
        /// The other node.
        peer: NodeName,
        /// The slots.
        slots: StoreSlots,
    },
    /// A forced recovery has continued some slots of a Raft keyspace without their keys.
    EmptiedSlots {
        /// The keyspace.
        keyspace: String,
        /// The generation of the recovered group.
        generation: u32,
        /// The first slot and the exclusive end.
        slots: (u16, u16),
    },
    /// A forced recovery has continued a shard of a keyspace that has or had several. The survivor
    /// and the ring may have missed splits and merges that no remaining node knows of.
    RecoveredShard {
        /// The keyspace.
        keyspace: String,
        /// The generation of the recovered group.
        generation: u32,
        /// The first slot and the exclusive end, according to the ring.
        slots: (u16, u16),
    },
}

/// A callback that receives each [`LossReport`] once. It must not block.
pub type LossSink = Box<dyn Fn(LossReport) + Send + Sync>;

/// The local damage, and the reports that were made. It records nothing without a sink.
#[derive(Default)]
pub(super) struct LossReporter {
    sink: Option<LossSink>,
    /// See [`Repairs::damaged_slots`].
    pub(super) damaged_slots: Vec<StoreSlots>,
    /// See [`Repairs::has_started_incomplete`].
    pub(super) has_started_incomplete: bool,
    reported: BTreeSet<LossReport>,
}

impl LossReporter {
    pub(super) fn has_damage(&self) -> bool {
        !self.damaged_slots.is_empty()
    }

    /// Records a lost range. Returns whether it has slots that must be announced.
    pub(super) fn record_damage(&mut self, loss: &Loss) -> bool {
        let LossExtent::Range(keys) = &loss.extent else {
            return false;
        };
        let mut slots = StoreSlots::of_keys(&keys.start, &keys.end);
        let covers = |known: &StoreSlots| known.first <= slots.first && slots.last <= known.last;
        if self.sink.is_none() || loss.is_within_logs() || self.damaged_slots.iter().any(covers) {
            return false;
        }
        if self.damaged_slots.len() >= MAX_RANGES {
            for known in self.damaged_slots.drain(..) {
                slots.first = slots.first.min(known.first);
                slots.last = slots.last.max(known.last);
            }
        }
        self.damaged_slots.push(slots);
        true
    }

    /// Forgets the damage once the vnodes are rebuilt. A healthy node does not call `is_rebuilding`.
    pub(super) fn review(&mut self, is_rebuilding: impl FnOnce() -> bool) {
        if (self.has_damage() || self.has_started_incomplete) && !is_rebuilding() {
            self.damaged_slots.clear();
            self.has_started_incomplete = false;
            self.reported.clear();
        }
    }

    /// Reports the slots that both this node and `peer` may lack.
    pub(super) fn compare(&mut self, peer: &NodeName, repairs: &Repairs) {
        let mut shared = Vec::new();
        if self.has_started_incomplete {
            shared.extend(&repairs.damaged_slots);
        }
        if repairs.has_started_incomplete {
            shared.extend(&self.damaged_slots);
        }
        for local in &self.damaged_slots {
            let remote = repairs.damaged_slots.iter();
            shared.extend(remote.filter_map(|slots| slots.intersection(*local)));
        }
        for slots in shared {
            let peer = peer.clone();
            self.report(LossReport::SharedDamage { peer, slots });
        }
    }

    /// Reports that `slots` of a recovered group start empty.
    pub(super) fn report_emptied(&mut self, ring_group: &ListedGroup, slots: (u16, u16)) {
        self.report(LossReport::EmptiedSlots {
            keyspace: ring_group.keyspace.clone(),
            generation: ring_group.group.generation,
            slots,
        });
    }

    /// Reports that a shard continues from a survivor.
    pub(super) fn report_recovered(&mut self, ring_group: &ListedGroup) {
        self.report(LossReport::RecoveredShard {
            keyspace: ring_group.keyspace.clone(),
            generation: ring_group.group.generation,
            slots: ring_group.slots,
        });
    }

    fn report(&mut self, report: LossReport) {
        if let Some(sink) = &self.sink
            && self.reported.insert(report.clone())
        {
            sink(report);
        }
    }
}

impl Groups {
    /// Sets the callback for possible losses, and whether the node starts with vnodes to rebuild.
    #[doc(hidden)]
    pub fn report_losses(&mut self, sink: LossSink, has_started_incomplete: bool) {
        self.loss_reporter.sink = Some(sink);
        self.loss_reporter.has_started_incomplete = has_started_incomplete;
    }
}
