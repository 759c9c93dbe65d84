//! Starts anti-entropy on request and reports its state.

use rkv_messages::message::{RepairReport, VnodeId};
use rkv_ring::Partition;

use super::Host;
use super::mailbox::Mailbox;
use crate::actor::{Event, repair_report};
use crate::phase::Phase;
use crate::transfer::budget::ChunkSizes;

impl Host {
    /// Makes anti-entropy divide every slot, however small, into chunks of `entries` entries. For
    /// tests and the simulator. Only the first call has an effect.
    #[doc(hidden)]
    pub fn use_small_chunks(&self, entries: usize) {
        self.budget.chunk_override.get_or_init(|| ChunkSizes {
            slot_entries: 0,
            chunk_entries: entries.max(1),
        });
    }

    /// Starts anti-entropy with every reachable peer for the serving replicas of `partition`, or of
    /// all partitions. Returns the number of those replicas. Replicas that have no reachable peer,
    /// or are moving, draining or catching up, are excluded.
    pub fn begin_repair(&self, partition: Option<Partition>) -> u32 {
        let view = self.view();
        let has_peer_up = |vnode_id: VnodeId| {
            let mut others = view.others_of(vnode_id).into_iter();
            view.owns(vnode_id.partition) && others.any(|node| view.is_up(&node))
        };
        let serving = |mailbox: &Mailbox| {
            let (vnode_id, is_serving) = self.look(mailbox, |actor| {
                (actor.id(), *actor.phase() == Phase::Serving)
            });
            (is_serving && has_peer_up(vnode_id)).then_some(vnode_id)
        };
        let vnode_ids: Vec<VnodeId> = self.repairable(partition).filter_map(serving).collect();
        for vnode_id in &vnode_ids {
            self.notify(*vnode_id, Event::Repair);
        }
        vnode_ids.len() as u32
    }

    /// Returns the anti-entropy state of the local replicas of `partition`, or of all partitions.
    pub fn repair_reports(&self, partition: Option<Partition>) -> Vec<RepairReport> {
        let view = self.view();
        let mut reports = Vec::new();
        for mailbox in self.repairable(partition) {
            reports.extend(self.look(mailbox, |actor| {
                let others = view.others_of(actor.id());
                (*actor.phase() != Phase::Absent).then(|| repair_report(actor, &others))
            }));
        }
        reports
    }

    pub(super) fn repairable(
        &self,
        partition: Option<Partition>,
    ) -> impl Iterator<Item = &Mailbox> {
        let with_entries = self.services.iter().filter(|r| r.service.has_entries());
        let partitions = self.view.load().ring().partitions;
        let mailboxes =
            with_entries.flat_map(move |running| running.mailboxes(partitions).iter().enumerate());
        mailboxes
            .filter(move |(at, _)| partition.is_none_or(|requested| requested.index() == *at))
            .map(|(_, mailbox)| mailbox)
    }
}
