//! Invariant 29: a new owner serves at once only if the ring completes the handoff that it has
//! received in full. Otherwise it must first catch up from the other owners.
//!
//! `votes` relies on each replica's phase. A wrong phase causes a stale read only if a second owner
//! lacks the same write, which happens in too few runs for `quorum_intersection` to detect it.

use std::sync::Arc;

use rkv_kv::NodeCore;
use rkv_messages::message::{ServiceId, VnodeId};
use rkv_ring::{NodeName, Ring, Status};
use rkv_vnode::Phase;

/// The replicas that a node did not own before a step of its ring driver.
pub(crate) struct UnownedReplicas {
    ring: Arc<Ring>,
    /// Each replica with the handoff attempt that it had received in full, if any.
    replicas: Vec<(VnodeId, Option<u32>)>,
}

impl UnownedReplicas {
    pub(crate) fn of(node_core: &NodeCore) -> UnownedReplicas {
        let view = node_core.view();
        let partitions = view.ring().partitions.partitions();
        let replicas = partitions.filter(|it| !view.owns(*it)).map(|partition| {
            let service = ServiceId(1);
            let id = VnodeId { service, partition };
            match phase(node_core, id) {
                Phase::Receiving {
                    attempt, complete, ..
                } => (id, complete.then_some(attempt)),
                _ => (id, None),
            }
        });
        UnownedReplicas {
            ring: view.ring().clone(),
            replicas: replicas.collect(),
        }
    }

    /// Fails if one of the replicas serves after the step, although it has to catch up.
    pub(super) fn check(&self, node_core: &NodeCore) -> Result<(), String> {
        let view = node_core.view();
        let ring = view.ring();
        // A resize gives the partition numbers a new meaning.
        if Arc::ptr_eq(ring, &self.ring) || ring.partitions != self.ring.partitions {
            return Ok(());
        }
        // Catching up does not wait for a member that the operator has marked down.
        let is_source = |node: &NodeName| {
            ring.members
                .get(node)
                .is_some_and(|it| it.status != Status::Down)
        };
        for (id, received) in &self.replicas {
            let is_handed_off =
                received.is_some_and(|it| ring.completed.get(&id.partition) == Some(&it));
            let must_catch_up = !is_handed_off && view.others_of(*id).iter().any(is_source);
            if must_catch_up && view.owns(id.partition) && phase(node_core, *id) == Phase::Serving {
                return Err(format!(
                    "{} serves partition {} in epoch {} without a handoff or a catch-up",
                    view.me(),
                    id.partition,
                    ring.epoch
                ));
            }
        }
        Ok(())
    }
}

fn phase(node_core: &NodeCore, id: VnodeId) -> Phase {
    let phase = node_core.host().inspect(id, |phase, _| phase.clone());
    phase.unwrap_or_default()
}
