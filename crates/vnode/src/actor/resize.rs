//! Closes a replica and creates its successors when the partition count changes.
//!
//! For the successors this is like a quick restart without data loss: handoff sessions and
//! exchanges start over, while entries and replica records carry on. Each pending request gets its
//! reply, or is told to retry under the next ring.

use rkv_messages::message::{Answer, VnodeId};
use rkv_ring::PartitionCount;

use super::drop_replica::Leaving;
use super::{Actor, Event};
use crate::cx::Cx;
use crate::effect::{Effect, send_reply};
use crate::execution::Execution;
use crate::gc::sweep::Sweep;
use crate::handoff::hint_delivery::HintDelivery;
use crate::phase::{Phase, Record};
use crate::repair::backfill::Backfill;
use crate::repair::schedule::RepairSchedule;
use crate::service::Vnode;
use crate::service::work::Completion;

/// The parameters of a replica that takes over slots from closed replicas.
pub(crate) struct Successor {
    pub(crate) id: VnodeId,
    /// The new partition count.
    pub(crate) partitions: PartitionCount,
    /// The successor's replica record.
    pub(crate) record: Option<Record>,
    pub(crate) vnode: Box<dyn Vnode>,
    /// See [`Actor::new`].
    pub(crate) seed: u64,
    pub(crate) now_ms: u64,
}

impl Actor {
    /// Closes the replica and aborts its work with peers. A deletion ends as in a crash, and
    /// the successors repeat its proof. Does nothing during an import, whose entries belong to no
    /// successor.
    pub(super) fn close(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if self.is_importing() {
            return;
        }
        self.is_closed = true;
        self.set_started(false);
        self.applied_ring = None;
        self.with_execution(cx, effects, Execution::close);
        self.source.take_session();
        self.target.end_session();
        self.catch_up = None;
        self.catch_up_permit = None;
        self.repair = RepairSchedule::default();
        self.backfill = Backfill::default();
        self.hint_delivery = HintDelivery::default();
        self.gc.sweep = Sweep::default();
        self.leaving = Leaving::default();
        self.handoff_gates.reject_reads(cx.view.id(), effects);
        self.handoff_gates.fail_writes(cx.view.id(), effects);
    }

    /// Returns whether the replica is closed.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Handles an event on a closed replica: rejects commands and completes in-flight writes.
    pub(super) fn closed_step(&mut self, cx: &Cx<'_>, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Command(request) => {
                send_reply(request.to, Answer::NotOwner(cx.view.id()), effects)
            }
            Event::Landed { token, result } => {
                self.landed(cx, token, result, effects);
                self.handoff_gates.fail_writes(cx.view.id(), effects);
            }
            Event::Confirmed => self.advance_calls(cx, effects),
            Event::Completed(job @ Completion::Job(_)) => self.work_completed(cx, job, effects),
            _ => {}
        }
    }

    /// Returns the replica's current record.
    pub(crate) fn current_record(&self) -> Option<Record> {
        self.record_in(&self.phase)
    }

    /// Creates the replica that takes over its slots from `predecessors`. These must be closed and
    /// have no writes in flight.
    pub(crate) fn successor(
        successor: Successor,
        predecessors: &mut [impl std::ops::DerefMut<Target = Actor>],
    ) -> Actor {
        let Successor {
            id,
            partitions,
            record,
            vnode,
            seed,
            now_ms,
        } = successor;
        let cluster = predecessors[0].cluster;
        let phase = record.as_ref().map_or(Phase::Absent, |it| it.phase.clone());
        let mut successor = Actor::new(id, cluster, partitions, phase, vnode, seed);
        successor.leaving = Leaving::since(now_ms);
        if let Some(record) = record {
            successor.restore(record.places, record.reaped);
        }
        let replicas: Vec<_> = predecessors
            .iter()
            .map(|predecessor| &predecessor.replica)
            .collect();
        successor.replica.inherit(&replicas);
        for predecessor in predecessors {
            let replica = &successor.replica;
            let is_mine = |key: &bytes::Bytes| replica.owns_key(key);
            successor
                .execution
                .take_over(&mut predecessor.execution, is_mine);
            successor.counters.repairs += std::mem::take(&mut predecessor.counters.repairs);
        }
        successor
    }
}
