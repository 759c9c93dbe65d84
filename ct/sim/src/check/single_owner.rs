//! Invariant 2: once a new owner has served a partition, no former owner serves it under an older
//! ring, except a handoff source that forwards everything to the new owner.
//!
//! Two cases are exempt. A node that is also in the later replica set is still an owner, because
//! positions in a set change without moving data. A force-removed node may not know of its removal.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use rkv_messages::message::{Command, Message, RequestId, Role, ServiceId, VnodeId};
use rkv_ring::{Epoch, NodeName, Partition, ReplicaSet, Slot};
use rkv_vnode::Phase;

use crate::node::SimNode;

struct OwnerRequest {
    places: [Place; 2],
    copy: VnodeId,
    epoch: Epoch,
    row: ReplicaSet,
    /// The nodes that the ring lists as force-removed.
    removed: BTreeSet<NodeName>,
}

/// The last request served for a partition or slot.
struct Answered {
    asked: OwnerRequest,
    by: NodeName,
}

/// Tracks which node last served each partition, and under which epoch.
#[derive(Default)]
pub struct SingleOwner {
    asked: BTreeMap<(usize, RequestId), OwnerRequest>,
    last: BTreeMap<Place, Rc<Answered>>,
}

/// A partition with the partition count of its ring, or a slot, which is stable across resizes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    Partition(u16, Partition),
    Slot(Slot),
}

impl SingleOwner {
    /// Checks a message that is about to be delivered.
    pub fn message(
        &mut self,
        nodes: &[SimNode],
        from: usize,
        to: usize,
        message: &Message,
    ) -> Result<(), String> {
        match message {
            Message::Command {
                id,
                service: ServiceId(1),
                slot,
                ring,
                role: Role::Owner,
                command: Command::Get { .. } | Command::Put { .. },
                ..
            } => {
                let Some(running) = &nodes[to].running else {
                    return Ok(());
                };
                let view = running.engine.view();
                if view.id() != *ring {
                    return Ok(());
                }
                let partition = view.ring().partition_of(*slot);
                let partitions = view.ring().partitions.get();
                let asked = OwnerRequest {
                    places: [Place::Partition(partitions, partition), Place::Slot(*slot)],
                    copy: VnodeId {
                        service: ServiceId(1),
                        partition,
                    },
                    epoch: ring.epoch,
                    row: view.ring().row(partition).clone(),
                    removed: {
                        let removed = view.ring().removed.iter();
                        removed.map(|removed| removed.node.clone()).collect()
                    },
                };
                self.asked.insert((from, *id), asked);
                self.answers_in_time(nodes, from, to, *id)
            }
            _ => Ok(()),
        }
    }

    /// Fails if a node serves a command under a ring in which it has been superseded as an owner.
    fn answers_in_time(
        &mut self,
        nodes: &[SimNode],
        from: usize,
        to: usize,
        id: RequestId,
    ) -> Result<(), String> {
        let Some(asked) = self.asked.remove(&(from, id)) else {
            return Ok(());
        };
        let Some(running) = &nodes[to].running else {
            return Ok(());
        };
        let phase = running
            .engine
            .host()
            .inspect(asked.copy, |phase, _| phase.clone());
        let node = &nodes[to].name;
        match phase {
            Some(Phase::Serving) => {}
            _ => return Ok(()),
        }
        let partition = asked.copy.partition;
        let places = asked.places;
        let is_later = |last: &&Rc<Answered>| last.asked.epoch > asked.epoch;
        let mut later = places.iter().filter_map(|place| self.last.get(place));
        if let Some(last) = later.find(is_later) {
            if last.asked.row.contains(node) || last.asked.removed.contains(node) {
                return Ok(());
            }
            return Err(format!(
                "{node} serves partition {partition} under epoch {} after {} did under {}",
                asked.epoch, last.by, last.asked.epoch
            ));
        }
        let by = node.clone();
        let answered = Rc::new(Answered { asked, by });
        let answered = places.map(|place| (place, answered.clone()));
        self.last.extend(answered);
        Ok(())
    }
}
