//! Invariant 51: without crashes or false suspicion, no two owners admit a partition's commands.
//! After the last fault of any run, each partition gets exactly one executor.
//!
//! Executors are compared by slot, because nodes number their partitions differently in a resize.

use rkv_messages::message::{ServiceId, VnodeId};
use rkv_ring::{ClusterId, NodeName, Ring, Slot};

use crate::node::SimNode;
use crate::services::{counters, sets};

/// Returns the members of `cluster` that consider themselves the executor of a slot.
fn executors(
    nodes: &[SimNode],
    cluster: ClusterId,
    service: ServiceId,
    slot: Slot,
) -> Vec<&NodeName> {
    let is_executor = |node: &SimNode| {
        let host = node.running.as_ref()?.engine.host();
        let view = host.view();
        let partition = view.ring().partition_of(slot);
        host.inspect(VnodeId { service, partition }, |_, actor| {
            view.ring().cluster == cluster && actor.is_executor()
        })
    };
    let executors = nodes.iter().filter(|node| is_executor(node) == Some(true));
    executors.map(|node| &node.name).collect()
}

/// Fails if the partition of `key` has several executors.
pub(crate) fn at_most_one(
    nodes: &[SimNode],
    cluster: ClusterId,
    service: ServiceId,
    key: &str,
) -> Result<(), String> {
    match &executors(nodes, cluster, service, Slot::of(key.as_bytes()))[..] {
        [] | [_] => Ok(()),
        several => Err(format!(
            "51 one executor: {several:?} execute {key} of {service:?}"
        )),
    }
}

/// Fails unless every partition has one executor.
pub(crate) fn exactly_one(nodes: &[SimNode], ring: &Ring) -> Result<(), String> {
    for partition in ring.partitions.partitions() {
        let slot = Slot(*ring.partitions.slots(partition).start());
        for service in [counters::ID, sets::ID] {
            let executors = executors(nodes, ring.cluster, service, slot);
            if executors.len() != 1 {
                return Err(format!(
                    "51 one executor: partition {partition} of {service:?} is left with {executors:?}"
                ));
            }
        }
    }
    Ok(())
}
